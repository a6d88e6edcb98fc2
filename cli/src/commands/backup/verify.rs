//! `quorate backup verify`: replays a whole backup and checks its digests.

use clap::Args;
use indicatif::ProgressBar;
use serde::Serialize;

use super::PROGRESS_TEMPLATE;
use super::list::{Range, ranges};
use super::objects::Entries;
use super::replay::Replay;
use super::restore_point::RestorePoint;
use super::store::{Store, StoredObject};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::style::Style;
use crate::snapshot_file;

/// Verify a backup by replaying it and comparing digests with those recorded from the cluster.
#[derive(Args, Debug)]
pub struct VerifyArguments {
    /// Backup location.
    #[arg(long, value_name = "DIRECTORY|s3://…")]
    from: String,
}

#[derive(Debug, Default, Serialize)]
struct VerifiedJson {
    snapshots: u64,
    entries: u64,
    /// The number of digests that matched the cluster's.
    digests: u64,
    gaps: usize,
}

pub async fn run(arguments: &VerifyArguments, context: &mut Context) -> Outcome {
    let (store, _) = Store::open(&arguments.from).await?;
    let stored = store.list().await?;
    let ranges = ranges(&stored);
    if ranges.is_empty() {
        return Err(Failure::not_found(format!(
            "{} has no snapshot: nothing can be restored",
            store.location()
        )));
    }
    let bar = context.output.progress(PROGRESS_TEMPLATE);
    bar.set_length(stored.iter().map(|stored| stored.bytes).sum());
    let mut verified = VerifiedJson { gaps: ranges.len() - 1, ..VerifiedJson::default() };
    for range in &ranges {
        verify(&store, &stored, range, &mut verified, &bar).await?;
    }
    bar.finish_and_clear();
    context.output.show(&verified, |style| {
        let VerifiedJson { snapshots, entries, digests, gaps } = verified;
        let gaps = match gaps {
            0 => String::new(),
            gaps => format!("\n{}", style.warn(&format!("the backup has {gaps} gaps that cannot be restored; `quorate backup list` shows the restorable ranges"))),
        };
        let verdict = Style::good(style, "valid");
        format!(
            "{verdict}: {snapshots} snapshot(s), {entries} entries; verified {digests} digests against the cluster{gaps}"
        )
    })
}

/// Replays and verifies one gap-free range.
async fn verify(
    store: &Store,
    stored: &[StoredObject],
    range: &Range,
    verified: &mut VerifiedJson,
    bar: &ProgressBar,
) -> Outcome {
    let within = |stored: &&StoredObject| (range.first..=range.last).contains(&stored.object.last());
    let mut snapshots = stored.iter().filter(|stored| stored.object.is_snapshot());
    let Some(first) = snapshots.by_ref().find(within) else { return Ok(()) };
    bar.set_message("reading a snapshot");
    let mut replay = Replay::begin(store, &first.object).await?;
    bar.inc(first.bytes);
    verified.snapshots += 1;
    let mut later = snapshots.filter(within).peekable();
    let begin = replay.index;
    for entries in stored.iter().filter(|stored| !stored.object.is_snapshot()) {
        if entries.object.last() <= begin || entries.object.last() > range.last {
            continue;
        }
        let name = entries.object.name();
        let whole = Entries::read(&store.fetch(&entries.object).await?.path, &name)?;
        // Split the segment at each snapshot's index, to compare the snapshot with the replayed state.
        while let Some(snapshot) = later.next_if(|snapshot| snapshot.object.last() <= whole.meta.last) {
            let index = snapshot.object.last();
            let mut before = whole.clone();
            before.commands.split_off(&(index + 1));
            (before.meta.last, before.meta.digest) = (index, None);
            if index > replay.index {
                replay.apply_segment(&before, &name, RestorePoint::Newest)?;
            }
            bar.set_message("reading a snapshot");
            let read = snapshot_file::read(&store.fetch(&snapshot.object).await?.path)?;
            bar.inc(snapshot.bytes);
            if replay.index == index {
                if read.digest != replay.state.digest() {
                    let what = format!(
                        "the backup is inconsistent: snapshot {} does not match the state replayed from the preceding log",
                        snapshot.object.name()
                    );
                    return Err(Failure::other(what));
                }
                verified.digests += 1;
            }
            verified.snapshots += 1;
        }
        bar.set_message("applying the log");
        let is_new = whole.meta.last > replay.index;
        verified.entries += whole.commands.range(replay.index + 1..).count() as u64;
        replay.apply_segment(&whole, &name, RestorePoint::Newest)?;
        verified.digests += u64::from(is_new && whole.meta.digest.is_some());
        bar.inc(entries.bytes);
    }
    Ok(())
}
