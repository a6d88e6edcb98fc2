//! `quorate-bench train`: runs a mixed load on an instrumented build of the server, to collect the profiles
//! for profile-guided optimisation.
//!
//! The load must exercise every hot path, because the compiler optimises for size, not speed, wherever the
//! profile shows no activity. Members are never killed, because they write their profile only on a clean
//! exit.

use std::time::Duration;

use clap::ValueEnum;

use crate::cluster::{Cluster, MEMBERS, Programs};
use crate::failure::Outcome;
use crate::followers::{Api, Followers};
use crate::progress::{progress_bar, show_step};
use crate::targets::Protocol;
use crate::workloads::{Params, TargetCluster, Workload, run_steady, tree};

/// The client protocols to exercise while profiling, as (protocol, duration of each workload).
const PROTOCOLS: [(Protocol, Duration); 3] = [
    (Protocol::Quorate, Duration::from_secs(3)),
    (Protocol::QuorateTls, Duration::from_millis(500)),
    (Protocol::QuorateZookeeper, Duration::from_secs(1)),
];
/// Number of nodes to create before a member is restarted, so that the profile covers writing and loading a
/// checkpoint.
const NODES: u64 = 100_000;
/// The size of the service discovery load, as (subscribed clients, service instances). These numbers apply to
/// the xDS run. The run over the registry API uses twice as many instances.
const FOLLOWING: (usize, usize) = (100, 200);

/// Runs the training load over each protocol.
pub async fn run() -> Outcome<()> {
    let programs = Programs::find()?;
    let bar = progress_bar(PROTOCOLS.len() as u64);
    for (protocol, duration) in bar.wrap_iter(PROTOCOLS.into_iter()) {
        let params = |workload: Workload| Params { nodes: NODES, ..Params::of(workload, duration) };
        let mut cluster = Cluster::start(protocol, &programs).await?;
        // Omit the process ids. With them, each workload would first wait until the members' CPU usage is
        // low, which training does not need.
        let cluster_info = TargetCluster { pids: Vec::new(), ..TargetCluster::of(&cluster) };
        for workload in
            Workload::value_variants().iter().filter(|one| !one.is_disruptive() && one.supports(protocol))
        {
            show_step(&bar, &format!("{workload:?} on {}", protocol.name()));
            run_steady(*workload, &cluster_info, &params(*workload)).await?;
        }
        if protocol == Protocol::Quorate {
            show_step(&bar, "large tree, service discovery and restart");
            tree::fill(&cluster, &params(Workload::Growth), 0, NODES).await?;
            let (streams, instances) = FOLLOWING;
            Followers::of_one_service(&cluster, Api::Xds, streams, instances).measure().await?;
            Followers::of_one_service(&cluster, Api::Registry, streams, 2 * instances).measure().await?;
            cluster.stop(0).await?;
            cluster.launch(0)?;
            cluster.wait_ready(0).await?;
        }
        for index in 0..MEMBERS {
            cluster.stop(index).await?;
        }
    }
    bar.finish_and_clear();
    Ok(())
}
