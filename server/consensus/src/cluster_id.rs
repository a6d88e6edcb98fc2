//! A cluster's id: members of different clusters refuse each other by it.
//!
//! A cluster is known by its name and its founders' births, which no other cluster has. One whose founders
//! include a member of release 0.1.0 is known by its name alone, for all its life.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use quorate_storage::bootstrap_file::Birth;

/// The id by the name alone.
pub fn by_name(name: &str) -> u128 {
    first_half(Sha256::new_with_prefix(name))
}

/// The id by the name and the founders.
pub fn by_founders(name: &str, births: &BTreeMap<u64, Birth>) -> u128 {
    let mut hash = Sha256::new_with_prefix(name);
    for (member, birth) in births {
        hash.update(member.to_be_bytes());
        hash.update(birth.to_be_bytes());
    }
    first_half(hash)
}

/// Whether a cluster of this name and these founders may have this id.
pub fn fits(id: u128, name: &str, births: &BTreeMap<u64, Birth>) -> bool {
    id == by_name(name) || id == by_founders(name, births)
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
    fn clusters_of_one_name_differ_by_their_founders() {
        let births = |first| BTreeMap::from([(1, first), (2, 8)]);
        assert_eq!(by_name("quorate"), 0x52a4_a093_9587_c5a1_8dd5_f3fb_453b_4034);
        assert_ne!(by_founders("quorate", &births(7)), by_founders("quorate", &births(9)));
        assert!(fits(by_founders("a", &births(7)), "a", &births(7)) && fits(by_name("a"), "a", &births(7)));
        assert!(!fits(by_founders("a", &births(7)), "b", &births(7)));
    }
}
