//! Tests the checkers for long faults on synthetic histories. Times are in seconds.

use std::time::Duration;

use jepsen_tests::checkers::during_fault::{
    Bounds, Health, MajorityAvailability, MutualExclusion, Staleness,
};
use jepsen_tests::history::{Entry, History, Kind, NEMESIS, Operation, Process};
use jepsen_tests::observation::{Impact, Impairment, Observation};

use super::history_builder::HistoryBuilder;

const SECOND: u64 = 1_000_000;
const BOUND: Duration = Duration::from_secs(5);
const STALENESS: Staleness = Staleness { bound: BOUND };
const AVAILABILITY: MajorityAvailability = MajorityAvailability { bound: BOUND };
const HEALTH: Health = Health { bounds: Bounds::TARGETS };
/// Describes a fault that leaves member 1, a follower, unable to serve requests.
const DISABLED: Impairment =
    Impairment { member: 1, was_leader: false, impact: Impact::Disabled, in_flight_ms: 0 };
const RECOVERABLE: Impairment = Impairment { impact: Impact::Recoverable, ..DISABLED };

fn entry(second: u64, process: Process, kind: Kind, operation: Operation) -> Entry {
    Entry { time_us: second * SECOND, process, kind, operation, zxid: None, error: None }
}

fn observe(second: u64, observation: Observation) -> Entry {
    entry(second, 99, Kind::Info, Operation::Probe(observation))
}

/// Returns a history with a fault from second 10 to second 30.
fn during(impairment: Impairment, observed: impl IntoIterator<Item = Entry>) -> HistoryBuilder {
    let fault = |healed| Operation::Fault { nemesis: "power-loss".into(), healed, members: vec![1] };
    let faults = [(10, fault(false)), (10, Operation::Impair(impairment)), (30, fault(true))];
    let mut entries = faults.map(|(second, fault)| entry(second, NEMESIS, Kind::Info, fault)).to_vec();
    entries.extend(observed);
    entries.sort_by_key(|entry| entry.time_us);
    HistoryBuilder(History { entries })
}

/// Returns the history entries of one acknowledged write at each time in `seconds`. The write at second N
/// gets the sequence number N. `is_pinned` means that the writing client uses only `member` and cannot fail
/// over.
fn writes(member: u64, is_pinned: bool, seconds: impl IntoIterator<Item = u64>) -> Vec<Entry> {
    let write = |number| {
        let write = Operation::Probe(Observation::Write { member, is_pinned, number });
        [Kind::Invoke, Kind::Ok].map(|kind| entry(number, 1, kind, write.clone()))
    };
    seconds.into_iter().flat_map(write).collect()
}

#[test]
fn hold_intervals_of_one_lock_must_not_overlap() {
    let held = |intervals: &[(&str, u64, u64)]| {
        let held = intervals.iter().map(|&(lock, from, until)| {
            observe(
                until,
                Observation::Held { lock: lock.into(), from_us: from * SECOND, until_us: until * SECOND },
            )
        });
        during(DISABLED, held)
    };
    held(&[("/a", 1, 12), ("/a", 14, 15), ("/b", 1, 30)]).is_valid(MutualExclusion);
    held(&[("/a", 1, 15), ("/a", 14, 16)]).is_rejected(MutualExclusion, "held /a for 1000 ms");
    held(&[("/a", 1, 30), ("/a", 2, 3), ("/a", 14, 18)]).is_rejected(MutualExclusion, "for 4000 ms");
    held(&[]).is_unknown(MutualExclusion);
}

#[test]
fn a_stream_must_deliver_or_end_within_the_bound() {
    let stream = |impairment, opened, later: Option<(u64, Observation)>| {
        let mut entries = writes(2, true, [12]);
        entries.push(observe(opened, Observation::Opened { stream: "watch".into() }));
        entries.extend(later.map(|(second, observation)| observe(second, observation)));
        during(impairment, entries)
    };
    let delivered = |second, number| Some((second, Observation::Delivered { number }));
    let closed = |second| Some((second, Observation::Closed { reason: Some("unavailable".into()) }));
    stream(DISABLED, 1, delivered(16, 12)).is_valid(STALENESS);
    stream(DISABLED, 1, delivered(16, 13)).is_valid(STALENESS);
    stream(DISABLED, 1, closed(16)).is_valid(STALENESS);
    stream(Impairment { in_flight_ms: 4000, ..RECOVERABLE }, 1, delivered(20, 12)).is_valid(STALENESS);
    stream(DISABLED, 1, None).is_rejected(STALENESS, "stale for 18000 ms");
    stream(DISABLED, 1, delivered(13, 11)).is_rejected(STALENESS, "stale for 18000 ms");
    stream(DISABLED, 1, delivered(20, 12)).is_rejected(STALENESS, "stale for 8000 ms");
    stream(DISABLED, 1, closed(20)).is_rejected(STALENESS, "stale for 8000 ms");
    stream(DISABLED, 13, None).is_unknown(STALENESS);
}

#[test]
fn writes_must_resume_during_the_fault_except_through_a_disabled_member() {
    let outage = |member, is_pinned, until| writes(member, is_pinned, (1..10).chain(until..32));
    during(DISABLED, outage(2, true, 14)).is_valid(AVAILABILITY);
    during(DISABLED, outage(1, true, 31)).is_valid(AVAILABILITY);
    during(Impairment { in_flight_ms: 4000, ..RECOVERABLE }, outage(1, true, 18)).is_valid(AVAILABILITY);
    during(DISABLED, outage(2, true, 18)).is_rejected(AVAILABILITY, "member 2 could not write for 8000 ms");
    during(DISABLED, outage(1, false, 31)).is_rejected(AVAILABILITY, "started at member 1");
    during(RECOVERABLE, outage(1, true, 31)).is_rejected(AVAILABILITY, "pinned to member 1");
    during(DISABLED, writes(2, true, 1..20)).is_rejected(AVAILABILITY, "for 11000 ms");
    during(DISABLED, []).is_unknown(AVAILABILITY);
}

/// Returns history entries with health reports for seconds 1 to 29, which show member 1 as unhealthy from
/// second 12 on. `change` is called with each report and its second, and may edit the report to make it
/// wrong.
fn reports(change: impl Fn(u64, &mut Observation)) -> Vec<Entry> {
    let mut entries = Vec::new();
    for second in 1..30 {
        let (from_us, is_fine) = (second * SECOND, second < 12);
        let member = |member, is_ready| Observation::Member {
            member,
            from_us,
            is_ready,
            leads_in_metrics: false,
            leads_in_srvr: false,
        };
        let findings = if is_fine { Vec::new() } else { vec![(1, "unreachable".to_owned())] };
        let check = Observation::Check { from_us, succeeded: is_fine, is_healthy: Some(is_fine), findings };
        for mut observation in [member(1, is_fine), member(2, true), check] {
            change(second, &mut observation);
            entries.push(observe(second, observation));
        }
    }
    entries
}

#[test]
fn cluster_check_must_name_the_faulty_member_and_no_other() {
    let check = |seconds: std::ops::Range<u64>, is_fine: bool, exit_is_zero: bool, named: &[u64]| {
        let edited = reports(|second, observation| {
            if let Observation::Check { succeeded, is_healthy, findings, .. } = observation
                && seconds.contains(&second)
            {
                (*succeeded, *is_healthy) = (exit_is_zero, Some(is_fine));
                *findings = named.iter().map(|member| (*member, String::new())).collect();
            }
        });
        during(DISABLED, edited)
    };
    check(10..19, true, true, &[]).is_valid(HEALTH);
    check(10..30, true, true, &[]).is_rejected(HEALTH, "the cause\" was still false");
    check(25..26, true, true, &[]).is_rejected(HEALTH, "the cause\" was true only after 16000 ms");
    // These reports name a member but not the cause of the fault, so the checker must reject them.
    check(10..30, false, false, &[1]).is_rejected(HEALTH, "the cause\" was still false");
    check(10..30, false, false, &[1, 2]).is_rejected(HEALTH, "names no healthy member");
    check(12..13, false, true, &[1]).is_rejected(HEALTH, "exit code");
    during(DISABLED, []).is_unknown(HEALTH);
}

#[test]
fn only_the_faulty_member_is_unready_and_it_does_not_claim_to_lead() {
    let member = |impairment, id, at: u64, report: [bool; 3]| {
        let edited = reports(|second, observation| {
            if let Observation::Member { member, is_ready, leads_in_metrics, leads_in_srvr, .. } = observation
                && (*member, second) == (id, at)
            {
                [*is_ready, *leads_in_metrics, *leads_in_srvr] = report;
            }
        });
        during(impairment, edited)
    };
    member(DISABLED, 1, 13, [true; 3]).is_valid(HEALTH);
    member(Impairment { was_leader: true, ..DISABLED }, 2, 11, [false; 3]).is_valid(HEALTH);
    member(DISABLED, 2, 11, [false; 3]).is_rejected(HEALTH, "the healthy members are ready");
    member(DISABLED, 1, 20, [true, false, false]).is_rejected(HEALTH, "member is unready");
    member(DISABLED, 1, 20, [false, true, false]).is_rejected(HEALTH, "claim to lead");
    member(DISABLED, 1, 20, [false, false, true]).is_rejected(HEALTH, "claim to lead");
    during(RECOVERABLE, reports(|_, _| {})).is_rejected(HEALTH, "faulty member is ready");
}

#[test]
fn a_poll_that_the_fault_interrupts_shows_that_the_member_is_unready() {
    let polls = |is_ready| {
        let poll = |began: u64, is_ready| {
            let (from_us, leads_in_metrics, leads_in_srvr) = (began * SECOND, false, false);
            observe(
                began + 4,
                Observation::Member { member: 1, from_us, is_ready, leads_in_metrics, leads_in_srvr },
            )
        };
        let mut entries = reports(|_, _| {});
        entries.retain(|entry| {
            !matches!(entry.operation, Operation::Probe(Observation::Member { member: 1, .. }))
        });
        during(DISABLED, entries.into_iter().chain([poll(9, is_ready), poll(13, false)]))
    };
    polls(false).is_valid(HEALTH);
    polls(true).is_rejected(HEALTH, "member is unready");
}

#[test]
fn an_observation_during_a_write_is_valid_and_does_not_complete_it() {
    let mut write = writes(1, true, [1]);
    write.insert(1, entry(1, 1, Kind::Info, Operation::Probe(Observation::Disconnected { member: 1 })));
    let history = during(DISABLED, [reports(|_, _| {}), write].concat()).0;
    let lines = history.entries.iter().map(|entry| serde_json::to_string(entry).expect("serialize") + "\n");
    let file = tempfile::NamedTempFile::new().expect("create a file");
    std::fs::write(&file, lines.collect::<String>()).expect("write the history");
    assert_eq!(History::read(file.path()).expect("the history is valid").entries, history.entries);
    let writes = history.pairs().into_iter().filter(|pair| pair.invoke.kind == Kind::Invoke);
    assert_eq!(
        Vec::from_iter(writes.map(|pair| pair.kind())),
        [Kind::Ok],
        "the disconnect completes no write"
    );
}
