//! The replicated state of client sessions. Each session records the member that it is connected to, the
//! sequence number of its last applied write, and the replies that are cached for retries.
//!
//! `state/session_ops.rs` applies the commands that change a session. Invariants:
//! - the cached replies belong to consecutive writes, and the newest belongs to the write `last_applied`;
//! - `ephemerals` lists exactly the nodes that the session owns.

pub(crate) mod request_table;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::id::{AttachEpoch, MemberId, SessionId, WriteNumber};
use crate::kv::session::KvSession;
use crate::record::element_hash;
use crate::record::session::{reply_element, start_element};
use crate::tree::node::{Mark, Slot};

/// The maximum number of cached replies per session. Above this limit the oldest replies are dropped, even if
/// they are unacknowledged. Members apply backpressure before a session reaches the limit
/// ([`Session::is_reply_cache_full`]).
const REPLIES_MAX: usize = 64 << 10;
/// The maximum estimated size in bytes of a session's cached replies. When the session resumes, all of them
/// may be resent at once, so they must fit in the connection's send queue.
const REPLY_WEIGHT_MAX: usize = 32 << 20;
/// The estimated memory in bytes that one operation's result takes in a decoded reply. The reply cache counts
/// a reply's size as its encoded length plus this amount per result.
const RESULT_WEIGHT: usize = 128;

/// All sessions by id.
pub(crate) type Sessions = BTreeMap<SessionId, Session>;

/// The replicated state of one session.
#[derive(Debug)]
pub(crate) struct Session {
    pub password: [u8; 16],
    pub member: MemberId,
    pub epoch: AttachEpoch,
    pub timeout_ms: u32,
    /// The recorded [silence](crate::operations::command::Silence).
    pub silent_ms: u32,
    /// The team whose budget the session is charged to.
    pub team: Option<Arc<str>>,
    pub last_applied: WriteNumber,
    /// In a session with [claims](crate::operations::command::Origin::Claim), the highest ticket of this epoch.
    pub last_claim_ticket: Option<u64>,
    /// Encoded replies of the writes up to `last_applied` that the client has not acknowledged.
    replies: VecDeque<CachedReply>,
    reply_bytes: usize,
    reply_weight: usize,
    /// The sum of the cached replies' hashes. It is part of the state digest, the checksum of the replicated
    /// state.
    reply_hash: u128,
    /// The hash of the session's fixed-size fields, which is part of the state digest.
    head_hash: u128,
    /// The ephemeral nodes that the session owns.
    pub ephemerals: BTreeSet<Slot>,
    /// Set for a session of Consul's API.
    pub kv: Option<Box<KvSession>>,
    /// The session's dirty flag, which shows whether a checkpoint still has to write the session to disk.
    pub mark: Mark,
}

/// A cached reply.
#[derive(Debug, PartialEq, Eq)]
struct CachedReply {
    bytes: Box<[u8]>,
    /// The number of results in the reply: one per operation for a multi.
    results: u32,
    /// The reply's part of `reply_hash`.
    hash: u128,
}

impl CachedReply {
    fn weight(&self) -> usize {
        self.bytes.len() + RESULT_WEIGHT * self.results as usize
    }
}

impl Session {
    /// Creates a session that a client has just opened on `member`. Its epoch, which counts the connections
    /// that the session has been attached to, starts at 1.
    pub fn new(password: [u8; 16], member: MemberId, timeout_ms: u32) -> Session {
        Session {
            password,
            member,
            epoch: AttachEpoch(1),
            timeout_ms,
            silent_ms: 0,
            team: None,
            last_applied: WriteNumber(0),
            last_claim_ticket: None,
            replies: VecDeque::new(),
            reply_bytes: 0,
            reply_weight: 0,
            reply_hash: 0,
            head_hash: 0,
            ephemerals: BTreeSet::new(),
            kv: None,
            mark: Mark::Clean,
        }
    }

    /// Returns the team in whose budget the session takes a place at the moment.
    pub fn counted_team(&self) -> Option<&Arc<str>> {
        self.team.as_ref().filter(|_| self.takes_place())
    }

    /// Returns whether the session counts against a budget. One with claims does so only while it holds something, so
    /// that clients that merely read and write cannot keep their team from getting a lock.
    pub fn takes_place(&self) -> bool {
        self.last_claim_ticket.is_none() || !self.ephemerals.is_empty()
    }

    /// Returns the hash of the session and its cached replies. The hash is added to the state digest, the
    /// checksum of the whole replicated state.
    pub fn hash(&self) -> u128 {
        self.head_hash.wrapping_add(self.reply_hash)
    }

    /// Recomputes the session's cached hash, which is part of the replicated state's checksum. Call this
    /// after changing any field other than the cached replies and the ephemeral nodes.
    pub fn rehash(&mut self, id: SessionId, scratch: &mut Vec<u8>) {
        self.head_hash = self.head_element(id, scratch);
    }

    /// Computes the same value as `hash`, but from the session's fields and replies instead of from cached
    /// hashes.
    pub fn recompute_hash(&self, id: SessionId) -> u128 {
        let mut scratch = Vec::new();
        let mut hash = self.head_element(id, &mut scratch);
        for (number, reply) in self.replies_after(WriteNumber(0)) {
            hash = hash.wrapping_add(reply_element(id, number, reply, &mut scratch));
        }
        hash
    }

    /// Returns the cached reply for a write number, if it is still cached.
    pub fn reply(&self, number: WriteNumber) -> Option<&[u8]> {
        let index = number.0.checked_sub(self.reply_first())?;
        self.replies.get(usize::try_from(index).ok()?).map(|reply| &*reply.bytes)
    }

    /// Returns the cached replies with write numbers greater than `after`.
    pub fn replies_after(&self, after: WriteNumber) -> impl Iterator<Item = (WriteNumber, &[u8])> {
        let first = self.reply_first();
        let numbered = self.replies.iter().zip(first..);
        numbered
            .map(|(reply, number)| (WriteNumber(number), &*reply.bytes))
            .filter(move |(number, _)| *number > after)
    }

    /// Returns whether the reply cache is so full that the client must acknowledge replies before its next
    /// write. Replies up to the write number `acknowledged` are not counted. The threshold is below the
    /// cache's hard limits, to leave space for the replies to writes that are already in flight.
    pub fn is_reply_cache_full(&self, acknowledged: WriteNumber) -> bool {
        let is_reply_cache_full =
            |count, weight| count > REPLIES_MAX - REPLIES_MAX / 8 || weight > REPLY_WEIGHT_MAX / 2;
        if !is_reply_cache_full(self.replies.len(), self.reply_weight) {
            return false;
        }
        let held = acknowledged.0.saturating_add(1).saturating_sub(self.reply_first());
        let open = self.replies.iter().skip(usize::try_from(held).unwrap_or(usize::MAX));
        let (count, weight) =
            open.fold((0, 0), |(count, weight), reply| (count + 1, weight + reply.weight()));
        is_reply_cache_full(count, weight)
    }

    /// Drops the cached replies up to and including `through`, which the client has received.
    pub fn acknowledge(&mut self, through: WriteNumber) {
        while self.reply_first() <= through.0 && self.evict_oldest_reply() {}
        if self.replies.is_empty() && self.replies.capacity() > 64 {
            self.replies = VecDeque::new();
        }
    }

    /// Drops the oldest cached reply. Returns false if there is none.
    fn evict_oldest_reply(&mut self) -> bool {
        let Some(reply) = self.replies.pop_front() else { return false };
        self.reply_bytes -= reply.bytes.len();
        self.reply_weight -= reply.weight();
        self.reply_hash = self.reply_hash.wrapping_sub(reply.hash);
        true
    }

    /// Advances `last_applied` and caches the write's reply. `results` is the number of results in the reply.
    /// Evicts the oldest replies if the cache exceeds its limits, but always keeps the newest.
    pub fn applied(
        &mut self,
        id: SessionId,
        results: u32,
        encode: impl FnOnce(&mut Vec<u8>),
        scratch: &mut Vec<u8>,
    ) {
        self.last_applied = self.last_applied.next();
        let head = start_element(id, self.last_applied, scratch);
        encode(scratch);
        let reply = CachedReply { bytes: scratch[head..].into(), results, hash: element_hash(scratch) };
        self.reply_bytes += reply.bytes.len();
        self.reply_weight += reply.weight();
        self.reply_hash = self.reply_hash.wrapping_add(reply.hash);
        self.replies.push_back(reply);
        while self.replies.len() > 1
            && (self.replies.len() > REPLIES_MAX || self.reply_weight > REPLY_WEIGHT_MAX)
        {
            self.evict_oldest_reply();
        }
    }

    /// Returns the approximate bytes that the cached replies take in memory.
    pub fn reply_memory(&self) -> usize {
        self.reply_bytes + self.replies.len() * size_of::<CachedReply>()
    }

    /// Returns the total size of the cached replies.
    pub fn cached_bytes(&self) -> u64 {
        self.reply_bytes as u64
    }

    /// Returns the number of cached replies.
    pub fn reply_count(&self) -> usize {
        self.replies.len()
    }

    fn reply_first(&self) -> u64 {
        self.last_applied.0 + 1 - self.replies.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_cached_until_acknowledged_and_survive_a_reload() {
        let (id, mut scratch) = (SessionId(7), Vec::new());
        let mut session = Session::new([1; 16], MemberId(2), 4000);
        for reply in [b"one", b"two", b"tri"] {
            session.applied(id, 1, |out| out.extend_from_slice(reply), &mut scratch);
        }
        assert_eq!(session.reply(WriteNumber(1)), Some(&b"one"[..]));
        session.acknowledge(WriteNumber(1));
        assert_eq!((session.reply(WriteNumber(1)), session.reply(WriteNumber(2))), (None, Some(&b"two"[..])));
        assert_eq!((session.reply(WriteNumber(0)), session.reply(WriteNumber(4))), (None, None));
        session.rehash(id, &mut scratch);
        assert_eq!(session.hash(), session.recompute_hash(id));
        let mut value = Vec::new();
        session.encode(&mut value);
        assert!(value.len() <= session.encoded_length_max());
        let loaded = Session::decode(id, &value).expect("just encoded");
        assert_eq!(loaded.hash(), session.hash());
        assert_eq!(loaded.replies, session.replies);
        session.acknowledge(WriteNumber(99));
        assert_eq!(session.replies_after(WriteNumber(0)).count(), 0);
        session.applied(id, 1, |out| out.extend_from_slice(b"four"), &mut scratch);
        assert_eq!(session.reply(WriteNumber(4)), Some(&b"four"[..]));
        assert!(Session::decode(id, &value[..value.len() - 1]).is_err());
        value[32..40].copy_from_slice(&u64::MAX.to_le_bytes());
        assert!(Session::decode(id, &value).is_err(), "the next write number would overflow");
    }

    #[test]
    fn recorded_silence_survives_a_reload_and_counts_in_the_digest() {
        let id = SessionId(7);
        let mut session = Session::new([1; 16], MemberId(2), 4000);
        let before = session.recompute_hash(id);
        session.silent_ms = 1500;
        let mut value = Vec::new();
        session.encode(&mut value);
        let loaded = Session::decode(id, &value).expect("just encoded");
        assert_eq!((loaded.silent_ms, loaded.kv.is_some()), (1500, false));
        assert_eq!(loaded.hash(), session.recompute_hash(id));
        assert_ne!(loaded.hash(), before);
    }

    #[test]
    fn the_cache_of_unacknowledged_replies_is_bounded() {
        let (id, mut scratch) = (SessionId(7), Vec::new());
        let mut session = Session::new([1; 16], MemberId(2), 4000);
        let writes = REPLIES_MAX as u64 + 10;
        for _ in 0..writes {
            session.applied(id, 1, |out| out.push(1), &mut scratch);
        }
        assert_eq!(session.replies_after(WriteNumber(0)).count(), REPLIES_MAX);
        assert!(
            session.is_reply_cache_full(WriteNumber(0))
                && !session.is_reply_cache_full(WriteNumber(writes / 2))
        );
        assert_eq!((session.reply(WriteNumber(10)), session.reply(WriteNumber(11))), (None, Some(&[1][..])));
        // An oversized reply is cached, and evicts all others.
        session.applied(id, 1, |out| out.resize(out.len() + REPLY_WEIGHT_MAX + 1, 2), &mut scratch);
        assert_eq!(session.replies_after(WriteNumber(0)).count(), 1);
        assert!(session.reply(WriteNumber(writes + 1)).is_some());
        // Replies to large multis count at their decoded size, even if their encoding is short.
        for _ in 0..1_000 {
            session.applied(id, 10_000, |out| out.resize(out.len() + 10_000, 3), &mut scratch);
        }
        assert_eq!(session.replies_after(WriteNumber(0)).count(), REPLY_WEIGHT_MAX / (129 * 10_000));
        session.rehash(id, &mut scratch);
        assert_eq!(session.hash(), session.recompute_hash(id));
    }
}
