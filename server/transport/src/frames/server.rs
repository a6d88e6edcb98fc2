//! The accepting side of the [frame protocol](super). A [`PeerHandler`](crate::peer::PeerHandler) handles the
//! requests.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::codec::Framed;

use super::stream::{Options, split};
use super::{ByteStream, Codec, Frame, OPENING_BYTES, Purpose};
use crate::peer::PeerSwitch;
use crate::peer::StreamKind;

/// How long a new connection may take to send the protocol's opening bytes.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without a call for this long is closed. The dialing side discards idle connections after half
/// this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The accepting side fails a stream when nothing arrives for this long.
///
/// This is longer than the dialing side's timeout, because most data flows towards the accepting side, so
/// that direction is the first to become congested. The dialing side must notice failures sooner, because it
/// is the one that reconnects.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a peer connection until it ends. If the connection does not use the frame protocol, returns the
/// socket and the bytes already read, so that the caller can try another protocol.
pub async fn serve_connection<S: ByteStream>(
    mut socket: S,
    switch: &PeerSwitch,
) -> Option<(S, [u8; OPENING_BYTES])> {
    let mut opening = [0; OPENING_BYTES];
    timeout(HANDSHAKE_TIMEOUT, socket.read_exact(&mut opening)).await.ok()?.ok()?;
    let Some(purpose) = Purpose::of(opening) else { return Some((socket, opening)) };
    let served = async {
        socket.write_all(&opening).await?;
        match purpose {
            Purpose::Calls => serve_calls(Framed::new(socket, Codec::new()), switch).await,
            Purpose::Stream(kind) => serve_stream(socket, kind, switch).await,
        }
    };
    if let Err(error) = served.await {
        tracing::debug!(%error, ?purpose, "a peer connection failed");
    }
    None
}

async fn serve_calls(mut calls: Framed<impl ByteStream, Codec>, switch: &PeerSwitch) -> io::Result<()> {
    loop {
        let request = match timeout(IDLE_TIMEOUT, calls.next()).await {
            Ok(Some(Ok(Frame::Message(request)))) => request,
            Ok(Some(Err(error))) => return Err(error),
            Ok(_) | Err(_) => return Ok(()),
        };
        let response = async {
            match switch.published(&request) {
                Some(response) => Ok(response),
                None => switch.current()?.call(request).await,
            }
        };
        let response = tokio::select! {
            biased;
            response = response => response,
            // The caller sends nothing while it waits for a response. Anything that arrives now, including
            // the end of the connection, means that the caller has abandoned the call.
            _ = calls.next() => return Ok(()),
        };
        calls.send(response.into()).await?;
    }
}

async fn serve_stream(socket: impl ByteStream, kind: StreamKind, switch: &PeerSwitch) -> io::Result<()> {
    let handler = match switch.current() {
        Ok(handler) => handler,
        Err(error) => return Framed::new(socket, Codec::new()).send(Frame::Failed(error)).await,
    };
    let notified = handler.clone();
    let on_partial_message = Box::new(move || notified.message_arriving(kind));
    let (requests, mut sender) =
        split(socket, Options { timeout: STREAM_TIMEOUT, counters: Arc::default(), on_partial_message });
    if kind == StreamKind::Snapshot {
        sender.acknowledge_promptly();
    }
    // Send an empty first response, which signals to the dialing side that the stream is accepted.
    let responses = stream::iter([Ok(Bytes::new())]).chain(handler.stream(kind, Box::pin(requests)));
    sender.send_all(responses.map(Frame::from)).await
}
