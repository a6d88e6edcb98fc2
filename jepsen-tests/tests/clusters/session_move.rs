//! A session survives the crash of the member that it was opened on.

use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, session_move};

#[test]
fn a_session_fails_over_to_another_member() -> Result<(), Failure> {
    let measured = run_local(session_move::run())?;
    println!("{measured}");
    Ok(())
}
