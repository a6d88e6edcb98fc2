//! Follows the holders of a service's shards for a caller that routes requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::ServiceName;
use quorate_core::registry::shards::{Queue, ShardMap};

use super::Changes;
use crate::Discovery;

/// The id and endpoint of a holder. Both are empty for a shard without one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The instance's id.
    pub id: String,
    /// Its address and port.
    pub endpoint: String,
}

/// Yields the changes of a service's routes.
pub struct RouteWatch {
    discovery: Discovery,
    service: ServiceName,
    identities: Vec<Identity>,
    changes: Changes,
    has_started: bool,
    /// The map that the caller has. Other calls share it, so a watch needs no memory for each shard.
    known: Option<Arc<ShardMap>>,
}

impl RouteWatch {
    /// Starts a watch.
    ///
    /// # Errors
    /// `NoAuth` unless the caller may read all instances and shards.
    pub async fn start(
        discovery: Discovery,
        service: ServiceName,
        identities: Vec<Identity>,
    ) -> Result<RouteWatch, Error> {
        let directory = discovery.directory();
        directory.wait_fresh(Consistency::Linearizable).await?;
        directory.check_readable(&service, &identities)?;
        directory.with_shards(&directory.service(&service), &identities, |_| ()).await?;
        let mut changes = Changes::new(discovery.coordinator(), &identities);
        changes.watch(&service.path())?;
        Ok(RouteWatch { discovery, service, identities, changes, has_started: false, known: None })
    }

    /// Returns the number of shards, and those whose route is new to the caller. Only the first call does not wait.
    pub async fn next(&mut self) -> Result<(u32, BTreeMap<Route, Vec<u32>>), Error> {
        loop {
            let is_first = !std::mem::replace(&mut self.has_started, true);
            if !is_first {
                self.changes.next().await?;
            }
            let directory = self.discovery.directory();
            let map = self.discovery.shard_maps().current(directory, &self.service, &self.identities).await?;
            let known = std::mem::replace(&mut self.known, map.clone());
            let Some(map) = map else {
                if is_first || known.is_some() {
                    return Ok((0, BTreeMap::new()));
                }
                continue;
            };
            directory.check_visible(&self.service, map.service().entries().to_vec(), &self.identities)?;
            let routes = changed_routes(known.as_deref().filter(|known| known.count() == map.count()), &map);
            if !routes.is_empty() {
                return Ok((map.count(), routes));
            }
        }
    }
}

fn changed_routes(known: Option<&ShardMap>, map: &ShardMap) -> BTreeMap<Route, Vec<u32>> {
    let old = known.map(|known| (known, routes_by_id(known)));
    let new = routes_by_id(map);
    let mut changed: BTreeMap<Option<&Route>, Vec<u32>> = BTreeMap::new();
    for shard in 0..map.count() {
        let route = new.get(holder(map, shard));
        if old.as_ref().is_none_or(|(known, old)| old.get(holder(known, shard)) != route) {
            changed.entry(route).or_default().push(shard);
        }
    }
    changed.into_iter().map(|(route, shards)| (route.cloned().unwrap_or_default(), shards)).collect()
}

/// Returns the id of a shard's holder, or an empty one if it has none that is registered.
fn holder(map: &ShardMap, shard: u32) -> &str {
    let claim = map.table().claims(Queue::Shard(shard)).next();
    claim.and_then(|claim| map.entry(claim)).map_or("", |entry| &entry.instance.id)
}

fn routes_by_id(map: &ShardMap) -> BTreeMap<&str, Route> {
    let port = map.service().policy().port;
    let instances = map.service().entries().iter().map(|entry| &entry.instance);
    instances
        .map(|each| (each.id.as_str(), Route { id: each.id.clone(), endpoint: each.endpoint(&port) }))
        .collect()
}
