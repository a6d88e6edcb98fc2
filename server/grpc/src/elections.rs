//! The `Elections` service: one leader among several candidates, with a fencing token.

use std::time::Duration;

use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Guard, MultiOperation, Operation};
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, acquire_error_to_status, to_status};
use super::leases::{self, AcquireParams, IfDeleted};
use super::observe::{Observed, observe};

/// The `Elections` service.
#[derive(Debug)]
pub struct ElectionsService {
    context: ServiceContext,
}

impl ElectionsService {
    pub fn new(context: ServiceContext) -> ElectionsService {
        ElectionsService { context }
    }
}

#[tonic::async_trait]
impl v1::elections_server::Elections for ElectionsService {
    async fn campaign(
        &self,
        request: Request<v1::CampaignRequest>,
    ) -> Result<Response<v1::CampaignResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let params = AcquireParams {
            path: message.path,
            ttl_ms: message.ttl_ms,
            wait: message.wait_ms.map(|wait| Duration::from_millis(wait.into())),
            data: message.value,
            request: message.request_id.map(TryInto::try_into).transpose().map_err(to_status)?,
            identities,
            if_deleted: IfDeleted::Rejoin,
        };
        let lease =
            leases::acquire(&self.context.coordinator, params).await.map_err(acquire_error_to_status)?;
        Ok(Response::new(v1::CampaignResponse { lease: Some(lease) }))
    }

    async fn proclaim(
        &self,
        request: Request<v1::ProclaimRequest>,
    ) -> Result<Response<v1::ProclaimResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let zxid = async {
            let (session, password) = leases::key(message.lease.as_ref())?;
            self.context.coordinator.sessions().keep_alive(session, password).await?;
            let lease = message.lease.unwrap_or_default();
            let Some((path, _)) = lease.path.rsplit_once('/') else {
                return Err(Error::bad_arguments(
                    "lease.path is not the path of an election candidate's node; pass the lease that Campaign returned",
                ));
            };
            // The guard rejects the write if this candidate has lost leadership in the meantime.
            let guard = Guard::Lock { path: path.into(), token: Zxid(lease.token) };
            let set = MultiOperation::SetData { path: lease.path.clone(), data: message.value, version: -1 };
            let operation = Operation::Multi(vec![MultiOperation::Guard(guard), set]);
            let reply = self.context.coordinator.writes().write(identities, operation, None).await?;
            reply.result.map(|_| reply.zxid)
        };
        let zxid = zxid.await.map_err(to_status)?;
        Ok(Response::new(v1::ProclaimResponse { zxid: zxid.0 }))
    }

    async fn leader(
        &self,
        request: Request<v1::LeaderRequest>,
    ) -> Result<Response<v1::LeaderResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let (leader, zxid) =
            leases::holder(&self.context.coordinator, &message.path, &identities).await.map_err(to_status)?;
        if leader.is_none() {
            return Err(to_status(Error::new(
                ErrorKind::NoNode,
                format!("the election at {} has no leader", message.path),
            )));
        }
        Ok(Response::new(v1::LeaderResponse { leader, zxid: zxid.0 }))
    }

    type ObserveStream = Observed<v1::LeaderResponse>;

    async fn observe(
        &self,
        request: Request<v1::ObserveLeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let observed = observe(self.context.coordinator.clone(), message.path, identities, |leader, zxid| {
            v1::LeaderResponse { leader, zxid: zxid.0 }
        });
        Ok(Response::new(observed.await.map_err(to_status)?))
    }

    async fn resign(
        &self,
        request: Request<v1::ResignRequest>,
    ) -> Result<Response<v1::ResignResponse>, Status> {
        let lease = request.into_inner().lease;
        let zxid = leases::release(&self.context.coordinator, lease).await.map_err(to_status)?;
        Ok(Response::new(v1::ResignResponse { zxid: zxid.0 }))
    }
}
