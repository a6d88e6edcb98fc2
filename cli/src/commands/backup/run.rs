//! `quorate backup run`: runs the archiver until a signal arrives, and prints its events.

use std::time::Duration;

use clap::Args;
use quorate_backup::archiver::{Archiver, Event, Options};
use quorate_backup::ranges::exact_time;
use quorate_backup::{Cause, Error};

use super::keys::Encryption;
use super::location;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::job::Signals;
use crate::output::human::{duration, size};
use crate::output::style::Style;
use crate::reporter::Reporter;
use crate::values::parse_duration;

/// Back up the cluster continuously, until Ctrl-C.
#[derive(Args, Debug)]
pub struct RunArguments {
    /// Backup location: a dedicated directory (created if missing) or a bucket, s3://BUCKET/PREFIX.
    #[arg(long, value_name = "DIRECTORY|s3://…")]
    to: String,
    /// Write new changes to the backup at least this often. If the cluster is destroyed, changes that were
    /// not yet written cannot be restored.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    every: Duration,
    /// Take a new snapshot this often. A restore loads a snapshot and replays the log after it.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = parse_duration)]
    snapshot_every: Duration,
    /// Delete files that are not needed to restore any point within this period. By default nothing is
    /// deleted.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    keep: Option<Duration>,
    /// Back up the current state, then exit.
    #[arg(long)]
    once: bool,
    /// Take a snapshot at the start, even if none is due. Use this after `backup verify` has found damage.
    #[arg(long)]
    new_snapshot: bool,
    /// Continue an existing backup even though it cannot be verified to belong to this cluster. Only needed
    /// for a cluster created by release 0.1.0, if this backup has never reported its progress to that
    /// cluster.
    #[arg(long)]
    adopt: bool,
    /// Name of this backup in `cluster status` and in metrics.
    #[arg(long, default_value = "main")]
    name: String,
    #[command(flatten)]
    encryption: Encryption,
}

pub async fn run(arguments: RunArguments, context: &mut Context) -> Outcome {
    let RunArguments { to, every, snapshot_every, keep, once, new_snapshot, adopt, name, encryption } =
        arguments;
    let keys = encryption.keys()?;
    let options = Options { name, every, snapshot_every, keep, once, new_snapshot, adopt };
    let location = location::parse(&to, &context.output)?;
    let reporter = Reporter::new(context.output, "{spinner} {msg}").ticking();
    let on_event = |event| {
        let shown = reporter.show(&event, |style| render(style, &event, keep.unwrap_or_default()));
        shown.map_err(|failure| match failure {
            Failure::ClosedPipe => Cause::ClosedPipe.into(),
            other => Error::other(other.to_string()),
        })
    };
    let archiver =
        Archiver::open(&mut context.api.admin, location, keys, options, &reporter, &on_event).await?;
    let mut signals = Signals::new()?;
    Ok(archiver.run(signals.next()).await?)
}

fn render(style: &Style, event: &Event, keep: Duration) -> String {
    match *event {
        Event::Snapshot { time_ms, zxid, bytes } => {
            format!("{}  snapshot of transaction {zxid}, {}", exact_time(time_ms), size(bytes))
        }
        Event::Gap { ref detail } => style.warn(detail),
        Event::Deleted { files, bytes } => {
            let retention = duration(u64::try_from(keep.as_millis()).unwrap_or(u64::MAX));
            format!("deleted {files} files ({}) that are older than {retention}", size(bytes))
        }
        Event::Reaches { time_ms, zxid } => {
            format!("backed up to {} UTC, transaction {zxid}", exact_time(time_ms))
        }
    }
}
