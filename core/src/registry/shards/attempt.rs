//! The record of an instance's attempt to take over shards.
//!
//! It is created with the first claim, and deleted when the instance has confirmed all its shards. Unlike a claim
//! it outlives the session, so a process that finds its predecessor's record knows that it died while loading.

use serde::{Deserialize, Serialize};

use crate::id::SessionId;

/// Follows the instance's id in the record's name. No lock recipe takes such a name for a contender's.
pub(super) const SUFFIX: &str = ".attempt";
/// The cluster deletes the record of an instance that never returns after this time.
pub(super) const TTL_MS: i64 = 3_600_000;

/// An instance's unfinished attempt to take over its shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attempt {
    /// The session that makes the attempt.
    pub session: SessionId,
    /// How many attempts in a row have ended with the instance's death.
    pub failures: u32,
    /// Has no effect. It is part of the stored record, which release 0.9.1 cannot decode without it.
    pub is_passed_over: bool,
}
