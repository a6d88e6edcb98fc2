//! Moves the membership towards a list of addresses, one step per call.
//!
//! Nothing is remembered between calls. Each reads the membership, [surveys](crate::peers::occupant) the addresses, and
//! makes a [plan]. The leader takes its first step only if the membership is still the one that was read, so
//! interrupted and concurrent runs are safe.

mod plan;
#[cfg(test)]
mod tests;

use quorate_core::error::{Error, ErrorKind};
use quorate_proto::v1;
use tokio::time::timeout;

pub use self::plan::Step;
use super::reconfiguration::{self, Change};
use super::{Membership, MembershipChange};
use crate::peers::occupant;

impl Membership {
    /// Takes at most one step towards the `desired` membership, and returns what remains.
    ///
    /// # Errors
    /// `ReconfigInProgress` if the membership has changed meanwhile; otherwise as [`Membership::change`].
    pub async fn reconcile(&self, desired: &v1::ReconcileRequest) -> Result<v1::ReconcileResponse, Error> {
        plan::validate(desired, self.node.voter_ids().len())?;
        self.confirm_quorum().await?;
        let (members, index) = self.committed_members();
        let mut addresses = [desired.voters.as_slice(), &desired.observers].concat();
        addresses.extend(members.iter().map(|member| member.address.peer.clone()));
        addresses.sort();
        addresses.dedup();
        let limit = self.peers.timing.of_quorum().stall();
        let survey = occupant::survey(self.peers.transport.as_ref(), self.name_id, addresses, limit).await;
        reconfiguration::check_unchanged(&self.node, index)?;
        let leader = self.node.leader().map(|leader| leader.0);
        let view = plan::View {
            cluster: self.peers.cluster,
            own: self.node.member.0,
            leader,
            members,
            used: self.ids_used(),
            survey,
        };
        let plan = view.plan(desired);
        let mut steps = plan.steps.iter();
        let taken = if desired.dry_run { None } else { steps.next() };
        if let Some(step) = taken {
            if let (Step::Remove { member, .. }, Some(to)) = (step, plan.successor)
                && Some(*member) == leader
            {
                self.change(MembershipChange::Transfer { to }).await?;
            }
            self.change(MembershipChange::Conditional { index, step: step.clone() }).await?;
        }
        Ok(v1::ReconcileResponse {
            taken: taken.map(Into::into),
            remaining: steps.map(Into::into).collect(),
            waiting_for: plan.waiting_for,
            unreachable: plan.unreachable,
        })
    }

    /// Takes `step` if the membership is still the one at log index `index`. This member must be the leader.
    pub(crate) async fn take_step(&self, index: u64, step: Step) -> Result<(), Error> {
        reconfiguration::check_unchanged(&self.node, index)?;
        let change = match step {
            Step::Add { member, address } => Change::AddLearner { member, address },
            Step::Promote { member, replaces, .. } => {
                // Return early, so that the caller plans again if the learner has failed.
                let lags = |_| Error::new(ErrorKind::Unavailable, format!("member {member} is catching up"));
                timeout(self.peers.timing.of_peer(member).stall(), self.wait_caught_up(member))
                    .await
                    .map_err(lags)??;
                Change::Members { promote: Some(member), remove: replaces }
            }
            Step::Remove { member, .. } => Change::Members { promote: None, remove: Some(member) },
        };
        if let Change::Members { remove: Some(member), .. } = change {
            self.wait_published(member).await?;
        }
        self.steps.take_if_unchanged(index, change).await
    }
}

impl From<&Step> for v1::ReconcileStep {
    fn from(step: &Step) -> v1::ReconcileStep {
        let (action, id, peer, replaces) = match step {
            Step::Add { member, address } => ("add", member, &address.peer, None),
            Step::Promote { member, peer, replaces } => ("promote", member, peer, *replaces),
            Step::Remove { member, peer } => ("remove", member, peer, None),
        };
        v1::ReconcileStep { action: action.into(), id: *id, peer_address: peer.clone(), replaces }
    }
}
