//! The `Hello` protocol, with which a member that has an empty disk asks its peers whether it may bootstrap
//! or join the cluster. It runs before Raft starts.
//!
//! The [parent module](super) documents the possible outcomes, and persists the result in the data directory.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use quorate_core::cluster::Boot;
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;
use quorate_storage::bootstrap_file::IncarnationId;
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::{Inbound, PeerError, PeerHandler, PeerSwitch, PeerTransport, StreamKind};
use serde::{Deserialize, Serialize};

use super::BootstrapError;
use super::cluster_id;
use crate::MemberVersion;
use crate::config::ReplicaConfig;
use crate::leadership::timeouts::{RESPONSE_WAIT_MAX, Timeouts};
use crate::peers::handshake::{self, Greeting};
use crate::peers::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};
use crate::peers::occupant::Occupant;

/// A member that is waiting for its peers logs the reason once per this many rounds of `Hello` requests.
const ROUNDS_PER_LOG_LINE: u32 = 50;

/// A member's response to a `Hello` request, which is sent before Raft starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hello {
    /// The responder has an empty disk and is bootstrapping the cluster.
    Bootstrap {
        /// The responder's incarnation id: a random number generated when its data directory was first used.
        incarnation_id: IncarnationId,
        /// The incarnation ids (random ids of data directories) that the responder has collected from the
        /// initial members so far, including its own. Keyed by member id.
        incarnation_ids: BTreeMap<u64, IncarnationId>,
    },
    /// The responder is a member of a running cluster.
    Member {
        /// For each initial member, the random id of the data directory with which it bootstrapped the
        /// cluster.
        incarnation_ids: BTreeMap<u64, IncarnationId>,
        /// The current members: `true` for a voter, `false` for a learner.
        members: BTreeMap<u64, bool>,
    },
    /// The responder is a member, but cannot confirm the membership with a quorum now. The caller retries.
    NoQuorum,
}

/// The state of one member's bootstrap or join.
#[derive(Debug)]
pub(super) struct Bootstrap {
    member: u64,
    cluster: u128,
    directory: String,
    /// Whether this member joins a running cluster instead of bootstrapping one. A configured initial member
    /// switches to joining if the cluster already runs without it.
    join: AtomicBool,
    others: BTreeMap<u64, MemberAddress>,
    transport: Arc<dyn PeerTransport>,
    incarnation_id: IncarnationId,
    incarnation_ids: Arc<Mutex<BTreeMap<u64, IncarnationId>>>,
    /// The latest handshake response of each peer.
    handshakes: Mutex<BTreeMap<u64, Greeting>>,
    /// The timeout of each request. It doubles whenever one times out, because no delay is measured yet.
    timeout: Mutex<Duration>,
    name: String,
    /// The cluster's record of the last time that a member with this id started. Set when this member is
    /// admitted as a learner; see [`super::Bootstrapped::earlier_boot`].
    pub earlier_boot: OnceLock<Boot>,
}

impl Bootstrap {
    /// Creates the initial state without sending any request.
    pub fn new(
        config: &ReplicaConfig,
        cluster: u128,
        incarnation_id: IncarnationId,
        transport: Arc<dyn PeerTransport>,
    ) -> Bootstrap {
        let member = config.member.0;
        let mut others = config.initial_members.clone();
        others.remove(&member);
        Bootstrap {
            member,
            cluster,
            directory: config.data_dir.display().to_string(),
            join: AtomicBool::new(config.join),
            others,
            transport,
            incarnation_id,
            incarnation_ids: Arc::new(Mutex::new(BTreeMap::from([(member, incarnation_id)]))),
            handshakes: Mutex::default(),
            timeout: Mutex::new(Timeouts::unmeasured(config.timing).request()),
            name: config.cluster_name.clone(),
            earlier_boot: OnceLock::new(),
        }
    }

    fn joins(&self) -> bool {
        self.join.load(Ordering::Relaxed)
    }

    /// Queries the peers once. Returns what this member still waits for, or `None` if it is admitted.
    async fn round(&self) -> Result<Option<String>, BootstrapError> {
        if self.joins() { self.join_round().await } else { self.bootstrap_round().await }
    }

    /// Returns the handler that responds to peers during bootstrap.
    pub fn handler(&self, occupant: Occupant) -> Arc<dyn PeerHandler> {
        Arc::new(BootstrapHandler {
            occupant,
            member: self.member,
            cluster: self.cluster,
            is_initial_member: !self.joins(),
            incarnation_id: self.incarnation_id,
            incarnation_ids: self.incarnation_ids.clone(),
        })
    }

    /// Queries the peers repeatedly until this member has bootstrapped or joined the cluster. Returns the
    /// cluster id and each initial member's incarnation id (the random id of its data directory).
    ///
    /// # Errors
    /// Returns a [`BootstrapError`] if this member has lost its disk, or if a peer disagrees about the
    /// cluster's name or initial members.
    pub async fn wait_for_admission(
        &self,
        switch: &PeerSwitch,
    ) -> Result<(u128, BTreeMap<u64, IncarnationId>), BootstrapError> {
        let mut round = 0_u32;
        let mut backoff = Backoff::default();
        loop {
            match self.round().await? {
                None => return Ok((self.id()?, self.known_incarnation_ids())),
                Some(waiting_for) => {
                    switch.set_waits_for(&waiting_for);
                    if round.is_multiple_of(ROUNDS_PER_LOG_LINE) {
                        tracing::info!(member = self.member, "{waiting_for}");
                    }
                }
            }
            round = round.wrapping_add(1);
            backoff.wait().await;
        }
    }

    /// Returns the `DiskLost` error for a member whose data loss was already detected during an earlier
    /// start. This method queries the peers once, only so that the error can suggest an unused member id.
    pub async fn repeat_rejection(&self, incarnation_ids: &BTreeMap<u64, IncarnationId>) -> BootstrapError {
        match self.round().await {
            Err(rejection @ BootstrapError::DiskLost { .. }) => rejection,
            _ => self.disk_lost(incarnation_ids, &BTreeMap::new()),
        }
    }

    /// Makes one attempt to bootstrap the cluster by sending `Hello` to the other initial members. Returns
    /// `None` if bootstrap is complete, and otherwise a message that says what this member is waiting for.
    async fn bootstrap_round(&self) -> Result<Option<String>, BootstrapError> {
        let mut complete = true;
        let mut pending_peers = Vec::new();
        let mut responses = self.send_hellos();
        while let Some((peer, address, response)) = responses.next().await {
            match response {
                Ok(Hello::Bootstrap { incarnation_id, incarnation_ids }) => {
                    self.incarnation_ids.lock().insert(*peer, incarnation_id);
                    // Bootstrap is complete only when the peer has recorded this member's incarnation id.
                    // Otherwise the peer would later reject this member as having lost its disk.
                    complete &= incarnation_ids.get(&self.member) == Some(&self.incarnation_id)
                        && incarnation_ids.len() == self.others.len() + 1;
                }
                // The cluster already runs without this member, so join it. This happens when a new member's
                // configuration lists all members, as is usual in ZooKeeper.
                Ok(Hello::Member { incarnation_ids, .. }) if !incarnation_ids.contains_key(&self.member) => {
                    self.join.store(true, Ordering::Relaxed);
                    return self.join_round().await;
                }
                Ok(Hello::Member { incarnation_ids, members }) => {
                    let is_mine = incarnation_ids.get(&self.member) == Some(&self.incarnation_id);
                    // The peer has completed the bootstrap with this disk, but has yet to report the cluster id.
                    if is_mine && !self.has_reported_id(*peer) {
                        pending_peers.push(format!("{peer} ({})", address.peer));
                        continue;
                    }
                    let rejection = self.disk_lost(&incarnation_ids, &members);
                    *self.incarnation_ids.lock() = incarnation_ids;
                    return if is_mine || is_injected(InjectedBug::WipedIdVotes) {
                        Ok(None)
                    } else {
                        Err(rejection)
                    };
                }
                Err(PeerError::Rejected(reason)) => {
                    return Err(BootstrapError::Disagreement { peer: *peer, reason: reason.to_string() });
                }
                Err(error @ PeerError::Incompatible) => {
                    pending_peers.push(format!("{peer} ({}: {error})", address.peer))
                }
                Ok(Hello::NoQuorum) | Err(_) => pending_peers.push(format!("{peer} ({})", address.peer)),
            }
        }
        pending_peers.sort();
        if pending_peers.is_empty() && complete {
            return Ok(None);
        }
        Ok(Some(format!(
            "the first start needs all initial members; waiting for member {}",
            if pending_peers.is_empty() {
                "confirmations (all members have responded, but the handshake is not complete yet)".to_owned()
            } else {
                pending_peers.join(", ")
            }
        )))
    }

    /// Makes one attempt to join a running cluster by sending `Hello` to the configured peers. Returns `None`
    /// if the cluster lists this member as a learner, and otherwise a message that says what this member is
    /// waiting for.
    async fn join_round(&self) -> Result<Option<String>, BootstrapError> {
        let mut obstacle = None;
        let mut responses = self.send_hellos();
        while let Some((peer, address, response)) = responses.next().await {
            match response {
                Ok(Hello::Member { incarnation_ids, members }) => {
                    return match members.get(&self.member) {
                        // A voter with an empty disk has forgotten its votes. A learner has none to forget.
                        Some(true) => Err(self.disk_lost(&incarnation_ids, &members)),
                        Some(false) if self.has_reported_id(*peer) => {
                            *self.incarnation_ids.lock() = incarnation_ids;
                            let Ok(start) = self.recorded_boot(*peer, &address.peer, self.id()?).await else {
                                continue;
                            };
                            self.earlier_boot.get_or_init(|| start);
                            Ok(None)
                        }
                        Some(false) => Ok(Some(format!("waiting to join: member {peer} is starting"))),
                        None => Ok(Some(format!(
                            "this member is not in the cluster yet; run: quorate cluster add {} --peer HOST:PORT --client HOST:PORT",
                            self.member
                        ))),
                    };
                }
                Ok(Hello::Bootstrap { .. }) => {}
                Ok(Hello::NoQuorum) => obstacle = Some("the cluster has no quorum now".to_owned()),
                Err(error @ PeerError::Incompatible) => obstacle = Some(format!("{}: {error}", address.peer)),
                Err(PeerError::Rejected(reason)) => {
                    return Err(BootstrapError::Disagreement { peer: *peer, reason: reason.to_string() });
                }
                Err(_) => {}
            }
        }
        Ok(Some(match obstacle {
            Some(obstacle) => format!("waiting to join: {obstacle}"),
            None => "no member named in initial_cluster responds; to join, list running members in \
                     initial_cluster"
                .into(),
        }))
    }

    /// Contacts all peers at once, and yields their responses as they arrive.
    fn send_hellos(&self) -> impl Stream<Item = (&u64, &MemberAddress, Result<Hello, PeerError>)> + Unpin {
        let pending = FuturesUnordered::new();
        for (peer, address) in &self.others {
            pending.push(async move {
                let response = self.send_hello(*peer, &address.peer).await;
                if let Err(PeerError::Timeout(waited)) = response {
                    *self.timeout.lock() = (2 * waited).min(RESPONSE_WAIT_MAX);
                }
                (peer, address, response)
            });
        }
        pending
    }

    fn timeout(&self) -> Duration {
        *self.timeout.lock()
    }

    /// Sends a peer a handshake, which identifies its cluster, and then a `Hello` request.
    async fn send_hello(&self, peer: u64, address: &str) -> Result<Hello, PeerError> {
        let envelope = Envelope { cluster: self.cluster, from: self.member, to: peer };
        let message = handshake::base_message(self.member);
        let response =
            handshake::exchange(self.transport.as_ref(), address, &envelope, &message, self.timeout())
                .await?;
        if response.member == self.member {
            // This member replaces `peer` on the same machine, and the configuration still lists this address
            // under the old id.
            return Err(PeerError::Unreachable(format!("{address} is this member's own address")));
        }
        self.handshakes.lock().insert(peer, response);
        let hello =
            PeerRequest::Hello { incarnation_id: self.incarnation_id, is_initial_member: !self.joins() };
        let response = self.transport.call(address, encode(&envelope, &hello), self.timeout()).await?;
        match decode::<PeerResponse>(&response)?.1 {
            PeerResponse::Hello(hello) => Ok(hello),
            other => Err(PeerError::rejected(format!("unexpected response {other:?}"))),
        }
    }

    /// Asks `peer` for the cluster's record of the last time that a process started with this member's id.
    async fn recorded_boot(&self, peer: u64, address: &str, cluster: u128) -> Result<Boot, PeerError> {
        let envelope = Envelope { cluster, from: self.member, to: peer };
        let own = Greeting { cluster: handshake::id_bytes(cluster), ..handshake::base_message(self.member) };
        let theirs =
            handshake::exchange(self.transport.as_ref(), address, &envelope, &own, self.timeout()).await?;
        Ok(handshake::boot_from_wire(theirs.your_start))
    }

    /// Returns whether the peer `member` has reported its cluster id in a handshake.
    fn has_reported_id(&self, member: u64) -> bool {
        let handshakes = self.handshakes.lock();
        handshakes.get(&member).is_some_and(|theirs| !theirs.cluster.is_empty())
    }

    /// Returns the cluster id. If no peer has reported one, it is computed from the cluster name and the
    /// random ids of the initial members' data directories.
    fn id(&self) -> Result<u128, BootstrapError> {
        let handshakes = self.handshakes.lock();
        let incarnation_ids = self.known_incarnation_ids();
        let reported =
            handshakes.iter().find_map(|(peer, theirs)| Some((*peer, handshake::id_of(&theirs.cluster)?)));
        match reported {
            Some((_, reported)) if cluster_id::is_valid(reported, &self.name, &incarnation_ids) => {
                Ok(reported)
            }
            Some((peer, reported)) => Err(BootstrapError::Disagreement {
                peer,
                reason: format!(
                    "the peer belongs to cluster {reported:032x}, which has a different name or different initial members"
                ),
            }),
            None => Ok(cluster_id::by_initial_members(&self.name, &incarnation_ids)),
        }
    }

    fn disk_lost(
        &self,
        incarnation_ids: &BTreeMap<u64, IncarnationId>,
        members: &BTreeMap<u64, bool>,
    ) -> BootstrapError {
        let used = incarnation_ids.keys().chain(members.keys()).copied().max().unwrap_or(self.member);
        BootstrapError::DiskLost {
            member: self.member,
            directory: self.directory.clone(),
            next: used.max(self.member) + 1,
        }
    }

    /// Returns the versions from the latest handshake response of each peer.
    pub fn peer_versions(&self) -> Vec<MemberVersion> {
        let handshakes = self.handshakes.lock().clone();
        handshakes
            .into_iter()
            .map(|(peer, response)| MemberVersion::new(MemberId(peer), Some(response)))
            .collect()
    }

    pub fn known_incarnation_ids(&self) -> BTreeMap<u64, IncarnationId> {
        self.incarnation_ids.lock().clone()
    }
}

/// Responds to handshakes and `Hello` requests during bootstrap or join. It has no access to Raft, so it
/// cannot vote.
#[derive(Debug)]
struct BootstrapHandler {
    occupant: Occupant,
    member: u64,
    cluster: u128,
    is_initial_member: bool,
    incarnation_id: IncarnationId,
    incarnation_ids: Arc<Mutex<BTreeMap<u64, IncarnationId>>>,
}

impl PeerHandler for BootstrapHandler {
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let response = decode::<PeerRequest>(&request).and_then(|(envelope, request)| {
            if let PeerRequest::Identify = request {
                return Ok(self.occupant.encode_response(envelope));
            }
            if let PeerRequest::Handshake(_) = request {
                let back = Envelope { to: envelope.from, from: self.member, ..envelope };
                let message = handshake::base_message(self.member).encode_to_vec();
                return Ok(encode(&back, &PeerResponse::Handshake(message.into())));
            }
            if envelope.cluster != self.cluster || envelope.to != self.member {
                return Err(PeerError::rejected(format!(
                    "the request reached member {}, but was meant for a different cluster name or member id",
                    self.member
                )));
            }
            match request {
                PeerRequest::Hello { incarnation_id, is_initial_member } if self.is_initial_member => {
                    let mut incarnation_ids = self.incarnation_ids.lock();
                    if is_initial_member {
                        incarnation_ids.insert(envelope.from, incarnation_id);
                    }
                    let hello = Hello::Bootstrap {
                        incarnation_id: self.incarnation_id,
                        incarnation_ids: incarnation_ids.clone(),
                    };
                    let back = Envelope { to: envelope.from, from: self.member, ..envelope };
                    Ok(encode(&back, &PeerResponse::Hello(hello)))
                }
                _ => Err(PeerError::Unreachable(format!("member {} has not started yet", self.member))),
            }
        });
        async move { response }.boxed()
    }

    fn stream(&self, _kind: StreamKind, _input: Inbound) -> Inbound {
        let error = PeerError::Unreachable(format!("member {} has not started yet", self.member));
        Box::pin(futures_util::stream::once(async move { Err(error) }))
    }
}
