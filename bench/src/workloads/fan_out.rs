//! Fan-out: one writer sets a node, and many watchers get the event, each on a connection of its own.
//!
//! The next set is sent once every watcher has received the previous event. Two latencies are measured, both
//! ending when the last watcher receives the event. One starts when the set is sent, and the other when the
//! set is acknowledged. If the acknowledgement arrives last, the second latency is recorded as 1 µs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Params, Recorder, Stats, TargetCluster, ensure, histogram, micros};
use crate::failure::Outcome;
use crate::targets::{Freshness, within};

/// Maximum time for one change to reach all watchers.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of concurrent connection attempts.
const MAX_CONCURRENT_CONNECTS: usize = 32;

pub(super) async fn run(cluster_info: &TargetCluster, params: &Params) -> Outcome<Vec<Stats>> {
    let path = "/bench/fan-out";
    let writer = cluster_info.connect(0).await?;
    ensure(&*writer, path).await;
    writer.set(path, &params.value()).await?;

    let delivered = Arc::new(AtomicUsize::new(0));
    // The last watcher to receive an event sends its arrival time on this channel. The writer waits for that
    // time before the next set, so events of different sets never mix.
    let (round_done, mut round_results) = mpsc::channel::<Outcome<Instant>>(1 + params.connections);
    let mut watchers = JoinSet::new();
    let watches: Vec<_> = futures_util::stream::iter(0..params.connections)
        .map(|index| async move {
            let connection = cluster_info.connect(index + 1).await?;
            // Make the member catch up with a linearizable read before adding the watch. A lagging member
            // would otherwise send an event for the initial set.
            connection.get(path, Freshness::Linearizable).await?;
            let changes = connection.watch(path).await?;
            Outcome::Ok((connection, changes))
        })
        .buffer_unordered(MAX_CONCURRENT_CONNECTS)
        .try_collect()
        .await?;
    for (connection, mut changes) in watches {
        let (delivered, round_done, count) = (delivered.clone(), round_done.clone(), params.connections);
        watchers.spawn(async move {
            while let Some(change) = changes.next().await {
                let result = match change {
                    Ok(()) if (delivered.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(count) => {
                        Ok(Instant::now())
                    }
                    Ok(()) => continue,
                    Err(error) => Err(error),
                };
                // If the channel is full or closed, the run has already failed or finished.
                let _ = round_done.try_send(result);
            }
            drop(connection);
        });
    }

    let recorder = Recorder::start(&cluster_info.pids);
    let until = recorder.started() + params.duration;
    let warm_until = recorder.started() + params.duration / 10;
    let (mut from_send, mut from_ack, mut rounds) = (histogram(), histogram(), 0_u64);
    let value = params.value();
    while Instant::now() < until {
        let sent = Instant::now();
        writer.set(path, &value).await?;
        let acknowledged_at = Instant::now();
        let last = within(DELIVERY_TIMEOUT, "the last delivery", async {
            round_results
                .recv()
                .await
                .ok_or("the event cannot be delivered: all watcher tasks have exited")?
        });
        let last = last.await.map_err(|error| {
            format!(
                "{error}; {} of {} watchers received the event",
                delivered.load(Ordering::Relaxed) % params.connections,
                params.connections
            )
        })?;
        rounds += 1;
        if sent >= warm_until {
            from_send.record(micros(last - sent))?;
            from_ack.record(micros(last.saturating_duration_since(acknowledged_at)))?;
        }
    }
    let deliveries = rounds * params.connections as u64;
    let stats = recorder.finish("fan-out, send to last", deliveries).with_times(&from_send);
    let acknowledged = Stats::named("fan-out, answer to last").with_times(&from_ack);
    watchers.shutdown().await;
    writer.close().await?;
    Ok(vec![stats, acknowledged])
}
