//! Attributes faults of network paths to members.
//!
//! A fault of one machine shows on all its paths, and both ends of a path report it. So each faulty path is attributed
//! to the end that has more of them.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Cause, Finding, Severity, name_members};
use super::view::{ClusterView, MemberView, Path};

/// Until a member has run for this long, its peers' reports may still describe the time when it was down.
const STARTUP_MS: u64 = 5_000;

/// A path that does not work, as measured by `from`.
#[derive(Clone, Copy, Debug)]
struct Faulty {
    from: u64,
    to: u64,
    path: Path,
}

impl Faulty {
    /// Returns the other end, if `member` is one of the two.
    fn other_end(self, member: u64) -> Option<u64> {
        [(self.from, self.to), (self.to, self.from)]
            .into_iter()
            .find(|(end, _)| *end == member)
            .map(|ends| ends.1)
    }
}

/// Returns a finding for each running member to which a faulty path is attributed.
pub(super) fn faults(view: &ClusterView, leader: Option<u64>) -> BTreeMap<u64, Finding> {
    let faulty = faulty_paths(view);
    let rank = |id: u64| {
        let others: BTreeSet<u64> = faulty.iter().filter_map(|faulty| faulty.other_end(id)).collect();
        let member = view.member(id);
        // On a tie, prefer the member that the cluster can do without.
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
    let all = name_members(others(&|_| true));
    let has = |path| faulty.iter().any(|faulty| faulty.path == path);
    // A slow path can also make smaller requests time out, so that measurement decides.
    let (cause, what, remedy) = if has(Path::Slow) {
        let what = format!("member {id} has very low bandwidth to {all}");
        let remedy =
            "check its network for congestion, packet loss and rate limits; with jumbo frames, check the MTU";
        (Cause::LowBandwidth, what, remedy.to_owned())
    } else if has(Path::DropsLargePackets) {
        let what = format!("large packets are dropped between member {id} and {all}");
        let remedy = "check the MTU of its interfaces, switches and tunnels; extremely low bandwidth has the same effect";
        (Cause::LargePacketsDropped, what, remedy.to_owned())
    } else {
        let (outbound, inbound) = (others(&|faulty| faulty.from == id), others(&|faulty| faulty.to == id));
        let cut = if inbound.is_empty() {
            format!("cannot reach {all}")
        } else if outbound.is_empty() {
            format!("cannot be reached by {all}")
        } else {
            format!("is cut off from {all}")
        };
        let what = match member.is_stale() && leader.is_some() {
            true => {
                format!("member {id} does not follow the leader: it {cut}, and serves stale data or none")
            }
            false => format!("member {id} {cut}"),
        };
        let remedy = format!(
            "check the network and firewalls in both directions; its peer address is {}",
            member.peer
        );
        (Cause::Partitioned, what, remedy)
    };
    Finding::new(Severity::Warning, cause, what, remedy)
}
