//! Consul's key-value store, kept in the tree. Since cluster version 4.
//!
//! [`layout`] maps keys to znodes, and a [`session`] can lock them. This file has the operations and their
//! results; `state/kv` applies them.

pub mod layout;
pub mod session;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::session::KvSessionId;
use crate::id::Zxid;

/// Operations that are applied atomically, under one zxid. Each sees the effects of the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvTransaction {
    /// The operations, in order.
    pub operations: Vec<KvOperation>,
    /// Whether the result lists the entries that were read, checked or written.
    pub returns_entries: bool,
}

/// One operation on a key, or on all keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvOperation {
    /// The [path](layout::path_of) of the key or prefix.
    pub path: String,
    /// What must be true of the key.
    pub condition: Condition,
    /// What happens if it is.
    pub action: Action,
}

/// A precondition on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// Always holds.
    None,
    /// The key exists.
    Exists,
    /// The key does not exist.
    Absent,
    /// The key was last modified at this zxid. A delete also accepts a missing key.
    Modified(Zxid),
    /// The key exists, and has this holder.
    HeldBy(Option<KvSessionId>),
}

/// The effect of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// Returns the entry without its value.
    Check,
    /// Returns the entry, which is empty if the key is missing.
    Get,
    /// Returns all readable entries with the prefix.
    GetTree,
    /// Writes the key.
    Put(Put),
    /// Deletes the key, even if it is locked.
    Delete,
    /// Deletes all keys with the prefix.
    DeleteTree,
}

impl Action {
    /// Returns whether the action can change the store.
    pub fn is_write(&self) -> bool {
        matches!(self, Action::Put(_) | Action::Delete | Action::DeleteTree)
    }
}

/// The new contents of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The value, which becomes the node's data.
    pub value: Bytes,
    /// A number that only clients interpret.
    pub flags: u64,
    /// What happens to the key's lock.
    pub lock: LockChange,
}

/// The effect of a write on the key's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockChange {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// The holder stays. Locks are advisory, so the writer need not be the holder.
    Keep,
    /// The session becomes or stays the holder, or the write fails.
    Acquire(KvSessionId),
    /// The session stops being the holder, or the write fails.
    Release(KvSessionId),
}

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvEntry {
    /// The key, which need not be UTF-8.
    pub key: Vec<u8>,
    /// The value.
    pub value: Bytes,
    /// See [`Put::flags`].
    pub flags: u64,
    /// How often the lock was acquired since the last write without a lock change.
    pub lock_index: u64,
    /// The session that holds the lock.
    pub holder: Option<KvSessionId>,
    /// The transaction that created the key.
    pub created: Zxid,
    /// The transaction that last changed the entry.
    pub modified: Zxid,
}

/// Why an operation did not apply to the key's current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Conflict {
    /// The key does not exist.
    Missing,
    /// The key exists.
    Exists,
    /// The key was last modified at this zxid.
    Modified(Zxid),
    /// The key has this holder.
    HeldBy(Option<KvSessionId>),
    /// The lock-delay of the key's last holder has not passed.
    LockDelay,
    /// The session does not exist.
    InvalidSession,
}

/// A transaction's entries, or the index and conflict of each operation that failed.
pub type KvOutcome = Result<Vec<KvEntry>, Vec<(usize, Conflict)>>;
