//! Hashes with which two clusters compare a copy with its source. They are part of the protocol.
//!
//! Versions are not enough for that: a source whose disks were rolled back reuses them for other content.

use bytes::Bytes;
use quorate_core::registry::Instance;
use quorate_core::ring::hash_key;

/// Hashes the records of instances, each with the zxid of its last change.
pub(super) fn of_instances<'a>(instances: impl Iterator<Item = (&'a Instance, u64)>) -> u64 {
    combine(instances.map(|(instance, changed)| (hash_key(instance.encode()), changed)))
}

/// Hashes only the ids and zxids of instances. That is cheap, and independent of the fields that a release knows.
pub(super) fn checksum<'a>(instances: impl Iterator<Item = (&'a Instance, u64)>) -> u64 {
    combine(instances.map(|(instance, changed)| (hash_key(&instance.id), changed)))
}

/// Hashes the revisions of a configuration value.
pub(super) fn of_revisions(revisions: &[(u32, Bytes)]) -> u64 {
    combine(revisions.iter().map(|(revision, data)| (hash_key(data), u64::from(*revision))))
}

/// Hashes a set of pairs, whatever their order.
fn combine(pairs: impl Iterator<Item = (u64, u64)>) -> u64 {
    pairs
        .map(|(one, other)| hash_key([one.to_le_bytes(), other.to_le_bytes()].as_flattened()))
        .fold(0, u64::wrapping_add)
}
