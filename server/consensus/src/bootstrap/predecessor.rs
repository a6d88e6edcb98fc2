//! Keeps a restored or recovered member from serving beside the cluster that it was meant to replace.
//!
//! Clients that list both would be given the same lock twice. Peers that do not respond prove nothing, and must not
//! block a recovery, so the check cannot see a cluster behind a partition.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use quorate_proto::v1::StatusResponse;
use quorate_transport::peer::PeerTransport;

use super::{BootstrapError, cluster_id};
use crate::config::ReplicaConfig;
use crate::peers::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};
use crate::peers::occupant::{self, KnownCluster};

/// How long a peer may take to respond. No delay is measured yet, and a distant peer must not be overlooked.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if the configured peers run another cluster than `own`, and that one has a quorum.
pub(crate) async fn check(
    config: &ReplicaConfig,
    own: u128,
    transport: &dyn PeerTransport,
) -> Result<(), BootstrapError> {
    let listed = config.initial_members.values().map(|member| &member.peer).chain(&config.peers);
    let addresses: BTreeSet<&String> = listed.filter(|peer| **peer != config.announced.peer).collect();
    let name_id = cluster_id::by_name(&config.cluster_name);
    for (address, found) in
        occupant::survey(transport, name_id, addresses.into_iter().cloned().collect(), TIMEOUT).await
    {
        match found.map(|occupant| occupant.cluster.filter(|known| known.id != own)) {
            Ok(Some(known)) if has_quorum(transport, &known).await => {
                return Err(BootstrapError::PredecessorRuns { cluster: known.id, address });
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(
                %error,
                address,
                "this member was restored, and cannot check a configured peer; if the old cluster still runs there, \
                 stop it, because both would grant the same locks"
            ),
        }
    }
    Ok(())
}

/// Returns whether a voter of `cluster` is current, or so many run that they can elect a leader.
async fn has_quorum(transport: &dyn PeerTransport, cluster: &KnownCluster) -> bool {
    let mut calls = Vec::new();
    for (id, at) in cluster.members.iter().filter(|(id, _)| !cluster.learners.contains(id)) {
        let request =
            encode(&Envelope { cluster: cluster.id, from: 0, to: *id }, &PeerRequest::Report(Bytes::new()));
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
