//! `quorate lock`: runs a command while it holds a lock.

use std::time::Duration;

use clap::Args;
use quorate::recipes::Lock;
use quorate::{Client, ErrorKind};

use crate::child;
use crate::context::Context;
use crate::failure::{DENIED, Failure, Outcome};
use crate::fence::{self, Fence};
use crate::outage::Outage;
use crate::values::{parse_duration, parse_node_path};

/// Run a command while holding a lock.
///
/// The command receives the fencing token in QUORATE_FENCING_TOKEN. To fence a write, add the line "guard
/// lock PATH TOKEN" to a `quorate txn` transaction, which is then rejected if the lock has been lost.
///
/// If the cluster is unreachable, the command's process group is terminated before another client can acquire
/// the lock (SIGTERM after 60% of the session timeout, then SIGKILL) and the exit code is 5. The same happens
/// if the lock is lost or quorate is killed, and with exit code 6 if access is revoked. Otherwise quorate
/// returns the command's exit code.
#[derive(Args, Debug)]
pub struct LockArguments {
    /// Path of the lock node. Created if it does not exist.
    #[arg(value_parser = parse_node_path)]
    path: String,
    /// Wait for the lock at most this long, then exit with code 4. With 0s, exit at once if the lock is held.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    pub run: RunArguments,
}

/// The command to run and its session options, shared by `lock` and `elect`.
#[derive(Args, Debug)]
pub struct RunArguments {
    /// How long the session survives without a connection. By default, the cluster limits this to between 4s
    /// and 40s.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub session_timeout: Duration,
    /// Data that identifies this contender to other clients. Defaults to the host name and process id.
    #[arg(long)]
    pub data: Option<String>,
    /// The command to run.
    #[arg(last = true, required = true, value_name = "CMD")]
    pub command: Vec<String>,
}

impl RunArguments {
    /// Opens the session that will hold the lock or the leadership.
    pub async fn open_session(&self, context: &mut Context) -> Outcome<Client> {
        context.open_session(|builder| fence::session_options(builder, self.session_timeout)).await
    }

    /// Runs the command until it exits, or what `client` holds for it is `lost`.
    pub async fn supervise(
        &self,
        context: &Context,
        client: &Client,
        environment: &[(&str, String)],
        lost: impl Future<Output = Failure>,
    ) -> Outcome {
        let outcome =
            child::run(&context.output, &self.command, environment, lost, Some(Fence::new(client)?));
        outcome.await.map_err(|failure| with_cause(failure, client))
    }

    /// Returns the data that identifies this contender to other clients.
    pub fn contender(&self) -> String {
        self.data.clone().unwrap_or_else(|| {
            let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
            format!("{} pid {}", machine.trim(), std::process::id()).trim_start().to_string()
        })
    }
}

pub async fn run(arguments: LockArguments, context: &mut Context) -> Outcome {
    let LockArguments { path, wait, run } = arguments;
    let mut client = run.open_session(context).await?;
    let lock = |client: &Client| Lock::new(client, &path).data(run.contender());
    let failed = |error| match error {
        // A restored cluster grants no lock while an earlier holder may have it.
        quorate::Error::Refused { error, .. } if error.kind == ErrorKind::Unavailable => {
            Failure::conflict(error.detail)
        }
        error => Failure::from_client(&error, &path),
    };
    let acquired = child::unless_stopped(async {
        match wait {
            Some(Duration::ZERO) => lock(&client).try_acquire().await,
            Some(wait) => lock(&client).acquire_within(wait).await,
            None => {
                contend(context, &mut client, async |client| lock(client).acquire().await).await.map(Some)
            }
        }
    });
    let guard = match acquired.await.and_then(|acquired| acquired.map_err(failed)) {
        Ok(Some(guard)) => guard,
        outcome => {
            // Close the session to leave the lock's wait queue before exiting.
            close(context, client).await;
            return outcome.and(Err(Failure::conflict(format!(
                "cannot acquire the lock: another client holds {path}"
            ))));
        }
    };
    let environment = context.child_environment(&[
        ("QUORATE_FENCING_TOKEN", guard.token().to_string()),
        ("QUORATE_LOCK_PATH", path.clone()),
    ]);
    let lost = async { loss(&format!("the lock {path}"), &guard.lost().await) };
    let outcome = run.supervise(context, &client, &environment, lost).await;
    drop(guard);
    close(context, client).await;
    outcome
}

/// Replaces an outage with the rejected credential that has caused it, if there is one.
fn with_cause(failure: Failure, client: &Client) -> Failure {
    client
        .rejection()
        .filter(|_| failure.exit_code() == crate::failure::UNAVAILABLE)
        .map_or(failure, |error| loss("the session", &error))
}

/// Returns the failure of a command that has lost `what` it held: a denial, or else an outage.
pub fn loss(what: &str, error: &quorate::Error) -> Failure {
    match Failure::from_client(error, "") {
        Failure::Message { kind, code: DENIED, message, hint, denied, cause } => Failure::Message {
            kind,
            code: DENIED,
            message: format!("{what} is lost: {message}"),
            hint,
            denied,
            cause,
        },
        _ => Failure::unavailable(format!("{what} is lost: {error}")),
    }
}

/// Runs `acquire` until it completes. If the session expires while waiting, replaces `client` with a new
/// session and runs `acquire` again.
pub async fn contend<T>(
    context: &Context,
    client: &mut Client,
    acquire: impl AsyncFn(&Client) -> quorate::Result<T>,
) -> quorate::Result<T> {
    let mut outage = Outage::default();
    let mut has_waited = false;
    loop {
        let error = match acquire(client).await {
            Err(error) if !error.is_final() => error,
            acquired => return acquired,
        };
        has_waited |= match error.kind() {
            ErrorKind::SessionExpired | ErrorKind::OutcomeUnknown | ErrorKind::AuthFailed => true,
            // Only a queued waiter needs a watch.
            ErrorKind::QuotaExceeded => error.error_cause() == quorate::ErrorCause::WatchLimit,
            // A waiter whose right is withdrawn cannot leave the queue, and so gives up its session.
            ErrorKind::NoAuth => client.sync("/").await.is_err() || client.state().borrow().is_over(),
            _ => false,
        };
        if !has_waited {
            return Err(error);
        }
        outage.begin(&context.output, &Failure::from(error));
        outage.pause().await;
        if !client.state().borrow().is_over() {
            continue;
        }
        *client = loop {
            let error = match client.ensure_session().await {
                Ok(successor) => break successor,
                Err(error) => error,
            };
            let failure = Failure::from_client(&error, "");
            if !context.api.may_recover(&failure) {
                return Err(error);
            }
            outage.begin(&context.output, &failure);
            outage.pause().await;
        };
        outage.end(&context.output);
    }
}

/// Closes the session, which immediately releases its locks and queue positions. If the cluster is
/// unreachable, they are released when the session expires.
pub async fn close(context: &Context, client: Client) {
    let _ = tokio::time::timeout(context.timeout(), client.close()).await;
}
