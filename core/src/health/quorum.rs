//! Determines whether a leader has a quorum.

use super::finding::{Cause, Finding, Severity};
use super::view::{ClusterView, MemberView};

/// The voter counts of a cluster, and its leader.
#[derive(Debug)]
pub(super) struct Quorum {
    /// The leader, if it has a quorum.
    pub leader: Option<u64>,
    /// How many voters make a quorum.
    pub needed: usize,
    voters: usize,
    up: usize,
}

impl Quorum {
    pub fn of(view: &ClusterView) -> Quorum {
        let voters = view.voters().count();
        let needed = voters / 2 + 1;
        let up = view.voters().filter(|member| view.is_up(member)).count();
        // Ignore stale members, such as a partitioned former leader: they do not know the current leader.
        let current = view.reports().filter(|report| report.reaches_leader != Some(false));
        let newest = current.filter_map(|report| Some((report.term, report.leader?))).max();
        let is_stale = |leader: &u64| view.member(*leader).is_some_and(MemberView::is_stale);
        let leader = newest.map(|(_, leader)| leader).filter(|leader| up >= needed && !is_stale(leader));
        Quorum { leader, needed, voters, up }
    }

    pub fn findings(&self, view: &ClusterView) -> Vec<Finding> {
        let Quorum { leader, needed, voters, up } = *self;
        let critical =
            |what: String, remedy: &str| Finding::new(Severity::Critical, Cause::NoQuorum, what, remedy);
        let intact =
            view.voters().filter(|member| view.is_up(member) && member.repair_wait().is_none()).count();
        let mut findings = Vec::new();
        if voters == 0 {
            let id = view.reporter;
            let what =
                format!("member {id} has yet to receive the cluster's state, so it cannot check the cluster");
            let remedy =
                "run the health check against another member; this member's log says what it waits for";
            findings.push(Finding {
                member: Some(id),
                ..Finding::new(Severity::Critical, Cause::Stale, what, remedy)
            });
        } else if up < needed {
            findings.push(critical(
                format!("there is no quorum: {up} of {voters} voters respond, {needed} are required; writes are unavailable"),
                "check the unreachable members on their own hosts, because they may be running behind a partition \
                 or a firewall, or waiting for a volume; start those that are down; if their disks are permanently lost, use `quorated recover`",
            ));
            if view.members.iter().all(|member| member.id == view.reporter || !view.is_up(member)) {
                let id = view.reporter;
                let what = format!(
                    "member {id} cannot reach any other member: either it is cut off from the network, or all others are down"
                );
                let remedy =
                    "run the health check against another member: the other members may still have a quorum";
                let cut_off = Finding::new(Severity::Critical, Cause::Partitioned, what, remedy);
                findings.push(Finding { member: Some(id), ..cut_off });
            }
        } else if leader.is_none() && intact < needed {
            findings.push(critical(
                "there is no leader: writes are unavailable".into(),
                "too few voters have intact files; restore the files of the members that are repairing, and start those \
                 that are down",
            ));
        } else if leader.is_none() {
            findings.push(critical(
                "there is no leader: writes are unavailable".into(),
                "wait a few seconds; if this persists, check that the members can reach each other at their peer addresses",
            ));
        } else if voters == 2 && up == 2 {
            let what = "there are only 2 voters: if either fails, writes stop";
            let remedy = "add a third voter: run `quorate cluster add`, then `quorate cluster promote`";
            findings.push(Finding::new(Severity::Warning, Cause::TwoVoters, what, remedy));
        }
        findings
    }
}
