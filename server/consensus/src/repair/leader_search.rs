//! While a member cannot open its files, it reports its fault to its peers, and searches for a leader.
//!
//! The membership may be in the files that are lost. The peers are therefore those in the configuration, and those
//! that send a handshake, as every member does periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use quorate_core::cluster::version::NEWEST_VERSION;
use quorate_core::id::MemberId;
use quorate_proto::v1;
use quorate_transport::peer::{Inbound, PeerError, PeerHandler, PeerTransport, StreamKind};

use crate::config::ReplicaConfig;
use crate::leadership::timeouts::RESPONSE_WAIT_MAX;
use crate::peers::handshake;
use crate::peers::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};
use crate::reads::serving::StaleReason;

/// Further senders of handshakes are not remembered. No cluster has this many members.
const ANNOUNCED_MAX: usize = 64;

/// A member's id and peer address.
type Peer = (MemberId, String);

/// Looks for a leader that a quorum confirms.
pub(super) struct LeaderSearch {
    member: MemberId,
    cluster: u128,
    transport: Arc<dyn PeerTransport>,
    configured: Vec<Peer>,
    announced: Arc<Mutex<BTreeMap<MemberId, String>>>,
    /// The peers that have a request in `requests`. Each request returns its peer, and whether that one leads.
    awaited: BTreeSet<Peer>,
    requests: FuturesUnordered<BoxFuture<'static, (Peer, bool)>>,
}

impl LeaderSearch {
    pub fn new(config: &ReplicaConfig, cluster: u128, transport: Arc<dyn PeerTransport>) -> LeaderSearch {
        let listed = config.initial_members.iter().map(|(id, address)| (MemberId(*id), address.peer.clone()));
        LeaderSearch {
            member: config.member,
            cluster,
            transport,
            configured: listed.filter(|(id, _)| *id != config.member).collect(),
            announced: Arc::default(),
            awaited: BTreeSet::new(),
            requests: FuturesUnordered::new(),
        }
    }

    /// Asks every peer for a read index, and resolves if one returns it. That takes a quorum round, in which this
    /// member has no part.
    ///
    /// # Cancel safety
    /// The requests stay in flight, so a later call gets a slow response.
    pub async fn confirmed_leader(&mut self) -> MemberId {
        let announced = self.announced.lock().clone();
        for peer in self.configured.iter().cloned().chain(announced) {
            if self.awaited.insert(peer.clone()) {
                let (id, address) = &peer;
                let envelope = Envelope { cluster: self.cluster, from: self.member.0, to: id.0 };
                let response = self.transport.call(
                    address,
                    encode(&envelope, &PeerRequest::ReadIndex),
                    RESPONSE_WAIT_MAX,
                );
                let is_index = |bytes: Bytes| matches!(decode(&bytes), Ok((_, PeerResponse::ReadIndex(_))));
                self.requests.push(async move { (peer, response.await.is_ok_and(is_index)) }.boxed());
            }
        }
        while let Some((peer, leads)) = self.requests.next().await {
            self.awaited.remove(&peer);
            if leads {
                return peer.0;
            }
        }
        std::future::pending().await
    }

    /// Returns the handler for the peers' requests. `history` has the number of recent repairs, and the last of them.
    pub fn handler(&self, waits_for: String, history: Option<(usize, String)>) -> Arc<dyn PeerHandler> {
        let (count, last) = history.unwrap_or_default();
        let diagnostics = v1::Diagnostics {
            stale_reason: StaleReason::Repairing.to_string(),
            repairs: Some(v1::Repairs { count: count as u32, last, waits_for }),
            ..v1::Diagnostics::default()
        };
        let report = v1::StatusResponse {
            member_id: self.member.0,
            version: handshake::RELEASE.into(),
            rules_version_known: NEWEST_VERSION.0,
            reaches_leader: Some(false),
            diagnostics: Some(diagnostics),
            ..v1::StatusResponse::default()
        };
        Arc::new(WaitingHandler {
            member: self.member,
            cluster: self.cluster,
            report: report.encode_to_vec().into(),
            announced: self.announced.clone(),
        })
    }
}

/// Responds to the peers' health checks, and to no message of Raft.
#[derive(Debug)]
struct WaitingHandler {
    member: MemberId,
    cluster: u128,
    report: Bytes,
    announced: Arc<Mutex<BTreeMap<MemberId, String>>>,
}

impl WaitingHandler {
    fn respond(&self, request: &Bytes) -> Result<Bytes, PeerError> {
        let (envelope, request) = decode::<PeerRequest>(request)?;
        if envelope.cluster != self.cluster || envelope.to != self.member.0 {
            return Err(self.unavailable());
        }
        let response = match request {
            PeerRequest::Report(_) => PeerResponse::Report(self.report.clone()),
            PeerRequest::Echo(bytes) => PeerResponse::Echo(bytes),
            PeerRequest::Handshake(greeting) => {
                let address = handshake::read(&greeting)?.address;
                let mut announced = self.announced.lock();
                if let Some(address) = address.filter(|_| announced.len() < ANNOUNCED_MAX) {
                    announced.insert(MemberId(envelope.from), address.peer);
                }
                return Err(self.unavailable());
            }
            _ => return Err(self.unavailable()),
        };
        Ok(encode(&Envelope { to: envelope.from, from: self.member.0, ..envelope }, &response))
    }

    fn unavailable(&self) -> PeerError {
        PeerError::Unreachable(format!("member {} has damaged or missing files", self.member))
    }
}

impl PeerHandler for WaitingHandler {
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        std::future::ready(self.respond(&request)).boxed()
    }

    fn stream(&self, _kind: StreamKind, _input: Inbound) -> Inbound {
        Box::pin(stream::iter([Err(self.unavailable())]))
    }
}
