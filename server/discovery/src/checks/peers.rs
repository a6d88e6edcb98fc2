//! The requests that members send each other for health checks. They are JSON, so that later releases can add
//! fields.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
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

type Handler = dyn Fn(Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync;

impl Discovery {
    /// Serves other members' requests until the returned handler is dropped.
    pub(super) fn serve_peers(&self, prober: Arc<dyn Prober>) -> Arc<Handler> {
        let discovery = self.clone();
        let handler: Arc<Handler> = Arc::new(move |request| {
            let (discovery, prober) = (discovery.clone(), prober.clone());
            async move { discovery.handle_peer(&request, prober.as_ref()).await }.boxed()
        });
        self.coordinator.replica().set_discovery_handler(Arc::downgrade(&handler));
        handler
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
        let response = self.coordinator.replica().call_discovery(member, encode(request), timeout).await;
        let response = response.map_err(|error| unavailable(error.to_string()))?;
        let response = response.map(|response| serde_json::from_slice(&response)).transpose();
        response.map_err(|error| unavailable(format!("invalid response from member {member}: {error}")))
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
