//! Recognizes expensive reads, and shares large results between the sessions that request them.
//!
//! When a watch fires, all its watchers read the same node at once. A large value or list of children is then
//! built once and encoded once per protocol. A cached result is valid while its node has the same Stat. Each
//! caller's permission is checked when the Stat is read, and only results that are the same for all permitted
//! callers are cached.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use quorate_core::acl::Identity;
use quorate_core::error::Error;
use quorate_core::reply::{ReadReply, ReadResult};
use quorate_core::request::ReadRequest;
use quorate_core::state::{Caller, State};
use quorate_core::znode::Stat;

use super::LocalState;
use crate::client_memory::{Backlog, BacklogShare};
use crate::sessions::outbox::weight_of_read;

/// A list of at least this many children is large.
const LARGE_CHILDREN: u32 = 1000;
/// A value of at least this many bytes is large.
const LARGE_DATA_BYTES: usize = 64 << 10;
/// A multi-read with more parts than this is expensive, whatever the parts are.
const MULTI_PARTS_MAX: usize = 32;
/// The number of cached results beyond which the oldest is dropped.
const CACHED_MAX: usize = 32;
/// The estimated bytes of cached results beyond which the oldest is dropped. The newest is always kept.
const CACHED_BYTES_MAX: usize = 16 << 20;

/// A wire format in which a [`SharedRead`] can be encoded.
#[derive(Clone, Copy, Debug)]
pub enum Encoding {
    /// A `ReadResult` message of the gRPC API.
    Protobuf,
    /// The body of a ZooKeeper response.
    Jute,
    /// The body of a ZooKeeper response that lists children together with their parent's Stat.
    JuteWithStat,
}

/// The large result of a successful read, shared by all connections that request it.
#[derive(Debug)]
pub struct SharedRead {
    /// The reply that was built for the first request. Later identical requests reuse its result, but not its
    /// zxid.
    pub reply: ReadReply,
    /// The result's estimated size in bytes.
    pub weight: usize,
    encodings: [OnceLock<Bytes>; 3],
    /// Charges `weight` to the backlog of unsent responses once, however many connections queue the result.
    share: BacklogShare,
}

impl SharedRead {
    /// Returns the result in `encoding`. Only the first call for an encoding runs `encode`. The encoding
    /// counts towards the backlog until its last clone is dropped.
    pub fn encoded(&self, encoding: Encoding, encode: impl FnOnce(&ReadReply) -> Bytes) -> Bytes {
        self.encodings[encoding as usize]
            .get_or_init(|| self.share.backlog().hold(encode(&self.reply)))
            .clone()
    }
}

/// The outcome of a read.
pub(super) enum Found {
    Own(ReadReply),
    Shared(Arc<SharedRead>),
}

impl Found {
    pub(super) fn reply(&self) -> &ReadReply {
        match self {
            Found::Own(reply) => reply,
            Found::Shared(shared) => &shared.reply,
        }
    }
}

/// Identifies a result: the request without its watch, and the Stat of its node.
type Key = (ReadRequest, Stat);
/// The recent large results, oldest first.
pub(super) type Cache = VecDeque<(Key, Arc<SharedRead>)>;

impl LocalState {
    /// Returns whether a read may take a millisecond or more.
    pub fn is_expensive(&self, request: &ReadRequest) -> bool {
        match request {
            ReadRequest::List { path, limit, .. } if *limit == 0 || *limit >= LARGE_CHILDREN => {
                let caller = Caller { identities: &[Identity::superuser()], session: None };
                self.with_state(|state| stat_of(state, path, &caller)).is_some_and(has_many_children)
            }
            ReadRequest::Multi(parts) => {
                parts.len() > MULTI_PARTS_MAX || parts.iter().any(|part| self.is_expensive(part))
            }
            ReadRequest::CountDescendants { .. } | ReadRequest::Ephemerals { .. } | ReadRequest::Sessions => {
                true
            }
            _ => false,
        }
    }

    /// Frees the cached results. Call this periodically.
    pub fn clear_shared_reads(&self) {
        let cached = std::mem::take(&mut *self.cache());
        drop(cached);
    }

    /// Serves a read. Returns a shared result if it is large, and otherwise the caller's own reply.
    /// A new shared result is charged to `backlog`, that of the first client to request it.
    pub(super) fn read_shared(
        &self,
        state: &State,
        request: &ReadRequest,
        caller: &Caller<'_>,
        backlog: &Backlog,
    ) -> Found {
        let read = || ReadReply { zxid: state.zxid(), result: state.read(request, caller) };
        match request {
            ReadRequest::Get { path, .. } => {
                let reply = read();
                match &reply.result {
                    Ok(ReadResult::Data { data: Some(data), stat }) if data.len() >= LARGE_DATA_BYTES => {
                        let key = (ReadRequest::Get { path: path.clone(), watch: None }, *stat);
                        self.cached(key, backlog, || reply)
                    }
                    _ => Found::Own(reply),
                }
            }
            // A child's Stat and data are subject to its own ACL, so only lists of names are shared.
            ReadRequest::List { path, limit, with_stat: false, with_data: false, .. }
                if *limit == 0 || *limit >= LARGE_CHILDREN =>
            {
                let Some(stat) = stat_of(state, path, caller).filter(|stat| has_many_children(*stat)) else {
                    return Found::Own(read());
                };
                let mut unwatched = request.clone();
                if let ReadRequest::List { watch, .. } = &mut unwatched {
                    *watch = None;
                }
                self.cached((unwatched, stat), backlog, read)
            }
            _ => Found::Own(read()),
        }
    }

    /// Checks that `backlog` has capacity for a new response of `bytes`, if necessary by freeing the cache.
    pub(super) fn admit_response(&self, backlog: &Backlog, bytes: usize) -> Result<(), Error> {
        backlog.admit(bytes).or_else(|_| {
            self.clear_shared_reads();
            backlog.admit(bytes)
        })
    }

    fn cached(&self, key: Key, backlog: &Backlog, read: impl FnOnce() -> ReadReply) -> Found {
        if let Some((_, shared)) = self.cache().iter().find(|(known, _)| *known == key) {
            return Found::Shared(shared.clone());
        }
        let reply = read();
        let Ok(weight) = reply.result.as_ref().map(weight_of_read) else { return Found::Own(reply) };
        if let Err(error) = self.admit_response(backlog, weight) {
            return Found::Own(ReadReply { zxid: reply.zxid, result: Err(error) });
        }
        let share = backlog.share(weight);
        let shared = Arc::new(SharedRead { reply, weight, encodings: Default::default(), share });
        let mut cache = self.cache();
        cache.retain(|((request, _), _)| *request != key.0);
        let bytes = |cache: &Cache| cache.iter().map(|(_, shared)| shared.weight).sum::<usize>();
        while cache.len() >= CACHED_MAX || (!cache.is_empty() && bytes(&cache) + weight > CACHED_BYTES_MAX) {
            cache.pop_front();
        }
        cache.push_back((key, shared.clone()));
        Found::Shared(shared)
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.shared_reads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a node's Stat if the caller may read the node. It uses `Get`, because `Exists` also succeeds for a
/// caller that may only traverse the node. Such a caller sees a filtered list of children, and so must not
/// get the shared result.
fn stat_of(state: &State, path: &str, caller: &Caller<'_>) -> Option<Stat> {
    match state.read(&ReadRequest::Get { path: path.into(), watch: None }, caller) {
        Ok(ReadResult::Data { stat, .. }) => Some(stat),
        _ => None,
    }
}

fn has_many_children(stat: Stat) -> bool {
    stat.num_children.unsigned_abs() >= LARGE_CHILDREN
}
