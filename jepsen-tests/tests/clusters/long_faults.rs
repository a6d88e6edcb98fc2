//! Short versions of the long-running faults. Each fault is injected into the leader and then into a
//! follower. The cluster's behaviour is checked while the fault is active.
//!
//! The time bounds are generous: the cluster only has to react before the fault is healed, even on a slow
//! machine.

use jepsen_tests::run::{LongFaults, Plan, RunError, run};
use jepsen_tests::run_local;

fn check(nemesis: &str) -> Result<(), RunError> {
    let directory = tempfile::tempdir()?;
    // Each fault lasts longer than the 4 s session timeout of the probe clients.
    let long = LongFaults { fault_ms: 6_000, bound_ms: Some(30_000) };
    let plan = Plan { long, ..Plan::new("probes", &[nemesis], 0) };
    let outcome = run_local(run(&plan, &directory.path().join("run")))?;
    assert!(outcome.is_valid() && outcome.faults == 2, "{}: {outcome:#?}", plan.command());
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_member_cut_off_from_its_peers_stops_serving() -> Result<(), RunError> {
    check("cut-off")
}

#[test]
#[ignore = "slow"]
fn a_dropped_connection_is_replaced() -> Result<(), RunError> {
    check("drop-connection")
}

#[test]
#[ignore = "slow"]
fn a_member_with_a_hung_fsync_is_reported_and_writes_resume() -> Result<(), RunError> {
    check("hung-fsync")
}

#[test]
#[ignore = "slow"]
fn the_other_long_faults_meet_the_same_checks() -> Result<(), RunError> {
    ["drop-large-packets", "low-bandwidth", "power-loss", "remove-running"].into_iter().try_for_each(check)
}
