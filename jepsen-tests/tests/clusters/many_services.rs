//! Many services with many subscribers, and a rolling restart that no subscriber notices.

use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use jepsen_tests::scenarios::many_services::{Size, run};

#[test]
#[ignore = "slow"]
fn a_rolling_restart_neither_loses_nor_adds_instances() -> Result<(), Failure> {
    let measured =
        run_local(run(Size { instances: 600, services: 30, followers: 120, subscribers: 60, changes: 10 }))?;
    println!("{measured}");
    Ok(())
}
