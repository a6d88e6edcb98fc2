//! The `Locks` service: locks with fencing tokens.

use std::time::Duration;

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
