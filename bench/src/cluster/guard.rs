//! A helper shell process that kills the cluster's members if the benchmark dies.
//!
//! The guard reads process ids from a pipe whose write end only the benchmark holds. When the benchmark
//! exits, even by `kill -9`, the pipe closes. The guard then kills the remaining processes and removes the
//! data directory. It runs in its own process group, so that Ctrl-C does not kill it first.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

use crate::failure::Outcome;

const SCRIPT: &str = r#"
pids=" "
while read -r word pid; do
  case "$word" in
    add) pids="$pids$pid " ;;
    forget) pids="${pids%% $pid *} ${pids#* $pid }" ;;
  esac
done
for pid in $pids; do kill -9 "$pid" 2>/dev/null; done
rm -rf -- "$1"
"#;

/// Handle to the guard process. Dropping the handle makes the guard kill the members and delete their data,
/// and waits until the guard has exited.
pub(super) struct Guard {
    shell: Child,
    pipe: Option<ChildStdin>,
}

impl Guard {
    /// Starts a guard that removes `dir` during cleanup.
    pub(super) fn start(dir: &Path) -> Outcome<Guard> {
        let mut shell = Command::new("/bin/sh")
            .args(["-c", SCRIPT, "quorate-bench-guard"])
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        let pipe = shell.stdin.take();
        Ok(Guard { shell, pipe })
    }

    /// Registers a process to be killed when the benchmark exits.
    pub(super) fn add(&mut self, pid: u32) -> Outcome<()> {
        self.send_command("add", pid)
    }

    /// Removes a reaped process from the guard's kill list. The kernel may reuse the pid, and the guard would
    /// then kill an unrelated process.
    pub(super) fn forget(&mut self, pid: u32) -> Outcome<()> {
        self.send_command("forget", pid)
    }

    fn send_command(&mut self, word: &str, pid: u32) -> Outcome<()> {
        if let Some(pipe) = &mut self.pipe {
            writeln!(pipe, "{word} {pid}")?;
        }
        Ok(())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        drop(self.pipe.take());
        if let Err(error) = self.shell.wait() {
            eprintln!("failed to wait for the cleanup process: {error}");
        }
    }
}
