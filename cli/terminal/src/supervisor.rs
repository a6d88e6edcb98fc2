//! The supervisor: a helper process that terminates a child command if `quorate` itself is killed. It is used
//! by `quorate lock`, `quorate elect` and `quorate service register`. For `lock` and `elect`, the supervisor
//! also terminates the command if `quorate` stays suspended past a deadline.
//!
//! The supervisor is the `quorate` binary itself, started with [`ARGUMENT`] in its own process group. It
//! reads these lines from a pipe that `quorate` writes to:
//!
//! | line | meaning |
//! |---|---|
//! | `group ID` | the command's process group; the command's own process writes this line |
//! | `deadline TERM KILL` | when SIGTERM and SIGKILL are due, in milliseconds of the machine's monotonic clock |
//! | `terminated` | `quorate` has sent SIGTERM itself |
//! | `release` | the command has ended |
//!
//! If the pipe closes without `release`, `quorate` has died, and the supervisor sends SIGTERM at once.

use std::io::{self, Cursor, PipeReader, PipeWriter, Write};
use std::process::Stdio;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal as Blocked};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use rustix::time::{ClockId, clock_gettime};
use tokio::process::Command;

use crate::binary::Binary;
use crate::failure::{Failure, Outcome};
use crate::fence::GRACE;

/// The command-line argument that makes `quorate` run as a supervisor process.
pub const ARGUMENT: &str = "--supervise-process-group";
/// How often the supervisor compares the clock with its deadlines. It polls because a timer would not
/// count time during which the machine is suspended.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the supervisor process waits after SIGTERM is due before it sends the signal. The delay lets
/// the main `quorate` process send SIGTERM first, so that the supervised command does not receive it
/// twice.
const HEAD_START: Duration = Duration::from_millis(250);

/// The pipe to a running supervisor.
pub struct Supervisor {
    pipe: PipeWriter,
    /// Keeps the pipe open until the command has started. If the supervisor has died, the command would otherwise
    /// get SIGPIPE when it reports its group.
    reader: Option<PipeReader>,
}

impl Supervisor {
    /// Starts the supervisor process. Without one, no command may run, because it could outlive this process.
    pub fn start() -> Outcome<Supervisor> {
        Supervisor::spawn()
            .map_err(|error| Failure::other(format!("cannot start a supervisor process: {error}")))
    }

    fn spawn() -> io::Result<Supervisor> {
        // On Linux, use /proc/self/exe, which stays valid even if an upgrade replaces the binary on disk.
        let program =
            if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
        let (reader, pipe) = io::pipe()?;
        let mut command = Command::new(program);
        command.arg0("quorate").arg(ARGUMENT).process_group(0);
        // The child handle is not kept: the supervisor exits by itself after the pipe closes, and tokio
        // reaps it.
        command.stdin(reader.try_clone()?).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Supervisor { pipe, reader: Some(reader) })
    }

    /// Makes the process that `command` starts report its process group before it runs the program. If `quorate`
    /// reported the group afterwards, it could be killed or suspended first, and the program would keep running.
    ///
    /// The command must get a process group of its own, and must be dropped once it has started.
    #[expect(unsafe_code)]
    pub(crate) fn attach(&mut self, command: &mut Command) -> io::Result<()> {
        let (mut pipe, reader) = (self.pipe.try_clone()?, self.reader.take());
        let binary = Binary::of(command.as_std());
        let report = move || {
            let _keep_open = &reader;
            let mut line = Cursor::new([0; 32]);
            writeln!(line, "group {}", std::process::id())?;
            pipe.write_all(&line.get_ref()[..line.position() as usize])?;
            binary.as_ref().map_or(Ok(()), |binary| Err(binary.execute()))
        };
        // SAFETY: the closure runs between fork and exec, where it must neither allocate nor take a lock. It formats
        // into a buffer on the stack, and calls only getpid, write and execve.
        unsafe { command.pre_exec(report) };
        Ok(())
    }

    /// Sets when SIGTERM and SIGKILL are due.
    pub fn set_deadline(&mut self, terminate_at: Instant, kill_at: Instant) {
        // Convert the deadlines to the clock shared with the supervisor. Read that clock before
        // `Instant::now()`: if this process is paused between the two calls, the converted deadlines
        // become earlier, which is safe.
        let (clock, now) = (clock(), Instant::now());
        let convert = |at: Instant| (clock + at.saturating_duration_since(now)).as_millis();
        self.send(&format!("deadline {} {}", convert(terminate_at), convert(kill_at)));
    }

    /// Notifies the supervisor that `quorate` has already sent SIGTERM to the command.
    pub fn terminated(&mut self) {
        self.send("terminated");
    }

    /// Makes the supervisor exit without sending a signal.
    pub fn release(mut self) {
        self.send("release");
    }

    fn send(&mut self, line: &str) {
        // If the supervisor was killed, this process still enforces the deadline itself.
        let _ = self.pipe.write_all(format!("{line}\n").as_bytes());
    }
}

/// Runs the supervisor process.
pub fn run() {
    // Block the termination signals. A service manager sends them to all processes of a service, and the
    // supervisor must keep running until the command has exited.
    let _ = SigSet::from_iter([Blocked::SIGTERM, Blocked::SIGINT, Blocked::SIGHUP]).thread_block();
    let (sender, lines) = sync_channel(16);
    // The thread that reads the pipe is never joined; it ends when the supervisor exits.
    std::thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let mut group = None;
    let (mut terminate_at, mut kill_at) = (Duration::MAX, Duration::MAX);
    let mut is_terminated = false;
    loop {
        match lines.recv_timeout(POLL_INTERVAL) {
            Ok(line) => {
                let time = |text: &str| Duration::from_millis(text.parse().unwrap_or(0));
                match line.split(' ').collect::<Vec<_>>()[..] {
                    ["group", id] => group = id.parse().ok().filter(|id| *id > 1).and_then(Pid::from_raw),
                    ["deadline", terminate, kill] if !is_terminated => {
                        (terminate_at, kill_at) = (time(terminate) + HEAD_START, time(kill));
                    }
                    ["terminated"] => is_terminated = true,
                    ["release"] => return,
                    _ => {}
                }
                // Read all queued lines before checking the clock, because one of them may extend the
                // deadline.
                continue;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) if group.is_none() => return,
            Err(RecvTimeoutError::Disconnected) if is_terminated => std::thread::sleep(POLL_INTERVAL),
            Err(RecvTimeoutError::Disconnected) => terminate_at = Duration::ZERO,
        }
        let Some(group) = group else { continue };
        // Exit once the command's process group is empty. The kernel may then reuse the group id, and a
        // signal could hit an unrelated process.
        if test_kill_process_group(group) == Err(Errno::SRCH) {
            return;
        }
        // Errors from the signals below are ignored. Sending fails only if the process group has just
        // ended or belongs to another user.
        let now = clock();
        if now >= kill_at {
            let _ = kill_process_group(group, Signal::KILL);
            return;
        }
        if now >= terminate_at && !std::mem::replace(&mut is_terminated, true) {
            let _ = kill_process_group(group, Signal::TERM);
            let _ = kill_process_group(group, Signal::CONT);
            kill_at = kill_at.min(now + GRACE);
        }
    }
}

/// Reads a monotonic clock that all processes share.
fn clock() -> Duration {
    #[cfg(target_os = "linux")]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(target_os = "linux"))]
    let time = clock_gettime(ClockId::Monotonic);
    Duration::try_from(time).unwrap_or_default()
}
