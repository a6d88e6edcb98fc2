//! Keeps a restored or recovered member from serving beside the cluster that it was meant to replace, or beside another
//! member that was restored at the same time.
//!
//! Clients that list both would be given the same lock twice. An unreachable peer shows nothing, and must not
//! block a recovery, so the check cannot see a cluster behind a partition. It is repeated until the member has peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use quorate_proto::v1::StatusResponse;
use quorate_runtime::backoff::Backoff;
use quorate_transport::peer::{PeerSwitch, PeerTransport};

use super::{BootstrapError, cluster_id};
use crate::Replica;
use crate::config::ReplicaConfig;
use crate::peers::NO_MEMBER;
use crate::peers::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};
use crate::peers::occupant::{self, KnownCluster, Occupant, Survey};
use crate::startup::Started;

/// How long a peer may take to respond. No delay is measured yet, and a distant peer must not be overlooked.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Checks a restored member before it serves, unless it has other voters already.
///
/// # Errors
/// Fails if a configured peer belongs to another cluster, and that one has a quorum.
pub async fn check(
    config: &ReplicaConfig,
    started: &Started,
    switch: &PeerSwitch,
) -> Result<(), BootstrapError> {
    let own = started.network.cluster;
    let transport = started.network.transport.as_ref();
    let voter_count =
        started.raft.with_raft_state(|state| state.membership_state.effective().voter_ids().count()).await;
    if voter_count != Ok(1) {
        return Ok(());
    }
    // Responding before asking ensures that of two members that start together, at least one sees the other.
    let mut itself = Occupant::empty(config, config.member.0);
    let members = [(itself.member, itself.address.clone())].into();
    itself.cluster = Some(KnownCluster { id: own, members, ..KnownCluster::default() });
    switch.set(Arc::new(itself));
    for (address, found) in survey(config, transport).await {
        let error = match found {
            Ok(Occupant { cluster: Some(known), member, .. }) if known.id != own => {
                if voters(&known).eq([member]) {
                    return Err(BootstrapError::SiblingRuns { cluster: known.id, address });
                }
                if has_quorum(transport, &known).await {
                    return Err(BootstrapError::PredecessorRuns { cluster: known.id, address });
                }
                "it belongs to another cluster, which has no quorum now".to_owned()
            }
            Ok(_) => continue,
            Err(error) => error.to_string(),
        };
        tracing::warn!(
            error,
            address,
            "this member was restored, and cannot check a configured peer; if the old cluster still runs there, \
             stop it, because both would grant the same locks"
        );
    }
    Ok(())
}

/// Resolves if several configured peers regain the quorum of another cluster while this restored member is alone.
pub async fn until_found(replica: &Replica, config: &ReplicaConfig) -> BootstrapError {
    let transport = replica.peers().transport.as_ref();
    let mut backoff = Backoff::BACKGROUND;
    while replica.peers().node.voter_ids().len() <= 1 {
        backoff.wait().await;
        for (address, found) in survey(config, transport).await {
            if let Ok(Occupant { cluster: Some(known), .. }) = found
                && known.id != replica.cluster()
                && voters(&known).count() > 1
                && has_quorum(transport, &known).await
            {
                return BootstrapError::PredecessorRuns { cluster: known.id, address };
            }
        }
    }
    std::future::pending().await
}

async fn survey(config: &ReplicaConfig, transport: &dyn PeerTransport) -> Survey {
    let listed = config.initial_members.values().map(|member| &member.peer).chain(&config.peers);
    let addresses: BTreeSet<&String> = listed.filter(|peer| **peer != config.announced.peer).collect();
    let name_id = cluster_id::by_name(&config.cluster_name);
    occupant::survey(transport, name_id, addresses.into_iter().cloned().collect(), TIMEOUT).await
}

fn voters(cluster: &KnownCluster) -> impl Iterator<Item = u64> {
    cluster.members.keys().copied().filter(|id| !cluster.learners.contains(id))
}

/// Returns whether a voter of `cluster` is current, or so many run that they can elect a leader.
async fn has_quorum(transport: &dyn PeerTransport, cluster: &KnownCluster) -> bool {
    let mut calls = Vec::new();
    for (id, at) in cluster.members.iter().filter(|(id, _)| !cluster.learners.contains(id)) {
        let request = encode(
            &Envelope { cluster: cluster.id, from: NO_MEMBER, to: *id },
            &PeerRequest::Report(Bytes::new()),
        );
        calls.push(transport.call(&at.peer, request, TIMEOUT));
    }
    let voters = calls.len();
    let responses: Vec<Bytes> = join_all(calls).await.into_iter().flatten().collect();
    let is_current = |response: &Bytes| match decode(response) {
        Ok((_, PeerResponse::Report(report))) => {
            StatusResponse::decode(report).is_ok_and(|status| status.reaches_leader())
        }
        Ok(_) | Err(_) => false,
    };
    2 * responses.len() > voters || responses.iter().any(is_current)
}
