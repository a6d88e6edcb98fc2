//! One copy of each sharded service's queues for all calls on this member, so that a call reads only the changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::{Position, Zxid};
use quorate_core::registry::ServiceName;
use quorate_core::registry::shards::{Queue, ShardMap, ShardTable};
use quorate_core::state::{Caller, State};
use quorate_core::watches::change::{ChangeKind, Value};
use quorate_runtime::threads::long_work;
use tokio::time::Instant;

use crate::Directory;

/// A copy that no call has used for this long is dropped when another one is loaded.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// After more changes than this, a copy is loaded again, which holds the state's lock for less time at once.
const CHANGES_MAX: usize = 8192;

#[derive(Debug, Default)]
pub(crate) struct ShardMaps(Mutex<BTreeMap<ServiceName, Cached>>);

#[derive(Clone, Debug)]
struct Cached {
    map: Arc<ShardMap>,
    /// The transaction up to which the map is known to be current.
    through: Zxid,
    used: Instant,
}

impl ShardMaps {
    /// Returns a map that includes all that this member has applied, or `None` if the service is not sharded.
    ///
    /// # Errors
    /// `NoAuth` if the caller may not read the service's `shards` node.
    pub(super) async fn current(
        &self,
        directory: &Directory,
        name: &ServiceName,
        identities: &[Identity],
    ) -> Result<Option<Arc<ShardMap>>, Error> {
        let view = directory.coordinator().view();
        let caller = Caller { identities, session: None };
        let declared = view.with_state(|state| ShardTable::read(name, state, &caller))?;
        let Some(count) = declared.count() else {
            self.0.lock().remove(name);
            return Ok(None);
        };
        let cached = self.0.lock().get(name).cloned();
        let updated = cached.as_ref().and_then(|cached| {
            view.with_state(|state| catch_up(cached.map.table().clone(), cached.through, name, state))
        });
        let (table, through) = match updated {
            Some(updated) => updated,
            None => {
                self.0.lock().retain(|_, cached| cached.used.elapsed() < IDLE_MAX);
                let began = declared.zxid();
                let mut table = declared;
                let superuser = Caller { identities: &[Identity::superuser()], session: None };
                long_work(|| directory.read_queues(&mut table, &Queue::all(count), &superuser)).await?;
                // The queues were read at different times. Each is correct by itself, which suffices for safety.
                view.with_state(|state| catch_up(table.clone(), began, name, state)).unwrap_or((table, began))
            }
        };
        let service = directory.service(name);
        directory.build_rings(&service).await?;
        let map = match cached.map(|cached| cached.map) {
            Some(map) if map.table().zxid() == table.zxid() && Arc::ptr_eq(map.service(), &service) => map,
            earlier => {
                let Some(map) = ShardMap::new(service, table) else { return Ok(None) };
                if let Some(earlier) = earlier {
                    map.reuse_proposals(&earlier);
                    map.reuse_queues(&earlier);
                }
                Arc::new(map)
            }
        };
        self.0.lock().insert(name.clone(), Cached { map: map.clone(), through, used: Instant::now() });
        Ok(Some(map))
    }
}

/// Applies the changes after `through`, and returns the table with its new position. Returns `None` if the change
/// log does not have them all, or if they are too many.
fn catch_up(
    mut table: ShardTable,
    through: Zxid,
    name: &ServiceName,
    state: &State,
) -> Option<(ShardTable, Zxid)> {
    let root = name.shards_path();
    let mut changes = state.changes_within(&root, Position::after(through)).ok()?;
    for change in changes.by_ref().take(CHANGES_MAX) {
        match (change.kind, change.value) {
            (ChangeKind::Deleted, _) => table.remove(&change.path, &change.stat, change.position.zxid),
            (_, Value::Kept(data)) => table.put(&change.path, data.as_deref(), &change.stat),
            (_, Value::NotKept) => return None,
        }
    }
    changes.next().is_none().then(|| (table, state.zxid()))
}

/// Returns the services with an instance that has recently died more than once while loading shards, each with its id.
pub fn crash_loops(directory: &Directory) -> impl Iterator<Item = (String, String)> {
    /// Kubernetes restarts a container at least every five minutes.
    const RECENT_MS: i64 = 10 * 60_000;
    let view = directory.coordinator().view();
    let since = view.cluster_time().0 - RECENT_MS;
    directory.services().into_iter().filter_map(move |service| {
        let superuser = Caller { identities: &[Identity::superuser()], session: None };
        let mut table = ShardTable::new(service.name(), Zxid(0));
        view.with_state(|state| table.read_queue(Queue::Participants, state, &superuser)).ok()?;
        let (id, _) = table
            .failed_attempts()
            .find(|(_, (attempt, stat))| attempt.failures > 1 && stat.mtime.0 > since)?;
        Some((service.name().to_string(), id.to_string()))
    })
}
