//! The `Locks` service: locks with fencing tokens.

use std::time::Duration;

use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_locks::{IfDeleted, Wait};
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, acquire_error_to_status, caller_of, to_status};
use super::large_responses::Streamed;
use super::leases::{self, lease};
use super::observe::observe;

/// The ceiling of `ExtendRequest.wait_ms`.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(10);

/// The `Locks` service.
#[derive(Debug)]
pub struct LocksService {
    pub(crate) context: ServiceContext,
}

#[tonic::async_trait]
impl v1::locks_server::Locks for LocksService {
    async fn acquire(
        &self,
        request: Request<v1::AcquireRequest>,
    ) -> Result<Response<v1::AcquireResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        if message.queue_only && message.wait_ms.is_some() {
            return Err(to_status(Error::bad_arguments("wait_ms: cannot be combined with queue_only")));
        }
        let wait =
            (!message.queue_only).then_some(Wait { limit_ms: message.wait_ms, if_deleted: IfDeleted::Fail });
        let new = leases::new_lease(&self.context, message.ttl_ms, message.request_id, &identities)?;
        let granted =
            new.acquire(&message.path, message.data, wait).await.map_err(acquire_error_to_status)?;
        Ok(Response::new(v1::AcquireResponse { lease: Some(leases::to_wire(granted)) }))
    }

    async fn release(
        &self,
        request: Request<v1::ReleaseRequest>,
    ) -> Result<Response<v1::ReleaseResponse>, Status> {
        let zxid = leases::release(&self.context, request.get_ref().lease.as_ref()).await?;
        Ok(Response::new(v1::ReleaseResponse { zxid }))
    }

    async fn extend(
        &self,
        request: Request<v1::ExtendRequest>,
    ) -> Result<Response<v1::ExtendResponse>, Status> {
        if let Some(wait_ms) = request.get_ref().wait_ms {
            caller_of(&request).note_own_failover();
            let wait = Duration::from_millis(wait_ms.into()).min(RECOVERY_WAIT_MAX);
            self.context.coordinator.availability().wait_for_recovery(wait).await;
        }
        let wire = request.get_ref().lease.as_ref();
        let lease = lease(&self.context, wire, &[])?;
        let extended = match (wire.map_or("", |lease| &lease.path), request.get_ref().wait_ms) {
            ("", Some(_)) => lease.keep_alive().await,
            (path, _) => self.context.discovery.extend(lease, path).await,
        };
        // This call has one error for every loss, whereas `Registry.Heartbeat` reports a removal as such.
        let ttl_ms = extended.map_err(|error| match error.kind {
            ErrorKind::NoNode => to_status(Error { kind: ErrorKind::SessionExpired, ..error }),
            _ => to_status(error),
        })?;
        Ok(Response::new(v1::ExtendResponse { ttl_ms }))
    }

    async fn enqueue(
        &self,
        request: Request<v1::EnqueueRequest>,
    ) -> Result<Response<v1::EnqueueResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let lease = lease(&self.context, message.lease.as_ref(), &identities)?;
        let token = lease.enqueue(&message.path, message.data).await.map_err(to_status)?;
        Ok(Response::new(v1::EnqueueResponse { token: token.0 }))
    }

    async fn dequeue(
        &self,
        request: Request<v1::DequeueRequest>,
    ) -> Result<Response<v1::DequeueResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let lease = lease(&self.context, message.lease.as_ref(), &identities)?;
        let zxid = lease.dequeue(&message.path, Zxid(message.token)).await.map_err(to_status)?;
        Ok(Response::new(v1::DequeueResponse { zxid: zxid.0 }))
    }

    type ObserveStream = Streamed<v1::ObserveResponse>;

    async fn observe(
        &self,
        request: Request<v1::ObserveRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let observed = observe(self.context.coordinator.clone(), message.path, identities, |holder, zxid| {
            v1::ObserveResponse { holder, zxid: zxid.0 }
        });
        Ok(Response::new(observed.await.map_err(to_status)?))
    }
}
