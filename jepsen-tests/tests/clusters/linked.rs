//! Linked clusters with intercontinental latency between them.

use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, linked};

#[test]
fn calls_stay_near_and_go_elsewhere_only_when_they_must() -> Result<(), Failure> {
    let measured = run_local(linked::run(2))?;
    println!("{measured}");
    Ok(())
}
