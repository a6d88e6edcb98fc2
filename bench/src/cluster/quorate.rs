//! Launches Quorate members with `quorated serve`, with default settings apart from the addresses.

use std::path::Path;
use std::process::Command;

use quorate::proto::StatusRequest;
use quorate::proto::cluster_client::ClusterClient;

use super::{MEMBERS, Plan, ports::PortBlock, tls::client};
use crate::failure::Outcome;

/// Extra settings for ZooKeeper clients, as shown in reports. The connection limit is raised because the
/// fan-out workload opens more than 60 connections from one address.
pub(super) const ZOOKEEPER_SETTINGS: &str = "zookeeper_listen, zookeeper_connections = 100000; ";

pub(super) fn plan(quorated: &Path, dir: &Path, ports: &PortBlock) -> Vec<Plan> {
    let initial_members: Vec<String> = (0..MEMBERS)
        .map(|index| format!("{}={}/{}", index + 1, ports.address(index, 1), ports.address(index, 0)))
        .collect();
    let member = |index: usize| {
        let arguments = [
            "serve",
            "--member-id",
            &(index + 1).to_string(),
            "--data-dir",
            &dir.join(format!("member-{}", index + 1)).display().to_string(),
            "--initial-cluster",
            &initial_members.join(","),
            "--client-listen",
            &ports.address(index, 0),
            "--peer-listen",
            &ports.address(index, 1),
            "--http-listen",
            &ports.address(index, 2),
        ];
        Plan {
            program: quorated.to_owned(),
            arguments: arguments.map(str::to_owned).to_vec(),
            endpoint: ports.address(index, 0),
        }
    };
    (0..MEMBERS).map(member).collect()
}

/// Returns the members' command lines from [`plan`] with the ZooKeeper frontend enabled. Clients connect to
/// that frontend instead of the gRPC port.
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
    let channel = client(&[endpoint.to_owned()]).channel().await?;
    let status = ClusterClient::new(channel).status(StatusRequest {}).await?.into_inner();
    Ok(status.leader_id == Some(status.member_id))
}

/// Returns the version of `quorated` and a summary of its settings. `set` lists any non-default settings and
/// starts the summary.
pub(super) fn description(quorated: &Path, set: &str) -> (String, String) {
    let result = Command::new(quorated).arg("--version").output();
    let version = match result {
        Ok(output) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        Err(error) => format!("quorated, version unknown: {error}"),
    };
    (version, format!("{set}addresses only; defaults for the rest (fsync before every acknowledgement)"))
}
