//! Tests that a rolling upgrade from the last release to this build loses no data under load. Also covers rolling
//! back to the release, and raising the cluster version.

use jepsen_tests::run::RunError;
use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, mixed_leaders, mixed_snapshots, rolling_upgrade};

use crate::faults::is_valid;

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn an_upgrade_is_reversible_until_the_cluster_version_is_raised() -> Result<(), Failure> {
    println!("{}", run_local(rolling_upgrade::run(1))?);
    Ok(())
}

#[test]
#[ignore = "slow; needs the released binaries in QUORATE_RELEASED"]
fn leadership_moves_between_the_last_release_and_this_build() -> Result<(), Failure> {
    println!("{}", run_local(mixed_leaders::run())?);
    Ok(())
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn snapshots_go_from_either_release_to_the_other() -> Result<(), Failure> {
    println!("{}", run_local(mixed_snapshots::run())?);
    Ok(())
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn a_run_whose_members_change_their_build_is_valid() -> Result<(), RunError> {
    is_valid("register", "versions")
}
