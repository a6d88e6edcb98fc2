//! A read index in one round trip, where the leader and the follower that asks are a quorum, as with three voters.
//!
//! The follower reads its Raft vote after its clients' requests have arrived, and sends that along. If neither member
//! has a higher vote than the leader's, no newer leader had been elected when those requests arrived. That is all that
//! the [leadership check](super::leadership_check) would prove.

use std::sync::Arc;

use quorate_core::id::MemberId;
use quorate_storage::types::Vote;
use tokio::time::timeout;

use super::leadership_check::Claim;
use crate::leadership::elector::Elector;
use crate::leadership::machine::Machine;
use crate::membership::voters::Voters;
use crate::peers::Peers;
use crate::proposals::Proposals;

/// Both sides of the exchange.
#[derive(Clone)]
pub(crate) struct PairQuorum {
    pub peers: Arc<Peers>,
    pub elector: Arc<Elector>,
    pub proposals: Arc<Proposals>,
}

impl PairQuorum {
    /// Returns this follower's current vote, if that may complete the quorum of `leader`.
    pub async fn own_vote(&self, leader: MemberId) -> Option<Vote> {
        let node = &self.peers.node;
        if leader == node.member || !is_pair_a_quorum(&node.voters(), [leader.0, node.member.0]) {
            return None;
        }
        // The handshake rules out that this member has started from an older copy of its disk.
        if !self.peers.table.has_accepted(leader.0) {
            return None;
        }
        // Raft may be waiting for this member's disk. The leader can then ask another voter.
        let (vote, _) =
            timeout(self.peers.timing.floors().heartbeat, node.vote_and_log()).await.ok()?.ok()?;
        // A member under repair may have lost a vote.
        (!self.elector.read(Machine::is_repairing)).then_some(vote)
    }

    /// Returns this leader's read index, if the vote of `follower` completes its quorum.
    pub async fn read_index(&self, follower: u64, vote: Option<Vote>) -> Option<u64> {
        let vote = vote?;
        let claim = Claim::current(&self.peers.node, &self.elector, &self.proposals).await?;
        let is_confirmed =
            vote == claim.vote && is_pair_a_quorum(&claim.voters, [follower, self.peers.node.member.0]);
        is_confirmed.then_some(claim.index)
    }
}

/// A joint configuration is brief, and is left to the full check.
fn is_pair_a_quorum(voters: &Voters, pair: [u64; 2]) -> bool {
    voters.0.len() == 1 && voters.has_quorum(|voter| pair.contains(&voter))
}
