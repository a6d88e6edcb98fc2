//! Implements `reply_before_commit`, a bug that is injected on purpose to check that the simulation detects
//! it. The transport forges a follower's acknowledgement as soon as the leader sends it log entries.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use quorate_consensus::peers::messages::{decode, encode};
use quorate_storage::types::TypeConfig;
use quorate_transport::peer::{Inbound, Outbound, PeerError, PeerTransport, StreamKind, StreamProgress};

/// Wraps a member's transport, and replaces the responses on its append streams with forged ones.
#[derive(Debug)]
pub struct EarlyAcks(pub Arc<dyn PeerTransport>);

impl PeerTransport for EarlyAcks {
    fn call(
        &self,
        address: &str,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        self.0.call(address, request, timeout)
    }

    fn stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>> {
        if kind != StreamKind::Append {
            return self.0.stream(address, kind, input, timeout);
        }
        let (sender, mut acks) = tokio::sync::mpsc::channel(1 << 12);
        let input = input.inspect(move |bytes| {
            if let Ok((envelope, request)) = decode::<AppendEntriesRequest<TypeConfig>>(bytes) {
                let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
                let _ = sender.try_send(encode::<StreamAppendResult<TypeConfig>>(&envelope, &Ok(last)));
            }
        });
        let opening = self.0.stream(address, kind, Box::pin(input), timeout);
        Box::pin(async move {
            let mut real = opening.await?;
            let forged: Inbound = Box::pin(futures_util::stream::poll_fn(move |context| {
                if let Poll::Ready(None | Some(Err(_))) = real.poll_next_unpin(context) {
                    return Poll::Ready(None);
                }
                acks.poll_recv(context).map(|ack| ack.map(Ok))
            }));
            Ok(forged)
        })
    }

    fn progress(&self, address: &str, kind: StreamKind) -> StreamProgress {
        self.0.progress(address, kind)
    }
}
