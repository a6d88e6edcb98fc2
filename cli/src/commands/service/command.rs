//! Runs the command of `quorate service register … -- COMMAND`.
//!
//! On SIGTERM or SIGINT, the instance drains first, and the command receives the signal only after callers have
//! had time to notice. A second signal ends that wait. Unlike the command of `lock`, this one keeps running while
//! the cluster is unreachable. It is terminated if the cluster denies the registration for good.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Fuse;
use quorate::registry::ManagedRegistration;
use tokio::time::{sleep, timeout};

use crate::child;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::job::{Job, Signal, Signals};
use crate::output::Output;
use crate::supervisor::Supervisor;

/// How long the cluster may take to record the drain. After that, the command is stopped anyway.
const DRAIN_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `command` as a child process until it exits. Meanwhile, polls `reporting`, a future that prints
/// changes in the state of the service instance's registration.
///
/// # Errors
/// Fails with the command's exit code if that is not 0, or with 126 or 127 if the command cannot be started.
/// If `reporting` fails, terminates the command and returns that failure.
pub async fn run(
    context: &Context,
    command: &[String],
    registration: &ManagedRegistration,
    drain: Duration,
    reporting: impl Future<Output = Outcome>,
) -> Outcome {
    let output = &context.output;
    let mut signals = Signals::for_job()?;
    // The supervisor terminates the command if this process is killed, so that it does not run unregistered.
    let mut supervisor = Supervisor::start()?;
    let mut child = child::spawn(command, &context.child_environment(&[]), Some(&mut supervisor))?;
    let mut job = Job::of(&child)
        .ok_or_else(|| Failure::other("cannot supervise the command: it has no process id"))?;
    let (reporting, draining) = (reporting.fuse(), Fuse::terminated());
    tokio::pin!(reporting, draining);
    let mut is_stopping = false;
    let outcome = loop {
        tokio::select! {
            status = child.wait() => break job.ended(status?),
            Err(failure) = &mut reporting => {
                output.note("the instance cannot stay registered; terminating the command");
                if child::terminate_group(&mut child, &job, &mut None).await.is_err() {
                    break Err(failure.after("the command could not be terminated"));
                }
                break Err(failure);
            }
            signal = &mut draining => job.handle_signal(signal),
            signal = signals.next() => {
                if signal.is_shutdown() && !std::mem::replace(&mut is_stopping, true) {
                    draining.set(drain_then(output, registration, drain, signal).fuse());
                    continue;
                }
                if signal.is_shutdown() {
                    draining.set(Fuse::terminated());
                }
                job.handle_signal(signal);
            }
        }
    };
    supervisor.release();
    outcome
}

/// Marks the instance as draining and sleeps for the duration `drain`. Then returns `signal`, which the
/// caller forwards to the command.
async fn drain_then(
    output: &Output,
    registration: &ManagedRegistration,
    drain: Duration,
    signal: Signal,
) -> Signal {
    // The drain needs no deadline, because the instance is removed when the command exits.
    match timeout(DRAIN_WRITE_TIMEOUT, registration.drain(Duration::ZERO)).await {
        Ok(Ok(())) => {
            output.note(&format!(
                "draining for {drain:?} before stopping the command; repeat the signal to stop now"
            ));
            sleep(drain).await;
        }
        Ok(Err(error)) => output.log(&format!("cannot drain the instance: {error}")),
        Err(_) => output.log("cannot drain the instance: the cluster did not respond"),
    }
    signal
}
