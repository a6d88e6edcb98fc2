//! Reports this member's status and problems and, on the leader, the replication progress of its followers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::id::MemberId;
use quorate_core::text::human::size;
use quorate_storage::checkpoint::DiskBudget;
use tokio::sync::watch;

use super::{Parts, Replica};
use crate::leadership::Election;
use crate::leadership::machine::Machine;
use crate::peers::messages::MemberStatus;
use crate::repair::{RepairHistory, RepairWait};
use crate::{Capacity, membership};

/// The state of the log on a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderProgress {
    /// The leader's term.
    pub term: u64,
    /// The index of the last entry in the leader's log.
    pub last_index: u64,
    /// The index of the last committed entry.
    pub committed_index: u64,
    /// All members by id, the leader included.
    pub members: BTreeMap<u64, MemberProgress>,
}

/// How far a leader has replicated to one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberProgress {
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// The index of the last entry that the member has stored.
    pub matched_index: u64,
    /// A byte counter that grows while the member is receiving an append or a snapshot.
    pub bytes_acknowledged: u64,
}

impl Replica {
    /// Returns this member's status.
    pub fn own_status(&self) -> MemberStatus {
        let Parts { node, local, snapshots, .. } = &*self.parts;
        let (term, last_log_index) = {
            let metrics = node.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_term, metrics.last_log_index.unwrap_or(0))
        };
        let leadership = *node.leadership.borrow();
        let summary = local.summary();
        MemberStatus {
            member: node.member.0,
            version: env!("CARGO_PKG_VERSION").into(),
            term,
            leader: leadership.leader.map(|leader| leader.0),
            applied_index: summary.progress.index,
            last_log_index,
            zxid: summary.progress.zxid.0,
            digest: summary.digest,
            znodes: summary.znodes,
            sessions: local.attached_count() as u64,
            checkpoint_index: snapshots.durable_index(),
            purged_index: snapshots.purged_index(),
            log_bytes: snapshots.log_bytes(),
        }
    }

    /// Returns descriptions of this member's current problems, for the operator.
    pub fn problems(&self) -> Vec<String> {
        let low_disk = |limit: &str| {
            let budget = self.disk_budget();
            let free = size(budget.free());
            let reserve = size(budget.reserve(self.parts.snapshots.live_bytes()));
            format!(
                "free disk space is below {limit} (disk_reserve_mb): {free} is free, and writes need {reserve}; \
                 free up disk space"
            )
        };
        let capacity = *self.parts.proposals.capacity.borrow();
        let capacity = match capacity {
            Capacity::Sufficient => None,
            Capacity::LowMemory => Some("memory is almost exhausted; delete data or add memory".into()),
            Capacity::LowDisk => Some(low_disk("the reserve")),
            Capacity::DiskFull => Some(low_disk("a quarter of the reserve")),
        };
        let disk = self.timing().disk_stall().map(|duration| {
            format!("this member's disk has not completed a write for {} s", duration.as_secs())
        });
        let suspended = self.parts.elector.read(Machine::suspension).filter(|_| disk.is_none());
        let suspended =
            suspended.map(|reason| format!("this member will not lead until it recovers: {reason}"));
        capacity
            .into_iter()
            .chain(self.write_rejection())
            .chain(disk)
            .chain(suspended)
            .chain(self.parts.snapshots.unrepaired_damage())
            .chain(self.parts.snapshots.receipt_shortage())
            .collect()
    }

    /// Returns how many bytes of a snapshot have arrived from the leader, or `None` unless one is being received.
    pub fn snapshot_received_bytes(&self) -> Option<u64> {
        self.parts.snapshots.received_bytes()
    }

    /// Subscribes to what this member's repair waits for. The value is `None` unless it is under repair.
    pub fn repair_wait(&self) -> watch::Receiver<Option<RepairWait>> {
        self.parts.repair_wait.clone()
    }

    /// Subscribes to the latest election that this member has seen since it started.
    pub fn elections(&self) -> watch::Receiver<Option<Election>> {
        self.parts.elections.clone()
    }

    /// Returns this member's recent repairs.
    pub fn repairs(&self) -> &RepairHistory {
        &self.parts.repairs
    }

    /// Returns a receiver that changes whenever this member's log has grown enough to affect its free space.
    pub fn log_growth(&self) -> watch::Receiver<u64> {
        self.parts.raft.log.growth()
    }

    /// Returns the budget of this member's disk. The caller keeps its measurement current.
    pub fn disk_budget(&self) -> Arc<DiskBudget> {
        self.parts.snapshots.budget.clone()
    }

    /// Returns whether this member has nothing to write a checkpoint for.
    pub fn is_checkpoint_current(&self) -> bool {
        self.parts.snapshots.is_current()
    }

    /// Returns the current files of this member's identity, log and checkpoint.
    pub fn stored_files(&self) -> Vec<PathBuf> {
        [self.parts.identity.paths(), self.parts.snapshots.paths()].concat()
    }

    /// Returns the highest committed index that this member knows of.
    pub fn committed_index(&self) -> u64 {
        let metrics = self.parts.node.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        metrics.local_committed.as_ref().map_or(0, |log_id| log_id.index())
    }

    /// Returns each follower's matched log index. Empty unless this member is the leader.
    pub fn matched_indexes(&self) -> BTreeMap<MemberId, u64> {
        let matched = self.parts.node.matched().into_iter();
        matched.filter_map(|(id, index)| Some((MemberId(id), index?))).collect()
    }

    /// Returns the followers that have responded recently and are nearly caught up. Empty unless this member
    /// is the leader.
    pub fn healthy_followers(&self) -> BTreeSet<MemberId> {
        let last = self.parts.node.last_index();
        let matched = self.matched_indexes();
        let is_near =
            |id: &MemberId| matched.get(id).is_some_and(|index| index + membership::PROMOTE_LAG_MAX >= last);
        self.parts.peers.responding_followers().into_iter().map(MemberId).filter(is_near).collect()
    }

    /// Returns the replication progress, or `None` if this member is not the Raft leader.
    pub fn leader_progress(&self) -> Option<LeaderProgress> {
        let metrics = self.parts.node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let progress = |id: u64, matched_index: u64| MemberProgress {
            is_voter: metrics.membership_config.voter_ids().any(|voter| voter == id),
            matched_index,
            bytes_acknowledged: self.parts.peers.bytes_acknowledged(id),
        };
        let members = metrics.replication.as_ref()?.iter();
        let members =
            members.map(|(id, matched)| (*id, progress(*id, matched.as_ref().map_or(0, |id| id.index()))));
        Some(LeaderProgress {
            term: metrics.current_term,
            last_index: metrics.last_log_index.unwrap_or(0),
            committed_index: metrics.local_committed.as_ref().map_or(0, |id| id.index()),
            members: members.collect(),
        })
    }
}
