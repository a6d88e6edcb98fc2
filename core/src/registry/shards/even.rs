//! Even placement: each instance gets a quota of shards by its weight, and only surplus shards move.
//!
//! No plan is stored. Every instance computes one from the claims that it sees. They agree although they see
//! different moments, because carrying out any move of a plan leaves the rest of that plan unchanged.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::iter::repeat_n;

use crate::id::Zxid;

/// Returns the instance for each shard, as an index into `weights`, which must be positive. `claims` has the
/// instance and token of each shard's newest claim.
pub(super) fn place(weights: &[u32], claims: &[Option<(usize, Zxid)>]) -> Vec<usize> {
    let mut placed = vec![0; claims.len()];
    let mut owned = vec![Vec::new(); weights.len()];
    let mut free = Vec::new();
    for (shard, claim) in claims.iter().enumerate() {
        match *claim {
            Some((instance, token)) => {
                placed[shard] = instance;
                owned[instance].push((token, shard));
            }
            None => free.push(shard),
        }
    }
    let mut vacancies = Vec::new();
    for (instance, quota) in quotas(weights, claims.len()).into_iter().enumerate() {
        let shards = &mut owned[instance];
        if shards.len() > quota {
            // The newest shards go first, so that an instance gets its own back after a restart.
            shards.select_nth_unstable(quota);
            free.extend(shards[quota..].iter().map(|(_, shard)| shard));
        } else {
            vacancies.extend(repeat_n(instance, quota - shards.len()));
        }
    }
    free.sort_unstable();
    for (shard, instance) in free.into_iter().zip(vacancies) {
        placed[shard] = instance;
    }
    placed
}

/// Divides `count` shards by the D'Hondt method. Unlike rounding by the largest remainder, it never raises one
/// instance's quota because another has joined.
fn quotas(weights: &[u32], count: usize) -> Vec<usize> {
    let total: u64 = weights.iter().copied().map(u64::from).sum();
    let mut quotas: Vec<usize> =
        weights.iter().map(|weight| (count as u64 * u64::from(*weight) / total) as usize).collect();
    let priority = |instance: usize, quota: usize| {
        ((u128::from(weights[instance]) << 64) / (quota as u128 + 1), Reverse(instance))
    };
    let mut next: BinaryHeap<_> =
        quotas.iter().enumerate().map(|(instance, quota)| priority(instance, *quota)).collect();
    for _ in quotas.iter().sum()..count {
        let Some((_, Reverse(instance))) = next.pop() else { break };
        quotas[instance] += 1;
        next.push(priority(instance, quotas[instance]));
    }
    quotas
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_join_moves_only_the_newcomers_share(
            weights in prop::collection::vec(1..50u32, 2..12),
            count in 1..300usize,
        ) {
            let before = place(&weights[1..], &vec![None; count]);
            let claims: Vec<_> = before.iter().map(|instance| Some((instance + 1, Zxid(1)))).collect();
            for (old, new) in before.iter().zip(place(&weights, &claims)) {
                prop_assert!(new == 0 || new == old + 1);
            }
        }

        #[test]
        fn a_plan_is_even_and_stays_the_same_while_it_is_carried_out(
            owners in prop::collection::vec(prop::option::of((0..7usize, (0..9u64).prop_map(Zxid))), 40),
            order in Just(Vec::from_iter(0..40usize)).prop_shuffle(),
        ) {
            let mut claims = owners;
            let plan = place(&[3; 7], &claims);
            for instance in 0..7 {
                prop_assert!((5..=6).contains(&plan.iter().filter(|to| **to == instance).count()));
            }
            for shard in order {
                if claims[shard].is_none_or(|(from, _)| from != plan[shard]) {
                    claims[shard] = Some((plan[shard], Zxid(10)));
                    prop_assert_eq!(&place(&[3; 7], &claims), &plan);
                }
            }
        }
    }
}
