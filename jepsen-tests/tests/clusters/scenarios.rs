//! Short runs of the harness's scenarios, each of which fails if its checks do.

use jepsen_tests::run_local;
use jepsen_tests::scenarios::many_services::{self, Size};
use jepsen_tests::scenarios::{Failure, bad_input, crash_recovery, encryption, linked, session_move};

#[test]
fn bad_input_is_rejected_and_leaks_no_memory() -> Result<(), Failure> {
    println!("{}", run_local(bad_input::run(1_000))?);
    Ok(())
}

#[test]
fn a_member_recovers_from_five_random_kills() -> Result<(), Failure> {
    println!("{}", run_local(crash_recovery::run(5, 1))?);
    Ok(())
}

#[test]
fn a_session_fails_over_to_another_member() -> Result<(), Failure> {
    println!("{}", run_local(session_move::run())?);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn members_move_to_tls_and_back_and_nothing_is_lost() -> Result<(), Failure> {
    println!("{}", run_local(encryption::run(1))?);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn calls_prefer_the_local_cluster_and_fail_over_when_needed() -> Result<(), Failure> {
    println!("{}", run_local(linked::run(2))?);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_neither_loses_nor_adds_instances() -> Result<(), Failure> {
    let size = Size { instances: 600, services: 30, followers: 120, subscribers: 60, changes: 10 };
    println!("{}", run_local(many_services::run(size))?);
    Ok(())
}
