//! Tests that a run's HTML report shows each anomaly, its timeline, and the command that repeats the run.

use crate::history_builder::HistoryBuilder;
use crate::single::{read, write};
use jepsen_tests::checkers::linearizable::Linearizable;
use jepsen_tests::checkers::{Finding, check_all};
use jepsen_tests::history::{History, Kind, NEMESIS, Operation};
use jepsen_tests::report;
use jepsen_tests::run::{Outcome, Plan};

fn fault(healed: bool) -> Operation {
    Operation::Fault { nemesis: "isolate-leader".into(), healed, members: vec![2] }
}

fn page(history: &History) -> String {
    let findings: Vec<Finding> = check_all(&[Box::new(Linearizable { initial: (0, 0) })], history);
    let plan = Plan { seed: 77, workers: 2, rate: 10, ..Plan::new("register", &["isolate-leader"], 1_000) };
    let outcome = Outcome {
        plan,
        network_description: "loopback".into(),
        findings,
        panics: Vec::new(),
        operations: 2,
        faults: 1,
    };
    report::html(&outcome, history)
}

#[test]
fn an_anomaly_is_drawn_as_a_timeline_with_its_faults_and_listed() {
    let history = HistoryBuilder::default()
        .entry(NEMESIS, Kind::Info, fault(false), None)
        .sequential(1, write(5, None), write(5, Some(1)))
        .sequential(2, read(None), read(Some((0, 0))))
        .entry(NEMESIS, Kind::Info, fault(true), None);
    let page = page(&history.0);
    assert!(page.contains("not valid") && page.contains("--seed 77"), "{page}");
    let anomaly = page
        .split("<h2>Anomalies found by linearizable</h2>")
        .nth(1)
        .expect("the report has an anomaly section");
    let drawing = anomaly.split("</svg>").next().expect("the section has a timeline");
    for shown in ["process 1", "process 2", "isolate-leader of [2]", "stroke='#b3261e'", "read "] {
        assert!(drawing.contains(shown), "{shown}: {drawing}");
    }
    assert!(anomaly.contains("<span class=hit>"), "{anomaly}");
}

#[test]
fn a_run_without_anomalies_shows_none() {
    let history = HistoryBuilder::default().sequential(1, write(5, None), write(5, Some(1)));
    let page = page(&history.0);
    assert!(page.contains("class=valid") && !page.contains("Anomalies found"), "{page}");
}
