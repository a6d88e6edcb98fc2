//! Launches etcd members from Debian's package, with default settings apart from the addresses.

use std::path::Path;

use super::ports::{PEER, PortBlock};
use super::{MEMBERS, Plan, peer_version};
use crate::failure::Outcome;
use crate::targets::etcd_status;

/// The range of etcd's default election timeout, as shown in reports.
pub(super) const ELECTION_TIMEOUTS: &str = "1,000 to 2,000 ms";

pub(super) fn plan(peers: &Path, dir: &Path, ports: &PortBlock) -> Vec<Plan> {
    let initial_members: Vec<String> = (0..MEMBERS)
        .map(|index| format!("member-{}=http://{}", index + 1, ports.address(index, PEER)))
        .collect();
    let member = |index: usize| {
        let name = format!("member-{}", index + 1);
        let client = format!("http://{}", ports.address(index, 0));
        let peer = format!("http://{}", ports.address(index, PEER));
        let arguments = [
            "--name",
            &name,
            "--data-dir",
            &dir.join(&name).display().to_string(),
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
            "--initial-cluster",
            &initial_members.join(","),
        ];
        Plan {
            program: peers.join("etcd"),
            arguments: arguments.map(str::to_owned).to_vec(),
            endpoint: ports.address(index, 0),
        }
    };
    (0..MEMBERS).map(member).collect()
}

/// Returns whether the etcd member at `endpoint` is the leader.
pub(super) async fn is_leader(endpoint: &str) -> Outcome<bool> {
    let status = etcd_status(endpoint).await?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

pub(super) fn description(peers: &Path) -> (String, String) {
    (peer_version(peers, "etcd"), "addresses only; defaults for the rest (fsync on)".into())
}
