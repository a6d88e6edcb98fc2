//! Sends requests to other members, and reports the versions and addresses from their handshakes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::cluster::version::ClusterVersion;
use quorate_core::id::MemberId;
use quorate_transport::peer::PeerError;

use crate::bootstrap::BootstrapError;
use crate::handshake::HandshakeResponse;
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
    pub(crate) fn new(member: MemberId, response: Option<HandshakeResponse>) -> MemberVersion {
        let (release, newest) = match response {
            Some(HandshakeResponse::Greeting(greeting)) => {
                (greeting.release, Some(ClusterVersion(greeting.rules_newest)))
            }
            Some(HandshakeResponse::Old) => ("0.1.0".into(), Some(ClusterVersion::FIRST)),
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
        let envelope = self.inner.envelope(member);
        let greeting = handshake::base_message(self.inner.member.0);
        let response =
            handshake::exchange(self.inner.transport.as_ref(), address, &envelope, &greeting).await;
        response.is_ok_and(|response| match response {
            handshake::HandshakeResponse::Greeting(theirs) => theirs.member == member,
            handshake::HandshakeResponse::Old => true,
        })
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

    pub(crate) fn envelope(&self, to: u64) -> Envelope {
        Envelope { cluster: self.cluster, from: self.member.0, to }
    }

    pub(crate) fn peer_address(&self, member: u64) -> Option<String> {
        let stored = self.membership();
        Some(self.peer_table.address_of(member, &stored.membership().get_node(&member)?.peer))
    }
}
