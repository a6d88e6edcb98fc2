//! Writes while the runner kills the leader, and finds the moment at which the cluster accepts writes again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{interval, sleep, timeout};

use super::{Load, VALUE, ensure};
use crate::failure::Outcome;
use crate::targets::Connection;

const PATH: &str = "/bench/failover";
const WRITES_PER_SESSION: usize = 8;
/// Interval between probe writes, which is the resolution of the measured outage.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// Time after which a write of the load is abandoned.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens sessions that know all members, and keeps writes in flight on each.
pub async fn start(load: &mut Load, sessions: usize) -> Outcome<()> {
    for index in 0..sessions {
        let session: Arc<dyn Connection> = load.target.connect_to_any(index).await?.into();
        ensure(&*session, PATH).await;
        for _ in 0..WRITES_PER_SESSION {
            load.tasks.push(Box::pin(keep_writing(session.clone())));
        }
        load.writers.push(session);
    }
    Ok(())
}

/// Returns once a write that was sent after this call is acknowledged. Probes do not wait for one another, because
/// earlier ones may be stuck with the former leader.
pub async fn await_write(load: &Load) {
    let mut probes = FuturesUnordered::new();
    let mut ticks = interval(PROBE_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => probes.extend(load.writers.iter().map(|session| session.set(PATH, &VALUE))),
            Some(response) = probes.next() => {
                if response.is_ok() {
                    return;
                }
            }
        }
    }
}

async fn keep_writing(session: Arc<dyn Connection>) -> Outcome<()> {
    loop {
        // Writes fail while there is no leader.
        if !matches!(timeout(WRITE_TIMEOUT, session.set(PATH, &VALUE)).await, Ok(Ok(()))) {
            sleep(PROBE_INTERVAL).await;
        }
    }
}
