//! The `Elections` service: one leader among several candidates, with a fencing token.

use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Guard, MultiOperation, Operation};
use quorate_locks::{IfDeleted, Wait};
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, acquire_error_to_status, to_status};
use super::large_responses::Streamed;
use super::leases;
use super::observe::observe;

/// The `Elections` service.
#[derive(Debug)]
pub struct ElectionsService {
    pub(crate) context: ServiceContext,
}

#[tonic::async_trait]
impl v1::elections_server::Elections for ElectionsService {
    async fn campaign(
        &self,
        request: Request<v1::CampaignRequest>,
    ) -> Result<Response<v1::CampaignResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let wait = Some(Wait { limit_ms: message.wait_ms, if_deleted: IfDeleted::Rejoin });
        let new = leases::new_lease(&self.context, message.ttl_ms, message.request_id, &identities)?;
        let granted =
            new.acquire(&message.path, message.value, wait).await.map_err(acquire_error_to_status)?;
        Ok(Response::new(v1::CampaignResponse { lease: Some(leases::to_wire(granted)) }))
    }

    async fn proclaim(
        &self,
        request: Request<v1::ProclaimRequest>,
    ) -> Result<Response<v1::ProclaimResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        // The guard below reports a lost leadership.
        leases::lease(&self.context, message.lease.as_ref(), &identities)?
            .keep_alive()
            .await
            .map_err(to_status)?;
        let zxid = async {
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

    type ObserveStream = Streamed<v1::LeaderResponse>;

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
        let zxid = leases::release(&self.context, request.get_ref().lease.as_ref()).await?;
        Ok(Response::new(v1::ResignResponse { zxid }))
    }
}
