//! Finds out from a leader's [samples](Sample) what holds up its commits. [`leader`](super::leader) acts on that.
//!
//! Building and storing a snapshot move no bytes, but any other leader would have to do the same. So a follower that
//! gets a snapshot counts as making progress, but only while this leader's disk completes writes, and probes show that
//! its large messages arrive.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::id::MemberId;

use super::types::{FollowerSample, SAMPLE_INTERVAL, Sample, View};

/// The minimum number of newly acknowledged bytes that counts as replication progress. Smaller amounts are
/// ignored, because empty appends still get through a link that drops large packets.
pub(crate) const PROGRESS_BYTES_MIN: u64 = 4 << 10;

/// What holds up a leader's commits, although the other voters that respond form a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Obstacle {
    /// Its entries do not arrive.
    LostEntries,
    /// Its disk hangs. The followers can commit without it, but only while its memory holds the entries.
    Disk,
    /// An entry has been in transit for long, while the leader sent this many bytes per second.
    Bandwidth(u64),
}

/// The state of one leader's replication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Replication {
    pub obstacle: Option<Obstacle>,
    /// Whether no quorum makes progress, for whatever reason.
    pub is_stalled: bool,
    /// Whether the quorum needs a snapshot that has moved no bytes for long.
    pub needs_probe: bool,
    /// Whether the latest probe in that time was lost.
    pub is_probe_lost: bool,
    /// The recent bytes per second of entries to all followers. Snapshots are paced, so they fill no link's queue.
    pub load: u64,
    followers: BTreeMap<MemberId, Follower>,
    committed_index: u64,
    transit: Option<Transit>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Follower {
    latest: FollowerSample,
    lacks_entries: bool,
    gets_snapshot: bool,
    /// Whether it has everything that was committed one sample earlier.
    is_caught_up: bool,
    /// The bytes that it had received at its last progress.
    progress_bytes: u64,
    /// How long it has lacked entries without progress.
    idle: Duration,
    /// The part of that time since its last snapshot.
    stalled: Duration,
}

/// One entry's way to a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Transit {
    index: u64,
    waited: Duration,
    sent_bytes: u64,
}

impl Follower {
    fn record(&mut self, sample: FollowerSample, last_index: u64) {
        let has_advanced = sample.matched_index != self.latest.matched_index
            || sample.received_bytes.abs_diff(self.progress_bytes) >= PROGRESS_BYTES_MIN;
        // A follower that does not respond has a fault of its own.
        if has_advanced || !self.lacks_entries || !sample.responds {
            self.progress_bytes = sample.received_bytes;
            self.idle = Duration::ZERO;
        } else {
            self.idle += SAMPLE_INTERVAL;
        }
        self.stalled =
            if self.gets_snapshot { Duration::ZERO } else { self.idle.min(self.stalled + SAMPLE_INTERVAL) };
        self.lacks_entries = sample.responds && sample.matched_index < last_index;
        self.latest = sample;
    }

    /// Installing a snapshot can delay the responses to heartbeats, but the snapshot ends if its receiver dies.
    fn is_alive(&self) -> bool {
        self.latest.responds || self.gets_snapshot
    }
}

impl Replication {
    pub fn record(
        &mut self,
        leader: MemberId,
        view: &View,
        sample: &Sample,
        gets_snapshot: impl Fn(MemberId) -> bool,
    ) {
        let last_index = view.last_log.map_or(0, |last| last.index);
        let mut sent_bytes = 0;
        let mut entry_bytes = 0;
        self.followers.retain(|id, _| sample.followers.contains_key(id));
        for (&id, &latest) in &sample.followers {
            let follower = self.followers.entry(id).or_insert(Follower { latest, ..Follower::default() });
            let received = latest.received_bytes.saturating_sub(follower.latest.received_bytes);
            sent_bytes += received;
            // If the follower got a snapshot at either end of this interval, the bytes may belong to that.
            if !follower.gets_snapshot && !gets_snapshot(id) {
                entry_bytes += received;
            }
            follower.gets_snapshot = gets_snapshot(id) && !sample.is_disk_stalled();
            // Index zero means that the leader has not found the end of the follower's log yet.
            follower.is_caught_up = latest.matched_index >= self.committed_index.max(1);
            follower.record(latest, last_index);
        }
        self.committed_index = sample.committed_index;
        // A moving average, in which the latest sample counts for a quarter.
        self.load = (3 * self.load + per_second(entry_bytes, SAMPLE_INTERVAL)) / 4;
        self.follow_transit(leader, view, last_index, sent_bytes);
        self.diagnose(leader, view, sample);
    }

    pub fn is_caught_up(&self, voter: MemberId) -> bool {
        self.followers.get(&voter).is_some_and(|follower| follower.is_caught_up)
    }

    /// Returns the voters that respond, longest log first: the first would win an election without this leader.
    pub fn responding_voters(&self, view: &View) -> Vec<MemberId> {
        let mut voters: Vec<_> = self.followers.iter().collect();
        voters.retain(|(id, follower)| view.voters.contains(**id) && follower.latest.responds);
        voters.sort_by_key(|(_, follower)| Reverse(follower.latest.matched_index));
        voters.into_iter().map(|(id, _)| *id).collect()
    }

    fn follow_transit(&mut self, leader: MemberId, view: &View, last_index: u64, sent_bytes: u64) {
        let transit = match self.transit {
            Some(earlier) => Transit {
                index: earlier.index,
                waited: earlier.waited + SAMPLE_INTERVAL,
                sent_bytes: earlier.sent_bytes + sent_bytes,
            },
            None => Transit { index: last_index, waited: Duration::ZERO, sent_bytes: 0 },
        };
        // Only an entry that is being sent can show a lack of bandwidth.
        let has_arrived =
            self.has_quorum(view, Some(leader), |Follower { latest, gets_snapshot, .. }| {
                *gets_snapshot
                    || latest.responds
                        && (latest.matched_index >= transit.index || !latest.has_entries_in_flight)
            });
        self.transit = (!has_arrived && self.others_respond(view)).then_some(transit);
    }

    fn diagnose(&mut self, leader: MemberId, view: &View, sample: &Sample) {
        let timeout = sample.stall_timeout;
        let bytes_move =
            self.has_quorum(view, Some(leader), |follower| follower.is_alive() && follower.idle < timeout);
        let advances = |follower: &Follower| follower.is_alive() && follower.stalled < timeout;
        let quorum_advances = self.has_quorum(view, Some(leader), advances);
        self.needs_probe = quorum_advances && !bytes_move;
        self.is_probe_lost &= !bytes_move;

        let loses_entries = !quorum_advances || self.is_probe_lost;
        let is_disk_stalled = sample.is_disk_stalled();
        // The followers can commit without this leader's disk, if they form a quorum by themselves.
        self.is_stalled = loses_entries || (is_disk_stalled && !self.has_quorum(view, None, advances));
        self.obstacle = if !self.others_respond(view) {
            // This leader cannot know whether the others would do better. They decide, from its report of a stall.
            None
        } else if loses_entries {
            Some(Obstacle::LostEntries)
        } else if is_disk_stalled && sample.is_log_overfull {
            Some(Obstacle::Disk)
        } else {
            let slow = self.transit.filter(|transit| transit.waited >= 2 * timeout);
            slow.map(|transit| Obstacle::Bandwidth(per_second(transit.sent_bytes, transit.waited)))
        };
    }

    fn others_respond(&self, view: &View) -> bool {
        self.has_quorum(view, None, |follower| follower.latest.responds)
    }

    /// Returns whether the followers that `counts` accepts form a quorum, together with `leader` if it is given.
    fn has_quorum(&self, view: &View, leader: Option<MemberId>, counts: impl Fn(&Follower) -> bool) -> bool {
        view.voters
            .has_quorum(|voter| Some(voter) == leader || self.followers.get(&voter).is_some_and(&counts))
    }
}

fn per_second(bytes: u64, duration: Duration) -> u64 {
    bytes * 1000 / duration.as_millis() as u64
}
