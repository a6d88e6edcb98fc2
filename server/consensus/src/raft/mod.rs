//! The openraft node, and what the other parts read from it.
//!
//! [`network`] sends Raft's messages, [`service`] receives them, and [`state_machine`] applies committed entries.

mod append_backlog;
pub mod network;
pub mod service;
pub mod state_machine;

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_runtime::opaque::Opaque;
use quorate_storage::log_store::LogMaintenance;
use quorate_storage::types::{LogId, StoredMembership, TypeConfig, Vote};
use tokio::sync::watch;

use self::state_machine::StateMachine;
use crate::Leadership;
use crate::membership::voters::Voters;

/// openraft's `Raft` with Quorate's types.
pub(crate) type QuorateRaft = openraft::Raft<TypeConfig, StateMachine>;

/// A handle to this member's Raft node. Cheap to clone.
///
/// openraft's metrics change with every append, so no long-lived task waits on them.
#[derive(Clone)]
pub(crate) struct Node {
    pub member: MemberId,
    pub raft: Opaque<QuorateRaft>,
    pub leadership: watch::Receiver<Leadership>,
}

impl Node {
    pub fn leader(&self) -> Option<MemberId> {
        self.leadership.borrow().leader
    }

    pub fn leads(&self) -> bool {
        self.leader() == Some(self.member)
    }

    /// Fails with `Unavailable` unless this member is the leader.
    pub fn check_leader(&self) -> Result<(), Error> {
        if self.leads() {
            return Ok(());
        }
        let detail = format!("member {} is no longer the leader; try again", self.member);
        Err(Error::new(ErrorKind::Unavailable, detail))
    }

    /// Returns the effective membership, which may be uncommitted.
    pub fn membership(&self) -> Arc<StoredMembership> {
        self.raft.server_metrics().borrow_watched().membership_config.clone()
    }

    pub fn committed_membership(&self) -> Arc<StoredMembership> {
        self.raft.server_metrics().borrow_watched().committed_membership_config.clone()
    }

    pub fn voters(&self) -> Voters {
        Voters(self.membership().membership().get_joint_config().clone())
    }

    pub fn voter_ids(&self) -> Vec<u64> {
        self.membership().membership().voter_ids().collect()
    }

    pub fn is_member(&self, member: u64) -> bool {
        self.membership().membership().get_node(&member).is_some()
    }

    /// Returns whether the effective membership is a joint configuration.
    pub fn is_joint(&self) -> bool {
        self.voters().0.len() > 1
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow_watched().last_log
    }

    pub fn last_index(&self) -> u64 {
        self.last_log_id().map_or(0, |log_id| log_id.index)
    }

    /// Returns each member's matched log index, where known. Empty unless this member is the leader.
    pub fn matched(&self) -> BTreeMap<u64, Option<u64>> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let peers = metrics.replication.iter().flatten();
        peers.map(|(id, matched)| (*id, matched.as_ref().map(|log_id| log_id.index()))).collect()
    }

    /// Returns the vote and the last log id, after Raft has handled all earlier requests.
    pub async fn vote_and_log(&self) -> Result<(Vote, Option<LogId>), Fatal<TypeConfig>> {
        self.raft.with_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied())).await
    }

    /// Waits until everything that Raft has decided to write to `log` is durable.
    pub async fn flush(&self, log: &LogMaintenance) -> std::io::Result<()> {
        self.vote_and_log().await.map_err(std::io::Error::other)?;
        log.flush().await
    }

    /// Waits until Raft has stopped, and returns the cause.
    pub async fn stopped(&self) -> String {
        // openraft stores the error before it closes its channels (`RaftCore::main`).
        // The channel of votes changes rarely, so waiting for it to close costs few wake-ups.
        let mut votes = self.raft.watch_vote_progress();
        while votes.changed().await.is_ok() {}
        let metrics = self.raft.metrics();
        let fatal = metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        fatal.unwrap_or_else(|| "raft has stopped".into())
    }
}
