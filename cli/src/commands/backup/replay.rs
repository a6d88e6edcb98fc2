//! Rebuilds the state at a restore point: loads the last snapshot before it and replays the log from there.
//!
//! Each log entry is applied with the semantics of the cluster version that was active when the entry was
//! committed. The result is therefore byte-identical to the cluster's state, which the digests stored with
//! the log segments verify.

use std::collections::BTreeMap;

use indicatif::ProgressBar;
use quorate_core::batch::Batch;
use quorate_core::command::{Command, EntryHeader};
use quorate_core::state::State;

use super::objects::{Entries, Object};
use super::restore_point::RestorePoint;
use super::store::{Store, StoredObject};
use crate::failure::{Failure, Outcome};
use crate::output::human::instant;
use crate::output::json::hex;
use crate::snapshot_file;

/// A state that is being rebuilt from the log.
#[derive(Debug)]
pub struct Replay {
    pub state: State,
    /// The last applied log index.
    pub index: u64,
    /// Checksums of applied entries by log index, to compare with duplicates in later segments.
    seen: BTreeMap<u64, u32>,
}

impl Replay {
    /// Starts a replay from a snapshot in the backup.
    pub async fn begin(store: &Store, snapshot: &Object) -> Outcome<Replay> {
        let read = snapshot_file::read(&store.fetch(snapshot).await?.path)?;
        Ok(Replay { state: read.state, index: snapshot.last(), seen: BTreeMap::new() })
    }

    /// Applies the new entries of a segment. Returns true once the restore point is reached.
    ///
    /// # Errors
    /// Returns exit code 1 if there is a gap before the segment, an entry differs from its duplicate in an
    /// earlier segment, or the digest does not match the cluster's.
    pub fn apply_segment(&mut self, entries: &Entries, name: &str, until: RestorePoint) -> Outcome<bool> {
        let first = entries.meta.first;
        if first > self.index + 1 {
            return Err(gap(self.index + 1, first - 1));
        }
        self.seen = self.seen.split_off(&first);
        for (index, commands) in &entries.commands {
            let checksum = crc32fast::hash(commands);
            if *index <= self.index {
                if self.seen.get(index).is_some_and(|seen| *seen != checksum) {
                    let what =
                        format!("{name}: entry {index} differs from its copy in an earlier backup file");
                    return Err(Failure::other(what)
                        .with_hint("restore to a point before this entry, or after a later snapshot"));
                }
                continue;
            }
            // Compare the entry's timestamp with the restore point before decoding its commands. An entry
            // after the restore point is not needed, so it must not fail the restore if it is corrupt or
            // requires a newer release.
            if Batch::parse(commands).is_ok_and(|(header, _)| until.is_before(header.time)) {
                return Ok(true);
            }
            let (header, commands) = Batch::decode_all(commands).map_err(|error| {
                Failure::other(format!("{name}: entry {index} cannot be applied: {error}"))
            })?;
            if self.apply(&header, &commands, until) {
                return Ok(true);
            }
            self.seen.insert(*index, checksum);
            self.index = *index;
        }
        self.index = self.index.max(entries.meta.last);
        if self.index == entries.meta.last
            && let Some(expected) = &entries.meta.digest
            && *expected != self.digest()
        {
            let what =
                format!("{name}: the state digest after entry {} does not match the cluster's", self.index);
            return Err(
                Failure::other(what).with_hint("this backup file is damaged; restore to an earlier point")
            );
        }
        Ok(false)
    }

    /// Applies the commands of one entry. Returns true if it stopped early at the restore point.
    fn apply(&mut self, header: &EntryHeader, commands: &[Command], until: RestorePoint) -> bool {
        for command in commands {
            if until.is_reached(&self.state) {
                return true;
            }
            self.state.apply(header, command);
        }
        false
    }

    pub fn digest(&self) -> String {
        hex(&self.state.digest().0.to_be_bytes())
    }
}

fn gap(first: u64, last: u64) -> Failure {
    Failure::other(format!("the backup has a gap: log entries {first} to {last} are missing"))
        .with_hint("`quorate backup list` shows which time ranges can be restored")
}

/// Rebuilds the state at a restore point.
///
/// # Errors
/// Returns exit code 3 if the backup does not cover that point.
pub async fn state_at(store: &Store, point: RestorePoint, bar: &ProgressBar) -> Outcome<Replay> {
    let stored = store.list().await?;
    let snapshots = stored.iter().rev().map(|stored| &stored.object).filter(|object| object.is_snapshot());
    let mut before = snapshots.filter(|object| point.is_at_or_after(object));
    let Some(snapshot) = before.next() else {
        let first = stored.iter().map(|stored| &stored.object).find(|object| object.is_snapshot());
        let backup_start = first.map_or("the backup has no snapshot".into(), |first| {
            let zxid = if let Object::Snapshot { zxid, .. } = first { *zxid } else { 0 };
            format!(
                "the backup starts at {} with transaction {zxid}",
                instant(quorate_core::id::Timestamp(first.time_ms()))
            )
        });
        return Err(Failure::not_found(format!("the backup does not cover {point}: {backup_start}")));
    };
    bar.set_message("reading a snapshot");
    let mut replay = Replay::begin(store, snapshot).await?;
    let later_files: Vec<&StoredObject> =
        stored.iter().filter(|stored| has_entries_after(&stored.object, replay.index)).collect();
    bar.set_length(later_files.iter().map(|stored| stored.bytes).sum());
    let mut is_reached = point.is_reached(&replay.state);
    for stored in later_files {
        if is_reached {
            break;
        }
        let name = stored.object.name();
        bar.set_message("applying the log");
        is_reached = replay.apply_segment(
            &Entries::read(&store.fetch(&stored.object).await?.path, &name)?,
            &name,
            point,
        )?;
        bar.inc(stored.bytes);
    }
    bar.finish_and_clear();
    if !is_reached && point != RestorePoint::Newest && !point.is_reached(&replay.state) {
        let (end_time, zxid) = (instant(replay.state.time()), replay.state.zxid());
        return Err(Failure::not_found(format!(
            "the backup does not cover {point}: the backup ends at {end_time} with transaction {zxid}"
        )));
    }
    Ok(replay)
}

/// Returns whether `object` is a log segment with entries after `index`.
fn has_entries_after(object: &Object, index: u64) -> bool {
    !object.is_snapshot() && object.last() > index
}
