//! Tests that the health evaluation reports each fault of a cluster exactly once, with the right member and
//! cause.

use super::view::{Backup, Diagnostics, Link, Path, Peer, Report};
use super::*;
use crate::id::Timestamp;

type Change = fn(&mut ClusterView);

const NOW: Timestamp = Timestamp(1_900_000_000_000);

/// Returns a healthy cluster of voters in which member 1 leads.
fn cluster(size: u64) -> ClusterView {
    let member = |id| {
        let working = Peer { path: Some(Path::Ok), ..Peer::default() };
        let peers = (1..=size).filter(|other| *other != id).map(|other| (other, working)).collect();
        let report = Report {
            term: 4,
            leader: Some(1),
            applied_index: 50_000,
            uptime_ms: 60_000,
            reaches_leader: Some(true),
            diagnostics: Some(Diagnostics { peers, ..Diagnostics::default() }),
            ..Report::default()
        };
        MemberView { id, is_voter: true, responds: Some(true), report: Some(report), ..MemberView::default() }
    };
    ClusterView { now: NOW, reporter: 1, members: (1..=size).map(member).collect(), ..ClusterView::default() }
}

fn report(view: &mut ClusterView, id: u64) -> &mut Report {
    view.members[id as usize - 1].report.as_mut().expect("the member has a report")
}

fn diagnostics(view: &mut ClusterView, id: u64) -> &mut Diagnostics {
    report(view, id).diagnostics.as_mut().expect("the report has diagnostics")
}

fn peer(view: &mut ClusterView, from: u64, to: u64) -> &mut Peer {
    diagnostics(view, from).peers.entry(to).or_default()
}

/// Sets the state of all network paths from and to member `id` to `path`.
fn set_paths(view: &mut ClusterView, id: u64, path: Path) {
    let others = view.members.iter().filter(|other| other.id != id && other.report.is_some());
    for other in others.map(|other| other.id).collect::<Vec<_>>() {
        peer(view, other, id).path = Some(path);
        peer(view, id, other).path = Some(path);
    }
}

fn kill(view: &mut ClusterView, id: u64) {
    set_paths(view, id, Path::Unreachable);
    let member = &mut view.members[id as usize - 1];
    (member.responds, member.report) = (Some(false), None);
}

/// Applies `change` to a healthy cluster of `size` voters, and evaluates its health. Returns the severity,
/// cause and member id of each warning or critical problem.
fn found(size: u64, change: impl FnOnce(&mut ClusterView)) -> Vec<(Severity, Cause, Option<u64>)> {
    let mut view = cluster(size);
    change(&mut view);
    let problems = evaluate(&view).findings.into_iter().filter(|finding| finding.severity != Severity::Note);
    problems.map(|finding| (finding.severity, finding.cause, finding.member)).collect()
}

#[test]
fn only_two_voters_are_unhealthy_without_a_fault() {
    assert_eq!([found(1, |_| {}), found(3, |_| {}), found(5, |_| {})], [[]; 3]);
    assert_eq!(found(2, |_| {}), [(Severity::Warning, Cause::TwoVoters, None)]);
}

#[test]
fn a_fault_is_critical_only_if_no_further_voter_can_fail() {
    let faults: [(Cause, Change); 7] = [
        (Cause::Unreachable, |view| kill(view, 3)),
        (Cause::Partitioned, |view| peer(view, 1, 3).path = Some(Path::Unreachable)),
        (Cause::LargePacketsDropped, |view| set_paths(view, 3, Path::DropsLargePackets)),
        (Cause::LowBandwidth, |view| set_paths(view, 3, Path::Slow)),
        (Cause::ReplicationStalled, |view| peer(view, 1, 3).replication_stalled_ms = STALL_MS),
        (Cause::ReplicationLag, |view| peer(view, 1, 3).replication_lag_ms = 9_000),
        (Cause::DiskStalled, |view| {
            diagnostics(view, 3).disk_stalled_ms = 9_000;
            peer(view, 1, 3).replication_stalled_ms = 9_000;
        }),
    ];
    for (cause, fault) in faults {
        assert_eq!(found(3, fault), [(Severity::Critical, cause, Some(3))]);
        assert_eq!(found(5, fault), [(Severity::Warning, cause, Some(3))]);
    }
}

#[test]
fn a_dead_observer_is_a_warning_and_costs_no_spare() {
    let mut view = cluster(4);
    view.members[3].is_voter = false;
    kill(&mut view, 4);
    let evaluation = evaluate(&view);
    assert_eq!((evaluation.findings[0].severity, evaluation.spare_voters), (Severity::Warning, 1));
}

#[test]
fn a_network_fault_of_the_leader_is_attributed_to_the_leader() {
    let found = found(3, |view| set_paths(view, 1, Path::DropsLargePackets));
    assert_eq!(found, [(Severity::Critical, Cause::LargePacketsDropped, Some(1))]);
}

#[test]
fn a_cut_off_former_leader_is_stale_and_does_not_lead() {
    let mut view = cluster(3);
    set_paths(&mut view, 1, Path::Unreachable);
    report(&mut view, 1).reaches_leader = Some(false);
    assert_eq!(evaluate(&view).leader, None, "there is no leader until a new one is elected");
    for id in [2, 3] {
        (report(&mut view, id).term, report(&mut view, id).leader) = (5, Some(2));
    }
    let evaluation = evaluate(&view);
    assert_eq!((evaluation.leader, evaluation.states[&1]), (Some(2), MemberState::Stale));
    assert!(evaluation.findings[0].what.contains("it is cut off from members 2, 3"), "{evaluation:?}");
}

#[test]
fn an_isolated_reporter_is_reported_as_partitioned() {
    let found = found(3, |view| [2, 3].into_iter().for_each(|id| kill(view, id)));
    let expected =
        [(Severity::Critical, Cause::NoQuorum, None), (Severity::Critical, Cause::Partitioned, Some(1))];
    assert_eq!(found[..2], expected);
}

#[test]
fn a_member_that_knows_no_membership_reports_no_outage() {
    assert_eq!(found(3, |view| view.members.clear()), [(Severity::Critical, Cause::Stale, Some(1))]);
}

#[test]
fn waiting_writes_are_a_fault_of_the_member_only_if_the_leader_is_free() {
    let waiting = |of_leader: fn(&mut Diagnostics)| {
        found(3, |view| {
            diagnostics(view, 3).writes_stalled_ms = STALL_MS;
            of_leader(diagnostics(view, 1));
        })
    };
    assert_eq!(waiting(|_| {}), [(Severity::Critical, Cause::WritesStalled, Some(3))]);
    assert_eq!(waiting(|leader| leader.has_backlog = true), []);
    let stalled = waiting(|leader| leader.commit_stalled_ms = STALL_MS);
    assert_eq!(stalled, [(Severity::Critical, Cause::CommitStalled, Some(1))]);
}

#[test]
fn a_member_that_could_not_be_checked_is_not_healthy() {
    let changes: [Change; 3] = [
        |view| report(view, 3).is_partial = true,
        |view| view.members[2].report = None,
        |view| (view.members[2].responds, view.members[2].report) = (None, None),
    ];
    for change in changes {
        assert_eq!(found(3, change), [(Severity::Warning, Cause::Unknown, Some(3))]);
    }
}

#[test]
fn each_maintenance_problem_is_found() {
    use Severity::{Critical, Warning};
    let cases: [(Severity, Cause, Change); 9] = [
        (Critical, Cause::MemberProblem, |view| report(view, 3).problems = vec!["the disk is full".into()]),
        (Critical, Cause::Certificate, |view| {
            report(view, 3).certificate_expiry = Some(Timestamp(NOW.0 - 1))
        }),
        (Warning, Cause::Certificate, |view| report(view, 3).certificate_expiry = Some(Timestamp(NOW.0 + 1))),
        (Warning, Cause::DiskSpace, |view| report(view, 3).disk = Some([150, 100])),
        (Warning, Cause::OpenFiles, |view| report(view, 3).files = Some([90, 100])),
        (Warning, Cause::Clock, |view| view.members[2].clock_ahead_ms = Some(-9_000)),
        (Warning, Cause::Backup, |view| view.backups = vec![Backup::default()]),
        (Warning, Cause::Link, |view| view.links = vec![Link { is_stale: true, ..Link::default() }]),
        (Critical, Cause::DataDiffers, |view| view.digests = [(1, Some(vec![7])), (2, Some(vec![9]))].into()),
    ];
    for (severity, cause, change) in cases {
        let found: Vec<_> =
            found(3, change).into_iter().map(|(severity, cause, _)| (severity, cause)).collect();
        assert_eq!(found, [(severity, cause)]);
    }
}

#[test]
fn an_unfinished_move_is_a_note_about_its_member() {
    let mut view = cluster(3);
    diagnostics(&mut view, 2).has_unfinished_move = true;
    let evaluation = evaluate(&view);
    let reminders = evaluation.findings.iter().filter(|finding| finding.cause == Cause::UnfinishedMove);
    assert_eq!(Vec::from_iter(reminders.map(|finding| finding.member)), [Some(2)]);
    assert!(evaluation.is_healthy());
}

#[test]
fn a_problem_that_gives_way_to_another_finding_is_masked_until_it_ends() {
    let stale: Change = |view| report(view, 3).reaches_leader = Some(false);
    let lag: Change = |view| peer(view, 1, 3).replication_lag_ms = 9_000;
    let stalled_disk: Change = |view| diagnostics(view, 3).disk_stalled_ms = 9_000;
    let problem: Change = |view| report(view, 3).problems.push("the disk is full".into());
    let cases: [(Cause, Change, Change); 6] = [
        (Cause::ReplicationLag, lag, stale),
        (Cause::Stale, stale, stalled_disk),
        (Cause::Stale, stale, |view| [1, 2].into_iter().for_each(|id| kill(view, id))),
        (Cause::MemberProblem, problem, stalled_disk),
        (Cause::DiskSpace, |view| report(view, 3).disk = Some([3, 2]), problem),
        (Cause::SlowDisk, |view| diagnostics(view, 3).sync_ms = 500, lag),
    ];
    for (cause, first, second) in cases {
        let reported_and_masked = |changes: &[Change]| {
            let mut view = cluster(3);
            changes.iter().for_each(|change| change(&mut view));
            let Evaluation { findings, masked, .. } = evaluate(&view);
            (findings.iter().any(|finding| finding.cause == cause), masked.contains(&(3, cause)))
        };
        assert_eq!(reported_and_masked(&[first]), (true, false), "{cause:?}");
        assert_eq!(reported_and_masked(&[first, second]), (false, true), "{cause:?}");
        assert_eq!(reported_and_masked(&[]), (false, false), "{cause:?}");
    }
}

#[test]
fn a_snapshot_in_flight_is_reported_with_its_progress_and_not_as_a_network_fault() {
    let mut view = cluster(3);
    diagnostics(&mut view, 3).snapshot_received_bytes = Some(5 << 20);
    peer(&mut view, 1, 3).replication_lag_ms = 9_000;
    for (cause, is_current) in [(Cause::ReplicationLag, true), (Cause::Stale, false)] {
        report(&mut view, 3).reaches_leader = Some(is_current);
        let finding = evaluate(&view).findings.remove(0);
        assert_eq!(finding.cause, cause);
        assert!(finding.what.contains(&crate::text::human::size(5 << 20)), "{finding:?}");
        assert!(finding.remedy.starts_with("wait"), "{finding:?}");
    }
}

#[test]
fn replication_has_not_recovered_while_the_member_is_still_stale() {
    let mut view = cluster(3);
    report(&mut view, 3).reaches_leader = Some(false);
    assert!(evaluate(&view).masked.contains(&(3, Cause::ReplicationStalled)));
}

#[test]
fn frequent_elections_are_reported_but_leave_the_cluster_healthy() {
    for (count, is_reported) in [(3, false), (4, true)] {
        let mut view = cluster(3);
        diagnostics(&mut view, 2).recent_elections = count;
        let evaluation = evaluate(&view);
        assert!(evaluation.is_healthy());
        assert_eq!(evaluation.findings.iter().any(|finding| finding.cause == Cause::Elections), is_reported);
    }
}
