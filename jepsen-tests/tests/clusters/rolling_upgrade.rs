//! Tests that a rolling upgrade from each release to this build loses no data under load. Also covers rolling
//! back to the release, and raising the cluster version.

use jepsen_tests::cluster::{Build, Cluster, Options, Release};
use jepsen_tests::run::RunError;
use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, mixed_leaders, mixed_snapshots, rolling_upgrade};
use quorate::Client;
use quorate::registry::{KeyOptions, PointsPerWeight};

use crate::cli::{run_json, wait};
use crate::faults::is_valid;

/// Returns the other releases that can form a cluster with this build. Release 0.1.0 has another peer protocol.
fn earlier_releases() -> impl Iterator<Item = Release> {
    Release::ALL.into_iter().skip(1).filter(|release| *release != Release::selected())
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn an_upgrade_is_reversible_until_the_cluster_version_is_raised() -> Result<(), Failure> {
    println!("{}", run_local(rolling_upgrade::run(Release::selected(), 1))?);
    Ok(())
}

#[test]
#[ignore = "slow; needs the released binaries in QUORATE_RELEASED"]
fn earlier_releases_upgrade_and_exchange_snapshots_too() -> Result<(), Failure> {
    for release in earlier_releases() {
        println!("{}", run_local(rolling_upgrade::run(release, 1))?);
        println!("{}", run_local(mixed_snapshots::run(release))?);
    }
    Ok(())
}

#[test]
#[ignore = "slow; needs the released binaries in QUORATE_RELEASED"]
fn leadership_moves_between_the_last_release_and_this_build() -> Result<(), Failure> {
    println!("{}", run_local(mixed_leaders::run(Release::selected()))?);
    Ok(())
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn snapshots_go_from_either_release_to_the_other() -> Result<(), Failure> {
    println!("{}", run_local(mixed_snapshots::run(Release::selected()))?);
    Ok(())
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn a_run_whose_members_change_their_build_is_valid() -> Result<(), RunError> {
    is_valid("register", "versions")
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn a_ring_keeps_the_points_of_older_members_until_the_cluster_version_is_raised() -> Result<(), Failure> {
    run_local(async {
        let release = Release::numbered("0.3.0");
        let mut cluster = Cluster::start(Options::members(1).build(Build::Released(release))).await?;
        wait(&cluster, "cluster upgrade --dry-run", |upgrade| upgrade["rules_now"] == 3).await?;
        cluster.kill(1)?;
        cluster.install(1, Build::Current);
        cluster.restart(1).await?;
        run_json(&cluster, "service register cache a --address 10.0.0.1 --port 80 --persistent").await?;
        run_json(&cluster, "service policy cache --balancing ring-hash").await?;
        let rejected = run_json(&cluster, "service policy cache --points-per-weight 10").await?;
        assert!(rejected["error"].to_string().contains("cluster version 4"), "{rejected}");
        let registry = Client::builder().endpoints(cluster.endpoints()).connect().await?.registry();
        let fixed = KeyOptions::default().with_points_per_weight(PointsPerWeight::Fixed(10));
        let rejected = registry.set_key_options("cache", fixed).await.expect_err("version 3");
        assert!(rejected.to_string().contains("cluster version 4"), "{rejected}");
        let policy = run_json(&cluster, "service policy cache").await?;
        assert!(policy["balancing"] == "ring-hash" && policy["points_per_weight"].is_null(), "{policy}");
        run_json(&cluster, "cluster upgrade").await?;
        wait(&cluster, "service policy cache", |policy| policy["points_per_weight"].is_u64()).await?;
        Ok(registry.set_key_options("cache", fixed).await?)
    })
}
