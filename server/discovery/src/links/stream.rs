//! The gRPC stream of exports from one member of a linked cluster, and the errors that end it.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http::Uri;
use hyper_util::rt::TokioIo;
use quorate_proto::convert::error_from_status;
use quorate_proto::v1;
use quorate_proto::v1::links_client::LinksClient;
use quorate_transport::security::link_dialer::LinkDialer;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use tower::service_fn;

use super::record::Link;

/// If a remote member sends nothing for this long, the next endpoint is tried.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of one response message, in bytes.
const MESSAGE_BYTES_MAX: usize = 72 << 20;

/// The reason why a stream ended.
#[derive(Debug)]
pub enum StreamError {
    /// The remote member is unreachable or unavailable. Another member may respond.
    Unreachable(String),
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

/// The responses of one `Links.Follow` call.
pub type Responses = BoxStream<'static, Result<v1::FollowResponse, StreamError>>;

/// Opens a stream of exported data from a member of a linked cluster, by calling its `Links.Follow` method.
/// The real implementation uses gRPC, and the simulation tests provide their own. Implementations need no
/// timeouts, because the caller enforces them.
pub trait LinkConnector: Send + Sync + fmt::Debug + 'static {
    /// Connects to `endpoint` and sends the request.
    fn follow<'a>(
        &'a self,
        endpoint: &'a str,
        link: &'a Link,
        request: v1::FollowRequest,
    ) -> BoxFuture<'a, Result<Responses, StreamError>>;
}

impl LinkConnector for LinkDialer {
    fn follow<'a>(
        &'a self,
        endpoint: &'a str,
        link: &'a Link,
        request: v1::FollowRequest,
    ) -> BoxFuture<'a, Result<Responses, StreamError>> {
        Box::pin(async move {
            let uri: Uri = endpoint
                .parse()
                .map_err(|error| StreamError::Rejected(format!("invalid endpoint: {error}")))?;
            let trusted_cas = link.trusted_cas().map_err(|error| StreamError::Rejected(error.detail))?;
            let target = self
                .target(&link.name, &uri, trusted_cas, &link.server_name)
                .map_err(StreamError::Rejected)?;
            // The dialer performs the TLS handshake itself, so tonic is given a plain-text URL.
            let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
            let endpoint = Endpoint::from_shared(format!("http://{authority}"));
            let endpoint = endpoint.map_err(|error| StreamError::Rejected(error.to_string()))?;
            let connector = service_fn(move |_: Uri| {
                let target = target.clone();
                async move { target.connect().await.map(TokioIo::new) }
            });
            let channel = endpoint.connect_with_connector(connector).await;
            let channel = channel.map_err(|error| {
                tls_rejection(&error).unwrap_or_else(|| StreamError::Unreachable(cause(&error)))
            })?;
            let mut client = LinksClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let responses = client.follow(request).await?.into_inner();
            Ok(responses.map_err(StreamError::from).boxed())
        })
    }
}

/// An open `Links.Follow` stream, with a timeout on each message.
pub struct ImportStream(Responses);

impl ImportStream {
    /// Connects to `endpoint` and requests the linked cluster's exports.
    ///
    /// # Errors
    /// The connection failed or timed out, or the request was rejected.
    pub async fn open(
        connector: &dyn LinkConnector,
        endpoint: &str,
        link: &Link,
        request: v1::FollowRequest,
    ) -> Result<ImportStream, StreamError> {
        let responses = timeout(RESPONSE_TIMEOUT, connector.follow(endpoint, link, request)).await;
        Ok(ImportStream(responses.map_err(|_| StreamError::Unreachable("connection timed out".into()))??))
    }

    /// Waits for the next message.
    ///
    /// # Errors
    /// The stream failed, timed out or was closed.
    pub async fn next(&mut self) -> Result<v1::FollowResponse, StreamError> {
        let message = timeout(RESPONSE_TIMEOUT, self.0.next()).await;
        let message =
            message.map_err(|_| StreamError::Unreachable("timed out waiting for a response".into()))?;
        message.ok_or_else(|| StreamError::Unreachable("the remote member closed the stream".into()))?
    }
}

/// Returns a `Rejected` error if `error` shows that the linked cluster aborted the TLS handshake. The error's
/// text is matched, because the HTTP/2 library does not preserve the typed TLS error.
fn tls_rejection(error: &dyn Error) -> Option<StreamError> {
    let cause = cause(error);
    let (_, alert) = cause.split_once("received fatal alert: ")?;
    Some(StreamError::Rejected(format!(
        "the linked cluster rejected this member's certificate ({alert}): check its tls_link_cas and tls_crl"
    )))
}

/// Returns the message of the root cause, because the wrapping errors add no information.
fn cause(error: &dyn Error) -> String {
    let mut inner = error;
    while let Some(source) = inner.source() {
        inner = source;
    }
    inner.to_string()
}
