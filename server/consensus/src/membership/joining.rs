//! Responds to servers that are bootstrapping or joining, or that look for their cluster.

use std::collections::BTreeSet;

use quorate_core::error::Error;
use quorate_core::id::MemberId;

use super::{Membership, no_leader, unavailable, used_ids};
use crate::bootstrap::Hello;
use crate::peers::messages::PeerRequest;
use crate::peers::occupant::{KnownCluster, Occupant};

impl Membership {
    /// Responds to the `Hello` of a member with an empty disk.
    pub(crate) async fn hello(&self, from: u64, is_initial_member: bool) -> Hello {
        // A joining member may already have been promoted to voter, so it must get the current,
        // committed membership. If that cannot be confirmed with a quorum, the member retries.
        let prepared = async {
            self.reads.barrier().await?;
            self.reset_learner(from).await
        };
        if !is_initial_member && let Err(error) = prepared.await {
            tracing::debug!(%error, joiner = from, "cannot admit a joining member yet; it will retry");
            return Hello::NoQuorum;
        }
        let stored = self.node.membership();
        let voters: BTreeSet<u64> = stored.voter_ids().collect();
        let members = stored.nodes().map(|(id, _)| (*id, voters.contains(id))).collect();
        Hello::Member { incarnation_ids: self.incarnation_ids.clone(), members }
    }

    /// Resets the leader's replication progress for a learner that restarts with an empty disk. Otherwise the
    /// leader would keep sending entries that the learner cannot append. Does nothing for a voter, which may
    /// not restart empty.
    async fn reset_learner(&self, member: u64) -> Result<(), Error> {
        let stored = self.node.membership();
        let is_learner =
            stored.get_node(&member).is_some() && stored.voter_ids().all(|voter| voter != member);
        let leader = self.node.leader();
        match leader {
            _ if !is_learner => Ok(()),
            None => Err(no_leader()),
            Some(leader) if leader == self.node.member => self.reset_learner_on_leader(member).await,
            Some(MemberId(leader)) => {
                let pending = self.peers.query(leader, &PeerRequest::ResetLearner(member)).await;
                pending.map(drop).map_err(unavailable)
            }
        }
    }

    /// Resets the replication progress of a learner that restarted with an empty disk. This member must be
    /// the leader.
    pub(crate) async fn reset_learner_on_leader(&self, learner: u64) -> Result<(), Error> {
        if self.node.matched().get(&learner).is_some_and(Option::is_some) {
            tracing::info!(
                learner,
                "a learner restarted with an empty disk; resetting its replication progress"
            );
            self.node
                .raft
                .trigger()
                .allow_next_revert(&learner, true)
                .await
                .map_err(unavailable)?
                .map_err(unavailable)?;
        }
        Ok(())
    }

    /// Describes this member. Locks the state.
    pub(crate) fn occupant(&self) -> Occupant {
        let published = self.local.with_state(|state| state.published_members());
        let mut removed = used_ids(&published);
        removed.retain(|id| !published.contains(&format!("server.{id}=")));
        let stored = self.node.membership();
        let cluster = KnownCluster {
            id: self.peers.cluster,
            ancestors: self.local.cluster().ancestors.clone(),
            incarnation_ids: self.incarnation_ids.clone(),
            index: stored.log_id().as_ref().map_or(0, |log_id| log_id.index()),
            members: stored.nodes().map(|(id, address)| (*id, address.unshared())).collect(),
            learners: stored.membership().non_write_voter_ids().collect(),
            removed,
        };
        Occupant {
            name_id: self.name_id,
            member: self.node.member.0,
            address: self.peers.advertised_address().unwrap_or_default(),
            peers: Vec::new(),
            cluster: Some(cluster),
        }
    }
}
