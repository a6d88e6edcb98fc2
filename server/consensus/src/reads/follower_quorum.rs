//! A read index in one round trip: the follower that asks provides the votes that confirm the leader.
//!
//! The follower reads its Raft vote after its clients' requests have arrived, and sends that along. If no member of a
//! quorum has a higher vote than the leader's by then, no newer leader had been elected when those requests arrived.
//! That is all that the [leadership check](super::leadership_check) would prove.
//!
//! With three voters, the leader and the follower are such a quorum. With more, the follower can ask the other voters
//! at the same time as the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_core::id::MemberId;
use quorate_runtime::tasks::TaskGuard;
use quorate_storage::types::Vote;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::leadership_check::LeaderView;
use crate::leadership::elector::Elector;
use crate::leadership::machine::Machine;
use crate::membership::voters::Voters;
use crate::peers::Peers;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::proposals::Proposals;

/// Both sides of the exchange.
#[derive(Clone)]
pub(crate) struct FollowerQuorum {
    pub peers: Arc<Peers>,
    pub elector: Arc<Elector>,
    pub proposals: Arc<Proposals>,
    /// The requests to other voters. Each runs to its timeout if need be, because a cancelled call closes its connection,
    /// and a new one costs a round trip.
    pub calls: Arc<Mutex<Vec<TaskGuard>>>,
}

impl FollowerQuorum {
    /// Returns this follower's current vote, if that may complete the quorum of `leader`.
    pub async fn completing_vote(&self, leader: MemberId) -> Option<Vote> {
        if self.is_quorum_with(leader) { self.own_vote(leader).await } else { None }
    }

    /// Returns this follower's current vote, if it should [ask the other voters](Self::ask_voters) itself.
    pub async fn vote_for_own_check(&self, leader: MemberId) -> Option<Vote> {
        let Peers { node, timing, .. } = &*self.peers;
        // The leader's check is shared by all followers. Further messages pay only while each waits out a pause.
        if !timing.of_quorum().is_starved() || self.is_quorum_with(leader) {
            return None;
        }
        // The leader may reach voters that this member does not.
        let reached = timing.reached();
        if !node.voters().has_quorum(|voter| voter == node.member.0 || reached.contains(&voter)) {
            return None;
        }
        self.own_vote(leader).await
    }

    fn is_quorum_with(&self, leader: MemberId) -> bool {
        let node = &self.peers.node;
        leader != node.member && is_pair_a_quorum(&node.voters(), [leader.0, node.member.0])
    }

    /// Returns this follower's current vote, if it may count towards the quorum of `leader`.
    async fn own_vote(&self, leader: MemberId) -> Option<Vote> {
        let node = &self.peers.node;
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
        let view = self.view_for(vote?).await?;
        is_pair_a_quorum(&view.voters, [follower, self.peers.node.member.0]).then_some(view.index)
    }

    /// Returns this leader's view, if a follower's `vote` is for it.
    pub(super) async fn view_for(&self, vote: Vote) -> Option<LeaderView> {
        let view = LeaderView::current(&self.peers.node, &self.elector, &self.proposals).await?;
        (view.vote == vote).then_some(view)
    }

    /// Asks the voters besides `leader` whether they have a higher vote than `vote`.
    pub fn ask_voters(&self, leader: MemberId, vote: Vote) -> Confirmations {
        let agreeing = BTreeSet::from([leader.0, self.peers.node.member.0]);
        let mut others = self.peers.node.voter_ids();
        others.retain(|voter| !agreeing.contains(voter));
        let (sender, pending) = mpsc::channel(others.len().max(1));
        let mut calls = self.calls.lock();
        calls.retain(|call| !call.is_finished());
        for voter in others {
            let peers = self.peers.clone();
            let sender = sender.clone();
            calls.push(TaskGuard::spawn("confirmation", async move {
                if let Ok(PeerResponse::Confirmed(true)) =
                    peers.query(voter, &PeerRequest::Confirm(vote)).await
                {
                    // The others may have been a quorum already.
                    let _ = sender.try_send(voter);
                }
            }));
        }
        Confirmations { agreeing, pending }
    }
}

/// The voters that have no higher vote than the leader's.
pub(crate) struct Confirmations {
    agreeing: BTreeSet<u64>,
    pending: mpsc::Receiver<u64>,
}

impl Confirmations {
    /// Returns true once they are a quorum of `voters`, or false once every request has ended.
    pub async fn reach_quorum(mut self, voters: &Voters) -> bool {
        while !voters.has_quorum(|voter| self.agreeing.contains(&voter)) {
            let Some(voter) = self.pending.recv().await else { return false };
            self.agreeing.insert(voter);
        }
        true
    }
}

/// A joint configuration is brief, and is left to the full check.
fn is_pair_a_quorum(voters: &Voters, pair: [u64; 2]) -> bool {
    voters.0.len() == 1 && voters.has_quorum(|voter| pair.contains(&voter))
}
