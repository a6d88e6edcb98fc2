//! Rebuilds the state at a restore point: loads the last intact snapshot before it and replays the log from
//! there.
//!
//! Each log entry is applied with the semantics of the cluster version that was active when the entry was
//! committed. The result is therefore byte-identical to the cluster's state. The replay verifies this against
//! the state digests that are stored in the log segments.

use std::collections::BTreeMap;

use quorate_core::operations::batch::Batch;
use quorate_core::operations::command::{Command, EntryHeader};
use quorate_core::state::State;
use quorate_core::text::human::hex;

use crate::load::{Damage, intact, load_segment, load_snapshot};
use crate::objects::{Entries, Object};
use crate::ranges::{describe, gap_after, ranges};
use crate::restore_point::RestorePoint;
use crate::store::{Store, StoredObject};
use crate::{Cause, Error, Report, Result, forks};

/// A state that is being rebuilt from the log.
#[derive(Debug)]
pub(crate) struct Replay {
    pub state: State,
    /// The last applied log index.
    pub index: u64,
    /// The log index of the snapshot that the replay started from.
    start: u64,
    /// The checksums of the applied entries, by log index. Log segments may overlap, and an entry that
    /// appears again in a later segment must have the same checksum.
    seen: BTreeMap<u64, u32>,
}

impl Replay {
    /// Starts a replay from the state of a snapshot at log entry `index`.
    pub fn new(state: State, index: u64) -> Replay {
        Replay { state, index, start: index, seen: BTreeMap::new() }
    }

    /// Applies the log segment's entries that have not been applied yet. Stops after the log index `through`
    /// or at the restore point `until`, whichever comes first, and returns true if `until` was reached.
    /// Segments must be applied in file name order, without gaps.
    ///
    /// # Errors
    /// Fails if the segment contradicts an earlier segment, its own digest or its file name. The replay is
    /// then unusable.
    pub fn apply_segment(
        &mut self,
        object: &Object,
        entries: &Entries,
        through: u64,
        until: RestorePoint,
    ) -> Result<bool, Damage> {
        self.compare_duplicates(object, entries)?;
        let applied = self.index;
        for (index, commands) in
            entries.commands.range(applied + 1..).take_while(|(index, _)| **index <= through)
        {
            // Compare the entry's timestamp with the restore point before decoding its commands. An entry
            // after the restore point is not needed, so it must not fail the restore if it is corrupt or
            // requires a newer release.
            if Batch::parse(commands).is_ok_and(|(header, _)| until.is_before(header.time)) {
                return Ok(true);
            }
            let (header, decoded) = Batch::decode_all(commands).map_err(|error| {
                Damage::new(
                    object,
                    format!("cannot be applied: log entry {index} cannot be decoded: {error}"),
                )
            })?;
            if self.apply(&header, &decoded, until) {
                return Ok(true);
            }
            self.seen.insert(*index, crc32fast::hash(commands));
            self.index = *index;
        }
        self.index = self.index.max(through);
        if self.index == entries.meta.last
            && entries.meta.digest.as_ref().is_some_and(|digest| *digest != self.digest())
        {
            let cause = format!(
                "is damaged: the state digest after replaying log entry {} does not match the digest \
                 that the cluster reported",
                self.index
            );
            return Err(Damage::new(object, cause));
        }
        if self.index >= entries.meta.last && object.time_ms() > self.state.time().0 {
            return Err(Damage::new(
                object,
                "does not match its name: its last log entry is older than the timestamp in the file name",
            ));
        }
        Ok(until.is_reached(&self.state))
    }

    /// Checks that the segment has the same entries as earlier segments, where they overlap.
    fn compare_duplicates(&mut self, object: &Object, entries: &Entries) -> Result<(), Damage> {
        self.seen = self.seen.split_off(&entries.meta.first);
        let overlap = entries.meta.first.max(self.start + 1)..=entries.meta.last.min(self.index);
        if overlap.is_empty() {
            return Ok(());
        }
        let own =
            entries.commands.range(overlap.clone()).map(|(index, entry)| (*index, crc32fast::hash(entry)));
        match own.eq(self.seen.range(overlap).map(|(index, checksum)| (*index, *checksum))) {
            true => Ok(()),
            false => Err(Damage::new(
                object,
                "is damaged: its log entries differ from the entries with the same indexes in an earlier \
                 backup file",
            )),
        }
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

    fn digest(&self) -> String {
        hex(&self.state.digest().0.to_be_bytes())
    }
}

/// Rebuilds the state at a restore point, and warns about the damaged files that it had to skip.
///
/// # Errors
/// Fails with "not found" if the backup does not cover the point. Fails with another error if a damaged file or
/// a gap in the log prevents the restore.
pub async fn state_at(store: &Store, point: RestorePoint, report: &dyn Report) -> Result<State> {
    let (replay, warnings) = rebuild(store, point, report).await?;
    warnings.iter().for_each(|warning| report.warn(warning));
    Ok(replay.state)
}

/// Adds to the `state` of an earlier point what the backup knows to be later and irreversible, such as revocations.
///
/// # Errors
/// Fails if the store is unavailable, or if a key is missing. Later files may be damaged, which can be why an earlier point was chosen.
pub async fn keep_irreversible_changes(store: &Store, state: &mut State, report: &dyn Report) -> Result {
    let (stored, _) = forks::split(store.list().await?, i64::MAX);
    let mut attempt = Attempt { store, stored, point: RestorePoint::Newest, report, damage: Vec::new() };
    let mut later = None;
    let replayed = async {
        let replay = later.insert(attempt.load_newest_snapshot().await?);
        attempt.replay_log(replay).await?;
        match attempt.ends_at_point(replay) {
            true => Ok(()),
            false => Err(attempt.failure(gap_after(&attempt.stored, replay.index))),
        }
    };
    match replayed.await {
        Err(failure) if failure.is_unavailable() => return Err(failure),
        Err(failure) if matches!(*failure.cause, Cause::Usage(_)) => {
            return Err(
                failure.with_hint("later files may revoke tokens and users: pass their key too, or --exact")
            );
        }
        Err(failure) => {
            let known = later.as_ref().map_or(state.time(), |later| later.state.time()).max(state.time());
            report.warn(&format!(
                "the requested point is intact, but revocations of tokens, users and roles after {} UTC are unknown, so \
                 repeat them ({failure})",
                known.in_utc()
            ));
        }
        Ok(()) => {}
    }
    let Some(later) = later.filter(|later| later.state.time() >= state.time()) else { return Ok(()) };
    let roles = state.keep_irreversible_changes(&later.state);
    if !roles.is_empty() {
        report.note(&format!(
            "holders that lost these roles later do not get them back: {}; grant them through the admin socket, or \
             pass --exact",
            roles.join(", ")
        ));
    }
    Ok(())
}

/// Returns the state at a restore point, with warnings for the operator.
pub(super) async fn rebuild(
    store: &Store,
    point: RestorePoint,
    report: &dyn Report,
) -> Result<(Replay, Vec<String>)> {
    let at_ms = if let RestorePoint::Time(time) = point { time } else { i64::MAX };
    let (stored, abandoned) = forks::split(store.list().await?, at_ms);
    let point = point.within(&ranges(&stored));
    let mut attempt = Attempt { store, stored, point, report, damage: Vec::new() };
    let mut replay = attempt.load_newest_snapshot().await?;
    let is_reached = attempt.replay_log(&mut replay).await? || attempt.ends_at_point(&replay);
    if !is_reached {
        return Err(attempt.failure(gap_after(&attempt.stored, replay.index)));
    }
    let mut warnings: Vec<String> =
        attempt.damage.iter().map(|damage| format!("{damage}; skipped")).collect();
    warnings.extend(forks::describe(&abandoned));
    if !warnings.is_empty() {
        warnings.push(attempt.still_restorable());
    }
    Ok((replay, warnings))
}

/// An attempt to rebuild, from a backup's files, the cluster's state at a given time or zxid.
struct Attempt<'a> {
    store: &'a Store,
    stored: Vec<StoredObject>,
    point: RestorePoint,
    report: &'a dyn Report,
    /// The damaged files found so far.
    damage: Vec<Damage>,
}

impl Attempt<'_> {
    /// Starts a replay from the newest intact snapshot that is not after the restore point.
    async fn load_newest_snapshot(&mut self) -> Result<Replay> {
        self.report.set_status("reading a snapshot");
        for StoredObject { object, .. } in self.stored.clone().iter().rev() {
            if object.is_snapshot() && self.point.is_at_or_after(object) {
                match load_snapshot(self.store, object).await? {
                    Ok(state) => {
                        // Only an abandoned history has a higher index at an earlier time.
                        let is_abandoned = |other: &Object| {
                            other.last() > object.last() && forks::is_older(other, state.time().0)
                        };
                        self.stored.retain(|file| !is_abandoned(&file.object));
                        return Ok(Replay::new(state, object.last()));
                    }
                    Err(damage) => self.damage.push(damage),
                }
            }
        }
        Err(self.failure(None))
    }

    /// Applies segments up to the restore point or the next gap. Returns whether the point was reached.
    async fn replay_log(&mut self, replay: &mut Replay) -> Result<bool> {
        let later = self.stored.iter().filter(|stored| !stored.object.is_snapshot());
        let later: Vec<&StoredObject> = later.filter(|stored| stored.object.last() > replay.index).collect();
        self.report.set_status("applying the log");
        self.report.set_total(later.iter().map(|stored| stored.bytes).sum());
        let mut is_reached = self.point.is_reached(&replay.state);
        // The last index and the error of each segment that could not be read.
        let mut unread = Vec::new();
        for StoredObject { object, bytes } in later {
            if is_reached || object.first() > replay.index + 1 {
                break;
            }
            self.report.advance(*bytes);
            if object.last() <= replay.index {
                continue;
            }
            let loaded = match load_segment(self.store, object).await {
                Ok(loaded) => loaded,
                Err(failure) if failure.is_unavailable() => return Err(failure),
                // During a change of keys, two jobs store the same entries, each with its own keys.
                Err(failure) => {
                    unread.push((object.last(), failure));
                    continue;
                }
            };
            match loaded {
                Ok(entries) => match replay.apply_segment(object, &entries, object.last(), self.point) {
                    Ok(reached) => is_reached = reached,
                    Err(damage) => {
                        self.damage.push(damage);
                        return Err(self.failure(None));
                    }
                },
                // A later segment may hold the same entries.
                Err(damage) => self.damage.push(damage),
            }
        }
        match unread.into_iter().find(|(last, _)| *last > replay.index) {
            Some((_, failure)) if !is_reached => Err(failure),
            _ => Ok(is_reached),
        }
    }

    /// Returns whether `replay`, which has applied all the log entries that it can, holds the state at the
    /// requested restore point.
    fn ends_at_point(&self, replay: &Replay) -> bool {
        let mut objects = self.stored.iter().map(|stored| &stored.object);
        match self.point {
            RestorePoint::Newest => objects.all(|object| object.last() <= replay.index),
            // Release 0.2.0 named a snapshot after the end of its download, which is later than its state's time.
            RestorePoint::Time(time) => {
                time <= replay.state.time().0
                    || objects.any(|object| {
                        object.is_snapshot() && object.last() <= replay.index && time <= object.time_ms()
                    })
            }
            RestorePoint::Zxid(_) => false,
        }
    }

    /// Returns the error for a point that cannot be restored. `gap` is the gap at which the replay has stopped.
    fn failure(&self, gap: Option<String>) -> Error {
        let point = self.point;
        let damage: Vec<String> = self.damage.iter().map(Damage::to_string).collect();
        match (damage.is_empty(), gap) {
            (true, None) => Error::not_found(format!(
                "the backup does not cover {point}; restorable: {}",
                describe(&ranges(&self.stored))
            )),
            (true, Some(gap)) => {
                Error::other(format!("cannot restore {point}: {gap}; {}", self.still_restorable()))
                    .with_hint("choose a restorable time with --at")
            }
            (false, _) => Error::other(format!(
                "cannot restore {point}: {}; {}",
                damage.join("; "),
                self.still_restorable()
            ))
            .with_hint("choose a restorable time with --at; `quorate backup verify` checks the other files"),
        }
    }

    fn still_restorable(&self) -> String {
        format!("still restorable: {}", describe(&ranges(&intact(&self.stored, &self.damage))))
    }
}
