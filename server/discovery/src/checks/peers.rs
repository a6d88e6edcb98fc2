//! The requests that members send each other for health checks. They are JSON, so that later releases can add
//! fields.

use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::peers::messages::{self, PeerResponse};
use quorate_coordination::Coordinator;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::heartbeats::Heartbeat;
use super::probing::Target;

/// How long a member may take to respond, in addition to the time for any probes.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to another member.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum PeerRequest {
    /// Asks a member to repeat probes that failed on the leader. The response has one result per probe.
    Probe(Vec<Target>),
    /// Passes heartbeats of TTL checks to the leader.
    Heartbeats(Vec<Heartbeat>),
    /// Asks the leader for the last results of a service's checks, or only of one instance's.
    Results { service: String, instance: Option<String> },
}

/// Calls the other members.
#[derive(Clone, Debug)]
pub(super) struct Peers {
    pub(super) coordinator: Coordinator,
}

impl Peers {
    /// Sends a request to another member and returns its response.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        member: MemberId,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<T, Error> {
        let unavailable = |reason: String| Error::new(ErrorKind::Unavailable, reason);
        let (replica, request) =
            (self.coordinator.replica(), messages::PeerRequest::Discovery(encode(request)));
        let timeout = timeout + replica.timing().of_peer(member.0).network_delay();
        match replica.peers().call(member.0, &request, timeout).await {
            Ok(PeerResponse::Discovery(response)) => serde_json::from_slice(&response)
                .map_err(|error| unavailable(format!("invalid response from member {member}: {error}"))),
            Ok(other) => Err(unavailable(format!("unexpected response {other:?}"))),
            Err(error) => Err(unavailable(error.to_string())),
        }
    }

    /// Returns the leader, if one is known and it is not this member.
    pub(super) fn remote_leader(&self) -> Option<MemberId> {
        let leader = self.coordinator.replica().leadership().borrow().leader;
        leader.filter(|leader| *leader != self.coordinator.member())
    }
}

pub(super) fn encode(message: &impl Serialize) -> Bytes {
    serde_json::to_vec(message).expect("a peer message is always serializable").into()
}
