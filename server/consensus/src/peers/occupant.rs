//! Finds out which server occupies a peer address, without knowing a member id or the cluster id.
//!
//! [`crate::membership::reconcile`] uses this to tell a lost disk from an outage, and [`crate::bootstrap::assignment`] to find
//! a member's own id.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, stream};
use quorate_storage::bootstrap_file::IncarnationId;
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::{Inbound, PeerError, PeerHandler, PeerTransport, StreamKind};
use serde::{Deserialize, Serialize};

use super::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};
use crate::bootstrap::cluster_id;
use crate::config::ReplicaConfig;
use crate::peers::NO_MEMBER;

/// A server's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Occupant {
    // The fields are part of the wire format.
    /// The hash of `cluster_name`.
    pub name_id: u128,
    /// The member id, or 0 if the server has none yet.
    pub member: u64,
    /// The advertised addresses.
    pub address: MemberAddress,
    /// The setting `peers` of an empty server.
    pub peers: Vec<String>,
    /// What the server knows of its cluster. `None` if its data directory is empty.
    pub cluster: Option<KnownCluster>,
}

/// A member's knowledge of its cluster, which may be outdated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownCluster {
    // The fields are part of the wire format.
    /// The cluster id.
    pub id: u128,
    /// The ids of the clusters from which this one was restored.
    pub ancestors: Vec<u128>,
    /// The incarnation ids of the initial members.
    pub incarnation_ids: BTreeMap<u64, IncarnationId>,
    /// The log index of the membership.
    pub index: u64,
    /// The voters and learners.
    pub members: BTreeMap<u64, MemberAddress>,
    /// The ids of the learners.
    pub learners: BTreeSet<u64>,
    /// The ids whose removal is committed. Ids are never reused, so this stays true.
    pub removed: BTreeSet<u64>,
}

/// The response from each peer address.
pub(crate) type Survey = BTreeMap<String, Result<Occupant, PeerError>>;

/// Queries all `addresses` at once. A server whose cluster name does not hash to `name_id` gives an error.
pub(crate) async fn survey(
    transport: &dyn PeerTransport,
    name_id: u128,
    addresses: Vec<String>,
    timeout: Duration,
) -> Survey {
    let request =
        encode(&Envelope { cluster: name_id, from: NO_MEMBER, to: NO_MEMBER }, &PeerRequest::Identify);
    let calls: Vec<_> =
        addresses.iter().map(|address| transport.call(address, request.clone(), timeout)).collect();
    let responses = join_all(calls).await.into_iter().map(|response| match decode(&response?)?.1 {
        PeerResponse::Occupant(occupant) if occupant.name_id == name_id => Ok(*occupant),
        _ => Err(PeerError::rejected("it has another cluster_name")),
    });
    addresses.into_iter().zip(responses).collect()
}

impl Occupant {
    /// Describes a server with an empty data directory.
    pub(crate) fn empty(config: &ReplicaConfig, member: u64) -> Occupant {
        let listed = config.initial_members.get(&member).filter(|own| own.peer == config.announced.peer);
        Occupant {
            name_id: cluster_id::by_name(&config.cluster_name),
            member,
            address: listed.unwrap_or(&config.advertise).clone(),
            peers: config.peers.clone(),
            cluster: None,
        }
    }

    pub(crate) fn encode_response(&self, request: Envelope) -> Bytes {
        let back = Envelope { to: request.from, from: self.member, ..request };
        encode(&back, &PeerResponse::Occupant(Box::new(self.clone())))
    }
}

/// A server without a member id only describes itself.
impl PeerHandler for Occupant {
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let response = decode(&request).and_then(|(envelope, request)| match request {
            PeerRequest::Identify => Ok(self.encode_response(envelope)),
            _ => Err(not_a_member()),
        });
        async move { response }.boxed()
    }

    fn stream(&self, _kind: StreamKind, _input: Inbound) -> Inbound {
        Box::pin(stream::iter([Err(not_a_member())]))
    }
}

fn not_a_member() -> PeerError {
    PeerError::Unreachable("the server is not a member yet".into())
}
