//! Shards: a fixed partition of a service's keys. A placement proposes an instance for each shard, and a lock grants it.
//!
//! ```text
//!   <service>/shards                          {"count":256}
//!                   /participants/lock-<n>    an instance that takes shards
//!                   /participants/<id>.attempt    it has not confirmed all its shards yet
//!                   /<shard>/lock-<n>         an instance that holds the shard, or waits for it
//! ```
//!
//! Each `lock-` node is a *claim*: an ephemeral node whose data is the instance's id. Claims are not part of a
//! [`Service`], so a hand-over does not change the service's version.
//!
//! [`ShardTable`] is a copy of these nodes, and [`ShardMap`] relates it to the service's instances. The
//! [`planner`] decides each instance's next step from that map.

mod attempt;
mod even;
mod map;
pub mod planner;
pub mod revocation;
mod table;
mod validation;

use std::num::NonZeroU32;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use attempt::Attempt;
pub use map::{Holder, Shard, ShardMap, ShardSummary};
pub use table::{Claim, Queue, ShardTable};
pub use validation::{
    check_count, check_placement, check_same_count, check_unsplit, check_write, needs_check,
};

use crate::error::Error;
use crate::operations::command::MultiOperation;
use crate::registry::{Balancing, KeyOptions, PointsPerWeight, Policy, Service, routes};
use crate::ring::hash_key;
use crate::tree::znode::CreateMode;

/// The maximum number of shards. One session must be able to hold them all.
pub const SHARDS_MAX: u32 = 1 << 16;

/// How a service's shards are spread over its instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardPlacement {
    /// By the service's hash ring, which xDS callers follow too.
    #[default]
    Ring,
    /// In proportion to the instances' weights. It applies while all instances that take shards ask for it.
    Even,
}

impl ShardPlacement {
    /// Returns what precedes `lock-` in the name of a participant that asks for this placement.
    fn prefix(self) -> &'static str {
        match self {
            ShardPlacement::Ring => "",
            ShardPlacement::Even => "even-",
        }
    }
}

/// Returns the transaction that makes `service` sharded. With the ring's placement, a service without a policy
/// gets one under which xDS callers follow the ring.
///
/// # Errors
/// `BadArguments` if the service's policy does not allow such shards.
pub fn declaration(
    service: &Service,
    count: NonZeroU32,
    placement: ShardPlacement,
) -> Result<Vec<MultiOperation>, Error> {
    let name = service.name();
    check_unsplit(name, !service.policy().split.is_empty() || !service.routes().is_empty())?;
    check_placement(name, &service.policy(), placement)?;
    let mut operations = Vec::new();
    if service.policy_entry().is_none() && placement == ShardPlacement::Ring {
        let policy = Policy { balancing: Balancing::RingHash, ..Policy::default() };
        let keys = KeyOptions::default().with_points_per_weight(PointsPerWeight::Current);
        operations = routes::creation(name, policy.encode(), &[(name.keys_path(), keys.encode())]);
    }
    operations.push(MultiOperation::create(
        name.shards_path(),
        Some(encode_count(count)),
        CreateMode::Persistent,
    ));
    Ok(operations)
}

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
