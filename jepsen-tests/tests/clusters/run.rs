//! A short end-to-end run of the harness, and the determinism of fault schedules.

use std::time::Duration;

use jepsen_tests::history::History;
use jepsen_tests::nemesis::Schedule;
use jepsen_tests::run::{HISTORY_FILE, Plan, RunError, load, run};
use jepsen_tests::run_local;

#[test]
fn a_short_run_under_kills_is_valid_and_saved() -> Result<(), RunError> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path().join("run");
    let plan = Plan { seed: 2, workers: 4, rate: 200, ..Plan::new("register", &["kill-leader"], 10_000) };
    let outcome = run_local(run(&plan, &directory))?;
    assert!(outcome.is_valid(), "{outcome:#?}");
    assert_eq!(load(&directory)?, outcome);
    let history = History::read(&directory.join(HISTORY_FILE))?;
    assert!(!history.faults().is_empty(), "the seed injects no fault within the run");
    let page = std::fs::read_to_string(directory.join("report.html"))?;
    assert!(page.contains("register under kill-leader") && page.contains("<polyline"), "{page}");
    assert!(page.contains("--seed 2"), "the report lacks the command to reproduce the run");

    let again =
        run_local(run(&plan, &directory)).expect_err("an output directory that was already used is rejected");
    assert!(matches!(again, RunError::Used(_)), "{again}");
    Ok(())
}

#[test]
fn an_unknown_workload_is_rejected_with_its_name() {
    let plan = Plan { seed: 0, ..Plan::new("regster", &[], 1) };
    let error =
        run_local(run(&plan, std::path::Path::new("nowhere"))).expect_err("an unknown workload is rejected");
    assert!(error.to_string().contains("regster"), "{error}");
}

#[test]
fn the_same_seed_gives_the_same_faults_and_all_end_in_time() {
    let length = Duration::from_secs(60);
    for seed in 0..100 {
        let schedule = Schedule::draw(seed, length, 3);
        assert_eq!(schedule, Schedule::draw(seed, length, 3));
        assert!(schedule.faults.len() >= 5, "{schedule:?}");
        let total: Duration = schedule.faults.iter().map(|(pause, lasts, _)| *pause + *lasts).sum();
        assert!(total < length && schedule.faults.iter().all(|(_, _, which)| *which < 3), "{schedule:?}");
    }
    assert_ne!(Schedule::draw(1, length, 3), Schedule::draw(2, length, 3));
}
