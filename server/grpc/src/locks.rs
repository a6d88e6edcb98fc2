//! The `Locks` service: locks with fencing tokens.

use std::time::Duration;

use quorate_core::access::acl::Identity;
use quorate_core::id::Zxid;
use quorate_discovery::leases::Lease;
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, acquire_error_to_status, to_status};
use super::leases::{self, AcquireParams, IfDeleted};
use super::observe::{Observed, observe};

/// The `Locks` service.
#[derive(Debug)]
pub struct LocksService {
    context: ServiceContext,
}

impl LocksService {
    pub fn new(context: ServiceContext) -> LocksService {
        LocksService { context }
    }
}

#[tonic::async_trait]
impl v1::locks_server::Locks for LocksService {
    async fn acquire(
        &self,
        request: Request<v1::AcquireRequest>,
    ) -> Result<Response<v1::AcquireResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let params = AcquireParams {
            path: message.path,
            ttl_ms: message.ttl_ms,
            wait: message.wait_ms.map(|wait| Duration::from_millis(wait.into())),
            data: message.data,
            request: message.request_id.map(TryInto::try_into).transpose().map_err(to_status)?,
            identities,
            if_deleted: IfDeleted::Fail,
        };
        let lease =
            leases::acquire(&self.context.coordinator, params).await.map_err(acquire_error_to_status)?;
        Ok(Response::new(v1::AcquireResponse { lease: Some(lease) }))
    }

    async fn release(
        &self,
        request: Request<v1::ReleaseRequest>,
    ) -> Result<Response<v1::ReleaseResponse>, Status> {
        let lease = request.into_inner().lease;
        let zxid = leases::release(&self.context.coordinator, lease).await.map_err(to_status)?;
        Ok(Response::new(v1::ReleaseResponse { zxid: zxid.0 }))
    }

    async fn extend(
        &self,
        request: Request<v1::ExtendRequest>,
    ) -> Result<Response<v1::ExtendResponse>, Status> {
        let lease = request.into_inner().lease;
        let (session, password) = leases::key(lease.as_ref()).map_err(to_status)?;
        let ttl_ms =
            self.context.coordinator.sessions().keep_alive(session, password).await.map_err(to_status)?;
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

    type ObserveStream = Observed<v1::ObserveResponse>;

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

/// Returns the lease that a request names.
pub(super) fn lease<'a>(
    context: &'a ServiceContext,
    wire: Option<&v1::Lease>,
    identities: &'a [Identity],
) -> Result<Lease<'a>, Status> {
    let (session, password) = leases::key(wire).map_err(to_status)?;
    Ok(Lease { discovery: &context.discovery, session, password, identities })
}
