//! A server process that writes to a log file and never outlives its test.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::Cleanup;

/// A child process. It is killed with its descendants when this value is dropped or the test dies.
#[derive(Debug)]
pub struct Process {
    child: Child,
    _group: Cleanup,
}

impl Process {
    /// Starts `command`, and appends its output to `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> io::Result<Process> {
        let log = File::options().create(true).append(true).open(log)?;
        // The child joins the shell's new process group, whose id cannot be reused while the shell lives.
        let group = Cleanup::new("kill -KILL -$$", "")?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).env("NO_COLOR", "1");
        Ok(Process { child: command.process_group(group.process_group()).spawn()?, _group: group })
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal. Must not be called after [`Process::try_wait`] has returned a status.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Returns the exit status if the process has exited.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("failed to kill process {}: {error}", self.id());
        }
    }
}

/// Returns the last lines of a log, for error messages.
pub fn log_tail(log: &Path, lines: usize) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Returns the number after a label such as `VmRSS:` in /proc/PID/status. Sizes are in KiB.
pub fn status_field(pid: u32, label: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}
