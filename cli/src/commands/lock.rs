//! `quorate lock`: runs a command while it holds a lock.

use std::time::Duration;

use clap::Args;
use quorate::recipes::Lock;
use quorate::{Client, ErrorKind};

use crate::child;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::fence::{self, Fence};
use crate::outage::Outage;
use crate::values::parse_duration;

/// Run a command while holding a lock.
///
/// The command gets the fencing token in QUORATE_FENCING_TOKEN. A transaction with "guard lock PATH TOKEN"
/// is refused once the lock is lost. If the cluster cannot be reached, the command's process group is ended
/// before the lock can pass on (SIGTERM after 60% of the session timeout, then SIGKILL) and the exit code is 5.
/// The same happens if the lock is lost or quorate is killed. Otherwise the exit code is the command's.
#[derive(Args, Debug)]
pub struct LockArguments {
    /// The lock's node. Created if it does not exist.
    path: String,
    /// Wait for the lock at most this long, then exit with 4. 0s does not wait.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    pub run: RunArguments,
}

/// What to run, and how its session is held.
#[derive(Args, Debug)]
pub struct RunArguments {
    /// How long the session outlives a lost connection. The cluster clamps it, by default to 4s to 40s.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub session_timeout: Duration,
    /// Data that other clients see of this one. By default the machine's name and the process id.
    #[arg(long)]
    pub data: Option<String>,
    /// The command.
    #[arg(last = true, required = true, value_name = "CMD")]
    pub command: Vec<String>,
}

impl RunArguments {
    /// Opens the session that will hold the lock or the leadership.
    pub async fn open_session(&self, context: &mut Context) -> Outcome<Client> {
        context.open_session(|builder| fence::session_options(builder, self.session_timeout)).await
    }

    /// What others see of this contender.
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
    let failed = |error: quorate::Error| Failure::from_client(&error, &path);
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
            // Leave the queue before this process ends.
            close(context, client).await;
            return outcome.and(Err(Failure::conflict(format!("another client holds {path}"))));
        }
    };
    let environment =
        [("QUORATE_FENCING_TOKEN", guard.token().to_string()), ("QUORATE_LOCK_PATH", path.clone())];
    let lost = async { format!("the lock {path} is lost: {}", guard.lost().await) };
    let fence = Fence::new(&client, &context.output);
    let outcome = child::run(&context.output, &run.command, &environment, lost, Some(fence)).await;
    drop(guard);
    close(context, client).await;
    outcome
}

/// Waits for `acquire`. If the session expires meanwhile, replaces `client` and joins the queue again.
pub async fn contend<T>(
    context: &Context,
    client: &mut Client,
    acquire: impl AsyncFn(&Client) -> quorate::Result<T>,
) -> quorate::Result<T> {
    let mut outage = Outage::default();
    loop {
        match acquire(client).await {
            Err(error) if matches!(error.kind(), ErrorKind::SessionExpired | ErrorKind::OutcomeUnknown) => {
                outage.begin(&context.output, &error);
            }
            acquired => return acquired,
        }
        *client = loop {
            outage.pause().await;
            match client.successor().await {
                Err(error) if error.is_retryable() => {}
                successor => break successor?,
            }
        };
        outage.end(&context.output);
    }
}

/// Closing the session gives up at once whatever it holds or waits for. If that cannot be told, its
/// timeout does.
pub async fn close(context: &Context, client: Client) {
    let _ = tokio::time::timeout(context.timeout(), client.close()).await;
}
