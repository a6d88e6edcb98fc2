//! Watches the holders of a service's shards for a caller that routes requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::shards::{Queue, ShardMap};
use quorate_core::registry::{Entry, Service, ServiceName};
use quorate_locks::Changes;
use tokio::sync::watch;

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
    instances: watch::Receiver<Arc<Service>>,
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
        changes.watch(&service.shards_path())?;
        changes.check_complete()?;
        let instances = directory.subscribe(&service);
        Ok(RouteWatch { discovery, service, identities, changes, instances, has_started: false, known: None })
    }

    /// Returns the number of shards, and those whose route is new to the caller. Only the first call does not wait.
    pub async fn next(&mut self) -> Result<(u32, BTreeMap<Route, Vec<u32>>), Error> {
        loop {
            let is_first = !std::mem::replace(&mut self.has_started, true);
            if !is_first {
                tokio::select! {
                    biased;
                    changed = self.changes.next() => drop(changed?),
                    // The libraries also watch services without shards, whose instances then do not matter.
                    Ok(()) = self.instances.changed(), if self.known.is_some() => {}
                }
            }
            let directory = self.discovery.directory();
            let map = self.discovery.shard_maps().current(directory, &self.service, &self.identities).await?;
            let known = std::mem::replace(&mut self.known, map.clone());
            let Some(map) = map else {
                // The service is not sharded. The caller learns that once, as a count of zero.
                if is_first || known.is_some() {
                    return Ok((0, BTreeMap::new()));
                }
                continue;
            };
            directory.check_all_visible(&self.service, &self.identities)?;
            let routes = changed_routes(known.as_deref().filter(|known| known.count() == map.count()), &map);
            if !routes.is_empty() {
                return Ok((map.count(), routes));
            }
        }
    }
}

fn changed_routes(known: Option<&ShardMap>, map: &ShardMap) -> BTreeMap<Route, Vec<u32>> {
    let port = map.service().policy().port;
    // Another port changes every route.
    let known = known.filter(|known| known.service().policy().port == port);
    let route = |map: &ShardMap, shard| {
        let holder = map.table().claims(Queue::Shard(shard)).next()?;
        let instance = &map.entry(holder)?.instance;
        Some(Route { id: instance.id.clone(), endpoint: instance.endpoint(&port) })
    };
    let mut changed = BTreeMap::<Route, Vec<u32>>::new();
    for shard in known.map_or_else(|| (0..map.count()).collect(), |known| affected_shards(known, map, &port))
    {
        let new = route(map, shard);
        if known.is_none_or(|known| route(known, shard) != new) {
            changed.entry(new.unwrap_or_default()).or_default().push(shard);
        }
    }
    changed
}

/// Returns the shards whose queues have changed, and those of the instances that have come, gone or moved.
fn affected_shards(known: &ShardMap, map: &ShardMap, port: &str) -> BTreeSet<u32> {
    let mut shards: BTreeSet<u32> = map.table().changed_shards(known.table()).collect();
    let delta = map.service().since(known.service());
    let identity = |entry: &Arc<Entry>| (entry.registered, entry.instance.endpoint(port));
    let moved = delta
        .put
        .iter()
        .filter(|new| known.service().entry(&new.instance.id).map(identity) != Some(identity(new)));
    for id in moved.map(|entry| &entry.instance.id).chain(&delta.removed) {
        for queue in map.queues_of(id) {
            if let Queue::Shard(shard) = queue {
                shards.insert(*shard);
            }
        }
    }
    shards
}
