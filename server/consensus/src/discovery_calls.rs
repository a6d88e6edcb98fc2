//! Carries requests between the service discovery components of different members, for example to coordinate
//! health checks. This crate treats the requests and responses as opaque bytes.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_core::id::MemberId;
use quorate_transport::peer::PeerError;
use quorate_transport::rejection::Rejection;

use crate::messages::{PeerRequest, PeerResponse};
use crate::{Inner, Replica};

/// Returns the response to another member's request, or the reason for rejecting it.
pub type DiscoveryHandler = dyn Fn(Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync;

impl Replica {
    /// Serves other members' discovery requests for as long as `handler` lives. Only the first call has an effect.
    pub fn set_discovery_handler(&self, handler: Weak<DiscoveryHandler>) {
        self.inner.discovery_handler.get_or_init(|| handler);
    }

    /// Sends a discovery request to another member. Returns `None` if it runs a release before 0.3.0.
    ///
    /// # Errors
    /// The member rejected the request, or did not respond within `timeout` plus the delay of the network.
    pub async fn call_discovery(
        &self,
        member: MemberId,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Option<Bytes>, PeerError> {
        let timeout = timeout + self.timing().of_peer(member.0).network_delay();
        match self.inner.call_member(member.0, &PeerRequest::Discovery(request), timeout).await {
            Ok(PeerResponse::Discovery(response)) => Ok(Some(response)),
            Ok(other) => Err(PeerError::rejected(format!("unexpected response {other:?}"))),
            Err(PeerError::Rejected(Rejection::Malformed(_))) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Inner {
    /// Passes another member's request to the discovery layer.
    pub(super) async fn handle_discovery(&self, request: Bytes) -> Result<PeerResponse, PeerError> {
        let handler = self.discovery_handler.get().and_then(Weak::upgrade);
        let handler =
            handler.ok_or_else(|| PeerError::rejected("this member does not run health checks yet"))?;
        handler(request).await.map(PeerResponse::Discovery).map_err(PeerError::rejected)
    }
}
