//! The gRPC client for peers that do not support [`crate::frames`]. The server side is
//! [`crate::grpc_server`].
//!
//! There is one HTTP/2 connection per address and purpose, opened lazily and reused. Snapshots have a
//! separate connection, so that they never delay a heartbeat.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use quorate_proto::quorate::peer::v1::Parcel;
use quorate_proto::quorate::peer::v1::peer_client::PeerClient;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::peer::{Inbound, Outbound, PeerError, PeerTransport, StreamKind};
use crate::security::dialer::Dialer;

/// The maximum size of a peer message, in bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// The timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval and the timeout of HTTP/2 keepalive pings.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// The traffic that a connection carries: unary calls or one kind of stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Purpose {
    Calls,
    Stream(StreamKind),
}

/// gRPC connections to peers.
#[derive(Debug, Default)]
pub struct GrpcTransport {
    dialer: Dialer,
    channels: Mutex<HashMap<(String, Purpose), Channel>>,
}

impl GrpcTransport {
    /// Creates a transport that connects through `dialer`.
    pub fn new(dialer: Dialer) -> GrpcTransport {
        GrpcTransport { dialer, channels: Mutex::default() }
    }

    fn client(&self, address: &str, purpose: Purpose) -> Result<PeerClient<Channel>, PeerError> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (address.to_owned(), purpose);
        let channel = match channels.get(&key) {
            Some(channel) => channel.clone(),
            None => {
                let endpoint = Endpoint::from_shared(format!("http://{address}"))
                    .map_err(|error| {
                        PeerError::Unreachable(format!("invalid peer address {address:?}: {error}"))
                    })?
                    .connect_timeout(CONNECT_TIMEOUT)
                    .http2_keep_alive_interval(KEEP_ALIVE)
                    .keep_alive_timeout(KEEP_ALIVE)
                    .keep_alive_while_idle(true)
                    .initial_stream_window_size(8 << 20)
                    .initial_connection_window_size(16 << 20);
                let channel = endpoint.connect_with_connector_lazy(self.dialer.clone());
                channels.insert(key, channel.clone());
                channel
            }
        };
        Ok(PeerClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }
}

impl PeerTransport for GrpcTransport {
    fn call(
        &self,
        address: &str,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let client = self.client(address, Purpose::Calls);
        Box::pin(async move {
            let mut client = client?;
            match tokio::time::timeout(timeout, client.call(Parcel { body: request })).await {
                Ok(Ok(response)) => Ok(response.into_inner().body),
                Ok(Err(status)) => Err(peer_error(&status)),
                Err(_) => Err(PeerError::Timeout(timeout)),
            }
        })
    }

    fn stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>> {
        let client = self.client(address, Purpose::Stream(kind));
        let messages = OutboundMessages(input);
        match client {
            Ok(client) => Box::pin(open_stream(client, kind, messages)),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }
}

async fn open_stream(
    mut client: PeerClient<Channel>,
    kind: StreamKind,
    messages: OutboundMessages,
) -> Result<Inbound, PeerError> {
    let response = match kind {
        StreamKind::Append => client.append(messages).await,
        StreamKind::Propose => client.propose(messages).await,
        StreamKind::Snapshot => client.snapshot(messages).await,
    };
    let inbound = response.map_err(|status| peer_error(&status))?.into_inner();
    Ok(Box::pin(inbound.map(into_body)))
}

fn into_body(parcel: Result<Parcel, Status>) -> Result<Bytes, PeerError> {
    match parcel {
        Ok(parcel) => Ok(parcel.body),
        Err(status) => Err(peer_error(&status)),
    }
}

/// A stream that wraps each outgoing message in the protobuf message `Parcel`. It is used instead of
/// `StreamExt::map`, because the compiler cannot prove that the mapped stream is `Send` when it is passed to
/// tonic.
struct OutboundMessages(Outbound);

impl Stream for OutboundMessages {
    type Item = Parcel;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Parcel>> {
        self.0.as_mut().poll_next(context).map(|body| body.map(|body| Parcel { body }))
    }
}

fn peer_error(status: &Status) -> PeerError {
    match status.code() {
        Code::FailedPrecondition | Code::InvalidArgument | Code::PermissionDenied => {
            PeerError::rejected(status.message())
        }
        _ => PeerError::Unreachable(status.to_string()),
    }
}
