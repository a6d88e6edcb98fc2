//! Decides which member to blame when the network path between two members is faulty.
//!
//! A network fault on one machine affects all paths to and from that machine, and both ends of each path
//! report the fault. Of a path's two ends, this module therefore blames the one that is involved in more
//! faulty paths.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Cause, Finding, Severity, name_members};
use super::view::{ClusterView, MemberView, Path};

/// The grace period in milliseconds after a member starts. During this period, reports that the member is
/// unreachable are ignored, because they may date from before it started.
const STARTUP_MS: u64 = 5_000;

/// A faulty network path between two members, as measured by the member `from`.
#[derive(Clone, Copy, Debug)]
struct Faulty {
    from: u64,
    to: u64,
    path: Path,
}

impl Faulty {
    /// Returns the member at the other end of the path, or `None` if `member` is at neither end.
    fn other_end(self, member: u64) -> Option<u64> {
        [(self.from, self.to), (self.to, self.from)]
            .into_iter()
            .find(|(end, _)| *end == member)
            .map(|ends| ends.1)
    }
}

/// Blames each faulty network path between two members on one of its ends. Returns a description of the fault
/// for each blamed member, by member id.
pub(super) fn faults(view: &ClusterView, leader: Option<u64>) -> BTreeMap<u64, Finding> {
    let faulty = faulty_paths(view);
    let rank = |id: u64| {
        let others: BTreeSet<u64> = faulty.iter().filter_map(|faulty| faulty.other_end(id)).collect();
        let member = view.member(id);
        // If both ends have equally many faulty paths, blame the less important member: an observer, then a
        // stale member, then a follower.
        let is_observer = member.is_some_and(|member| !member.is_voter);
        (others.len(), is_observer, member.is_some_and(MemberView::is_stale), Some(id) != leader, id)
    };
    let mut attributed: BTreeMap<u64, Vec<Faulty>> = BTreeMap::new();
    for faulty in &faulty {
        let member = if rank(faulty.from) > rank(faulty.to) { faulty.from } else { faulty.to };
        attributed.entry(member).or_default().push(*faulty);
    }
    let findings =
        attributed.iter().filter_map(|(id, faulty)| Some((*id, describe(view.member(*id)?, faulty, leader))));
    findings.collect()
}

fn faulty_paths(view: &ClusterView) -> Vec<Faulty> {
    let mut faulty = Vec::new();
    for to in view.members.iter().filter(|member| view.is_up(member)) {
        let is_starting =
            to.report.as_ref().is_some_and(|report| !report.is_partial && report.uptime_ms < STARTUP_MS);
        for from in &view.members {
            match from.peer(to.id).path {
                None | Some(Path::Ok) => {}
                Some(Path::Unreachable) if is_starting => {}
                Some(path) => faulty.push(Faulty { from: from.id, to: to.id, path }),
            }
        }
    }
    faulty
}

fn describe(member: &MemberView, faulty: &[Faulty], leader: Option<u64>) -> Finding {
    let id = member.id;
    let others = |is_selected: &dyn Fn(&Faulty) -> bool| -> BTreeSet<u64> {
        faulty.iter().filter(|faulty| is_selected(faulty)).filter_map(|faulty| faulty.other_end(id)).collect()
    };
    let other_members = name_members(others(&|_| true));
    let has = |path| faulty.iter().any(|faulty| faulty.path == path);
    // Check for low bandwidth first, because a slow path can also cause the timeouts that indicate the other
    // faults.
    let (cause, what, remedy) = if has(Path::Slow) {
        let what = format!("member {id} has very low bandwidth to {other_members}");
        let remedy = "check the member's network for congestion, packet loss and rate limits; with jumbo frames, check the MTU";
        (Cause::LowBandwidth, what, remedy.to_owned())
    } else if has(Path::DropsLargePackets) {
        let what = format!("large packets are dropped between member {id} and {other_members}");
        let remedy = "check the MTU of the network interfaces, switches and tunnels between these members; extremely low bandwidth can also cause this finding";
        (Cause::LargePacketsDropped, what, remedy.to_owned())
    } else {
        let (outbound, inbound) = (others(&|faulty| faulty.from == id), others(&|faulty| faulty.to == id));
        let connectivity_problem = if inbound.is_empty() {
            format!("cannot reach {other_members}")
        } else if outbound.is_empty() {
            format!("cannot be reached by {other_members}")
        } else {
            format!("is cut off from {other_members}")
        };
        let what = match member.is_stale() && leader.is_some() {
            true => {
                format!(
                    "member {id} does not follow the leader: it {connectivity_problem}, and serves stale data or no data"
                )
            }
            false => format!("member {id} {connectivity_problem}"),
        };
        let remedy = format!(
            "check the network and firewalls in both directions; the member's peer address is {}",
            member.peer
        );
        (Cause::Partitioned, what, remedy)
    };
    Finding::new(Severity::Warning, cause, what, remedy)
}
