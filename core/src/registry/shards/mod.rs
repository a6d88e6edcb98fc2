//! Shards: a fixed partition of a service's keys. The ring proposes an instance for each shard, and a lock grants it.
//!
//! ```text
//!   <service>/shards                          {"count":256}
//!                   /participants/lock-<n>    an instance that takes shards
//!                   /<shard>/lock-<n>         an instance that holds the shard, or waits for it
//! ```
//!
//! Each `lock-` node is a *claim*: an ephemeral node whose data is the instance's id. Claims are not part of a
//! [`Service`](super::Service), so a hand-over does not change the service's version.
//!
//! [`ShardTable`] is a copy of these nodes, and [`ShardMap`] relates it to the service's instances.

mod map;
mod table;
mod validation;

use std::num::NonZeroU32;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use map::{Holder, Shard, ShardMap, ShardSummary};
pub use table::{Claim, Queue, ShardTable};
pub use validation::{check_count, check_same_count, check_unsplit, check_write, needs_check};

use crate::ring::hash_key;

/// The maximum number of shards. One session must be able to hold them all.
pub const SHARDS_MAX: u32 = 1 << 16;

/// Returns the shard of a key: its XXH64 hash with seed 0, modulo `count`.
pub fn shard_of(key: impl AsRef<[u8]>, count: NonZeroU32) -> u32 {
    shard_of_hash(hash_key(key), count)
}

/// Returns the key that places a shard on the ring, such as `shard-17`.
pub fn shard_key(shard: u32) -> String {
    format!("shard-{shard}")
}

fn shard_of_hash(hash: u64, count: NonZeroU32) -> u32 {
    (hash % u64::from(count.get())) as u32
}

#[derive(Serialize, Deserialize)]
struct Record {
    count: u32,
}

/// Encodes the data of a service's `shards` node.
pub fn encode_count(count: NonZeroU32) -> Bytes {
    serde_json::to_vec(&Record { count: count.get() }).expect("a number is serializable").into()
}

/// Decodes the data of a service's `shards` node. With any other data, the service is not sharded.
pub fn decode_count(data: &[u8]) -> Option<NonZeroU32> {
    check_count(serde_json::from_slice::<Record>(data).ok()?.count).ok()
}
