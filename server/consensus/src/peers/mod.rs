//! The other members: how this one finds them, checks them and sends them requests.
//!
//! - [`messages`] and [`raft_messages`] define the protocol. [`routes`] passes requests on to higher layers.
//! - The `handshaker` exchanges a [`handshake`] with each peer, and records the result in the [`table`].
//! - `boots` counts this member's starts, and detects a disk that was rolled back to an older copy.
//! - `addresses` chooses where to contact each member, and [`occupant`] finds out who runs at an address.

mod addresses;
pub(crate) mod boots;
pub mod handshake;
pub(crate) mod handshaker;
pub mod messages;
pub mod occupant;
pub mod raft_messages;
pub mod routes;
pub(crate) mod streams;
pub mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_transport::peer::{PeerError, PeerTransport, StreamKind, StreamProgress};
use serde::Serialize;

use self::handshake::Greeting;
use self::messages::{Envelope, Extension, PeerRequest, PeerResponse, decode_extended, encode};
use self::table::PeerTable;
use crate::leadership::timing::TimingModel;
use crate::raft::Node;

/// The id that no member may have. It stands for a server without an id, or a recipient that needs no naming.
pub(crate) const NO_MEMBER: u64 = 0;

/// The client for the other members of the current membership.
pub struct Peers {
    pub(crate) cluster: u128,
    pub(crate) node: Node,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) table: Arc<PeerTable>,
    pub(crate) timing: Arc<TimingModel>,
}

impl Peers {
    /// Sends a request to a member and returns the response.
    ///
    /// # Errors
    /// The member is unknown or unreachable, rejected the request, or did not respond within `timeout`.
    pub async fn call(
        &self,
        member: u64,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        Ok(self.call_extended(member, request, timeout).await?.0)
    }

    /// Sends a request that the member responds to at once, without its disk or other members.
    ///
    /// # Errors
    /// As for [`Peers::call`].
    pub async fn query(&self, member: u64, request: &PeerRequest) -> Result<PeerResponse, PeerError> {
        self.call(member, request, self.timing.of_peer(member).request()).await
    }

    /// Returns whether `member` responds at a peer address. It need not have been added to the cluster yet.
    pub async fn responds_at(&self, member: u64, address: &str) -> bool {
        self.identify(member, address).await.is_some_and(|theirs| theirs.member == member)
    }

    /// Returns each member's ZooKeeper client address, where known.
    pub fn zookeeper_addresses(&self) -> BTreeMap<u64, String> {
        self.table.zookeeper_addresses()
    }

    /// Like [`Peers::call`], with extensions. `request` is a [`PeerRequest`], or a pair of one and its extension.
    pub(crate) async fn call_extended(
        &self,
        member: u64,
        request: &impl Serialize,
        timeout: Duration,
    ) -> Result<(PeerResponse, Extension), PeerError> {
        let Some(address) = self.address(member) else {
            return Err(PeerError::Unreachable(format!("member {member} has no known address")));
        };
        self.call_at(&address, member, request, timeout).await
    }

    /// Like [`Peers::call_extended`], for a member that need not be in the known membership.
    pub(crate) async fn call_at(
        &self,
        address: &str,
        member: u64,
        request: &impl Serialize,
        timeout: Duration,
    ) -> Result<(PeerResponse, Extension), PeerError> {
        let response = self.transport.call(address, encode(&self.envelope(member), request), timeout).await?;
        decode_extended(&response).map(|(_, response, extension)| (response, extension))
    }

    /// Returns the handshake of the server at `address`, where `member` is expected.
    pub(crate) async fn identify(&self, member: u64, address: &str) -> Option<Greeting> {
        let own = handshake::base_message(self.node.member.0);
        let timeout = self.timing.of_peer(member).request();
        handshake::exchange(self.transport.as_ref(), address, &self.envelope(member), &own, timeout)
            .await
            .ok()
    }

    pub(crate) fn envelope(&self, to: u64) -> Envelope {
        Envelope { cluster: self.cluster, from: self.node.member.0, to }
    }

    /// Checks that a message is meant for this member of this cluster.
    pub(crate) fn check_envelope(&self, envelope: &Envelope) -> Result<(), PeerError> {
        if envelope.cluster != self.cluster {
            return Err(PeerError::rejected(format!(
                "this is member {} of cluster {:032x}; the message is for cluster {:032x}",
                self.node.member, self.cluster, envelope.cluster
            )));
        }
        if envelope.to != self.node.member.0 {
            return Err(PeerError::rejected(format!(
                "this is member {}, but the message is for member {}; the sender may have an outdated address",
                self.node.member, envelope.to
            )));
        }
        Ok(())
    }

    /// Returns whether a majority of the voters, counting this member, have accepted its handshake.
    fn is_accepted_by_majority(&self) -> bool {
        let stored = self.node.membership();
        let mut voters: BTreeSet<u64> = stored.voter_ids().collect();
        // A new member has no membership until the leader's first entries arrive.
        if voters.is_empty() {
            voters = self.table.own.initial_members.keys().copied().collect();
        }
        let accepting = voters
            .iter()
            .filter(|voter| **voter == self.node.member.0 || self.table.has_accepted(**voter))
            .count();
        accepting * 2 > voters.len() || voters.is_empty()
    }

    /// Checks that this member may accept Raft messages from `member`, which normally requires a completed
    /// handshake with it.
    ///
    /// If the address of `member` is unknown, no handshake can be sent to it. In that case it is enough that
    /// a majority of the known voters has accepted this member's handshake.
    pub(crate) async fn check_sender(&self, member: u64) -> Result<(), PeerError> {
        match self.table.check(member).await {
            Err(_) if self.is_accepted_by_majority() && !self.others().contains_key(&member) => Ok(()),
            checked => checked,
        }
    }

    /// Returns the followers that have acknowledged a recent heartbeat. Empty unless this member is the leader.
    pub(crate) fn responding_followers(&self) -> BTreeSet<u64> {
        let metrics = self.node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let responding = metrics.heartbeat.iter().flatten().filter(|(id, sent)| {
            sent.as_ref().is_some_and(|sent| sent.elapsed() < self.timing.of_peer(**id).responsive())
        });
        responding.map(|(id, _)| *id).filter(|id| *id != self.node.member.0).collect()
    }

    /// Returns the number of bytes of log entries and snapshots that `member` has acknowledged. The count
    /// also grows while a single large message is being received.
    pub(crate) fn bytes_acknowledged(&self, member: u64) -> u64 {
        let kinds = [StreamKind::Append, StreamKind::Snapshot];
        kinds.into_iter().map(|kind| self.stream_progress(member, kind).acknowledged).sum()
    }

    pub(crate) fn stream_progress(&self, member: u64, kind: StreamKind) -> StreamProgress {
        let address = self.address(member);
        address.map(|address| self.transport.progress(&address, kind)).unwrap_or_default()
    }
}
