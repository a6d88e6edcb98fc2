//! Keeps a member down until the others have purged the log entries that it needs. It must then install a
//! snapshot under load.

use std::time::{Duration, Instant};

use quorate::Client;

use super::simple::Simple;
use crate::cluster::{Cluster, ClusterError, admin};

/// The filler writes that grow the log while a member is down, as (number of writes, bytes per write). They
/// are repeated until the other members have purged the entries that it needs.
const BALLAST: (usize, usize) = (20, 100_000);
/// The delay after a retryable write error.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long to keep writing while waiting for the log to be purged.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the nemesis that forces a member to catch up from a snapshot.
pub(super) fn nemesis() -> Simple {
    Simple::new("snapshot", async |cluster, random| {
        let victim = super::any(cluster, random);
        match kill_and_purge_log(cluster, victim).await? {
            true => Ok(vec![victim]),
            // The log was not purged, so the member would not need a snapshot. Abandon the fault.
            false if cluster.member(victim).pid().is_none() => super::abandon_fault(cluster, victim).await,
            false => Ok(Vec::new()),
        }
    })
    .described("keep a member down until the log is purged, so that it must install a snapshot")
    .healed_by(super::launch)
}

/// Kills a member and writes until the other members have purged the log entries that it needs. Returns
/// whether the entries were purged. If the member's status cannot be read, returns `false` without killing
/// it.
pub(crate) async fn kill_and_purge_log(cluster: &mut Cluster, victim: u64) -> Result<bool, ClusterError> {
    // The victim needs a snapshot once the other members have purged their logs beyond its last index.
    let had = admin::status(&cluster.member(victim).client).await;
    let Ok(had) = had.map(|status| status.last_log_index) else { return Ok(false) };
    cluster.kill(victim)?;
    let others = cluster.running().iter().map(|id| cluster.member(*id).client.clone()).collect();
    write_until_purged(others, had).await.map_err(|detail| ClusterError::Timeout {
        what: "the other members to purge their logs".into(),
        timeout: WRITE_TIMEOUT,
        detail,
    })
}

/// Writes filler data until every member in `endpoints` has purged its log beyond the log index `had`.
/// Returns `false` if that does not happen in time. This is not an error, because a leader is allowed to
/// retain the entries.
async fn write_until_purged(endpoints: Vec<String>, had: u64) -> Result<bool, String> {
    let builder = Client::builder().endpoints(endpoints.clone()).connect_timeout(WRITE_TIMEOUT);
    let client = builder.connect().await.map_err(|error| error.to_string())?;
    client.ensure_path("/ballast").await.map_err(|error| error.to_string())?;
    let started = Instant::now();
    let mut is_gone = false;
    while !is_gone && started.elapsed() < WRITE_TIMEOUT {
        for _ in 0..BALLAST.0 {
            match client.set("/ballast", vec![b'b'; BALLAST.1]).await {
                Ok(_) => {}
                // A small disk can fill up faster than checkpoints free it. Wait for the next purge.
                Err(error) if error.is_retryable() => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return Err(error.to_string()),
            }
        }
        let mut purged = u64::MAX;
        for endpoint in &endpoints {
            purged = purged.min(admin::status(endpoint).await.map_or(0, |status| status.purged_index));
        }
        is_gone = purged > had;
    }
    client.close().await.map_err(|error| error.to_string())?;
    Ok(is_gone)
}
