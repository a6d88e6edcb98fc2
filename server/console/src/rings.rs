//! The API for a service's hash ring. It draws the ring, finds the owner of a key, and estimates how many
//! keys a weight change would move. The caller must be allowed to read all instances of the service.
//!
//! The largest rings take seconds to build, so the handlers use [`long_work`] to avoid blocking other
//! connections.

use std::sync::Arc;

use axum::Json;
use axum::http::{HeaderName, header};
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::shards::{Shard, ShardMap};
use quorate_core::registry::{Service, ServiceName};
use quorate_core::ring::movement::movement;
use quorate_core::ring::picture::svg;
use quorate_core::ring::{Member, Placement, hash_key};
use quorate_runtime::threads::long_work;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::request::{ApiError, JsonResult, Principal};
use crate::services::NameQuery;

/// The number of hashes sampled to estimate how many keys a weight change would move. The hashes are evenly
/// spaced around the hash ring, not random, so the estimate matches the shares that the console displays.
const SAMPLE_HASHES: u64 = 10_000;
/// The number of fallback instances listed after a key's owner.
const FALLBACKS: usize = 2;
/// The number of moving shards that are listed.
const MOVES_MAX: usize = 20;

/// The query of `GET /api/owner`.
#[derive(Debug, Deserialize)]
pub struct OwnerQuery {
    namespace: String,
    service: String,
    key: String,
}

/// The query of `GET /api/moves`: a weight change to simulate.
#[derive(Debug, Deserialize)]
pub struct MovesQuery {
    namespace: String,
    service: String,
    instance: String,
    /// The instance's new weight. 0 removes the instance from the ring.
    weight: u32,
}

fn describe_shard(shard: Shard) -> Value {
    let moving_to = shard.moving_to.map(|entry| entry.instance.id.clone());
    json!({ "number": shard.number, "holder": shard.holder.map(|holder| holder.id), "moving_to": moving_to })
}

fn describe_shards(map: &ShardMap) -> Value {
    let summary = map.summary();
    json!({
        "count": map.count(),
        "held": Vec::from_iter(summary.held.iter().map(|(id, shards)| (id, shards.len()))),
        "unheld": summary.unheld,
        "moving": summary.moves.len(),
        "moves": Vec::from_iter(summary.moves.into_iter().take(MOVES_MAX).map(describe_shard)),
    })
}

/// Renders the ring as an SVG image.
pub async fn picture(
    principal: Principal,
    query: NameQuery,
) -> Result<([(HeaderName, &'static str); 1], String), ApiError> {
    let service = service_with_rings(&principal, &query.namespace, &query.service).await?;
    let picture = long_work(|| svg(&service.ring().ring, &service.name().to_string())).await;
    Ok(([(header::CONTENT_TYPE, "image/svg+xml")], picture))
}

/// Returns a key's owner and fallbacks. For a sharded service, adds the key's shard and a summary of all shards.
pub async fn owner(principal: Principal, query: OwnerQuery) -> JsonResult {
    let service = service_with_rings(&principal, &query.namespace, &query.service).await?;
    let (ring, handing_over) = (service.ring(), service.handing_over(hash_key(&query.key)));
    let owners = ring.locate(query.key.as_bytes(), 1 + FALLBACKS);
    let (directory, identities) = (principal.directory(), &principal.identities);
    let shards = directory.with_shards(&service, identities, describe_shards).await?;
    Ok(Json(json!({
        "owners": Vec::from_iter(owners.into_iter().map(|entry| &entry.instance.id)),
        // The key's new owner must not take it over until this draining instance has deregistered.
        "handing_over": handing_over.map(|entry| &entry.instance.id),
        "shard": directory.locate_shard(&service, query.key.as_bytes(), identities)?.map(describe_shard),
        "shards": shards,
    })))
}

/// Estimates which keys move if an instance's weight changes or the instance is removed, in thousandths of all keys.
pub async fn moves(principal: Principal, query: MovesQuery) -> JsonResult {
    let service = service_with_rings(&principal, &query.namespace, &query.service).await?;
    let held =
        principal.directory().with_shards(&service, &principal.identities, |map| map.summary().held).await?;
    let shards = held.map(|held| held.get(query.instance.as_str()).map_or(0, Vec::len));
    Ok(Json(long_work(|| estimate_moves(&service, &query, shards)).await))
}

fn estimate_moves(service: &Service, query: &MovesQuery, held_shards: Option<usize>) -> Value {
    let now = service.ring().ring.clone();
    let changed =
        now.members().iter().filter_map(|member| match (*member.id == *query.instance, query.weight) {
            (true, 0) => None,
            (true, weight) => Some(Member { weight, ..member.clone() }),
            (false, _) => Some(member.clone()),
        });
    let then = now.update(changed);
    let hashes: Vec<u64> = (0..SAMPLE_HASHES).map(|index| u64::MAX / SAMPLE_HASHES * index).collect();
    let moved = movement(now.as_ref(), &then, &hashes);
    let permille = |keys: u64| (keys * 1000).div_ceil(SAMPLE_HASHES);
    let mut to = std::collections::BTreeMap::new();
    for ((_, owner), keys) in &moved.flows {
        *to.entry(owner.clone()).or_default() += keys;
    }
    json!({
        "moved": permille(moved.moved),
        "to": Vec::from_iter(to.into_iter().map(|(owner, keys)| (owner, permille(keys)))),
        "is_last": then.members().is_empty() && !now.members().is_empty(),
        "shards": held_shards,
    })
}

async fn service_with_rings(
    principal: &Principal,
    namespace: &str,
    service: &str,
) -> Result<Arc<Service>, Error> {
    let name = ServiceName::new(namespace, service)?;
    let directory = principal.directory();
    directory.wait_fresh(Consistency::Session).await?;
    directory.check_readable(&name, &principal.identities)?;
    let service = directory.service(&name);
    directory.check_visible(&name, service.entries().to_vec(), &principal.identities).map_err(|error| {
        Error::new(
            error.kind,
            format!("viewing the ring of {name} requires read permission on all its instances"),
        )
    })?;
    directory.build_rings(&service).await?;
    Ok(service)
}
