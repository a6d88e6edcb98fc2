//! The leader backs off between attempts to reach a dead member, instead of retrying in a busy loop.

use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run::RunError;
use jepsen_tests::run_local;
use quorate::Client;

const WRITES: usize = 300;

#[test]
fn the_leader_backs_off_from_a_dead_member() -> Result<(), RunError> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let leader = cluster.leader().await?;
        let dead = cluster.ids().into_iter().find(|id| *id != leader).expect("the cluster has a follower");
        cluster.kill(dead)?;
        let endpoint = cluster.member(leader).client.clone();
        let client = Client::builder().endpoints([endpoint]).connect().await.expect("the client connects");
        client.create("/n", "").await.expect("the create succeeds");
        for _ in 0..WRITES {
            client.set("/n", "").await.expect("the write succeeds");
        }
        let log =
            std::fs::read_to_string(&cluster.member(leader).log).expect("the leader's log file is readable");
        let tries = log.lines().filter(|line| line.contains("sending error to RaftCore")).count();
        assert!(tries <= WRITES, "{tries} replication attempts during {WRITES} writes");
        Ok(())
    })
}
