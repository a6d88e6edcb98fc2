//! Tests that a rolling upgrade from each release to this build loses no data under load. Also covers rolling
//! back to the release, and raising the cluster version.

use jepsen_tests::cluster::Release;
use jepsen_tests::run::{Plan, RunError, run};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, mixed_snapshots, rolling_upgrade};
use jepsen_tests::workloads::Protocol;

/// Returns the releases that can form a cluster with this build. Release 0.1.0 has another peer protocol.
fn peers() -> impl Iterator<Item = Release> {
    Release::ALL.into_iter().skip(1)
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn an_upgrade_is_reversible_until_the_cluster_version_is_raised() -> Result<(), Failure> {
    for release in peers() {
        println!("{}", run_local(rolling_upgrade::run(release, 1))?);
    }
    Ok(())
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn snapshots_go_from_either_release_to_the_other() -> Result<(), Failure> {
    for release in peers() {
        println!("{}", run_local(mixed_snapshots::run(release))?);
    }
    Ok(())
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn a_run_whose_members_change_their_build_is_valid() -> Result<(), RunError> {
    let directory = tempfile::tempdir()?;
    let plan = Plan {
        workload: "register".into(),
        nemesis: vec!["versions".into()],
        members: 3,
        time_ms: 12_000,
        seed: 3,
        workers: 4,
        rate: 150,
        protocol: Protocol::Grpc,
        long: Default::default(),
    };
    let outcome = run_local(run(&plan, &directory.path().join("run")))?;
    assert!(outcome.is_valid() && outcome.faults > 0, "{}: {outcome:#?}", plan.command());
    Ok(())
}
