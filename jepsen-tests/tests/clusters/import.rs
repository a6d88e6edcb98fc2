//! `quorate import` and `export` through the ZooKeeper frontend of another cluster.

use std::process::{Command, Output};

use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::Client;

/// Runs `quorate` against a cluster.
fn quorate(cluster: &Cluster, arguments: &[&str]) -> Result<Output, Failure> {
    let mut command = Command::new(Binaries::find()?.quorate);
    command.args(["--output", "json", "--endpoints", &cluster.endpoints().join(",")]).args(arguments);
    Ok(command.output()?)
}

#[test]
fn a_tree_moves_from_one_cluster_to_another_and_back() -> Result<(), Failure> {
    run_local(async {
        let source = Cluster::start(Options { zookeeper: true, ..Options::members(1) }).await?;
        let target = Cluster::start(Options::members(1)).await?;
        let client = Client::builder().endpoints(source.endpoints()).connect().await?;
        client.create("/moved", "a tree").await?;
        for index in 0..200 {
            client.create(&format!("/moved/{index}"), format!("number {index}")).await?;
        }
        let frontend = source.zookeeper_endpoints().join(",");

        let imported = quorate(&target, &["import", "zookeeper", "--from", &frontend, "--path", "/moved"])?;
        let printed = String::from_utf8_lossy(&imported.stdout);
        assert!(imported.status.success(), "{}", String::from_utf8_lossy(&imported.stderr));
        assert!(printed.contains("\"created\":201") && printed.contains("\"equal\":true"), "{printed}");
        let moved = Client::builder().endpoints(target.endpoints()).connect().await?;
        assert_eq!(moved.get("/moved/7").await?.data.as_deref(), Some(&b"number 7"[..]));

        client.delete("/moved/7").await?;
        let exported = quorate(&target, &["export", "zookeeper", "--to", &frontend, "--path", "/moved"])?;
        let printed = String::from_utf8_lossy(&exported.stdout);
        assert!(printed.contains("\"created\":1,") && printed.contains("\"equal\":true"), "{printed}");
        assert_eq!(client.get("/moved/7").await?.data.as_deref(), Some(&b"number 7"[..]));
        Ok(())
    })
}
