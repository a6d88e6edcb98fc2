//! `quorate backup verify`: reads every file of a backup, and replays each restorable time range.
//!
//! A backup is valid if no file is damaged and its most recent point in time can be restored. A gap between
//! two ranges causes only a warning, because an interrupted backup may have missed changes that it can no
//! longer fetch.

use std::collections::BTreeSet;

use clap::Args;
use indicatif::ProgressBar;
use quorate_proto::v1;
use serde::Serialize;

use super::PROGRESS_TEMPLATE;
use super::load::{Damage, intact, load_segment, load_snapshot};
use super::objects::{ClusterIds, Object};
use super::ranges::{Range, describe, exact_time, gap_after, gap_after_last_range, ranges};
use super::replay::Replay;
use super::restore_point::RestorePoint;
use super::store::{Store, StoredObject};
use crate::api::Call;
use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// The maximum number of damaged files that the error lists.
const LISTED_MAX: usize = 50;

/// Verify a backup by replaying it and comparing digests with those recorded from the cluster.
#[derive(Args, Debug)]
pub struct VerifyArguments {
    /// Backup location.
    #[arg(long, value_name = "DIRECTORY|s3://…")]
    from: String,
    /// Also check that the backup with this name, as `cluster status` shows it, has not lost its newest
    /// files. The files must reach the latest point that the running cluster has recorded for the backup.
    /// Without this option, such a loss cannot be detected.
    #[arg(long)]
    name: Option<String>,
}

/// The result of reading a whole backup.
#[derive(Debug, Default, Serialize)]
pub(super) struct Verified {
    snapshots: u64,
    entries: u64,
    /// The number of times that the digest of the replayed state matched a digest recorded from the cluster.
    digests: u64,
    gaps: usize,
    /// The ranges that were replayed.
    pub ranges: Vec<Range>,
    /// A description of each gap between the ranges.
    #[serde(skip)]
    gap_descriptions: Vec<String>,
    #[serde(skip)]
    pub damage: Vec<Damage>,
    /// A description of the gap that makes the newest files unrestorable, if there is one.
    #[serde(skip)]
    last_gap: Option<String>,
}

pub async fn run(arguments: &VerifyArguments, context: &mut Context) -> Outcome {
    let (store, _) = Store::open(&arguments.from).await?;
    // Fetch the report before the files are listed, because a running backup advances both.
    let reported_ms = match &arguments.name {
        Some(name) => Some(reported_time(context, &store, name).await?),
        None => None,
    };
    let bar = context.output.progress(PROGRESS_TEMPLATE);
    let verified = verify(&store, &bar).await;
    bar.finish_and_clear();
    let mut verified = verified?;
    let end_ms = verified.ranges.last().map(|range| range.to_ms);
    if let Some(reported_ms) = reported_ms.filter(|reported_ms| Some(*reported_ms) > end_ms) {
        verified.last_gap.get_or_insert(format!(
            "the newest files are missing or damaged: according to the cluster, the backup had reached \
             {} UTC",
            exact_time(reported_ms)
        ));
    }
    verified.verdict()?;
    context.output.show(&verified, |style| {
        let Verified { snapshots, entries, digests, gaps, .. } = &verified;
        let mut lines = vec![
            format!(
                "{}: {snapshots} snapshot(s), {entries} entries; verified {digests} digests against the cluster",
                style.good("valid")
            ),
            format!("restorable: {}", describe(&verified.ranges)),
        ];
        if *gaps > 0 {
            lines.push(style.warn(&format!("the backup has {gaps} gaps, in which no point can be restored:")));
            lines.extend(verified.gap_descriptions.iter().map(|gap| format!("  {gap}")));
        }
        lines.join("\n")
    })
}

/// Asks the cluster for the latest restorable time of the backup `name`, in Unix milliseconds. The cluster
/// knows it because `backup run` regularly reports its progress.
async fn reported_time(context: &mut Context, store: &Store, name: &str) -> Outcome<i64> {
    let status = context.api.cluster(Call::Read, async |client| client.status(v1::StatusRequest {}).await);
    let status = status.await?.into_inner();
    let ids = ClusterIds::new(&status.cluster_id, &status.unique_id);
    if let Some((found, expected)) = ids.difference(&store.cluster()) {
        return Err(Failure::conflict(format!(
            "the endpoints belong to cluster {found}, but the backup is of cluster {expected}"
        )));
    }
    let report = status.backups.iter().find(|backup| backup.name == name && !backup.is_inherited);
    report.map(|backup| backup.time_ms).ok_or_else(|| {
        Failure::not_found(format!("no backup is registered as {name}"))
            .with_hint("`quorate cluster status` lists the backups")
    })
}

impl Verified {
    /// Fails unless the backup is valid. The error lists the damaged files and the ranges that can still be
    /// restored.
    pub(super) fn verdict(&self) -> Outcome {
        let mut problems: Vec<String> = self.damage.iter().take(LISTED_MAX).map(Damage::to_string).collect();
        if self.damage.len() > LISTED_MAX {
            problems.push(format!("{} more files are damaged", self.damage.len() - LISTED_MAX));
        }
        problems.extend(self.last_gap.clone());
        if problems.is_empty() {
            return Ok(());
        }
        let what = format!("{}\nstill restorable: {}", problems.join("\n"), describe(&self.ranges));
        Err(Failure::other(what).with_hint(
            "replace damaged or missing files from a copy; otherwise move the damaged files out of the backup, and \
             run `quorate backup run --new-snapshot`",
        ))
    }
}

/// Reads and replays the whole backup.
///
/// # Errors
/// Fails if the store cannot be read or contains no snapshot. Damaged files are reported in the result
/// instead.
pub(super) async fn verify(store: &Store, bar: &ProgressBar) -> Outcome<Verified> {
    let stored = store.list().await?;
    if ranges(&stored).is_empty() {
        return Err(Failure::not_found(format!(
            "{} has no snapshot: nothing can be restored",
            store.location()
        )));
    }
    bar.set_length(stored.iter().map(|stored| stored.bytes).sum());
    let mut verifier = Verifier { store, bar, read: BTreeSet::new(), verified: Verified::default() };
    let mut proven = None;
    loop {
        let mut files = intact(&stored, &verifier.verified.damage);
        files.retain(|file| Some(file.object.last()) > proven);
        let Some(first) = files.first().filter(|file| file.object.is_snapshot()) else { break };
        proven = verifier.replay_range(first, &files[1..]).await?.or(proven);
    }
    // The remaining segments precede a snapshot or follow a gap.
    for file in &stored {
        if !verifier.read.contains(&file.object) {
            let loaded = load_segment(store, &file.object).await?;
            verifier.record(file, loaded);
        }
    }
    let mut verified = verifier.verified;
    verified.ranges = ranges(&intact(&stored, &verified.damage));
    verified.gaps = verified.ranges.len().saturating_sub(1);
    let before_gaps = verified.ranges[..verified.gaps].iter();
    verified.gap_descriptions = before_gaps.filter_map(|range| gap_after(&stored, range.last)).collect();
    verified.last_gap = gap_after_last_range(&stored);
    Ok(verified)
}

struct Verifier<'a> {
    store: &'a Store,
    bar: &'a ProgressBar,
    /// The files that have been read.
    read: BTreeSet<Object>,
    verified: Verified,
}

impl Verifier<'_> {
    /// Loads the snapshot `first`, and replays the log segments in `later` up to the last segment or the
    /// first gap. Returns the last applied log index. Returns `None` if a damaged file stopped the replay, in
    /// which case the caller must repeat the call without that file.
    async fn replay_range(&mut self, first: &StoredObject, later: &[StoredObject]) -> Outcome<Option<u64>> {
        self.bar.set_message("reading a snapshot");
        let loaded = load_snapshot(self.store, &first.object).await?;
        let Some(state) = self.record(first, loaded) else { return Ok(None) };
        self.verified.snapshots += 1;
        let mut replay = Replay::new(state, first.object.last());
        let (snapshots, segments) = later.split_at(later.partition_point(|file| file.object.is_snapshot()));
        let mut snapshots = snapshots.iter().peekable();
        while let Some(snapshot) = snapshots.next_if(|snapshot| snapshot.object.last() == replay.index) {
            self.compare(snapshot, &replay).await?;
        }
        for segment in segments.iter().filter(|segment| segment.object.last() > first.object.last()) {
            let object = &segment.object;
            if object.first() > replay.index + 1 {
                break;
            }
            self.bar.set_message("applying the log");
            let loaded = load_segment(self.store, object).await?;
            let Some(entries) = self.record(segment, loaded) else { continue };
            self.verified.entries += entries.commands.range(replay.index + 1..).count() as u64;
            self.verified.digests += u64::from(object.last() > replay.index && entries.meta.digest.is_some());
            // Stop at each snapshot within the segment, to compare it with the replayed state.
            loop {
                let snapshot = snapshots.next_if(|snapshot| snapshot.object.last() <= object.last());
                let through = snapshot.unwrap_or(segment).object.last();
                if let Err(damage) = replay.apply_segment(object, &entries, through, RestorePoint::Newest) {
                    self.verified.damage.push(damage);
                    return Ok(None);
                }
                let Some(snapshot) = snapshot else { break };
                self.compare(snapshot, &replay).await?;
            }
        }
        Ok(Some(replay.index))
    }

    /// Compares a snapshot with the state that was replayed up to its log index.
    async fn compare(&mut self, snapshot: &StoredObject, replay: &Replay) -> Outcome {
        self.bar.set_message("reading a snapshot");
        let compared = load_snapshot(self.store, &snapshot.object).await?.and_then(|state| {
            match state.digest() == replay.state.digest() {
                true => Ok(()),
                false => Err(Damage::new(
                    &snapshot.object,
                    "does not match the state replayed from the preceding log",
                )),
            }
        });
        if self.record(snapshot, compared).is_some() {
            self.verified.snapshots += 1;
            self.verified.digests += 1;
        }
        Ok(())
    }

    /// Records that a file was read. Returns its contents unless it is damaged.
    fn record<T>(&mut self, file: &StoredObject, loaded: Result<T, Damage>) -> Option<T> {
        if self.read.insert(file.object.clone()) {
            self.bar.inc(file.bytes);
        }
        loaded.map_err(|damage| self.verified.damage.push(damage)).ok()
    }
}
