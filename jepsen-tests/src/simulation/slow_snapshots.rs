//! Makes snapshots take time to build and to store, although the simulated disk does both at once.
//!
//! The sender's transport waits before it opens a snapshot's stream, and again before it ends it. As with large data,
//! no bytes move in those times, and a change of leader discards the work.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use quorate_transport::frames::client::FrameTransport;
use quorate_transport::peer::{Inbound, Outbound, PeerError, PeerTransport, StreamKind, StreamProgress};
use tokio::time::sleep;

use super::network::Network;
use super::socket::Sockets;

/// The time that each snapshot takes besides its transfer.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotTimes {
    /// Before its first byte.
    pub build: Duration,
    /// After its last byte.
    pub store: Duration,
}

/// A member's real transport, with the network's [`SnapshotTimes`].
#[derive(Debug)]
pub(super) struct SlowSnapshots {
    network: Network,
    frames: FrameTransport,
}

impl SlowSnapshots {
    pub fn new(sockets: Sockets) -> SlowSnapshots {
        SlowSnapshots { network: sockets.network.clone(), frames: FrameTransport::new(sockets) }
    }
}

impl PeerTransport for SlowSnapshots {
    fn call(
        &self,
        address: &str,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        self.frames.call(address, request, limit)
    }

    fn progress(&self, address: &str, kind: StreamKind) -> StreamProgress {
        self.frames.progress(address, kind)
    }

    fn stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>> {
        let Some(times) = self.network.snapshot_times().filter(|_| kind == StreamKind::Snapshot) else {
            return self.frames.stream(address, kind, input, limit);
        };
        let storing = stream::unfold((), move |()| async move {
            sleep(times.store).await;
            None
        });
        let opening = self.frames.stream(address, kind, Box::pin(input.chain(storing)), limit);
        Box::pin(async move {
            sleep(times.build).await;
            opening.await
        })
    }
}
