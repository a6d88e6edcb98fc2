//! Finds the faulty members of a cluster, and one root cause for each.
//!
//! One fault has many symptoms: a hung disk also stalls replication, and makes the member serve stale data.
//! Root causes are therefore checked before symptoms, and only the first check that fails is reported.

use std::collections::BTreeMap;

use super::finding::{Cause, Finding, Severity};
use super::view::{ClusterView, MemberView};
use super::{Masked, paths};
use crate::text::human::{duration, size};

/// The time in milliseconds after which an unfinished log write is reported as a stalled disk.
pub const DISK_STALL_MS: u64 = 2_000;
/// The time in milliseconds without progress after which commits, replication or a member's writes are
/// reported as stalled.
pub const STALL_MS: u64 = 3_000;
/// The replication lag in milliseconds from which a member is reported as lagging. The lag is the age of the
/// oldest log entry that the member lacks.
const LAG_MS_MAX: u64 = 5_000;
/// The number of missing log entries above which a member is reported as lagging. Used only if the leader
/// does not report the lag in milliseconds.
const LAG_ENTRIES_MAX: u64 = 10_000;
const SNAPSHOT_REMEDY: &str =
    "wait until the whole data has arrived; if the transfer keeps starting over, check the member's log";
/// The faults that take turns as long as their root cause lasts. Without a leader, they cannot be checked.
const SYMPTOMS: [Cause; 5] = [
    Cause::CommitStalled,
    Cause::ReplicationStalled,
    Cause::Stale,
    Cause::WritesStalled,
    Cause::ReplicationLag,
];

/// Diagnoses each member in `view`, and returns one fault for each faulty member, by member id. `leader` is
/// the id of the current leader, or `None` if no leader has a quorum. Adds a member's other faults to `masked`,
/// with those that could not be checked.
pub(super) fn of_members(
    view: &ClusterView,
    leader: Option<u64>,
    masked: &mut Masked,
) -> BTreeMap<u64, Finding> {
    let mut of_paths = paths::faults(view, leader);
    let leading = leader.and_then(|leader| view.member(leader));
    let mut faults = BTreeMap::new();
    for member in &view.members {
        let checks = [
            unreachable(view, member),
            disk(member),
            repair(member),
            of_paths.remove(&member.id),
            commits(member, leader),
            leading.and_then(|leading| replication(member, leading)),
            stale(member, leader.is_some(), leading),
            leading.and_then(|leading| writes(member, leading)),
            lag(view, member, leading),
        ];
        let mut found = checks.into_iter().flatten();
        let fault = found.next();
        let uncertain = SYMPTOMS.into_iter().filter(|_| fault.is_some() || leader.is_none());
        let others = found.map(|other| other.cause).chain(uncertain);
        let is_unreported = |cause: &Cause| fault.as_ref().is_none_or(|fault| fault.cause != *cause);
        masked.extend(others.filter(is_unreported).map(|cause| (member.id, cause)));
        if let Some(mut fault) = fault {
            if member.is_stale() {
                fault.severity = Severity::Critical;
            }
            faults.insert(member.id, fault);
        }
    }
    faults
}

fn unreachable(view: &ClusterView, member: &MemberView) -> Option<Finding> {
    if view.is_up(member) {
        return None;
    }
    let id = member.id;
    let likely_cause = match member.timed_out {
        // A starting member binds its ports first, and responds only once it has loaded its files.
        true => "the member is still loading its data, frozen, powered off or cut off from the network",
        false => "the member is down or cut off from the network, or waits for its data directory",
    };
    let mut what =
        format!("member {id} does not respond at {} or {}: {likely_cause}", member.client, member.peer);
    if !member.last_problems.is_empty() {
        what.push_str(&format!(" (problems in its last report: {})", member.last_problems.join("; ")));
    }
    let remedy = format!(
        "check the member's host, network and log, and start the member if it is down; \
         if its disk is lost, run quorate cluster reconcile, or with member_id: quorate cluster replace {id} NEW_ID …"
    );
    Some(Finding::new(Severity::Warning, Cause::Unreachable, what, remedy))
}

fn disk(member: &MemberView) -> Option<Finding> {
    let stalled = Some(member.diagnostics()?.disk_stalled_ms).filter(|stalled| *stalled >= DISK_STALL_MS)?;
    let what =
        format!("the disk of member {} has not completed a write for {}", member.id, duration(stalled));
    let remedy = "check the member's disk and kernel log; if the disk has failed, run: quorate cluster replace, \
                  or with peers: quorate cluster reconcile";
    Some(Finding::new(Severity::Warning, Cause::DiskStalled, what, remedy))
}

fn repair(member: &MemberView) -> Option<Finding> {
    let waits_for = member.repair_wait()?;
    let what = format!("member {} is repairing damaged files, and does not vote meanwhile", member.id);
    let received = member.diagnostics()?.snapshot_received_bytes;
    let progress = received.map_or(String::new(), |bytes| format!(", and has received {}", size(bytes)));
    Some(Finding::new(Severity::Warning, Cause::Repair, what, format!("it waits for {waits_for}{progress}")))
}

fn commits(member: &MemberView, leader: Option<u64>) -> Option<Finding> {
    let stalled = Some(member.diagnostics()?.commit_stalled_ms).filter(|stalled| *stalled >= STALL_MS)?;
    let what =
        format!("member {} is the leader, but has committed nothing for {}", member.id, duration(stalled));
    let remedy = "check the disks of the voters, and the network between them";
    (leader == Some(member.id)).then(|| Finding::new(Severity::Critical, Cause::CommitStalled, what, remedy))
}

fn replication(member: &MemberView, leader: &MemberView) -> Option<Finding> {
    let stalled =
        Some(leader.peer(member.id).replication_stalled_ms).filter(|stalled| *stalled >= STALL_MS)?;
    let what = format!("replication to member {} has made no progress for {}", member.id, duration(stalled));
    let remedy =
        format!("check the member's disk and log, and the network from the leader to {}", member.peer);
    Some(Finding::new(Severity::Warning, Cause::ReplicationStalled, what, remedy))
}

fn stale(member: &MemberView, has_quorum: bool, leader: Option<&MemberView>) -> Option<Finding> {
    // Without a quorum every member is stale. The `NoQuorum` finding already reports that, so skip this
    // check.
    if !has_quorum || !member.is_stale() {
        return None;
    }
    if let Some(what) = snapshot_progress(member) {
        return Some(Finding::new(Severity::Critical, Cause::Stale, what, SNAPSHOT_REMEDY));
    }
    let reason = member.diagnostics().map(|own| &own.stale_reason).filter(|reason| !reason.is_empty());
    let reason = reason.map_or(String::new(), |reason| format!(" ({reason})"));
    let what =
        format!("member {} does not follow the leader: it serves stale data or no data{reason}", member.id);
    let at_leader_address = leader.map_or(String::new(), |leader| format!(" at {}", leader.peer));
    let remedy = format!(
        "check the member's log, and verify that the member can reach the leader{at_leader_address} and is reachable at {}",
        member.peer
    );
    Some(Finding::new(Severity::Critical, Cause::Stale, what, remedy))
}

fn writes(member: &MemberView, leader: &MemberView) -> Option<Finding> {
    let stalled = Some(member.diagnostics()?.writes_stalled_ms).filter(|stalled| *stalled >= STALL_MS)?;
    // Writes that wait for a busy or stalled leader do not indicate a fault of this member.
    if leader
        .diagnostics()
        .is_some_and(|leader| leader.has_backlog || leader.commit_stalled_ms >= STALL_MS / 2)
    {
        return None;
    }
    let stalled_action =
        if member.id == leader.id { "complete writes" } else { "forward writes to the leader" };
    let what = format!(
        "member {} cannot {stalled_action}: no write has completed for {}",
        member.id,
        duration(stalled)
    );
    let remedy = format!("check the member's log, and its network path to the leader at {}", leader.peer);
    Some(Finding::new(Severity::Critical, Cause::WritesStalled, what, remedy))
}

fn lag(view: &ClusterView, member: &MemberView, leader: Option<&MemberView>) -> Option<Finding> {
    let newest = view.reports().map(|report| report.applied_index).max()?;
    let entries = newest - member.report.as_ref()?.applied_index;
    let measured = leader.filter(|leader| leader.diagnostics().is_some());
    let lag_amount = match measured.map(|leader| leader.peer(member.id).replication_lag_ms) {
        Some(lag_ms) if lag_ms >= LAG_MS_MAX => format!("at least {}", duration(lag_ms)),
        // Members report their applied index at different times, so the entry count is imprecise. Use it only
        // if the leader does not report the lag in milliseconds.
        None if entries > LAG_ENTRIES_MAX => format!("{entries} log entries"),
        _ => return None,
    };
    if let Some(what) = snapshot_progress(member) {
        return Some(Finding::new(Severity::Warning, Cause::ReplicationLag, what, SNAPSHOT_REMEDY));
    }
    let what = format!("member {} is {lag_amount} behind", member.id);
    let remedy =
        "check whether the member's disk, host or network is too slow; a new member needs time to catch up";
    Some(Finding::new(Severity::Warning, Cause::ReplicationLag, what, remedy))
}

fn snapshot_progress(member: &MemberView) -> Option<String> {
    let received = size(member.diagnostics()?.snapshot_received_bytes?);
    Some(format!("member {} is catching up from a snapshot, of which it has received {received}", member.id))
}
