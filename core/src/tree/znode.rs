//! The client-visible properties of a znode: [`Stat`] and [`CreateMode`]. The `tree` module stores the nodes.

use serde::{Deserialize, Serialize};

use crate::id::{SessionId, Timestamp, Zxid};

/// The kind of node to create, and whether its name gets a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CreateMode {
    /// The node exists until it is deleted.
    Persistent,
    /// A persistent node whose name ends in a ten-digit sequence number from the parent's counter.
    PersistentSequential,
    /// The node is deleted when its session ends.
    Ephemeral,
    /// An ephemeral node whose name ends in a sequence number.
    EphemeralSequential,
    /// The node is deleted automatically some time after its last child is deleted.
    Container,
    /// The node is deleted automatically once it has no children and has not changed for its TTL.
    Ttl {
        /// The time to live in milliseconds: 0 < ttl < 2^40.
        ttl_ms: i64,
    },
    /// A TTL node whose name ends in a sequence number.
    TtlSequential {
        /// The time to live in milliseconds: 0 < ttl < 2^40.
        ttl_ms: i64,
    },
}

/// The TTL that is reserved for [`CreateMode::LOCK`]. It amounts to 34 years.
pub const LOCK_TTL_MS: i64 = 0xff_4c4f_434b;

impl CreateMode {
    /// The node of a lock. It is deleted once it is unused, unless a client has set its data or ACL. It is
    /// encoded as a reserved TTL, so that clusters below version 5 accept the node and keep it.
    pub const LOCK: CreateMode = CreateMode::Ttl { ttl_ms: LOCK_TTL_MS };

    /// Returns whether the node's name gets a sequence number.
    pub fn is_sequential(self) -> bool {
        use CreateMode::*;
        matches!(self, PersistentSequential | EphemeralSequential | TtlSequential { .. })
    }

    /// Returns whether the node is deleted when its session ends.
    pub fn is_ephemeral(self) -> bool {
        matches!(self, CreateMode::Ephemeral | CreateMode::EphemeralSequential)
    }

    /// Returns the time to live in milliseconds, if the node has one.
    pub fn ttl_ms(self) -> Option<i64> {
        match self {
            CreateMode::Ttl { ttl_ms } | CreateMode::TtlSequential { ttl_ms } => Some(ttl_ms),
            _ => None,
        }
    }
}

/// A node's metadata as clients see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stat {
    /// The transaction that created the node.
    pub czxid: Zxid,
    /// The transaction that last set the node's data.
    pub mzxid: Zxid,
    /// The transaction that last created or deleted a child. Initially equal to `czxid`.
    pub pzxid: Zxid,
    /// When the node was created.
    pub ctime: Timestamp,
    /// When the node's data was last set.
    pub mtime: Timestamp,
    /// The data version: how many times the data was set. It skips −1 when it wraps around.
    pub version: i32,
    /// The number of child creations and deletions (2 × creations − current children), as in ZooKeeper.
    pub cversion: i32,
    /// The ACL version: how many times the ACL was set.
    pub aversion: i32,
    /// The session that owns an ephemeral node; 0 for all other nodes, including container and TTL nodes.
    pub ephemeral_owner: SessionId,
    /// The length of the data in bytes; 0 if the data is null.
    pub data_length: i32,
    /// The current number of children.
    pub num_children: i32,
}

impl Stat {
    /// Returns the time of the change at `zxid` that this Stat belongs to. A deleted or imported node has only the time
    /// of an earlier write.
    pub fn time_of_change(&self, zxid: Zxid) -> Option<Timestamp> {
        (self.mzxid == zxid).then_some(self.mtime)
    }
}

/// Returns the approximate memory that a member uses for the node at `path`, with `data_bytes` of data.
pub fn memory_of(path: &str, data_bytes: u64) -> u64 {
    /// The node's 96 bytes of metadata, and its entries in the name index and among its parent's children.
    const OVERHEAD_BYTES: u64 = 128;
    OVERHEAD_BYTES + super::path::last_name(path).len() as u64 + data_bytes
}
