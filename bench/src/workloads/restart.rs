//! Restart workload: kills a follower that holds a large tree, commits a write while it is down, and restarts
//! it. Measures the time from the spawn until the follower serves that write.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::net::TcpStream;

use super::{Params, Stats, ensure, histogram, micros, tree};
use crate::cluster::{Cluster, MEMBERS};
use crate::failure::Outcome;
use crate::targets::{Connection, Freshness, within};

/// Interval between polls of the restarted member.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout of one poll. A member may accept connections before it responds to requests.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for the restarted member to serve the latest write.
const RESTART_TIMEOUT: Duration = Duration::from_secs(180);
/// The node that is written while the follower is down.
const MARKER: &str = "/tree/marker";

pub(super) async fn run(cluster: &mut Cluster, params: &Params) -> Outcome<Vec<Stats>> {
    let last = tree::path(params.nodes.saturating_sub(1));
    let first = cluster.connect(0).await?;
    if first.get(&last, Freshness::Linearizable).await.is_err() {
        tree::fill(cluster, params, 0, params.nodes).await?;
    }
    ensure(&*first, MARKER).await;
    first.close().await?;

    let mut times = histogram();
    for kill in 0..params.kills {
        let leader = cluster.leader().await?;
        let follower = (leader + 1 + kill % (MEMBERS - 1)) % MEMBERS;
        cluster.kill(follower);
        let writer = cluster.connect(leader).await?;
        let marker = Bytes::from(kill.to_string());
        writer.set(MARKER, &marker).await?;
        writer.close().await?;
        let started = cluster.launch(follower)?;
        let served = within(RESTART_TIMEOUT, "the restarted member", async {
            loop {
                if let Ok(Some(at)) =
                    within(POLL_TIMEOUT, "the marker read", read_marker(cluster, follower, &marker)).await
                {
                    return Ok(at);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        times.record(micros(served.await? - started))?;
        cluster.wait_ready(follower).await?;
    }
    Ok(vec![Stats::named("restart of a follower").with_times(&times)])
}

/// Reads the marker node from `member`. Returns the time of the read, or `None` if the node does not yet hold
/// the value `marker`.
async fn read_marker(cluster: &Cluster, member: usize, marker: &Bytes) -> Outcome<Option<Instant>> {
    // Poll the port directly, because the client libraries would add reconnect backoff to the measurement.
    while TcpStream::connect(cluster.endpoint(member)).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let endpoint = [cluster.endpoint(member).to_owned()];
    let protocol = cluster.protocol();
    let connection: Box<dyn Connection> = if protocol.has_unary_calls() {
        protocol.connect_unary(&endpoint).await?
    } else {
        protocol.connect(&endpoint).await?
    };
    let found = connection.get(MARKER, Freshness::Local).await?;
    let at = Instant::now();
    connection.close().await?;
    Ok((found == marker).then_some(at))
}
