//! Cluster ids, which let members reject messages from other clusters.
//!
//! A cluster id is a hash of the cluster name and the random ids of the initial members' data directories, so
//! it is unique. If an initial member ran release 0.1.0, the cluster id is permanently a hash of the name
//! alone.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use quorate_storage::bootstrap_file::IncarnationId;

/// Derives the id from the cluster name alone.
pub fn by_name(name: &str) -> u128 {
    first_half(Sha256::new_with_prefix(name))
}

/// Derives the cluster id from the cluster name and the initial members' incarnation ids, which are the
/// random ids of their data directories.
pub fn by_initial_members(name: &str, incarnation_ids: &BTreeMap<u64, IncarnationId>) -> u128 {
    let mut hash = Sha256::new_with_prefix(name);
    for (member, incarnation_id) in incarnation_ids {
        hash.update(member.to_be_bytes());
        hash.update(incarnation_id.to_be_bytes());
    }
    first_half(hash)
}

/// Returns whether `id` is one of the two ids that this cluster can have: the hash of `name` alone, or the
/// hash of `name` and `incarnation_ids`.
pub fn is_valid(id: u128, name: &str, incarnation_ids: &BTreeMap<u64, IncarnationId>) -> bool {
    id == by_name(name) || id == by_initial_members(name, incarnation_ids)
}

fn first_half(hash: Sha256) -> u128 {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&hash.finalize()[..16]);
    u128::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_name_clusters_differ_by_incarnation_ids() {
        let incarnation_ids = |first| BTreeMap::from([(1, first), (2, 8)]);
        assert_eq!(by_name("quorate"), 0x52a4_a093_9587_c5a1_8dd5_f3fb_453b_4034);
        assert_ne!(
            by_initial_members("quorate", &incarnation_ids(7)),
            by_initial_members("quorate", &incarnation_ids(9))
        );
        assert!(
            is_valid(by_initial_members("a", &incarnation_ids(7)), "a", &incarnation_ids(7))
                && is_valid(by_name("a"), "a", &incarnation_ids(7))
        );
        assert!(!is_valid(by_initial_members("a", &incarnation_ids(7)), "b", &incarnation_ids(7)));
    }
}
