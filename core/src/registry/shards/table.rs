//! A copy of the nodes below a service's `shards` node.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use super::decode_count;
use crate::error::{Error, ErrorKind};
use crate::id::{SessionId, Zxid};
use crate::operations::command::queue_number;
use crate::operations::reply::{Child, ReadResult};
use crate::operations::request::ReadRequest;
use crate::registry::ServiceName;
use crate::registry::names::check_label;
use crate::state::{Caller, State};
use crate::tree::znode::Stat;

/// The number of shards whose claims are copied together when one of them changes.
const CHUNK_SHARDS: u32 = 32;
const PARTICIPANTS: &str = "participants";

/// A node whose children are claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Queue {
    /// The instances that take shards.
    Participants,
    /// The lock of a shard.
    Shard(u32),
}

impl Queue {
    /// Returns all queues of a service with `count` shards.
    pub fn all(count: NonZeroU32) -> Vec<Queue> {
        std::iter::once(Queue::Participants).chain((0..count.get()).map(Queue::Shard)).collect()
    }

    /// Returns the path of the queue's node.
    pub fn path(self, service: &ServiceName) -> String {
        format!("{}/{}", service.shards_path(), self.name())
    }

    fn name(self) -> String {
        match self {
            Queue::Participants => PARTICIPANTS.into(),
            Queue::Shard(shard) => shard.to_string(),
        }
    }

    fn parse(name: &str) -> Option<Queue> {
        Some(name.parse().map_or(Queue::Participants, Queue::Shard)).filter(|queue| queue.name() == name)
    }

    fn chunk(self) -> Option<u32> {
        if let Queue::Shard(shard) = self { Some(shard / CHUNK_SHARDS) } else { None }
    }
}

/// An instance's node in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The instance's id, or empty if the node's data is not an id.
    pub id: Arc<str>,
    /// The node's czxid.
    pub token: Zxid,
    /// The session that owns the node.
    pub session: SessionId,
}

/// A claim's queue, sequence number and token. The token distinguishes nodes that had the same name.
type Key = (Queue, u32, Zxid);

/// The number of a service's shards, and the claims on them. Clones share the parts that have not changed.
#[derive(Clone, Debug)]
pub struct ShardTable {
    service: ServiceName,
    root: Arc<str>,
    count: Option<(NonZeroU32, Zxid)>,
    chunks: BTreeMap<Option<u32>, Arc<BTreeMap<Key, Claim>>>,
    zxid: Zxid,
}

impl ShardTable {
    /// Creates an empty table, to be filled from a state at or after `zxid`.
    pub fn new(service: &ServiceName, zxid: Zxid) -> ShardTable {
        let root = service.shards_path().into();
        ShardTable { service: service.clone(), root, count: None, chunks: BTreeMap::new(), zxid }
    }

    /// Reads the number of shards, without any claims.
    ///
    /// # Errors
    /// `NoAuth` if the caller may not read it.
    pub fn read(service: &ServiceName, state: &State, caller: &Caller<'_>) -> Result<ShardTable, Error> {
        let (mut table, path) = (ShardTable::new(service, state.zxid()), service.shards_path());
        match state.read(&ReadRequest::Get { path: path.clone(), watch: None }, caller) {
            Ok(ReadResult::Data { data, stat }) => table.put(&path, data.as_deref(), &stat),
            Err(error) if error.kind != ErrorKind::NoNode => return Err(error),
            _ => {}
        }
        Ok(table)
    }

    /// Reads the claims of a queue.
    ///
    /// # Errors
    /// `NoAuth` if the caller may not read them all.
    pub fn read_queue(&mut self, queue: Queue, state: &State, caller: &Caller<'_>) -> Result<(), Error> {
        self.put_listing(queue, state.read(&self.listing(queue), caller))
    }

    /// Returns the request that lists the claims of a queue.
    pub fn listing(&self, queue: Queue) -> ReadRequest {
        let path = queue.path(&self.service);
        ReadRequest::List { path, after: None, limit: 0, with_stat: true, with_data: true, watch: None }
    }

    /// Records the result of [`ShardTable::listing`].
    ///
    /// # Errors
    /// Fails unless the result shows the whole queue, because a hidden claim may be the holder's.
    pub fn put_listing(&mut self, queue: Queue, result: Result<ReadResult, Error>) -> Result<(), Error> {
        let children = match result {
            Ok(ReadResult::Children { children, more: false, .. }) => children,
            Ok(_) => return Err(Error::new(ErrorKind::TooLarge, queue.path(&self.service))),
            Err(error) if error.kind == ErrorKind::NoNode => Vec::new(),
            Err(error) => return Err(error),
        };
        for Child { name, data, stat, .. } in children {
            let Some(number) = queue_number(&name) else { continue };
            let stat = stat.ok_or_else(|| Error::new(ErrorKind::NoAuth, queue.path(&self.service)))?;
            self.insert((queue, number, stat.czxid), data.as_deref(), &stat);
        }
        Ok(())
    }

    /// Records a node that was loaded, created or changed. Ignores nodes that do not concern the shards.
    pub fn put(&mut self, path: &str, data: Option<&[u8]>, stat: &Stat) {
        if path == &*self.root {
            self.count = data.and_then(decode_count).map(|count| (count, stat.mzxid));
        } else if let Some(key) = self.key(path, stat) {
            self.insert(key, data, stat);
        }
    }

    /// Records that transaction `zxid` deleted the node that had `stat`.
    pub fn remove(&mut self, path: &str, stat: &Stat, zxid: Zxid) {
        self.zxid = self.zxid.max(zxid);
        if path == &*self.root {
            self.count = None;
        } else if let Some(key) = self.key(path, stat)
            && let Some(chunk) = self.chunks.get_mut(&key.0.chunk())
        {
            Arc::make_mut(chunk).remove(&key);
        }
    }

    /// Returns the number of shards, or `None` if the service is not sharded.
    pub fn count(&self) -> Option<NonZeroU32> {
        self.count.map(|(count, _)| count)
    }

    /// Returns the transaction that stored the number of shards.
    pub fn declared(&self) -> Option<Zxid> {
        self.count.map(|(_, zxid)| zxid)
    }

    /// Returns a queue's claims in order. The first claim on a shard holds it.
    pub fn claims(&self, queue: Queue) -> impl Iterator<Item = &Claim> {
        let chunk = self.chunks.get(&queue.chunk()).into_iter();
        let claims = chunk.flat_map(move |chunk| chunk.range((queue, 0, Zxid(0))..));
        claims.take_while(move |(key, _)| key.0 == queue).map(|(_, claim)| claim)
    }

    /// Returns whether a claim was deleted, as opposed to present or newer than this table.
    pub fn is_deleted(&self, queue: Queue, token: Zxid) -> bool {
        token <= self.zxid && self.claims(queue).all(|claim| claim.token != token)
    }

    fn insert(&mut self, key: Key, data: Option<&[u8]>, stat: &Stat) {
        let id = data.and_then(|data| str::from_utf8(data).ok()).filter(|id| check_label("id", id).is_ok());
        let claim =
            Claim { id: id.unwrap_or_default().into(), token: stat.czxid, session: stat.ephemeral_owner };
        Arc::make_mut(self.chunks.entry(key.0.chunk()).or_default()).insert(key, claim);
        self.zxid = self.zxid.max(stat.czxid);
    }

    fn key(&self, path: &str, stat: &Stat) -> Option<Key> {
        let (queue, name) = path.strip_prefix(&*self.root)?.strip_prefix('/')?.rsplit_once('/')?;
        Some((Queue::parse(queue)?, queue_number(name)?, stat.czxid))
    }
}
