//! Launches Quorate members with `quorated serve`, with default settings apart from the addresses.

use std::path::Path;
use std::process::Command;

use quorate::proto::cluster_client::ClusterClient;
use quorate::proto::{StatusRequest, StatusResponse};
use quorate_testing::launcher::{initial_cluster, member_flags};

use super::ports::{PEER, PortBlock};
use super::{MEMBERS, Plan, tls::client};
use crate::failure::Outcome;

/// The settings that enable Quorate's ZooKeeper frontend, as shown in reports. They raise the connection
/// limit because the fan-out workload opens more than 60 connections from one address.
pub(super) const ZOOKEEPER_SETTINGS: &str = "zookeeper_listen, zookeeper_connections = 100000; ";

/// Quorate's default election timeout (`election_min_ms` to `election_max_ms`), as shown in reports. A
/// follower first waits for the leader's lease to expire, and only then starts this timeout.
pub(super) const ELECTION_TIMEOUTS: &str = "150 to 250 ms, after a leader lease of 250 ms";

pub(super) fn plan(quorated: &Path, dir: &Path, ports: &PortBlock) -> Vec<Plan> {
    let addresses = |index| (index as u64 + 1, ports.address(index, PEER), ports.address(index, 0));
    let initial_members = initial_cluster((0..MEMBERS).map(addresses));
    let member = |index: usize| {
        let (id, listen) = (index as u64 + 1, [0, PEER, 2].map(|kind| ports.address(index, kind)));
        let mut arguments = vec!["serve".into(), format!("--initial-cluster={initial_members}")];
        arguments.extend(member_flags(id, &dir.join(format!("member-{id}")), listen));
        Plan { program: quorated.to_owned(), arguments, endpoint: ports.address(index, 0) }
    };
    (0..MEMBERS).map(member).collect()
}

/// Like [`plan`], which builds each member's command line, but also enables the ZooKeeper frontend. Clients
/// then connect to that frontend instead of the gRPC port.
pub(super) fn plan_with_zookeeper(quorated: &Path, dir: &Path, ports: &PortBlock) -> Vec<Plan> {
    let mut plans = plan(quorated, dir, ports);
    for (index, plan) in plans.iter_mut().enumerate() {
        plan.endpoint = ports.address(index, 3);
        let flags = ["--zookeeper-connections", "100000", "--zookeeper-listen", &plan.endpoint];
        plan.arguments.extend(flags.map(str::to_owned));
    }
    plans
}

/// Returns whether the member at `endpoint` is the leader.
pub(super) async fn is_leader(endpoint: &str) -> Outcome<bool> {
    let status = status(endpoint).await?;
    Ok(status.leader_id == Some(status.member_id))
}

async fn status(endpoint: &str) -> Outcome<StatusResponse> {
    let channel = client(&[endpoint.to_owned()]).channel().await?;
    Ok(ClusterClient::new(channel).status(StatusRequest {}).await?.into_inner())
}

/// Returns two strings for reports: the version and path of `quorated`, and a summary of its settings. The
/// argument `set` lists any non-default settings, and is prepended to the summary.
pub(super) fn description(quorated: &Path, set: &str) -> (String, String) {
    let result = Command::new(quorated).arg("--version").output();
    let version = match result {
        Ok(output) => format!("{} at {}", String::from_utf8_lossy(&output.stdout).trim(), quorated.display()),
        Err(error) => format!("quorated, version unknown: {error}"),
    };
    (version, format!("{set}addresses only; defaults for the rest (fsync before every acknowledgement)"))
}
