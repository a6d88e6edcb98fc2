//! A copy of the state machine's metadata, such as its applied index and digest, that consensus can read
//! without the state lock.
//!
//! The consensus thread must never wait for a read or an apply. So each apply updates the copy before it
//! releases the state lock, and the methods in this file lock only the copy.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::cluster::ClusterRecord;
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::state::State;
use tokio::time::Instant;

use super::LocalState;

/// The number of recent state digests to keep. One is recorded for each `DigestMark` command, a no-op that
/// lets members compare their digests at the same log position.
const MARKS_MAX: usize = 64;

/// This member's applied position in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last applied log index.
    pub index: u64,
    /// The zxid of the last applied transaction.
    pub zxid: Zxid,
}

/// A summary of the replicated state as of one log index, including its digest and node count.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// The log index and zxid.
    pub progress: Progress,
    /// The state's digest.
    pub digest: u128,
    /// The number of nodes.
    pub znodes: u64,
    /// The estimated size of the state in its stored form.
    pub record_bytes: u64,
    /// The estimated size of the stored records that the next checkpoint will replace or delete.
    pub superseded_bytes: u64,
    /// The hash seed of the in-memory index that looks up nodes by name.
    pub index_seed: u64,
    time: Timestamp,
}

#[derive(Debug)]
pub(super) struct Published {
    summary: Summary,
    /// The local time at which the state machine's clock last advanced. That clock is the highest timestamp
    /// in the applied log entries.
    time_advanced_at: Instant,
    cluster: Arc<ClusterRecord>,
    /// The state digests recorded by recent `DigestMark` commands, which are no-ops that let members compare
    /// their digests at the same log position. Each pair is the command's call id and the digest.
    marks: VecDeque<(u64, u128)>,
}

impl Summary {
    fn of(state: &State, index: u64) -> Summary {
        Summary {
            progress: Progress { index, zxid: state.zxid() },
            digest: state.digest().0,
            znodes: state.counts().znodes,
            record_bytes: state.record_bytes(),
            superseded_bytes: state.superseded_bytes(),
            index_seed: state.index_seed(),
            time: state.time(),
        }
    }
}

impl Published {
    pub(super) fn new(state: &State, index: u64) -> Published {
        Published {
            summary: Summary::of(state, index),
            time_advanced_at: Instant::now(),
            cluster: Arc::new(state.cluster().clone()),
            marks: VecDeque::new(),
        }
    }

    /// Refreshes this copy from `state`, whose last applied log index is `index`. Returns that applied
    /// position.
    pub(super) fn update(&mut self, state: &State, index: u64) -> Progress {
        if state.time() != self.summary.time {
            self.time_advanced_at = Instant::now();
        }
        if *self.cluster != *state.cluster() {
            self.cluster = Arc::new(state.cluster().clone());
        }
        self.summary = Summary::of(state, index);
        self.summary.progress
    }

    /// Refreshes what can change between two entries.
    pub(super) fn update_unreplicated(&mut self, state: &State) {
        self.summary.superseded_bytes = state.superseded_bytes();
    }

    pub(super) fn add_mark(&mut self, ticket: u64, digest: u128) {
        self.marks.push_back((ticket, digest));
        if self.marks.len() > MARKS_MAX {
            self.marks.pop_front();
        }
    }
}

impl LocalState {
    /// Describes the state after the last applied entry.
    pub fn summary(&self) -> Summary {
        self.published.lock().summary
    }

    /// Returns the last applied log index and zxid.
    pub fn progress_now(&self) -> Progress {
        self.summary().progress
    }

    /// Returns the cluster's replicated metadata, such as its version and id.
    pub fn cluster(&self) -> Arc<ClusterRecord> {
        self.published.lock().cluster.clone()
    }

    /// Returns the state's logical time and the instant at which it last advanced.
    pub fn time(&self) -> (Timestamp, Instant) {
        let published = self.published.lock();
        (published.summary.time, published.time_advanced_at)
    }

    /// Returns the state digest that was recorded when this member applied the `DigestMark` command whose
    /// call id is `mark`, or `None` if it has not applied that command recently. `DigestMark` is a no-op that
    /// lets members compare their digests at the same log position.
    pub fn digest_at_mark(&self, mark: u64) -> Option<u128> {
        self.published.lock().marks.iter().find(|(ticket, _)| *ticket == mark).map(|(_, digest)| *digest)
    }

    /// Returns the number of sessions that are attached to this member.
    pub fn attached_count(&self) -> usize {
        self.attached_count.load(Ordering::Relaxed)
    }
}
