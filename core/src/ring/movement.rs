//! Measures how many keys a change of members moves, to plan a change and to compare algorithms.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Placement;

/// The distribution of keys over members.
#[derive(Clone, Debug, PartialEq)]
pub struct Spread {
    /// The number of keys of each member, in member order.
    pub keys: Vec<u64>,
    /// The load of the most overloaded member: its number of keys, divided by the number that its weight
    /// entitles it to. 0 if there are no keys.
    pub peak_to_mean: f64,
}

/// The key movement between two placements.
#[derive(Clone, Debug, PartialEq)]
pub struct Movement {
    /// The number of keys sampled.
    pub keys: u64,
    /// The number of keys whose owner changed.
    pub moved: u64,
    /// The number of keys that moved between two members that exist in both placements. Such moves are
    /// unnecessary unless weights changed.
    pub moved_between_stayers: u64,
    /// The number of moved keys for each pair of (old owner, new owner) ids.
    pub flows: BTreeMap<(Arc<str>, Arc<str>), u64>,
}

/// Measures how `hashes` are distributed over the members.
pub fn spread(placement: &dyn Placement, hashes: &[u64]) -> Spread {
    let members = placement.members();
    let mut keys = vec![0u64; members.len()];
    for owner in hashes.iter().filter_map(|hash| placement.owner(*hash)) {
        keys[owner] += 1;
    }
    let total_weight: f64 = members.iter().map(|member| f64::from(member.weight)).sum();
    let peaks = members.iter().zip(&keys).map(|(member, keys)| {
        let due = hashes.len() as f64 * f64::from(member.weight) / total_weight;
        if due > 0.0 { *keys as f64 / due } else { 0.0 }
    });
    let peak_to_mean = peaks.fold(0.0, f64::max);
    Spread { keys, peak_to_mean }
}

/// Measures how many of `hashes` change owner between `before` and `after`.
pub fn movement(before: &dyn Placement, after: &dyn Placement, hashes: &[u64]) -> Movement {
    let (old, new) = (before.members(), after.members());
    let stays = |id: &Arc<str>| {
        let is_in = |members: &[super::Member]| members.binary_search_by(|member| member.id.cmp(id)).is_ok();
        is_in(old) && is_in(new)
    };
    let mut movement =
        Movement { keys: hashes.len() as u64, moved: 0, moved_between_stayers: 0, flows: BTreeMap::new() };
    for hash in hashes {
        let (Some(from), Some(to)) = (before.owner(*hash), after.owner(*hash)) else { continue };
        let (from, to) = (&old[from].id, &new[to].id);
        if from != to {
            movement.moved += 1;
            movement.moved_between_stayers += u64::from(stays(from) && stays(to));
            *movement.flows.entry((from.clone(), to.clone())).or_default() += 1;
        }
    }
    movement
}
