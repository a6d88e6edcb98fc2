//! The requests that members send each other for health checks. They are JSON, so that later releases can add
//! fields.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_consensus::peers::messages::{self, PeerResponse, rejected};
use quorate_consensus::peers::routes::{Route, Topic};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_transport::peer::PeerError;
use quorate_transport::rejection::Rejection;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Prober;
use super::heartbeats::Heartbeat;
use super::probing::Target;
use crate::Discovery;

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

impl Discovery {
    /// Serves other members' requests until the route is dropped.
    pub(super) fn serve_peers(&self, prober: Arc<dyn Prober>) -> Route {
        let discovery = self.clone();
        self.coordinator.replica().serve(Topic::Checks, move |_, request| {
            let (discovery, prober) = (discovery.clone(), prober.clone());
            async move {
                let messages::PeerRequest::Discovery(request) = request else {
                    return Err(rejected("not a discovery request"));
                };
                discovery
                    .handle_peer(&request, prober.as_ref())
                    .await
                    .map(PeerResponse::Discovery)
                    .map_err(rejected)
            }
        })
    }

    async fn handle_peer(&self, request: &[u8], prober: &dyn Prober) -> Result<Bytes, String> {
        let request =
            serde_json::from_slice(request).map_err(|error| format!("invalid discovery request: {error}"))?;
        let not_leader = || format!("member {} is not the leader", self.coordinator.member());
        Ok(match request {
            PeerRequest::Probe(targets) => {
                encode(&join_all(targets.iter().map(|target| target.probe(prober))).await)
            }
            PeerRequest::Heartbeats(heartbeats) => {
                encode(&self.record_heartbeats(heartbeats).ok_or_else(not_leader)?)
            }
            PeerRequest::Results { service, instance } => {
                let service = service.parse().map_err(|error: Error| error.detail)?;
                encode(&self.last_results(&service, instance.as_deref()).ok_or_else(not_leader)?)
            }
        })
    }

    /// Sends a request to another member and returns its response. Returns `Ok(None)` if that member runs an
    /// older release that does not support health check requests.
    pub(super) async fn call_peer<T: DeserializeOwned>(
        &self,
        member: MemberId,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<Option<T>, Error> {
        let unavailable = |reason: String| Error::new(ErrorKind::Unavailable, reason);
        let (replica, request) =
            (self.coordinator.replica(), messages::PeerRequest::Discovery(encode(request)));
        let timeout = timeout + replica.timing().of_peer(member.0).network_delay();
        match replica.peers().call(member.0, &request, timeout).await {
            Ok(PeerResponse::Discovery(response)) => serde_json::from_slice(&response)
                .map(Some)
                .map_err(|error| unavailable(format!("invalid response from member {member}: {error}"))),
            Ok(other) => Err(unavailable(format!("unexpected response {other:?}"))),
            Err(PeerError::Rejected(Rejection::Malformed(_))) => Ok(None),
            Err(error) => Err(unavailable(error.to_string())),
        }
    }

    /// Returns the leader, if one is known and it is not this member.
    pub(super) fn remote_leader(&self) -> Option<MemberId> {
        let leader = self.coordinator.replica().leadership().borrow().leader;
        leader.filter(|leader| *leader != self.coordinator.member())
    }
}

fn encode(message: &impl Serialize) -> Bytes {
    serde_json::to_vec(message).expect("a peer message is always serializable").into()
}
