//! Finds the moment at which a restarted member serves a write that it has missed.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::v1::GetRequest;
use quorate_proto::v1::consistency::Level;
use quorate_proto::v1::znodes_client::ZnodesClient;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::ensure;
use crate::failure::Outcome;
use crate::targets::{Freshness, Protocol, Target};

const MARKER: &str = "/bench/marker";
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout of one poll. A member may accept connections before it responds to requests.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes a value to the marker node.
pub async fn mark(target: &Target, value: String) -> Outcome<()> {
    let session = target.connect(0).await?;
    ensure(&*session, MARKER).await;
    session.set(MARKER, &value.into()).await?;
    session.close().await
}

/// Waits until the first member has this value in its own state.
pub async fn await_mark(target: &Target, value: &str) {
    while !matches!(timeout(POLL_TIMEOUT, read_marker(target)).await, Ok(Ok(found)) if found == value) {
        sleep(POLL_INTERVAL).await;
    }
}

async fn read_marker(target: &Target) -> Outcome<Bytes> {
    // Try the port first, because the client libraries would add their backoff to the measurement.
    TcpStream::connect(&target.endpoints[0]).await?;
    if target.protocol != Protocol::Quorate {
        let session = target.connect(0).await?;
        return session.get(MARKER, Freshness::Local).await;
    }
    // As in etcd, a read needs no session.
    let mut request = GetRequest { path: MARKER.to_owned(), ..GetRequest::default() };
    request.consistency.get_or_insert_default().level = Level::Session.into();
    let response = ZnodesClient::new(target.channel(0).await?).get(request).await?;
    Ok(response.into_inner().data.unwrap_or_default())
}
