//! Killing the leader under load neither loses nor duplicates a write, and writes resume.

use std::time::Duration;

use jepsen_tests::cluster::Environment;
use jepsen_tests::run_local;
use jepsen_tests::scenarios::lifecycle::{self, Layout};
use jepsen_tests::scenarios::{Failure, failover};

#[test]
fn the_leader_dies_three_times_under_load() -> Result<(), Failure> {
    let measured = run_local(failover::run(3, failover::Fault::Kill))?;
    println!("{measured}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn distant_members_with_slow_disks_bootstrap_fail_over_and_grow() -> Result<(), Failure> {
    let delay = Duration::from_millis(150);
    let environment = Environment { round_trip: delay, sync: delay, ..Environment::default() };
    println!("{}", run_local(lifecycle::run(Layout { members: 3, environment, tls: true }))?);
    Ok(())
}
