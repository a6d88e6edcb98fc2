//! A lagging member installs a snapshot while clients are connected. No reply or event is lost.

use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, lagging_member};

#[test]
fn clients_of_a_member_that_installs_a_snapshot_lose_nothing() -> Result<(), Failure> {
    let measured = run_local(lagging_member::run())?;
    println!("{measured}");
    Ok(())
}
