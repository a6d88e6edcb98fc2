//! Runs a child command while a lock or leadership is held, and terminates the command if the lock or
//! leadership is lost.
//!
//! [`Job`] forwards signals to the command's process group and puts that group in the terminal's foreground.
//! If heartbeats go unacknowledged, [`Fence`] decides when to terminate the command, so that it exits before
//! the session that holds the lock can expire.

use std::future::Future;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use crate::failure::{Failure, Outcome};
use crate::fence::{Fence, GRACE};
use crate::job::{Job, Signal, Signals};
use crate::output::{Format, Output};
use crate::supervisor::Supervisor;

/// How long to wait after SIGKILL for the command's process group to become empty.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// How often to poll whether the command's process group is empty.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const UNCONFIRMED: &str =
    "the session is about to expire: the cluster did not acknowledge a heartbeat in time";

/// Runs `command` with the extra variables in `environment` and waits for it to exit. Terminates the command
/// early if `lost` resolves to an error saying why the lock was lost, or if `fence` signals that the session
/// is about to expire.
///
/// # Errors
/// The error carries the exit code for this process. That is the command's own code if the command fails, 5
/// or 6 if it was terminated early, and 126 or 127 (as in shells) if it cannot be started.
pub async fn run(
    output: &Output,
    command: &[String],
    environment: &[(&str, String)],
    lost: impl Future<Output = Failure>,
    mut fence: Option<Fence>,
) -> Outcome {
    if fence.as_ref().is_some_and(Fence::is_due) {
        return Err(Failure::unavailable(UNCONFIRMED));
    }
    let signals = Signals::for_job()?;
    let child = spawn(command, environment, fence.as_mut().map(Fence::supervisor))?;
    supervise(output, &command[0], child, Job::of, signals, lost, fence).await
}

/// Runs `command` with `input` on its standard input, and returns its outcome as [`run`] does.
///
/// # Errors
/// The command cannot be started.
pub async fn run_with_input(
    output: &Output,
    command: &[String],
    environment: &[(&str, String)],
    input: &[u8],
) -> Outcome<Outcome> {
    let signals = Signals::for_repeated_job()?;
    let spawned = prepare(command, environment)?.stdin(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| Failure::other(format!("cannot run {}: {error}", command[0])))?;
    let pipe = child.stdin.take();
    let feed = async {
        if let Some(mut pipe) = pipe {
            // The command need not read its input.
            let _ = pipe.write_all(input).await;
        }
        std::future::pending().await
    };
    Ok(supervise(output, &command[0], child, Job::repeated, signals, feed, None).await)
}

async fn supervise(
    output: &Output,
    program: &str,
    mut child: Child,
    job_of: fn(&Child) -> Option<Job>,
    mut signals: Signals,
    lost: impl Future<Output = Failure>,
    mut fence: Option<Fence>,
) -> Outcome {
    let mut job = job_of(&child).ok_or_else(|| {
        Failure::other(format!("cannot supervise {program}: its process id is not available"))
    })?;
    let mut got_termination_signal = false;
    tokio::pin!(lost);
    let stop_reason = loop {
        tokio::select! {
            // Losing the lock takes priority over all other events.
            biased;
            stop_reason = &mut lost => break stop_reason,
            () = due(&mut fence) => break Failure::unavailable(UNCONFIRMED),
            status = child.wait() => {
                let status = status?;
                let outcome = job.ended(status);
                // A shell script that was interrupted by a signal may leave a subprocess running. Terminate
                // the whole process group, so that nothing runs after the lock is released.
                if (got_termination_signal || status.code().is_none()) && !job.is_gone() {
                    terminate_group(&mut child, &job, &mut fence).await?;
                }
                if let Some(fence) = fence {
                    fence.release();
                }
                return outcome;
            }
            signal = signals.next() => {
                got_termination_signal |= signal.is_termination();
                job.handle_signal(signal);
            }
        }
    };
    // Print the reason now, because terminating the command can take several seconds. With JSON output, a
    // single error is reported after the termination instead.
    if output.format == Format::Table {
        output.log(&format!("{stop_reason}; terminating {program}"));
    }
    terminate_group(&mut child, &job, &mut fence).await?;
    if let Some(fence) = fence {
        fence.release();
    }
    if output.format == Format::Json {
        return Err(stop_reason.after(&format!("{program} was terminated")));
    }
    Err(Failure::Silent(stop_reason.exit_code()))
}

/// Starts `command` in a process group of its own, with the extra variables in `environment`. The `supervisor`
/// knows that group before the command runs.
///
/// # Errors
/// Fails with exit code 127 if the program is not found, and with 126 if it cannot be started for another
/// reason. Shells use the same codes.
pub fn spawn(
    command: &[String],
    environment: &[(&str, String)],
    supervisor: Option<&mut Supervisor>,
) -> Outcome<Child> {
    let mut starting = prepare(command, environment)?;
    if let Some(supervisor) = supervisor {
        supervisor.attach(&mut starting)?;
    }
    starting.spawn().map_err(|error| {
        let code = if error.kind() == std::io::ErrorKind::NotFound { 127 } else { 126 };
        Failure::with_code(code, format!("cannot run {}: {error}", command[0]))
    })
}

fn prepare(command: &[String], environment: &[(&str, String)]) -> Outcome<Command> {
    let (program, arguments) =
        command.split_first().ok_or_else(|| Failure::usage("no command to run; specify one after --"))?;
    let mut starting = Command::new(program);
    starting.args(arguments).kill_on_drop(true);
    starting.envs(environment.iter().map(|(name, value)| (name, value)));
    starting.process_group(0);
    Ok(starting)
}

async fn due(fence: &mut Option<Fence>) {
    match fence {
        Some(fence) => fence.due().await,
        None => std::future::pending().await,
    }
}

/// Terminates the command's process group: SIGTERM first, then SIGKILL after the grace period.
pub async fn terminate_group(child: &mut Child, job: &Job, fence: &mut Option<Fence>) -> Outcome {
    job.terminate();
    let grace = fence.as_mut().map_or(GRACE, Fence::terminated);
    if let Ok(ended) = tokio::time::timeout(grace, wait_for_group(child, job)).await {
        return ended;
    }
    job.kill();
    // Also kill the child directly, in case it has left its group. Ignore the error, because the child may
    // already be dead.
    let _ = child.start_kill();
    // Ignore a timeout: zombie processes count as group members, so the group may not become empty even
    // though all its processes have exited.
    let _ = tokio::time::timeout(KILL_TIMEOUT, wait_for_group(child, job)).await;
    match tokio::time::timeout(GRACE, child.wait()).await {
        Ok(ended) => ended.map(|_| ()).map_err(Failure::from),
        // The command is still running. It may belong to another user, whom this process is not allowed to
        // signal.
        Err(_) => Err(Failure::unavailable(
            "the lock or leadership was lost, but the command could not be terminated",
        )),
    }
}

async fn wait_for_group(child: &mut Child, job: &Job) -> Outcome {
    child.wait().await?;
    while !job.is_gone() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits for `work`, or cancels it when this process receives a termination signal.
///
/// # Errors
/// If a signal arrives first, fails without a message and with exit code 130. After SIGINT, the process dies of that
/// signal, which shells show as the same code.
pub async fn unless_stopped<T>(work: impl Future<Output = T>) -> Outcome<T> {
    let mut signals = Signals::new()?;
    tokio::select! {
        done = work => Ok(done),
        signal = signals.next() => Err(match signal {
            Signal::INTERRUPT => Failure::Signalled(signal),
            _ => Failure::Silent(Signal::INTERRUPT.exit_code()),
        }),
    }
}

/// Waits for a termination signal.
pub async fn stop_signal() -> Outcome {
    let mut signals = Signals::new()?;
    signals.next().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::path::Path;

    use super::*;

    fn shell(script: &str) -> Vec<String> {
        ["sh", "-c", script].map(Into::into).to_vec()
    }

    async fn run_shell(script: &str, environment: &[(&str, String)]) -> Outcome {
        run(&Output::new(Format::Table), &shell(script), environment, std::future::pending(), None).await
    }

    #[tokio::test]
    async fn the_child_exit_code_is_propagated() {
        assert!(run_shell("exit 0", &[]).await.is_ok());
        let code = async |script: &str| run_shell(script, &[]).await.expect_err(script).exit_code();
        assert_eq!(code("exit 7").await, 7);
        assert_eq!(code("kill -9 $$").await, 137);
        assert!(run_shell("test \"$TOKEN\" = 12", &[("TOKEN", "12".into())]).await.is_ok());
    }

    #[tokio::test]
    async fn an_absent_command_is_127() {
        let command = ["/no/such/command".to_string()];
        let failure = run(&Output::new(Format::Table), &command, &[], std::future::pending(), None).await;
        assert_eq!(failure.expect_err("absent").exit_code(), 127);
    }

    #[tokio::test]
    async fn losing_the_lock_terminates_the_process_group() {
        let directory = tempfile::tempdir().expect("a directory");
        let mark = directory.path().join("mark");
        let ready = directory.path().join("ready");
        let script = format!(
            "trap 'touch {}; exit 0' TERM; sleep 600 & echo > {}; wait",
            mark.display(),
            ready.display()
        );
        let lost = lost_after(&ready);
        let failure =
            run(&Output::new(Format::Table), &shell(&script), &[], lost, None).await.expect_err("lost");
        assert_eq!(failure.exit_code(), 5);
        assert!(mark.exists(), "the command should receive SIGTERM before SIGKILL");
    }

    /// Returns whether the process whose pid is stored in `file` is running. A zombie does not count.
    #[cfg(target_os = "linux")]
    fn is_running(file: &Path) -> bool {
        let id = std::fs::read_to_string(file).expect("the process has written its pid");
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", id.trim())).unwrap_or_default();
        // The state field follows the process name, which may contain any character.
        stat.rsplit_once(')').is_some_and(|(_, state)| !state.trim_start().starts_with('Z'))
    }

    /// Simulates losing the lock as soon as `file` is non-empty.
    async fn lost_after(file: &Path) -> Failure {
        while std::fs::read(file).unwrap_or_default().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Failure::unavailable("the lock is lost")
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn descendants_that_ignore_sigterm_are_killed() {
        let directory = tempfile::tempdir().expect("a directory");
        let id = directory.path().join("id");
        let worker = format!("trap '' TERM; echo $$ > {}; while :; do sleep 1; done", id.display());
        let script = format!("sh -c \"{}\" & wait", worker.replace('$', "\\$"));
        let begun = std::time::Instant::now();
        let lost = lost_after(&id);
        let failure =
            run(&Output::new(Format::Table), &shell(&script), &[], lost, None).await.expect_err("lost");
        assert_eq!(failure.exit_code(), 5);
        assert!(begun.elapsed() >= GRACE, "SIGKILL should wait for the grace period");
        let ended = async {
            while is_running(&id) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), ended)
            .await
            .expect("no process should outlive the lock");
    }

    /// Checks that SIGHUP is not forwarded under `nohup`. The test starts a copy of the test binary with
    /// SIGHUP ignored, and that copy performs the check.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn an_ignored_sighup_is_not_forwarded() {
        const INNER_RUN: &str = "QUORATE_TEST_IGNORES_HANGUPS";
        if std::env::var_os(INNER_RUN).is_some() {
            // A handler in this process would reset the signal to its default in the command, which would then die.
            return run_shell("kill -HUP $PPID $$", &[]).await.expect("the command runs to completion");
        }
        let name = "child::tests::an_ignored_sighup_is_not_forwarded";
        let test_binary = std::env::current_exe().expect("the test binary has a path");
        let script = format!("trap '' HUP; exec '{}' --exact {name}", test_binary.display());
        let output = std::process::Command::new("sh").args(["-c", &script]).env(INNER_RUN, "1").output();
        let output = output.expect("sh runs");
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    }

    /// Runs in a copy of the test binary, because the signals would also reach the commands of other tests.
    #[tokio::test]
    async fn the_signals_that_servers_define_reach_the_command() {
        const INNER_RUN: &str = "QUORATE_TEST_SENDS_SIGNALS";
        if std::env::var_os(INNER_RUN).is_some() {
            for signal in ["USR1", "USR2", "QUIT"] {
                let script =
                    format!("trap 'exit 7' {signal}; kill -{signal} $PPID; while :; do sleep 0.05; done");
                assert_eq!(run_shell(&script, &[]).await.expect_err(signal).exit_code(), 7);
            }
            return;
        }
        let mut copy =
            std::process::Command::new(std::env::current_exe().expect("the test binary has a path"));
        copy.args(["--exact", "child::tests::the_signals_that_servers_define_reach_the_command"]);
        let output = copy.env(INNER_RUN, "1").output().expect("it runs");
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    }

    /// Checks that a child command can read from the terminal, and is terminated when the lock is lost. The
    /// test needs a terminal, so it runs the checks in a copy of the test binary inside a pseudo-terminal.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn foreground_child_reads_the_terminal_and_is_terminated() {
        const DIRECTORY: &str = "QUORATE_TEST_DIRECTORY";
        let name = "child::tests::foreground_child_reads_the_terminal_and_is_terminated";
        if let Some(directory) = std::env::var_os(DIRECTORY) {
            return on_a_terminal(Path::new(&directory)).await;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let test_binary = std::env::current_exe().expect("the test binary has a path");
        let mut script = std::process::Command::new("script")
            .args(["-qec", &format!("{} --exact {name} --nocapture", test_binary.display()), "/dev/null"])
            .env(DIRECTORY, directory.path())
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .expect("`script` from util-linux is installed");
        // Keep stdin open, because closing it would close the terminal.
        let mut keys = script.stdin.take().expect("piped");
        let ready = directory.path().join("ready");
        let begun = std::time::Instant::now();
        while !ready.exists() && begun.elapsed() < Duration::from_secs(20) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        keys.write_all(b"typed\n").expect("the terminal is open");
        let output = script.wait_with_output().expect("`script` exits");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        assert!(directory.path().join("done").exists(), "{}", String::from_utf8_lossy(&output.stdout));
        drop(keys);
    }

    #[cfg(target_os = "linux")]
    async fn on_a_terminal(directory: &Path) {
        use rustix::process::getpgrp;
        use rustix::termios::tcgetpgrp;

        std::env::set_current_dir(directory).expect("the directory exists");
        assert_eq!(tcgetpgrp(std::io::stdin()), Ok(getpgrp()), "the test should start in the foreground");
        let script = "touch ready; read line; test \"$line\" = typed || exit 3
            sh -c 'echo $$ > id; exec sleep 600'; touch went-on";
        let lost = lost_after(Path::new("id"));
        let failure =
            run(&Output::new(Format::Table), &shell(script), &[], lost, None).await.expect_err("lost");
        assert_eq!(failure.exit_code(), 5);
        assert!(!is_running(Path::new("id")), "the running step should be terminated");
        assert!(!Path::new("went-on").exists(), "no later step should run");
        assert_eq!(tcgetpgrp(std::io::stdin()), Ok(getpgrp()), "the terminal should be reclaimed");
        std::fs::write("done", "").expect("written");
    }
}
