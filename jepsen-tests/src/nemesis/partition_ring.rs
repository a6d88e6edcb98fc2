//! Arranges the members in a ring in which each can reach only enough neighbours to form a majority. No two
//! members see the same majority. With three members, one link is cut.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError, NetworkConditions};

/// The nemesis that partitions the network so that each member can reach a different majority.
#[derive(Clone, Copy, Debug)]
pub struct PartitionRing;

impl Nemesis for PartitionRing {
    fn name(&self) -> &'static str {
        "partition-ring"
    }

    fn about(&self) -> &'static str {
        "partition the members so that each reaches a different majority"
    }

    fn needs(&self) -> Needs {
        Needs { network: true, ..Needs::default() }
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let mut ids = cluster.running();
            random.shuffle(&mut ids);
            let cuts = cuts(ids.len());
            let network = cluster.network()?;
            for (one, other) in &cuts {
                network.set(ids[*one], ids[*other], NetworkConditions::cut());
            }
            // With fewer than three members no route is cut, so report no fault.
            Ok(if cuts.is_empty() { Vec::new() } else { ids })
        }
        .boxed_local()
    }
}

/// Returns the network routes to cut in a ring of `count` members. Each route is a (from, to) pair of
/// positions in the ring, and both directions are listed.
fn cuts(count: usize) -> Vec<(usize, usize)> {
    // The number of neighbours on each side that a member needs to form a majority.
    let neighbours = (count / 2).div_ceil(2);
    let is_cut = |(one, other): &(usize, usize)| {
        let apart = one.abs_diff(*other);
        apart.min(count - apart) > neighbours || count == 3 && one + other == 1
    };
    (0..count).flat_map(|one| (0..count).map(move |other| (one, other))).filter(is_cut).collect()
}

#[cfg(test)]
mod tests {
    use super::cuts;

    #[test]
    fn some_pair_is_cut_and_every_member_still_reaches_a_majority() {
        for count in 3..=9 {
            let cuts = cuts(count);
            assert!(!cuts.is_empty(), "no route is cut with {count} members");
            for one in 0..count {
                let lost = cuts.iter().filter(|(from, _)| *from == one).count();
                assert!(count - lost > count / 2, "member {one} of {count} reaches {}", count - lost);
                let deaf = cuts.iter().filter(|(_, to)| *to == one).count();
                assert_eq!(lost, deaf, "cuts of member {one} of {count} must be symmetric");
            }
        }
    }

    #[test]
    fn two_members_are_no_ring() {
        assert!(cuts(1).is_empty() && cuts(2).is_empty());
    }
}
