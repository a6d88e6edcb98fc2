//! Short runs with network, disk and log file faults. They use the same checkers as long runs.

use jepsen_tests::run::{Plan, RunError, run};
use jepsen_tests::run_local;

pub fn is_valid(workload: &str, nemesis: &str) -> Result<(), RunError> {
    let directory = tempfile::tempdir()?;
    let plan = Plan { seed: 3, workers: 4, rate: 150, ..Plan::new(workload, &[nemesis], 12_000) };
    let outcome = run_local(run(&plan, &directory.path().join("run")))?;
    assert!(outcome.is_valid() && outcome.faults > 0, "{}: {outcome:#?}", plan.command());
    Ok(())
}

#[test]
#[ignore = "needs network namespaces"]
fn lists_stay_strictly_serializable_while_leaders_are_isolated_in_namespaces() -> Result<(), RunError> {
    is_valid("append", "isolate-leader")
}

#[test]
fn a_member_whose_fsync_fails_exits_with_an_error_message() -> Result<(), RunError> {
    is_valid("register", "failing-fsync")
}

#[test]
fn a_corrupt_log_is_reported_and_loses_no_write() -> Result<(), RunError> {
    is_valid("exactly-once", "bit-rot")
}

#[test]
fn writes_take_effect_once_while_reconcile_is_killed() -> Result<(), RunError> {
    is_valid("exactly-once", "reconcile")
}
