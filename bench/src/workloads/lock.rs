//! Lock workload: contenders acquire and release one lock as fast as possible. Each acquisition counts as an
//! operation, and its latency is the time spent waiting for the lock.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::{Params, Recorder, Stats, TargetCluster, ensure, histogram, micros, unique};
use crate::failure::{Failure, Outcome};
use crate::targets::within;

/// Timeout of one acquisition. Exceeding it means that the lock hand-over has stalled.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn run(cluster_info: &TargetCluster, params: &Params) -> Outcome<Vec<Stats>> {
    let connections = cluster_info.connect_all(params.connections).await?;
    let path = format!("/bench/locks/{}", unique());
    ensure(&*connections[0], &path).await;
    let recorder = Recorder::start(&cluster_info.pids);
    let (until, warm_until) =
        (recorder.started() + params.duration, recorder.started() + params.duration / 10);
    let mut sessions = JoinSet::new();
    for connection in connections {
        let (path, in_flight) = (path.clone(), params.in_flight);
        sessions.spawn(async move {
            let contend = async || {
                let (mut times, mut count) = (histogram(), 0_u64);
                while Instant::now() < until {
                    let requested = Instant::now();
                    let held = within(ACQUIRE_TIMEOUT, "the lock", connection.lock(&path)).await?;
                    if requested >= warm_until {
                        times.record(micros(requested.elapsed()))?;
                    }
                    held.release().await?;
                    count += 1;
                }
                Ok::<_, Failure>((times, count))
            };
            let contenders = (0..in_flight).map(|_| contend());
            let found = futures_util::future::try_join_all(contenders).await?;
            connection.close().await?;
            Ok::<_, Failure>(found)
        });
    }
    let (mut times, mut operations) = (histogram(), 0);
    while let Some(contenders) = sessions.join_next().await {
        for (own, count) in contenders?? {
            times.add(&own)?;
            operations += count;
        }
    }
    Ok(vec![recorder.finish("lock hand-over", operations).with_times(&times)])
}
