//! Plans the steps from one membership to another, without any I/O.
//!
//! - A member is replaced only if an empty server responds at its address.
//! - An unlisted member is removed only after every listed address has its member, so a typo removes nothing.

use std::collections::BTreeSet;

use quorate_core::error::Error;
use quorate_proto::v1::ReconcileRequest;
use quorate_storage::types::MemberAddress;
use serde::{Deserialize, Serialize};

use crate::membership::Member;
use crate::peers::NO_MEMBER;
use crate::peers::occupant::Survey;

/// The maximum number of addresses in a request, each of which is contacted.
const ADDRESSES_MAX: usize = 64;
/// With fewer voters, any failure stops the cluster.
const VOTERS_MIN: usize = 3;

/// One change of the membership. `peer` is the member's peer address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    // The order of the variants is part of the wire format: add new ones only at the end.
    /// Adds a learner.
    Add { member: u64, address: MemberAddress },
    /// Promotes a learner, and removes the voter `replaces` in the same change.
    Promote { member: u64, peer: String, replaces: Option<u64> },
    /// Removes a voter or learner.
    Remove { member: u64, peer: String },
}

/// The cluster as the planning member sees it.
pub(super) struct View {
    pub cluster: u128,
    pub own: u64,
    pub leader: Option<u64>,
    pub members: Vec<Member>,
    /// The published ids, which include all removed ones.
    pub used: BTreeSet<u64>,
    /// The responses from the members' addresses and the desired ones.
    pub survey: Survey,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub steps: Vec<Step>,
    pub waiting_for: Vec<String>,
    /// The members that stay although they do not respond.
    pub unreachable: Vec<u64>,
    /// A running voter that stays, and can take over from a leader that does not.
    pub successor: Option<u64>,
}

/// Checks a request to a cluster that now has `voters` voters.
pub(super) fn validate(desired: &ReconcileRequest, voters: usize) -> Result<(), Error> {
    let count = desired.voters.len();
    if count == 0 || count + desired.observers.len() > ADDRESSES_MAX {
        return Err(Error::bad_arguments(format!(
            "voters: list 1 to {ADDRESSES_MAX} addresses, including observers"
        )));
    }
    let mut seen = BTreeSet::new();
    if let Some(peer) = desired.voters.iter().chain(&desired.observers).find(|peer| !seen.insert(*peer)) {
        return Err(Error::bad_arguments(format!("{peer} is listed twice")));
    }
    if count < voters.min(VOTERS_MIN) && !desired.allow_fewer_than_three {
        return Err(Error::bad_arguments(
            "with fewer than three voters, any failure stops the cluster; list all voters, or pass \
             --allow-fewer-than-three",
        ));
    }
    Ok(())
}

impl View {
    pub fn plan(&self, desired: &ReconcileRequest) -> Plan {
        let mut plan = Plan::default();
        let mut used = self.used.clone();
        used.extend(self.members.iter().map(|member| member.id.0));
        let mut peers: Vec<&String> = desired.voters.iter().chain(&desired.observers).collect();
        // Addresses with a learner come first, then those with a voter, and then the new ones.
        peers.sort_by_key(|peer| (self.at(peer).all(|member| member.is_voter), self.at(peer).count() == 0));
        for peer in &peers {
            if let Err(reason) = self.fill(peer, desired.voters.contains(peer), &mut used, &mut plan) {
                plan.waiting_for.push(format!("{peer}: {reason}"));
            }
        }
        if plan.waiting_for.is_empty() {
            let mut surplus: Vec<&Member> =
                self.members.iter().filter(|member| !peers.contains(&&member.address.peer)).collect();
            // Removing a dead member costs no fault tolerance. This member cannot plan after its own removal.
            surplus.sort_by_key(|member| {
                (self.runs(member), member.id.0 == self.own, Some(member.id.0) == self.leader)
            });
            plan.steps.extend(surplus.into_iter().map(removal));
        }
        plan
    }

    /// Plans the steps that leave exactly one member at `peer`, or returns why that is not possible yet.
    fn fill(&self, peer: &str, votes: bool, used: &mut BTreeSet<u64>, plan: &mut Plan) -> Result<(), String> {
        let listed: Vec<&Member> = self.at(peer).collect();
        let voter = listed.iter().find(|member| member.is_voter).map(|member| member.id.0);
        let learner = listed.iter().rfind(|member| !member.is_voter).map(|member| member.id.0);
        if let Some(id) = voter.filter(|_| !votes) {
            return Err(format!(
                "member {id} is a voter, and must be removed before it can become an observer"
            ));
        }
        let found = match (&self.survey[peer], listed.as_slice()) {
            (Ok(found), _) => found,
            // An outage does not show that the disk is lost, so the member stays.
            (Err(_), [member]) if member.is_voter == votes => {
                plan.unreachable.push(member.id.0);
                return Ok(());
            }
            (Err(error), _) => return Err(error.to_string()),
        };
        let id = match (&found.cluster, found.member, learner) {
            (Some(cluster), ..) if cluster.id != self.cluster => {
                return Err("the server has the data of another cluster".into());
            }
            // The server is a member already.
            (_, id, _) if listed.iter().any(|member| member.id.0 == id) => id,
            _ if found.address.peer != peer => {
                return Err(format!("the server advertises {}; list that address", found.address.peer));
            }
            // An empty server without an id will take that of the learner at its address.
            (None, NO_MEMBER, Some(learner)) => learner,
            (None, id, _) if !used.contains(&id) => {
                let id = match id {
                    NO_MEMBER => used
                        .last()
                        .unwrap_or(&0)
                        .checked_add(1)
                        .ok_or("no higher id is left; set member_id")?,
                    configured => configured,
                };
                used.insert(id);
                let address = MemberAddress { name: format!("member-{id}"), ..found.address.clone() };
                plan.steps.push(Step::Add { member: id, address });
                id
            }
            (_, id, _) => {
                return Err(format!(
                    "the server runs under the used id {id}; it needs an empty data directory and a new id"
                ));
            }
        };
        let mut replaces = None;
        if listed.iter().any(|member| member.id.0 == id && member.is_voter) {
            found.cluster.as_ref().ok_or_else(|| format!("member {id} is starting with an empty disk"))?;
            plan.successor.get_or_insert(id);
        } else if votes {
            replaces = voter;
            plan.steps.push(Step::Promote { member: id, peer: peer.into(), replaces });
        }
        let others = listed.into_iter().filter(|member| member.id.0 != id && Some(member.id.0) != replaces);
        plan.steps.extend(others.map(removal));
        Ok(())
    }

    fn at(&self, peer: &str) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(move |member| member.address.peer == peer)
    }

    fn runs(&self, member: &Member) -> bool {
        self.survey[&member.address.peer].as_ref().is_ok_and(|found| found.member == member.id.0)
    }
}

fn removal(member: &Member) -> Step {
    Step::Remove { member: member.id.0, peer: member.address.peer.clone() }
}
