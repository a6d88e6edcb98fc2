//! Scripts the faults for an injected bug that few seeds reach. A process can inject only one bug, so this is a test
//! binary of its own.

#[expect(dead_code, reason = "the cluster tests use the rest")]
#[path = "clusters/simulated.rs"]
mod simulated;

use std::time::Duration;

use futures_util::future::join_all;
use jepsen_tests::simulation::link_faults::{LinkChange, Port};
use quorate_core::injected_bugs::{InjectedBug, inject};
use tokio::time::sleep;

use self::simulated::{Cluster, create};

#[tokio::test(start_paused = true)]
async fn a_failed_write_at_a_cut_off_follower_returns_only_with_its_bug() {
    let returns = async || {
        let cluster = Cluster::start().await;
        drop(cluster.settle().await);
        sleep(Duration::from_secs(5)).await;
        let [leader, follower, third] =
            [2, 0, 1].map(|offset| &cluster.hosts[(cluster.leader().node as usize + offset) % 3]);
        let [at_leader, at_follower] = [leader, follower].map(|host| host.coordinator().expect("it runs"));
        let before = at_leader.replica().own_status().znodes;
        let set_ports = |port| {
            for link in [leader, third]
                .iter()
                .flat_map(|other| [(follower.node, other.node), (other.node, follower.node)])
            {
                cluster.network.change_link(link, LinkChange::Port(port));
            }
        };
        set_ports(Port::Refuses);
        let write = async |number: u32| {
            sleep(number * Duration::from_millis(100)).await;
            let failed = at_follower.writes().write(Vec::new(), create(&format!("/{number}")), None).await;
            failed.expect_err("no leader is reachable");
        };
        join_all((0..16).map(write)).await;
        sleep(Duration::from_secs(30)).await;
        set_ports(Port::Open);
        sleep(Duration::from_secs(30)).await;
        at_leader.replica().own_status().znodes > before
    };
    assert!(!returns().await);
    inject(InjectedBug::FailedWritesStayQueued);
    assert!(returns().await);
}
