//! Session churn workload. Each client repeatedly connects, opens a session (a lease on etcd), creates an
//! ephemeral node, and closes the session, which deletes the node.

use std::time::Instant;

use tokio::task::JoinSet;

use super::{Params, Recorder, Stats, TargetCluster, ensure, histogram, micros, unique};
use crate::failure::{Failure, Outcome};

pub(super) async fn run(cluster_info: &TargetCluster, params: &Params) -> Outcome<Vec<Stats>> {
    let root = "/bench/churn";
    let first = cluster_info.connect(0).await?;
    ensure(&*first, root).await;
    first.close().await?;
    let own = unique();
    let recorder = Recorder::start(&cluster_info.pids);
    let (until, warm_until) =
        (recorder.started() + params.duration, recorder.started() + params.duration / 10);
    let mut clients = JoinSet::new();
    for index in 0..params.connections {
        let (cluster_info, value, own) = (cluster_info.clone(), params.value(), own.clone());
        clients.spawn(async move {
            let (mut times, mut count) = (histogram(), 0_u64);
            while Instant::now() < until {
                let started = Instant::now();
                let connection = cluster_info.connect(index + count as usize).await?;
                connection.create_ephemeral(&format!("{root}/{own}-{index}-{count}"), &value).await?;
                connection.close().await?;
                if started >= warm_until {
                    times.record(micros(started.elapsed()))?;
                }
                count += 1;
            }
            Ok::<_, Failure>((times, count))
        });
    }
    let (mut times, mut operations) = (histogram(), 0);
    while let Some(client) = clients.join_next().await {
        let (own, count) = client??;
        times.add(&own)?;
        operations += count;
    }
    Ok(vec![recorder.finish("ephemeral churn", operations).with_times(&times)])
}
