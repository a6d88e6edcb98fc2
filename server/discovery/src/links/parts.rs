//! Distributes the instances of a large service, imported from a linked cluster, over several znodes.
//!
//! An instance stays in its znode for as long as it fits there. A change therefore rewrites only the znodes
//! of the instances that have changed, however large the service is.

use std::collections::BTreeMap;

use quorate_core::registry::Imported;

/// The size limit in bytes of each znode that stores an imported service's instances, except the service's
/// first znode. The limit is low because a change to one instance rewrites its whole znode.
const PART_BYTES_MAX: usize = 256 << 10;
/// The bytes reserved in each znode of an imported service for data other than its instances.
const HEADER_BYTES: usize = 64;
/// An upper bound on the bytes stored with each imported instance, in addition to the encoded instance
/// itself.
const INSTANCE_OVERHEAD_BYTES: usize = 24;

/// Splits the instances of an imported service into numbered parts, each of which is stored in one znode.
/// `stored` maps an instance id to the part that holds it now. The result always contains part 0. An instance
/// that is too large for any part is left out.
pub(super) fn distribute(
    instances: Vec<Imported>,
    stored: &BTreeMap<String, u32>,
    node_bytes_max: usize,
) -> BTreeMap<u32, Vec<Imported>> {
    let capacity = |part: u32| {
        let bytes_max = if part == 0 { node_bytes_max } else { node_bytes_max.min(PART_BYTES_MAX) };
        bytes_max.saturating_sub(HEADER_BYTES)
    };
    let mut parts: BTreeMap<u32, (usize, Vec<Imported>)> = BTreeMap::from([(0, Default::default())]);
    // Adds an instance to a part, or returns it if the part is full.
    let mut add = |part: u32, imported: Imported, bytes: usize| {
        let (used, instances) = parts.entry(part).or_default();
        if *used + bytes > capacity(part) {
            return Some(imported);
        }
        *used += bytes;
        instances.push(imported);
        None
    };
    let mut unplaced = Vec::new();
    for imported in instances {
        let bytes = imported.instance.encode().len() + INSTANCE_OVERHEAD_BYTES;
        let left = match stored.get(&imported.instance.id) {
            Some(part) => add(*part, imported, bytes),
            None => Some(imported),
        };
        unplaced.extend(left.map(|imported| (imported, bytes)));
    }
    let mut part = 0;
    for (mut imported, bytes) in unplaced.into_iter().filter(|(_, bytes)| *bytes <= capacity(1)) {
        while let Some(left) = add(part, imported, bytes) {
            (imported, part) = (left, part + 1);
        }
    }
    let used = parts.into_iter().filter(|(part, (_, instances))| *part == 0 || !instances.is_empty());
    used.map(|(part, (_, mut instances))| {
        instances.sort_by(|one, other| one.instance.id.cmp(&other.instance.id));
        (part, instances)
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use quorate_core::registry::{Import, Instance};

    use super::*;

    const NODE_BYTES_MAX: usize = 2000;

    fn imported(number: u32) -> Imported {
        let instance = Instance::new(format!("i-{number:04}"), "10.0.0.1", 80);
        Imported { instance, registered: u64::MAX, changed: u64::MAX }
    }

    #[test]
    fn every_instance_is_stored_once_and_a_change_rewrites_few_parts() {
        let before = distribute((0..500).map(imported).collect(), &BTreeMap::new(), NODE_BYTES_MAX);
        assert_eq!(
            before.values().flatten().cloned().collect::<Vec<_>>(),
            (0..500).map(imported).collect::<Vec<_>>()
        );
        for instances in before.values().cloned() {
            let import = Import { cluster: u128::MAX, version: u64::MAX, instances };
            assert!(import.encode().len() <= NODE_BYTES_MAX);
        }
        let stored =
            before.iter().flat_map(|(part, all)| all.iter().map(|one| (one.instance.id.clone(), *part)));
        let after = distribute((1..501).map(imported).collect(), &stored.collect(), NODE_BYTES_MAX);
        assert_eq!(after.iter().filter(|(part, instances)| before.get(part) != Some(instances)).count(), 1);
    }

    #[test]
    fn an_instance_that_fits_in_no_node_is_left_out() {
        let mut large = imported(0);
        large.instance.metadata.insert("note".into(), "x".repeat(NODE_BYTES_MAX));
        let parts = distribute(vec![large, imported(1)], &BTreeMap::new(), NODE_BYTES_MAX);
        assert_eq!(parts, BTreeMap::from([(0, vec![imported(1)])]));
    }
}
