//! The gRPC stream of exports from one member of a linked cluster, and the errors that end it.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http::Uri;
use http_body::Frame;
use hyper_util::rt::TokioIo;
use quorate_core::text::human::root_cause;
use quorate_proto::convert::error_from_status;
use quorate_proto::v1;
use quorate_proto::v1::links_client::LinksClient;
use quorate_transport::security::link_dialer::LinkDialer;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use tower::{ServiceExt, service_fn};

use super::record::Link;

/// If a remote member sends nothing for this long, the next endpoint is tried. Slow links get more time.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The upper bound of the timeout on a slow link.
const RESPONSE_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The flow control window, and so the bytes that a new update can have ahead of it: a second at 1 Mbit/s.
const WINDOW_BYTES: u32 = 128 << 10;
/// Maximum size of one response message, in bytes.
const MESSAGE_BYTES_MAX: usize = 72 << 20;

/// The reason why a stream ended.
#[derive(Debug)]
pub enum StreamError {
    /// The remote member is unreachable or unavailable. Another member may respond.
    Unreachable(String),
    /// The remote member made no progress in time.
    TimedOut,
    /// The link is misconfigured, or one of the clusters rejected it.
    Rejected(String),
}

impl From<Status> for StreamError {
    fn from(status: Status) -> StreamError {
        if let Some(rejected) = tls_rejection(&status) {
            return rejected;
        }
        match status.code() {
            Code::InvalidArgument | Code::PermissionDenied | Code::FailedPrecondition => {
                StreamError::Rejected(error_from_status(&status).detail)
            }
            Code::Unimplemented => StreamError::Rejected(
                "the linked cluster runs a release that does not support links: upgrade it".into(),
            ),
            code => StreamError::Unreachable(match status.message() {
                "" => format!("{code:?}"),
                message => message.to_owned(),
            }),
        }
    }
}

/// Converts the error from writing imported data to the local log into a stream error.
pub(super) fn write_error(error: quorate_core::error::Error) -> StreamError {
    match error.kind.is_retryable() {
        true => StreamError::Unreachable(format!("failed to write imported data: {error}")),
        false => StreamError::Rejected(format!("this cluster rejected the imported data: {error}")),
    }
}

/// When a stream last made progress, and how long it may go without. Clones share that state.
#[derive(Clone, Debug)]
pub struct Progress(watch::Sender<(Instant, Duration)>);

impl Progress {
    /// Records progress. The timeout stays at least twice as long as recent pauses, and otherwise shrinks.
    pub fn record(&self) {
        self.0.send_modify(|(last, timeout)| {
            let pause = std::mem::replace(last, Instant::now()).elapsed();
            *timeout = timeout
                .saturating_sub(pause / 2)
                .max(2 * pause)
                .clamp(RESPONSE_TIMEOUT, RESPONSE_TIMEOUT_MAX);
        });
    }

    /// Waits for `work` for as long as there is progress.
    async fn wait<T>(&self, mut work: impl Future<Output = T> + Unpin) -> Result<T, StreamError> {
        loop {
            let (last, timeout) = *self.0.borrow();
            match timeout_at(last + timeout, &mut work).await {
                Ok(result) => {
                    self.record();
                    return Ok(result);
                }
                Err(_) if self.0.borrow().0 == last => return Err(StreamError::TimedOut),
                Err(_) => {}
            }
        }
    }
}

/// A response body whose frames count as progress. Pings do not, since a stuck member or a proxy sends them too.
struct ObservedBody(Body, Progress);

impl http_body::Body for ObservedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.0).poll_frame(context).map(|frame| frame.inspect(|_| self.1.record()))
    }
}

/// The responses of one `Links.Follow` call.
pub type Responses = BoxStream<'static, Result<v1::FollowResponse, StreamError>>;

/// Opens a stream of exported data from a member of a linked cluster, by calling its `Links.Follow` method.
/// The real implementation uses gRPC, and the simulation tests provide their own. Implementations need no
/// timeouts, because the caller enforces them.
pub trait LinkConnector: Send + Sync + fmt::Debug + 'static {
    /// Connects to `endpoint` and sends the request. Reports to `progress` whenever a part of a response arrives.
    fn follow<'a>(
        &'a self,
        endpoint: &'a str,
        link: &'a Link,
        request: v1::FollowRequest,
        progress: Progress,
    ) -> BoxFuture<'a, Result<Responses, StreamError>>;
}

impl LinkConnector for LinkDialer {
    fn follow<'a>(
        &'a self,
        endpoint: &'a str,
        link: &'a Link,
        request: v1::FollowRequest,
        progress: Progress,
    ) -> BoxFuture<'a, Result<Responses, StreamError>> {
        Box::pin(async move {
            let uri: Uri = endpoint
                .parse()
                .map_err(|error| StreamError::Rejected(format!("invalid endpoint: {error}")))?;
            let target = self
                .target(&link.name, &uri, link.trusted_cas(), &link.server_name)
                .map_err(StreamError::Rejected)?;
            // The dialer performs the TLS handshake itself, so tonic is given a plain-text URL.
            let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
            let endpoint = Endpoint::from_shared(format!("http://{authority}"));
            let endpoint = endpoint.map_err(|error| StreamError::Rejected(error.to_string()))?;
            let connector = service_fn(move |_: Uri| {
                let target = target.clone();
                async move { target.connect().await.map(TokioIo::new) }
            });
            let channel =
                endpoint.initial_stream_window_size(WINDOW_BYTES).connect_with_connector(connector).await;
            let channel = channel.map_err(|error| {
                tls_rejection(&error).unwrap_or_else(|| StreamError::Unreachable(root_cause(&error)))
            })?;
            progress.record();
            let channel = channel.map_response(move |response: http::Response<Body>| {
                response.map(|body| ObservedBody(body, progress))
            });
            // A member compresses its responses only if the request is compressed.
            let mut client = LinksClient::new(channel)
                .send_compressed(CompressionEncoding::Zstd)
                .accept_compressed(CompressionEncoding::Zstd)
                .max_decoding_message_size(MESSAGE_BYTES_MAX);
            let responses = client.follow(request).await?.into_inner();
            Ok(responses.map_err(StreamError::from).boxed())
        })
    }
}

/// An open `Links.Follow` stream, which ends when it stops making progress.
pub struct ImportStream(Responses, Progress);

impl ImportStream {
    /// Connects to `endpoint` and requests the linked cluster's exports. `timeout` is the initial time that the
    /// stream may go without progress.
    ///
    /// # Errors
    /// The connection failed or timed out, or the request was rejected.
    pub async fn open(
        connector: &dyn LinkConnector,
        endpoint: &str,
        link: &Link,
        request: v1::FollowRequest,
        timeout: Duration,
    ) -> Result<ImportStream, StreamError> {
        let progress = Progress(watch::Sender::new((Instant::now(), timeout)));
        let responses = progress.wait(connector.follow(endpoint, link, request, progress.clone())).await??;
        Ok(ImportStream(responses, progress))
    }

    /// Waits for the next message. Cancel safe.
    ///
    /// # Errors
    /// The stream failed, timed out or was closed.
    pub async fn next(&mut self) -> Result<v1::FollowResponse, StreamError> {
        let message = self.1.wait(self.0.next()).await?;
        message.ok_or_else(|| StreamError::Unreachable("the remote member closed the stream".into()))?
    }
}

/// Returns a `Rejected` error if `error` shows that the linked cluster aborted the TLS handshake. The error's
/// text is matched, because the HTTP/2 library does not preserve the typed TLS error.
fn tls_rejection(error: &dyn Error) -> Option<StreamError> {
    let cause = root_cause(error);
    let (_, alert) = cause.split_once("received fatal alert: ")?;
    Some(StreamError::Rejected(format!(
        "the linked cluster rejected this member's certificate ({alert}): check its tls_link_cas and tls_crl"
    )))
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_when_progress_stops_and_only_then() {
        let progress = Progress(watch::Sender::new((Instant::now(), RESPONSE_TIMEOUT)));
        let transfer = Box::pin(async {
            for pause in [4, 4, 7, 12, 12, 12] {
                sleep(Duration::from_secs(pause)).await;
                progress.record();
            }
        });
        assert!(progress.wait(transfer).await.is_ok());
        assert!(matches!(progress.wait(std::future::pending::<()>()).await, Err(StreamError::TimedOut)));
    }
}
