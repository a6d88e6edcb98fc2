//! Ranks the voters by how well each could lead, from what they report about themselves.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::error::Error;
use quorate_core::id::MemberId;
use serde::{Deserialize, Serialize};

use super::voters::Voters;
use super::{Membership, unavailable};
use crate::Capacity;
use crate::leadership::machine::Machine;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::peers::{NO_MEMBER, Peers};
use crate::raft::Node;

/// The extension of a member's status: whether it could take over. A flag follows that says
/// whether it avoids the leadership.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Fitness {
    // The fields are part of the wire format.
    /// False if the member is suspended or stopping, or its disk has stalled.
    may_lead: bool,
    capacity: Capacity,
    /// The peers that the member has reached recently.
    reaches: BTreeSet<u64>,
}

/// A voter that responds.
#[derive(Clone, Debug)]
pub(crate) struct Successor {
    pub member: u64,
    pub avoids_leadership: bool,
    last_index: u64,
    delay: Duration,
    fitness: Fitness,
}

impl Successor {
    /// Asks another member about itself. Returns `None` if it does not respond.
    pub async fn query(peers: &Peers, member: u64) -> Option<Successor> {
        let timeouts = peers.timing.of_peer(member);
        let response = peers.call_extended(member, &PeerRequest::Status, timeouts.request()).await;
        let Ok((PeerResponse::Status(status), extension)) = response else { return None };
        let (fitness, avoids_leadership) = extension.read()?;
        Some(Successor {
            member,
            avoids_leadership,
            last_index: status.last_log_index,
            delay: timeouts.append(),
            fitness,
        })
    }

    /// Returns whether it should take over from a `leader` that avoids the leadership.
    pub fn is_preferred_to(&self, leader: &Node) -> bool {
        // A member that is short of resources would hand the leadership back.
        !self.avoids_leadership
            && self.capacity() == Capacity::Sufficient
            && self.can_lead(&leader.voters(), Some(leader.member.0))
    }

    pub fn capacity(&self) -> Capacity {
        self.fitness.capacity
    }

    /// Returns whether it may lead, and reaches a quorum of `voters`. It reaches `caller`, to which it has responded.
    pub fn can_lead(&self, voters: &Voters, caller: Option<u64>) -> bool {
        let reaches =
            |voter| voter == self.member || Some(voter) == caller || self.fitness.reaches.contains(&voter);
        self.fitness.may_lead && voters.has_quorum(reaches)
    }
}

impl Membership {
    /// Returns the best successor of the leader: of the voters that reach a quorum, have resources and lag the
    /// least, the one with the shortest round trip and sync time.
    ///
    /// # Errors
    /// `Unavailable` if no other voter responds.
    pub async fn best_successor(&self) -> Result<MemberId, Error> {
        let best = self.successors().await.first().map(|successor| MemberId(successor.member));
        best.ok_or_else(|| unavailable("cannot transfer leadership: no voter other than the leader responds"))
    }

    pub(crate) fn fitness(&self) -> Fitness {
        let capacity = *self.capacity.borrow();
        Fitness {
            may_lead: self.elector.unfitness().is_none(),
            capacity,
            reaches: self.peers.timing.reached(),
        }
    }

    /// Returns the followers that vote and respond, best first.
    pub(super) async fn successors(&self) -> Vec<Successor> {
        let voters = self.node.voters();
        let followers = voters.except(self.node.leader().map_or(NO_MEMBER, |leader| leader.0));
        // A member that keeps up has every entry that was committed before it is asked.
        let [committed, purged] = {
            let metrics = self.node.raft.data_metrics();
            let metrics = metrics.borrow_watched();
            [metrics.cluster_committed, metrics.purged].map(|id| id.map_or(0, |id| id.index))
        };
        let described = join_all(followers.iter().map(|voter| self.describe(*voter))).await;
        let mut successors: Vec<_> = described.into_iter().flatten().collect();
        // A follower with a stalled disk reports its status, but acknowledges no heartbeats.
        let responding = self.peers.responding_followers();
        let followers = Voters(vec![followers]);
        successors.sort_by_key(|successor| {
            let works = successor.can_lead(&voters, Some(self.node.member.0));
            let needs_snapshot = successor.last_index < purged;
            let needs_leader = !successor.can_lead(&followers, None);
            // The criteria in order of importance. For each, the lower value is better.
            (
                !works,
                !responding.contains(&successor.member),
                needs_snapshot,
                successor.capacity(),
                needs_leader,
                successor.avoids_leadership,
                committed.saturating_sub(successor.last_index),
                successor.delay,
            )
        });
        successors
    }

    /// Returns `None` if the member does not respond.
    pub(super) async fn describe(&self, member: u64) -> Option<Successor> {
        if member == self.node.member.0 {
            return Some(Successor {
                member,
                avoids_leadership: self.elector.read(Machine::avoids_leadership),
                last_index: self.node.last_index(),
                delay: self.peers.timing.expected_sync(),
                fitness: self.fitness(),
            });
        }
        Successor::query(&self.peers, member).await
    }
}
