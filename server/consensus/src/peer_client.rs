//! Sends requests to other members, and reports the versions and addresses from their handshakes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::cluster::version::ClusterVersion;
use quorate_core::id::MemberId;
use quorate_transport::peer::PeerError;

use crate::bootstrap::BootstrapError;
use crate::handshake::Greeting;
use crate::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};
use crate::{Inner, Replica, handshake};

/// A member's release and the newest cluster version that it supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberVersion {
    /// The member's id.
    pub member: MemberId,
    /// The member's release; empty if it is unreachable.
    pub release: String,
    /// The newest cluster version that the member supports; `None` if it is unreachable.
    pub newest: Option<ClusterVersion>,
}

impl MemberVersion {
    pub(crate) fn new(member: MemberId, response: Option<Greeting>) -> MemberVersion {
        let (release, newest) = match response {
            Some(message) => (message.release, Some(ClusterVersion(message.rules_newest))),
            None => (String::new(), None),
        };
        MemberVersion { member, release, newest }
    }
}

impl Replica {
    /// Attempts one handshake with every peer. Call this before serving clients.
    ///
    /// # Errors
    /// A handshake showed that this member must not take part in the cluster, for example because its disk
    /// was rolled back.
    pub async fn handshake_with_all(&self) -> Result<(), BootstrapError> {
        self.inner.handshake_with_all().await
    }

    /// Returns the newest cluster version that each member supports, in id order.
    pub async fn member_versions(&self) -> Vec<MemberVersion> {
        let handshake_responses = self.inner.handshake_responses().await.into_iter();
        handshake_responses.map(|(member, response)| MemberVersion::new(MemberId(member), response)).collect()
    }

    /// Returns whether `member` responds at a peer address. It need not have been added to the cluster yet.
    pub async fn responds_at(&self, member: u64, address: &str) -> bool {
        self.inner.identify(member, address).await.is_some_and(|theirs| theirs.member == member)
    }

    /// Returns each member's ZooKeeper client address, where known.
    pub fn zookeeper_addresses(&self) -> BTreeMap<u64, String> {
        self.inner.peer_table.zookeeper_addresses()
    }
}

impl Inner {
    /// Sends a request to a member by id and returns the response.
    pub(crate) async fn call_member(
        &self,
        member: u64,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        let Some(address) = self.peer_address(member) else {
            return Err(PeerError::Unreachable(format!("member {member} has no known address")));
        };
        let request = encode(&self.envelope(member), request);
        let response = self.transport.call(&address, request, timeout).await?;
        Ok(decode(&response)?.1)
    }

    /// Sends a request that the member responds to at once, without its disk or other members.
    pub(crate) async fn query_member(
        &self,
        member: u64,
        request: &PeerRequest,
    ) -> Result<PeerResponse, PeerError> {
        self.call_member(member, request, self.timing.of_peer(member).request()).await
    }

    /// Returns the handshake of the server at `address`, where `member` is expected.
    pub(crate) async fn identify(&self, member: u64, address: &str) -> Option<Greeting> {
        let (own, timeout) = (handshake::base_message(self.member.0), self.timing.of_peer(member).request());
        handshake::exchange(self.transport.as_ref(), address, &self.envelope(member), &own, timeout)
            .await
            .ok()
    }

    pub(crate) fn envelope(&self, to: u64) -> Envelope {
        Envelope { cluster: self.cluster, from: self.member.0, to }
    }

    pub(crate) fn peer_address(&self, member: u64) -> Option<String> {
        let stored = self.membership();
        Some(self.peer_table.address_of(member, &stored.membership().get_node(&member)?.peer))
    }
}
