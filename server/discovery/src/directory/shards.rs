//! Reads the holders of a service's shards from the tree, as the caller.

use std::sync::Arc;

use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::registry::Service;
use quorate_core::registry::shards::{Queue, Shard, ShardMap, ShardTable, shard_of};
use quorate_core::state::Caller;
use quorate_runtime::threads::long_work;

use crate::Directory;

/// The number of shards that are read while the state is locked once.
const SHARDS_PER_LOCK: usize = 128;

impl Directory {
    /// Returns a key's shard, or `None` if the service is not sharded.
    ///
    /// # Errors
    /// `NoAuth` if the caller may not read the shard.
    pub fn locate_shard(
        &self,
        service: &Arc<Service>,
        key: &[u8],
        identities: &[Identity],
    ) -> Result<Option<Shard>, Error> {
        let caller = Caller { identities, session: None };
        let mut table = self.shard_table(service, &caller)?;
        let Some(count) = table.count() else { return Ok(None) };
        self.read_queues(&mut table, &[Queue::Participants, Queue::Shard(shard_of(key, count))], &caller)?;
        Ok(ShardMap::new(service.clone(), table).map(|map| map.locate(key)))
    }

    /// Reads all shards and passes them to `render`, without blocking other tasks. Returns `None` if the service is
    /// not sharded. Different shards may be read at different zxids.
    ///
    /// # Errors
    /// `NoAuth` if the caller may not read every shard.
    pub async fn with_shards<T: Send>(
        &self,
        service: &Arc<Service>,
        identities: &[Identity],
        render: fn(&ShardMap) -> T,
    ) -> Result<Option<T>, Error> {
        let caller = Caller { identities, session: None };
        let mut table = self.shard_table(service, &caller)?;
        let Some(count) = table.count() else { return Ok(None) };
        long_work(|| {
            self.read_queues(&mut table, &Queue::all(count), &caller)?;
            Ok(ShardMap::new(service.clone(), table).as_ref().map(render))
        })
        .await
    }

    fn shard_table(&self, service: &Service, caller: &Caller<'_>) -> Result<ShardTable, Error> {
        self.coordinator.view().with_state(|state| ShardTable::read(service.name(), state, caller))
    }

    pub(crate) fn read_queues(
        &self,
        table: &mut ShardTable,
        queues: &[Queue],
        caller: &Caller<'_>,
    ) -> Result<(), Error> {
        queues.chunks(SHARDS_PER_LOCK).try_for_each(|queues| {
            self.coordinator.view().with_state(|state| {
                queues.iter().try_for_each(|queue| table.read_queue(*queue, state, caller))
            })
        })
    }
}
