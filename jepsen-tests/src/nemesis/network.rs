//! Partitions the network, and delays, drops, duplicates and reorders its frames.

use super::Needs;
use super::simple::Simple;
use crate::cluster::{Cluster, ClusterError, GUEST, Network, NetworkConditions};

pub(super) fn all() -> Vec<Simple> {
    let needs = Needs { network: true, ..Needs::default() };
    vec![
        Simple::new("partition-halves", async |cluster, random| {
            let mut ids = cluster.running();
            random.shuffle(&mut ids);
            let few = ids.split_off(ids.len() / 2 + 1);
            cut_between(cluster.network()?, &ids, &few);
            Ok(few)
        })
        .described("partition the members into two random halves")
        .needing(needs),
        Simple::new("isolate-leader", async |cluster, random| {
            let leader = cluster.leader().await?;
            let others: Vec<u64> = cluster.running().into_iter().filter(|id| *id != leader).collect();
            cut_between(cluster.network()?, &[leader], &others);
            if random.u32(..3) == 0 {
                cluster.network()?.set_clients(leader, NetworkConditions::cut());
            }
            Ok(vec![leader])
        })
        .described("partition the leader from its peers, and sometimes from the clients")
        .needing(needs),
        Simple::new("partition-ring", async |cluster, random| {
            let mut ids = cluster.running();
            random.shuffle(&mut ids);
            let cuts = cuts(ids.len());
            let network = cluster.network()?;
            for (one, other) in &cuts {
                network.set(ids[*one], ids[*other], NetworkConditions::cut());
            }
            // With fewer than three members no route is cut, so report no fault.
            Ok(if cuts.is_empty() { Vec::new() } else { ids })
        })
        .described("partition the members so that each reaches a different majority")
        .needing(needs),
        Simple::new("partition-bridge", async |cluster, random| {
            let mut ids = cluster.running();
            random.shuffle(&mut ids);
            let bridge = ids.pop().into_iter().collect();
            let other = ids.split_off(ids.len() / 2);
            cut_between(cluster.network()?, &ids, &other);
            Ok(bridge)
        })
        .described("partition the members into two halves, with one member connected to both")
        .needing(needs),
        Simple::new("partition-one-way", async |cluster, random| {
            let victim = super::any(cluster, random);
            let drops_outbound = random.bool();
            let network = cluster.network()?;
            for other in cluster.running().into_iter().filter(|id| *id != victim) {
                let (from, to) = if drops_outbound { (victim, other) } else { (other, victim) };
                network.set(from, to, NetworkConditions::cut());
            }
            Ok(vec![victim])
        })
        .described("drop all inbound or all outbound peer traffic of a random member")
        .needing(needs),
        Simple::new("partition-clients", async |cluster, random| {
            let victim = super::any(cluster, random);
            cluster.network()?.set_clients(victim, NetworkConditions::cut());
            Ok(vec![victim])
        })
        .described("partition a random member from all clients")
        .needing(needs),
        Simple::new("cut-link", async |cluster, random| {
            let (members, is_one_way) = (cluster.ids(), random.bool());
            for id in &members {
                cluster.network()?.set(GUEST, *id, NetworkConditions::cut());
                if !is_one_way {
                    cluster.network()?.set(*id, GUEST, NetworkConditions::cut());
                }
            }
            Ok(members)
        })
        .described("partition the cluster from its linked cluster")
        .needing(Needs { guest: true, ..needs }),
        Simple::new("delay", async |cluster, random| {
            let conditions = {
                let min = random.u64(5..40);
                NetworkConditions { delay_ms: (min, min + random.u64(1..80)), ..NetworkConditions::default() }
            };
            set_conditions_everywhere(cluster, conditions)
        })
        .described("delay every frame by 5 to 120 ms")
        .needing(needs),
        Simple::new("loss", async |cluster, random| {
            let conditions =
                NetworkConditions { loss_permille: random.u32(50..300), ..NetworkConditions::default() };
            set_conditions_everywhere(cluster, conditions)
        })
        .described("drop 5 to 30 % of all frames")
        .needing(needs),
        Simple::new("duplication", async |cluster, random| {
            // Proxies forward byte streams, so they cannot duplicate frames.
            if !cluster.network()?.forwards_frames() {
                return Ok(Vec::new());
            }
            let conditions = NetworkConditions {
                duplicate_permille: random.u32(300..700),
                ..NetworkConditions::default()
            };
            set_conditions_everywhere(cluster, conditions)
        })
        .described("duplicate about half of all frames")
        .needing(needs),
        Simple::new("reordering", async |cluster, random| {
            let conditions =
                NetworkConditions { reorder_permille: random.u32(100..400), ..NetworkConditions::default() };
            set_conditions_everywhere(cluster, conditions)
        })
        .described("reorder 10 to 40 % of all frames")
        .needing(needs),
    ]
}

/// Partitions two groups of members from each other, in both directions.
fn cut_between(network: &Network, one: &[u64], other: &[u64]) {
    for left in one {
        for right in other {
            network.set(*left, *right, NetworkConditions::cut());
            network.set(*right, *left, NetworkConditions::cut());
        }
    }
}

/// Applies the same network conditions to all routes between members and to clients. Returns the running
/// members.
fn set_conditions_everywhere(
    cluster: &Cluster,
    conditions: NetworkConditions,
) -> Result<Vec<u64>, ClusterError> {
    let network = cluster.network()?;
    let ids = cluster.running();
    for from in &ids {
        network.set_clients(*from, conditions);
        ids.iter().filter(|to| *to != from).for_each(|to| network.set(*from, *to, conditions));
    }
    Ok(ids)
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
