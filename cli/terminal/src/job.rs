//! Shell-style job control for a child command: process group, signal forwarding and terminal ownership.
//!
//! The command runs in its own process group, so that `quorate` can terminate everything that the command has
//! started. Processes that leave the group, such as daemons, are not tracked.
//!
//! A terminal sends input and Ctrl-C only to its foreground process group. If `quorate` is in the foreground,
//! it therefore hands the terminal to the command until the command exits. In a pipeline, another process
//! such as a pager may need the terminal too. The handover is then delayed until the command tries to use the
//! terminal.

use std::io::IsTerminal;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::task::Poll;

use nix::sys::signal::{SigSet, SigmaskHow};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal as Kind, WaitId, WaitIdOptions, getpgrp, getpid, getsid, kill_process, kill_process_group,
    test_kill_process_group, waitid,
};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use tokio::process::Child;
use tokio::signal::unix::{self, SignalKind};

use crate::failure::{Failure, Outcome};

/// A signal that this process has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal(Kind);

impl Signal {
    /// The signal of Ctrl-C.
    pub const INTERRUPT: Signal = Signal(Kind::INT);

    /// Returns the exit code by which shells report that this signal has ended a process.
    pub fn exit_code(self) -> u8 {
        128 + self.0.as_raw() as u8
    }

    /// Ends this process as the signal would have without a handler. A shell stops its script only if a command has died
    /// of Ctrl-C, and systemd takes an exit code for a failure.
    pub fn end_process(self) {
        // A container's first process ignores its own signal, and the emulation would then abort it.
        if std::process::id() == 1 {
            return;
        }
        // It fails only for an unknown signal, and the caller then exits with a code.
        let _ = signal_hook::low_level::emulate_default_handler(self.0.as_raw());
    }

    /// Returns whether the signal asks a process to end.
    pub fn is_termination(self) -> bool {
        matches!(self.0, Kind::HUP | Kind::INT | Kind::TERM)
    }

    /// Returns whether the signal asks a server to shut down. SIGHUP does not: servers commonly reload on it.
    pub fn is_shutdown(self) -> bool {
        matches!(self.0, Kind::INT | Kind::TERM)
    }
}

/// Listeners for the signals that this process handles.
pub struct Signals {
    listeners: Vec<(Signal, unix::Signal)>,
}

impl Signals {
    /// Listens for the termination signals SIGHUP, SIGINT and SIGTERM.
    pub fn new() -> Outcome<Signals> {
        let mut listeners = vec![listen(Kind::INT)?, listen(Kind::TERM)?];
        if !is_hangup_ignored() {
            listeners.push(listen(Kind::HUP)?);
        }
        Ok(Signals { listeners })
    }

    /// Listens for all common signals that would end this process.
    pub fn fatal() -> Outcome<Signals> {
        let mut signals = Signals::new()?;
        for kind in [Kind::QUIT, Kind::USR1, Kind::USR2] {
            signals.listeners.push(listen(kind)?);
        }
        Ok(signals)
    }

    /// Listens for the signals of a job that this process outlives. Handlers stay installed, so the caller must listen for
    /// the [fatal](Signals::fatal) ones between jobs, and one for SIGTSTP would make the process ignore that signal.
    pub fn for_repeated_job() -> Outcome<Signals> {
        let mut signals = Signals::fatal()?;
        signals.listeners.extend([listen(Kind::CONT)?, listen(Kind::CHILD)?]);
        Ok(signals)
    }

    /// Listens for the termination signals and the job control signals.
    pub fn for_job() -> Outcome<Signals> {
        let mut signals = Signals::for_repeated_job()?;
        // If the command does not get the terminal, Ctrl-Z reaches only this process, so listen for
        // SIGTSTP in order to forward it. Also install a SIGTTIN handler, which stays installed after the
        // listener is dropped. Without that handler, a pager in the pipeline that reads the terminal from
        // the background would stop this process too.
        if !lends_terminal_immediately() {
            signals.listeners.push(listen(Kind::TSTP)?);
            drop(listen(Kind::TTIN)?);
        }
        Ok(signals)
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// Cancel safe: no signal is lost, but signals of the same kind may be coalesced.
    pub async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            for (signal, listener) in &mut self.listeners {
                if listener.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

fn listen(kind: Kind) -> Outcome<(Signal, unix::Signal)> {
    Ok((Signal(kind), unix::signal(SignalKind::from_raw(kind.as_raw()))?))
}

/// Returns whether this process ignores SIGHUP, as under `nohup`. If so, no SIGHUP handler should be
/// installed, because this process and its children would stop ignoring the signal. The check reads
/// `/proc`, so it returns false on systems other than Linux.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_some_and(|mask| mask & (1 << (Kind::HUP.as_raw() - 1)) != 0)
}

/// A running command's process group. Dropping it reclaims the terminal but does not signal the command.
pub struct Job {
    /// The command's process id, which is also its process group id.
    group: Pid,
    terminal: Option<Terminal>,
    /// Whether the command gets the terminal before it tries to use it.
    is_interactive: bool,
    /// Whether this process has received SIGINT, and has passed it on.
    is_interrupted: bool,
}

impl Job {
    /// Creates the job for a command that was just spawned in its own process group. Returns `None` if
    /// the command has already exited and been reaped.
    pub fn of(child: &Child) -> Option<Job> {
        Job::new(child, lends_terminal_immediately())
    }

    /// Like [`Job::of`], for a job that this process outlives. It keeps the terminal until the command uses it, so that a
    /// command that handles Ctrl-C cannot hide it.
    pub fn repeated(child: &Child) -> Option<Job> {
        Job::new(child, false)
    }

    fn new(child: &Child, is_interactive: bool) -> Option<Job> {
        let group = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw)?;
        let mut job = Job { group, terminal: Terminal::of_stdin(), is_interactive, is_interrupted: false };
        if is_interactive {
            job.lend_terminal();
        }
        Some(job)
    }

    /// Forwards a termination signal to the job, or handles a job control signal as a shell would.
    pub fn handle_signal(&mut self, signal: Signal) {
        self.is_interrupted |= signal == Signal::INTERRUPT;
        match signal.0 {
            Kind::HUP | Kind::INT | Kind::TERM => self.send(signal.0),
            // Ignore SIGTSTP in an orphaned process group, as the kernel does: no shell could resume it.
            Kind::TSTP if has_no_shell() => {}
            Kind::TSTP => {
                self.send(Kind::TSTP);
                // This process stops here, and the call returns once it receives SIGCONT.
                let _ = kill_process(getpid(), Kind::STOP);
                self.resume();
            }
            Kind::CONT => self.resume(),
            Kind::CHILD => self.handle_child_stop(),
            // The meaning of SIGQUIT, SIGUSR1 and SIGUSR2 is up to the command.
            // Only to the command, because these signals end a subprocess that does not expect them.
            kind => _ = kill_process(self.group, kind),
        }
    }

    /// Sends SIGTERM to the process group.
    pub fn terminate(&self) {
        self.send(Kind::TERM);
        // Also send SIGCONT, because a stopped process handles SIGTERM only after it is continued.
        self.send(Kind::CONT);
    }

    /// Sends SIGKILL to the process group.
    pub fn kill(&self) {
        self.send(Kind::KILL);
    }

    /// Reclaims the terminal after the command has exited, and returns how this process should end.
    ///
    /// A shell stops its script only if it has received SIGINT itself, and its command has died of that signal.
    pub fn ended(&mut self, status: ExitStatus) -> Outcome {
        let had_terminal = self.terminal.as_ref().is_some_and(|terminal| terminal.is_lent);
        if let Some(terminal) = &mut self.terminal {
            terminal.take_back();
        }
        if had_terminal && status.signal() == Some(Kind::INT.as_raw()) {
            // Only the command has received Ctrl-C. This process handles the signal, and so can still clean up.
            let _ = kill_process_group(getpgrp(), Kind::INT);
            self.is_interrupted = true;
        }
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        match code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1) {
            0 => Ok(()),
            code if self.is_interrupted && code == Signal::INTERRUPT.exit_code() => {
                Err(Failure::Signalled(Signal::INTERRUPT))
            }
            code => Err(Failure::Silent(code)),
        }
    }

    /// Returns whether the process group is empty. Zombies count as members until they are reaped.
    pub fn is_gone(&self) -> bool {
        test_kill_process_group(self.group) == Err(Errno::SRCH)
    }

    fn send(&self, kind: Kind) {
        // Ignore errors: all processes of the group may have exited. The group's id cannot be reused
        // while any of its processes exists.
        let _ = kill_process_group(self.group, kind);
    }

    /// Moves the job to the foreground if this process owns the terminal. Returns whether the job is in
    /// the foreground.
    fn lend_terminal(&mut self) -> bool {
        let group = self.group;
        self.terminal.as_mut().is_some_and(|terminal| terminal.lend(group))
    }

    /// Sends SIGCONT to the job after this process has been resumed. First rechecks which process group
    /// owns the terminal, because the parent shell may have changed that while this process was stopped.
    fn resume(&mut self) {
        if let Some(terminal) = &mut self.terminal {
            terminal.is_lent = terminal.foreground() == Some(self.group);
        }
        if self.is_interactive {
            self.lend_terminal();
        }
        self.send(Kind::CONT);
    }

    /// Handles SIGCHLD. If the command was stopped, for example by Ctrl-Z, this process stops too, so
    /// that the parent shell sees a stopped job. When this process is continued, it continues the
    /// command.
    fn handle_child_stop(&mut self) {
        if self.terminal.is_none() {
            return;
        }
        let Some(why) = self.stopped_by() else { return };
        let needs_terminal = why == Kind::TTIN.as_raw() || why == Kind::TTOU.as_raw();
        if needs_terminal && self.lend_terminal() {
            self.send(Kind::CONT);
            return;
        }
        if has_no_shell() {
            if !needs_terminal {
                self.send(Kind::CONT);
            }
            return;
        }
        if let Some(terminal) = &mut self.terminal {
            terminal.take_back();
        }
        // Stop the whole pipeline, as the terminal would. This call returns after SIGCONT.
        let _ = kill_process_group(getpgrp(), Kind::STOP);
        self.resume();
    }

    /// Returns the signal that stopped the command since the last call, if any. Does not reap the
    /// command.
    fn stopped_by(&self) -> Option<i32> {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        waitid(WaitId::Pid(self.group), options).ok().flatten()?.stopping_signal()
    }
}

/// Returns whether this process runs without a job control shell, which could resume it after a stop.
/// That is the case if this process is in the session leader's process group.
fn has_no_shell() -> bool {
    getsid(None) == Ok(getpgrp())
}

/// Returns whether the command gets the terminal as soon as it starts. That is the case if standard input
/// and output are both terminals, because then no other process in a pipeline can need the terminal.
fn lends_terminal_immediately() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// The controlling terminal.
///
/// While this value exists, SIGTTOU is blocked on the current thread, so that the thread can use the
/// terminal from the background without being stopped. Create the value after spawning the command, which
/// would otherwise inherit the blocked signal. Drop it on the same thread, because signal masks are per
/// thread.
struct Terminal {
    own_group: Pid,
    is_lent: bool,
    mask_before: SigSet,
}

impl Terminal {
    fn of_stdin() -> Option<Terminal> {
        tcgetpgrp(std::io::stdin()).ok()?;
        let mut blocked = SigSet::empty();
        blocked.add(nix::sys::signal::Signal::SIGTTOU);
        let mask_before = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK).ok()?;
        Some(Terminal { own_group: getpgrp(), is_lent: false, mask_before })
    }

    fn foreground(&self) -> Option<Pid> {
        tcgetpgrp(std::io::stdin()).ok()
    }

    /// Makes `group` the terminal's foreground process group, if this process is currently in the
    /// foreground. Returns whether `group` is in the foreground afterwards.
    fn lend(&mut self, group: Pid) -> bool {
        let foreground = self.foreground();
        if foreground == Some(self.own_group) {
            self.is_lent = tcsetpgrp(std::io::stdin(), group).is_ok();
            return self.is_lent;
        }
        foreground == Some(group)
    }

    fn take_back(&mut self) {
        if self.is_lent {
            // Ignore errors: the terminal may have been closed.
            let _ = tcsetpgrp(std::io::stdin(), self.own_group);
            self.is_lent = false;
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.take_back();
        // Restore the thread's previous signal mask.
        let _ = self.mask_before.thread_set_mask();
    }
}
