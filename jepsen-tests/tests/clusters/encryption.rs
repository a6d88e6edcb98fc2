//! Switches a cluster from plaintext to TLS and back under load, and rotates the CA in between.

use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, encryption};

#[test]
#[ignore = "slow"]
fn members_move_to_tls_and_back_and_nothing_is_lost() -> Result<(), Failure> {
    println!("{}", run_local(encryption::run(1))?);
    Ok(())
}
