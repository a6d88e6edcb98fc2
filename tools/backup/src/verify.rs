//! Reads every file of a backup, and replays each restorable time range.
//!
//! A backup is valid if no file is damaged and its most recent point in time can be restored. A gap between
//! two ranges causes only a warning, because an interrupted backup may have missed changes that it can no
//! longer fetch.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::load::{Damage, intact, load_segment, load_snapshot};
use crate::objects::Object;
use crate::protection::Protection;
use crate::ranges::{Range, describe, exact_time, gap_after, gap_after_last_range, ranges};
use crate::replay::Replay;
use crate::restore_point::RestorePoint;
use crate::store::{Store, StoredObject};
use crate::{Error, Report, Result, forks};

/// The maximum number of damaged files that the error lists.
const LISTED_MAX: usize = 50;

/// The result of reading a whole backup.
#[derive(Debug, Default, Serialize)]
pub struct Verified {
    pub snapshots: u64,
    pub entries: u64,
    /// The number of times that the digest of the replayed state matched a digest recorded from the cluster.
    pub digests: u64,
    pub gaps: usize,
    /// The ranges that were replayed.
    pub ranges: Vec<Range>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Protection>,
    /// A description of each gap between the ranges.
    #[serde(skip)]
    pub gap_descriptions: Vec<String>,
    #[serde(skip)]
    pub(crate) damage: Vec<Damage>,
    /// A description of the gap that makes the newest files unrestorable, if there is one.
    #[serde(skip)]
    last_gap: Option<String>,
    /// A description of the files of an abandoned history, if there are any.
    #[serde(skip)]
    fork: Option<String>,
}

impl Verified {
    /// Makes the verdict fail unless the backup reaches `reported_ms`, the time that the cluster has recorded for it.
    pub fn require(&mut self, reported_ms: i64) {
        let end_ms = self.ranges.last().map(|range| range.to_ms);
        if Some(reported_ms) > end_ms {
            self.last_gap.get_or_insert(format!(
                "the newest files are missing or damaged: according to the cluster, the backup had reached \
             {} UTC",
                exact_time(reported_ms)
            ));
        }
    }

    /// Fails unless the backup is valid. The error lists the damaged files and the ranges that can still be
    /// restored.
    pub fn verdict(&self) -> Result {
        let mut problems: Vec<String> = self.damage.iter().take(LISTED_MAX).map(Damage::to_string).collect();
        if self.damage.len() > LISTED_MAX {
            problems.push(format!("{} more files are damaged", self.damage.len() - LISTED_MAX));
        }
        problems.extend(self.last_gap.clone());
        problems.extend(self.fork.clone());
        if problems.is_empty() {
            return Ok(());
        }
        let what = format!("{}\nstill restorable: {}", problems.join("\n"), describe(&self.ranges));
        Err(Error::other(what).with_hint(
            "unless a file only requires a later release, replace damaged or missing files from a copy; otherwise \
             move the damaged files out of the backup, and run `quorate backup run --new-snapshot`",
        ))
    }
}

/// Reads and replays the whole backup.
///
/// # Errors
/// Fails if the store cannot be read or contains no snapshot. Damaged files are reported in the result
/// instead.
pub async fn verify(store: &Store, report: &dyn Report) -> Result<Verified> {
    let (stored, abandoned) = forks::split(store.list().await?, i64::MAX);
    if ranges(&stored).is_empty() {
        return Err(Error::not_found(format!(
            "{} has no snapshot: nothing can be restored",
            store.location()
        )));
    }
    report.set_total(stored.iter().map(|stored| stored.bytes).sum());
    let mut verifier = Verifier { store, report, read: BTreeSet::new(), verified: Verified::default() };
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
    // A file with a wrong name is damaged, and proves no second history.
    let mut replaced = Vec::new();
    for file in abandoned {
        let loaded = match file.object.is_snapshot() {
            true => load_snapshot(store, &file.object).await?.map(drop),
            false => load_segment(store, &file.object).await?.map(drop),
        };
        replaced.extend(verifier.record(&file, loaded).map(|()| file));
    }

    let mut verified = verifier.verified;
    verified.ranges = ranges(&intact(&stored, &verified.damage));
    verified.gaps = verified.ranges.len().saturating_sub(1);
    let before_gaps = verified.ranges[..verified.gaps].iter();
    verified.gap_descriptions = before_gaps.filter_map(|range| gap_after(&stored, range.last)).collect();
    verified.last_gap = gap_after_last_range(&stored);
    verified.fork = forks::describe(&replaced);
    report.set_status("reading the labels");
    verified.encryption = Protection::of(store, &stored, true).await?;
    Ok(verified)
}

struct Verifier<'a> {
    store: &'a Store,
    report: &'a dyn Report,
    /// The files that have been read.
    read: BTreeSet<Object>,
    verified: Verified,
}

impl Verifier<'_> {
    /// Loads the snapshot `first`, and replays the log segments in `later` up to the last segment or the
    /// first gap. Returns the last applied log index. Returns `None` if a damaged file stopped the replay, in
    /// which case the caller must repeat the call without that file.
    async fn replay_range(&mut self, first: &StoredObject, later: &[StoredObject]) -> Result<Option<u64>> {
        self.report.set_status("reading a snapshot");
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
            self.report.set_status("applying the log");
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
    async fn compare(&mut self, snapshot: &StoredObject, replay: &Replay) -> Result {
        self.report.set_status("reading a snapshot");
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
            self.report.advance(file.bytes);
        }
        loaded.map_err(|damage| self.verified.damage.push(damage)).ok()
    }
}
