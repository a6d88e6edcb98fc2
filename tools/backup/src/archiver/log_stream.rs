//! The requests that the archiver sends to a single member: fetching its status, streaming its log,
//! and checking that it still has a quorum.

use std::time::Duration;

use quorate::admin::Admin;
use quorate::failover::Connection;
use quorate_core::error::ErrorKind;
use quorate_proto::v1;
use tokio::time::sleep;
use tonic::Streaming;

use crate::cluster::{read_error, respond};
use crate::{Error, Result};

/// How often `backup run` checks that the member streaming the log to it still has a quorum. A partitioned
/// member of an older release keeps the stream open, so without this check the backup would silently stall.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for the streaming member to confirm a quorum. It is longer than a leader election, so that an
/// election does not cause a failover.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a member that has just confirmed a quorum, and its status.
pub async fn current_status(cluster: &mut Admin) -> Result<(Connection, v1::StatusResponse)> {
    let mut retries = cluster.endpoints().len();
    loop {
        let (member, _) = cluster.current_member().await?;
        let mut client = cluster.member_client(&member);
        let failure = match respond(&member, cluster.timeout(), client.status(v1::StatusRequest {})).await {
            Ok(status) => return Ok((member, status)),
            // The status needs only the role `reader`, which the member's error names, but a backup needs more.
            Err(failure) if failure.is(ErrorKind::NoAuth) => {
                let detail = "a backup needs the role operator; to grant it, run: quorate role grant operator SCHEME:ID";
                return Err(Error::rejected(ErrorKind::NoAuth, detail));
            }
            Err(failure) => failure,
        };
        if !failure.is_unavailable() || retries == 0 {
            return Err(failure);
        }
        retries -= 1;
        cluster.abandon(&member);
    }
}

/// Checks periodically that the member has a quorum. Returns the failure of the first check that does not
/// succeed.
pub async fn until_stale(member: &Connection) -> Error {
    loop {
        sleep(SYNC_INTERVAL).await;
        match member.unless_stalled(SYNC_TIMEOUT, member.sync()).await {
            Some(Ok(_)) => {}
            Some(Err(status)) => return read_error(&status),
            None => return Error::unavailable("the member that streams the log cannot confirm a quorum"),
        }
    }
}

/// Receives the next part of the log stream.
///
/// # Cancel safety
/// Cancel safe: no part is lost.
pub async fn next_part(parts: &mut Streaming<v1::LogPart>) -> Result<v1::LogPart> {
    match parts.message().await {
        Ok(Some(part)) => Ok(part),
        Ok(None) => Err(Error::unavailable("the member closed the log stream")),
        Err(status) => Err(read_error(&status)),
    }
}
