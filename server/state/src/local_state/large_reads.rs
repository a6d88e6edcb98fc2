//! Recognizes expensive reads, and shares large results between the sessions that request them.
//!
//! When a watch fires, all its watchers tend to read the same node at once. A large value or list of children
//! is therefore cached, so that it is built only once and encoded once per protocol. A cached result is valid
//! until its node's `Stat` changes. Every request first reads that `Stat`, which also checks the caller's
//! permission. Only results that are the same for all permitted callers are cached.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::operations::reply::{ReadReply, ReadResult};
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::{Caller, State};
use quorate_core::tree::znode::Stat;

use super::LocalState;
use crate::client_memory::{Backlog, BacklogShare};
use crate::sessions::outbox::weight_of_read;

/// A list of at least this many children is large, and a request that reads as many nodes is expensive.
const LARGE_CHILDREN: u32 = 1000;
/// A value of at least this many bytes is large.
const LARGE_DATA_BYTES: usize = 64 << 10;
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
    /// The reply that was built for the first request. Later identical requests reuse only `reply.result`,
    /// and report the zxid at which they were served.
    pub reply: ReadReply,
    /// The result's estimated size in bytes.
    pub weight: usize,
    encodings: [OnceLock<Bytes>; 3],
    /// Counts the result's size towards the memory limit for unsent responses. The size is counted once,
    /// however many connections queue the result.
    share: BacklogShare,
}

impl SharedRead {
    /// Returns the result in `encoding`. Only the first call for each encoding runs `encode`. The encoded
    /// bytes count towards the memory limit for unsent responses until their last clone is dropped.
    pub fn encoded(&self, encoding: Encoding, encode: impl FnOnce(&ReadReply) -> Bytes) -> Bytes {
        self.encodings[encoding as usize]
            .get_or_init(|| self.share.backlog().hold(encode(&self.reply)))
            .clone()
    }
}

/// The reply to a read: either built for this caller alone, or a large cached result that is shared with
/// other callers.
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
            ReadRequest::List { limit: 0 | LARGE_CHILDREN.., .. }
            | ReadRequest::ListExcept { .. }
            | ReadRequest::Multi(_) => self.with_state(|state| nodes_read(state, request)) >= LARGE_CHILDREN,
            ReadRequest::CountDescendants { .. } | ReadRequest::Ephemerals { .. } | ReadRequest::Sessions => {
                true
            }
            _ => false,
        }
    }

    /// Returns whether a connection's list of children would come from the cache.
    pub fn is_cached(&self, request: &ReadRequest) -> bool {
        let ReadRequest::List { path, .. } = request else { return false };
        let caller = Caller { identities: &[Identity::superuser()], session: None };
        let Some(stat) = self.with_state(|state| stat_of(state, path, &caller)) else { return false };
        self.find_cached(&key_of_list(request, stat)).is_some()
    }

    /// Drops all cached results of large reads. Call this periodically, because they do not expire by
    /// themselves.
    pub fn clear_shared_reads(&self) {
        let cached = std::mem::take(&mut *self.shared_reads.lock());
        drop(cached);
    }

    /// Serves a read. Large results are cached and shared between callers, while small results are built for
    /// each caller. A newly cached result is charged to `backlog`, which counts the bytes queued for the
    /// caller.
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
                let key = key_of_list(request, stat);
                if let Some(shared) = self.find_cached(&key) {
                    return Found::Shared(shared);
                }
                // Callers that arrive during the build wait for its result, instead of each holding a copy.
                let _turn = self.list_turns[stat.czxid.0 as usize % self.list_turns.len()].lock();
                self.cached(key, backlog, read)
            }
            _ => Found::Own(read()),
        }
    }

    /// Returns whether `backlog` would admit the response to `request` now. Executes the read to find its size.
    pub fn admits_read(&self, backlog: &Backlog, caller: &Caller<'_>, request: &ReadRequest) -> bool {
        let result = self.with_state(|state| state.read(request, caller));
        self.admit_response(backlog, result.as_ref().map_or(0, weight_of_read)).is_ok()
    }

    /// Checks that a new response of `bytes` bytes fits within the memory limit of `backlog`. If it does not,
    /// drops the cached read results, which count towards that limit, and checks again.
    pub(super) fn admit_response(&self, backlog: &Backlog, bytes: usize) -> Result<(), Error> {
        backlog.admit(bytes).or_else(|_| {
            self.clear_shared_reads();
            backlog.admit(bytes)
        })
    }

    fn find_cached(&self, key: &Key) -> Option<Arc<SharedRead>> {
        self.shared_reads.lock().iter().find(|(known, _)| known == key).map(|(_, shared)| shared.clone())
    }

    fn cached(&self, key: Key, backlog: &Backlog, read: impl FnOnce() -> ReadReply) -> Found {
        if let Some(shared) = self.find_cached(&key) {
            return Found::Shared(shared);
        }
        let reply = read();
        let Ok(weight) = reply.result.as_ref().map(weight_of_read) else { return Found::Own(reply) };
        if let Err(error) = self.admit_response(backlog, weight) {
            return Found::Own(ReadReply { zxid: reply.zxid, result: Err(error) });
        }
        let share = backlog.share(weight);
        let shared = Arc::new(SharedRead { reply, weight, encodings: Default::default(), share });
        let mut cache = self.shared_reads.lock();
        cache.retain(|((request, _), _)| *request != key.0);
        let bytes = |cache: &Cache| cache.iter().map(|(_, shared)| shared.weight).sum::<usize>();
        while cache.len() >= CACHED_MAX || (!cache.is_empty() && bytes(&cache) + weight > CACHED_BYTES_MAX) {
            cache.pop_front();
        }
        cache.push_back((key, shared.clone()));
        Found::Shared(shared)
    }
}

/// Returns about how many nodes a get, a list or a combination of them reads.
fn nodes_read(state: &State, request: &ReadRequest) -> u32 {
    let children = |path| {
        let caller = Caller { identities: &[Identity::superuser()], session: None };
        stat_of(state, path, &caller).map_or(0, |stat| stat.num_children.unsigned_abs()).max(1)
    };
    match request {
        ReadRequest::List { path, limit: 0, .. } | ReadRequest::ListExcept { path, .. } => children(path),
        ReadRequest::List { path, limit, .. } => children(path).min(*limit),
        ReadRequest::Multi(parts) => {
            let mut total = 0;
            // Stop early, because the caller cannot afford a long computation.
            for part in parts {
                total += nodes_read(state, part).min(LARGE_CHILDREN);
                if total >= LARGE_CHILDREN {
                    break;
                }
            }
            total
        }
        _ => 1,
    }
}

fn key_of_list(request: &ReadRequest, stat: Stat) -> Key {
    let mut unwatched = request.clone();
    if let ReadRequest::List { watch, .. } = &mut unwatched {
        *watch = None;
    }
    (unwatched, stat)
}

/// Returns a node's `Stat` if the caller may read the node.
///
/// This uses a `Get` request, because `Exists` also succeeds for a caller that only has access to one of the
/// node's descendants. Such a caller may see only some of the children, so it must not get the full list from
/// the cache.
fn stat_of(state: &State, path: &str, caller: &Caller<'_>) -> Option<Stat> {
    match state.read(&ReadRequest::Get { path: path.into(), watch: None }, caller) {
        Ok(ReadResult::Data { stat, .. }) => Some(stat),
        _ => None,
    }
}

fn has_many_children(stat: Stat) -> bool {
    stat.num_children.unsigned_abs() >= LARGE_CHILDREN
}
