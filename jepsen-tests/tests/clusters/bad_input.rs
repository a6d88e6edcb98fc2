//! Tests that a member rejects invalid client requests without crashing or leaking memory.

use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, bad_input};

#[test]
fn bad_input_is_rejected_and_leaks_no_memory() -> Result<(), Failure> {
    let measured = run_local(bad_input::run(1_000))?;
    println!("{measured}");
    Ok(())
}
