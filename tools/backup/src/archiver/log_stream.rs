//! The requests that the archiver sends to a single member: fetching its status, and streaming its log.
//!
//! The stream needs no check of its own. A stale member ends it, and a frozen one fails the connection's keepalive.

use quorate::admin::Admin;
use quorate::failover::Connection;
use quorate_core::error::ErrorKind;
use quorate_proto::v1;
use tonic::Streaming;

use crate::cluster::{read_error, respond};
use crate::{Error, Result};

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
