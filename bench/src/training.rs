//! `quorate-bench train`: work of every kind for members that count how often each part of their code runs.
//!
//! The compiler makes code that never ran small instead of fast, so what must be fast belongs here. A member writes its
//! counts when it ends by itself, so none is killed.

use std::time::Duration;

use clap::ValueEnum;

use crate::cluster::{Cluster, MEMBERS, Programs};
use crate::compare::progress_bar;
use crate::failure::Outcome;
use crate::followers::{Api, Followers};
use crate::targets::Protocol;
use crate::workloads::{Shape, Subject, Workload, run_steady, tree};

/// Each protocol, and how long each workload runs over it.
const PROTOCOLS: [(Protocol, Duration); 3] = [
    (Protocol::Quorate, Duration::from_secs(3)),
    (Protocol::QuorateTls, Duration::from_millis(500)),
    (Protocol::QuorateZookeeper, Duration::from_secs(1)),
];
/// Nodes that members write to a checkpoint, and load again.
const NODES: u64 = 100_000;
/// Clients that follow a service, and its instances.
const FOLLOWING: (usize, usize) = (100, 200);

/// Runs all of it.
pub async fn run() -> Outcome<()> {
    let programs = Programs::find()?;
    let bar = progress_bar(PROTOCOLS.len() as u64);
    for (protocol, duration) in bar.wrap_iter(PROTOCOLS.into_iter()) {
        let shape = |workload: Workload| {
            let (connections, in_flight) = workload.shape();
            Shape { connections, in_flight, value_bytes: 100, duration, nodes: NODES, kills: 0 }
        };
        let mut cluster = Cluster::start(protocol, &programs).await?;
        // Without process ids, no workload waits for the members to come to rest.
        let subject = Subject { pids: Vec::new(), ..Subject::of(&cluster) };
        for workload in Workload::value_variants().iter().filter(|one| !one.is_hard() && one.suits(protocol))
        {
            bar.set_message(format!("{workload:?} on {}", protocol.name()));
            run_steady(*workload, &subject, &shape(*workload)).await?;
        }
        if protocol == Protocol::Quorate {
            bar.set_message("a tree, services, a restart");
            tree::fill(&cluster, &shape(Workload::Growth), 0, NODES).await?;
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
