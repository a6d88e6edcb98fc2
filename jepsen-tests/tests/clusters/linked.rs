//! Linked clusters with intercontinental latency between them.

use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, linked};

#[test]
#[ignore = "slow"]
fn calls_prefer_the_local_cluster_and_fail_over_when_needed() -> Result<(), Failure> {
    let measured = run_local(linked::run(2))?;
    println!("{measured}");
    Ok(())
}
