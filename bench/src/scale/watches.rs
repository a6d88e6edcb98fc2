//! Measures a member's memory usage while watches are registered and after they are removed.
//!
//! The watches are sent as raw protocol frames, because a million SDK watches would make this process the
//! bottleneck.

use std::ops::Range;

use futures_util::{StreamExt, stream};
use quorate_proto::v1;
use quorate_proto::v1::session_client::SessionClient;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{Cost, MEMORY_RELEASE_DELAY, resident_kib};
use crate::cluster::Cluster;
use crate::failure::Outcome;
use crate::followers::connect;

/// Number of watches that each session registers: half of a member's limit per connection.
const WATCHES_PER_SESSION: usize = 50_000;
const WATCHES_PER_FRAME: usize = 500;
/// The session timeout to request, in milliseconds. These sessions send no heartbeats, so they use the
/// longest timeout that members grant in order to outlast the measurement.
const TIMEOUT_MS: u32 = 40_000;

/// The two halves of a session stream. The stream stays open until both are dropped.
type SessionStream = (mpsc::Sender<v1::ClientFrame>, Streaming<v1::ServerFrame>);

pub(super) async fn run(cluster: &Cluster, count: usize) -> Outcome<Vec<Cost>> {
    sleep(MEMORY_RELEASE_DELAY).await;
    let before = resident_kib(cluster);
    let mut sessions = Vec::new();
    for first in (0..count).step_by(WATCHES_PER_SESSION) {
        sessions.push(watch_all(cluster.endpoint(0), first..count.min(first + WATCHES_PER_SESSION)).await?);
    }
    sleep(MEMORY_RELEASE_DELAY).await;
    let with = resident_kib(cluster) - before;
    drop(sessions);
    sleep(MEMORY_RELEASE_DELAY).await;
    let left = resident_kib(cluster) - before;
    Ok(vec![
        Cost { what: "memory per watch", amount: with * 1024.0 / count as f64, unit: "bytes" },
        Cost { what: "memory retained after removal", amount: left / 1024.0, unit: "MiB" },
    ])
}

/// Opens a session and watches the path `/watched/N` for each N in `numbers`.
async fn watch_all(endpoint: &str, numbers: Range<usize>) -> Outcome<SessionStream> {
    let mut pending = numbers.len();
    let hello = v1::Connect { timeout_ms: TIMEOUT_MS, ..v1::Connect::default() };
    let hello = v1::ClientFrame { connect: Some(hello), ..v1::ClientFrame::default() };
    let watches = stream::iter(numbers.map(add_watch)).chunks(WATCHES_PER_FRAME);
    let watches = watches.map(|requests| v1::ClientFrame { requests, ..v1::ClientFrame::default() });
    let (requests, later) = mpsc::channel(1);
    let frames = stream::iter([hello]).chain(watches).chain(ReceiverStream::new(later));
    let mut responses = SessionClient::new(connect(endpoint).await?).open(frames).await?.into_inner();
    while pending > 0 {
        for message in responses.message().await?.ok_or("the session stream ended unexpectedly")?.messages {
            match message.message {
                Some(v1::server_message::Message::Reply(v1::Reply {
                    outcome: Some(v1::reply::Outcome::Read(_)),
                    ..
                })) => pending -= 1,
                other => return Err(format!("unexpected response to AddWatch: {other:?}").into()),
            }
        }
    }
    Ok((requests, responses))
}

fn add_watch(number: usize) -> v1::Request {
    let id = number as u64 + 1;
    let (path, kind) = (format!("/watched/{number}"), v1::WatchKind::Persistent.into());
    let watch = v1::AddWatch { id, path, kind, ..v1::AddWatch::default() };
    v1::Request {
        xid: id,
        operation: Some(v1::request::Operation::AddWatch(watch)),
        ..v1::Request::default()
    }
}
