//! The `Shards` service: the renewal of a lease with its locks and shards, and the holders of shards.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::registry::ServiceName;
use quorate_core::registry::shards::planner::REVOCATION_TIMEOUT;
use quorate_core::registry::shards::{SHARDS_MAX, ShardPlacement, check_count};
use quorate_discovery::holdings::{Renewal, RouteWatch, ShardGrant, ShardReport};
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, to_status};
use super::large_responses::{Streamed, streaming};
use super::leases::{adjustments_to_wire, lease};

/// The `Shards` service.
#[derive(Debug)]
pub struct ShardsService {
    pub(crate) context: ServiceContext,
}

#[tonic::async_trait]
impl v1::shards_server::Shards for ShardsService {
    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let lease = lease(&self.context, message.lease.as_ref(), &identities)?;
        let renewal = Renewal {
            shards: report(&message).map_err(to_status)?,
            path: message.lease.unwrap_or_default().path,
            known_digest: message.known_digest,
            wait: Duration::from_millis(message.wait_ms.into()),
        };
        let holdings = self.context.discovery.renew(lease, &renewal).await.map_err(to_status)?;
        Ok(Response::new(v1::RenewResponse {
            valid_ms: holdings.validity.as_millis() as u32,
            registered: holdings.is_registered,
            digest: holdings.digest(),
            shards: holdings.shards.iter().map(grant_to_wire).collect(),
            locks: holdings.locks.into_iter().map(|(path, token)| (path, token.0)).collect(),
            warning: holdings.warning.unwrap_or_default(),
            adjustments: holdings.adjustments.map(adjustments_to_wire),
        }))
    }

    type WatchStream = Streamed<v1::WatchShardsResponse>;

    async fn watch(
        &self,
        request: Request<v1::WatchShardsRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let service = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let watch = RouteWatch::start(self.context.discovery.clone(), service, identities)
            .await
            .map_err(to_status)?;
        Ok(streaming(futures_util::stream::try_unfold(watch, |mut watch| async move {
            let (shard_count, routes) = watch.next().await.map_err(to_status)?;
            let routes = routes.into_iter().map(|(route, shards)| v1::ShardRoute {
                instance_id: route.id,
                endpoint: route.endpoint,
                shards,
            });
            Ok(Some((v1::WatchShardsResponse { shard_count, routes: routes.collect() }, watch)))
        })))
    }
}

pub(super) fn grant_to_wire(grant: &ShardGrant) -> v1::ShardGrant {
    v1::ShardGrant { shard: grant.shard, token: grant.token.0, revoked: grant.is_revoked }
}

pub(super) fn report(message: &v1::RenewRequest) -> Result<Option<ShardReport>, Error> {
    let count = message.shard_count;
    if count > SHARDS_MAX {
        return Err(Error::bad_arguments(format!("shard_count: {count} exceeds the limit of {SHARDS_MAX}")));
    }
    let confirmed = grants("confirmed", &message.confirmed, count)?;
    let released = grants("released", &message.released, count)?;
    if count == 0 {
        return Ok(None);
    }
    let placement = match v1::ShardPlacement::try_from(message.placement) {
        Ok(v1::ShardPlacement::Ring) => ShardPlacement::Ring,
        Ok(v1::ShardPlacement::Even) => ShardPlacement::Even,
        Err(_) => return Err(Error::bad_arguments(format!("placement: {} is unknown", message.placement))),
    };
    let revocation_timeout = match message.revocation_timeout_ms {
        0 => REVOCATION_TIMEOUT,
        timeout_ms => Duration::from_millis(timeout_ms.into()),
    };
    Ok(Some(ShardReport { count: check_count(count)?, placement, confirmed, released, revocation_timeout }))
}

fn grants(field: &str, grants: &[v1::ShardGrant], count: u32) -> Result<BTreeSet<(u32, Zxid)>, Error> {
    let check = |&v1::ShardGrant { shard, token, .. }| {
        if shard >= count {
            return Err(Error::bad_arguments(format!(
                "{field}: shard {shard} is not below shard_count, which is {count}"
            )));
        }
        if token == 0 {
            return Err(Error::bad_arguments(format!("{field}: the token of shard {shard} is missing")));
        }
        Ok((shard, Zxid(token)))
    };
    grants.iter().map(check).collect()
}
