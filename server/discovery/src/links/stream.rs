//! A conversation with one member of a linked cluster, over gRPC: what it says, or why it says nothing.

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
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use tower::service_fn;

use super::record::Link;
use quorate_transport::security::link_dialer::LinkDialer;

/// A member there that says nothing for so long is left for another.
pub const SILENCE: Duration = Duration::from_secs(5);
/// A member says so much at once at most.
const MESSAGE_BYTES_MAX: usize = 72 << 20;

/// Why a conversation ended.
#[derive(Debug)]
pub enum End {
    /// Another member may answer.
    Silent(String),
    /// The link is wrong.
    Refused(String),
}

impl From<Status> for End {
    fn from(status: Status) -> End {
        match status.code() {
            Code::InvalidArgument | Code::PermissionDenied | Code::FailedPrecondition => {
                End::Refused(error_from_status(&status).detail)
            }
            Code::Unimplemented => {
                End::Refused("the cluster there runs a release that knows no links: upgrade it".into())
            }
            code => End::Silent(match status.message() {
                "" => format!("{code:?}"),
                message => message.to_owned(),
            }),
        }
    }
}

/// The responses of one `Links.Follow` call.
pub type Responses = BoxStream<'static, Result<v1::FollowResponse, End>>;

/// Calls `Links.Follow` on a member of a linked cluster: over gRPC, or in the simulator. The caller enforces the
/// timeouts.
pub trait LinkConnector: Send + Sync + fmt::Debug + 'static {
    /// Connects to `endpoint` and sends the request.
    fn follow<'a>(
        &'a self,
        endpoint: &'a str,
        link: &'a Link,
        request: v1::FollowRequest,
    ) -> BoxFuture<'a, Result<Responses, End>>;
}

impl LinkConnector for LinkDialer {
    fn follow<'a>(
        &'a self,
        endpoint: &'a str,
        link: &'a Link,
        request: v1::FollowRequest,
    ) -> BoxFuture<'a, Result<Responses, End>> {
        Box::pin(async move {
            let uri: Uri = endpoint.parse().map_err(|error| End::Refused(format!("no address: {error}")))?;
            let believed = link.believed().map_err(|error| End::Refused(error.detail))?;
            let way = self.way(&uri, believed, &link.server_name).map_err(End::Refused)?;
            // What connects does TLS itself: for tonic it is plain text.
            let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
            let endpoint = Endpoint::from_shared(format!("http://{authority}"));
            let endpoint = endpoint.map_err(|error| End::Refused(error.to_string()))?;
            let connector = service_fn(move |_: Uri| {
                let way = way.clone();
                async move { way.connect().await.map(TokioIo::new) }
            });
            let channel = endpoint.connect_with_connector(connector).await;
            let channel = channel.map_err(|error| End::Silent(cause(&error)))?;
            let mut client = LinksClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let responses = client.follow(request).await?.into_inner();
            Ok(responses.map_err(End::from).boxed())
        })
    }
}

/// See the file's comment.
pub struct Conversation(Responses);

impl Conversation {
    /// Asks a member there to tell what it exports.
    ///
    /// # Errors
    /// Why it does not.
    pub async fn open(
        connector: &dyn LinkConnector,
        endpoint: &str,
        link: &Link,
        request: v1::FollowRequest,
    ) -> Result<Conversation, End> {
        let responses = timeout(SILENCE, connector.follow(endpoint, link, request)).await;
        Ok(Conversation(responses.map_err(|_| End::Silent("no connection".into()))??))
    }

    /// What it says next.
    ///
    /// # Errors
    /// Why it says nothing.
    pub async fn next(&mut self) -> Result<v1::FollowResponse, End> {
        let message = timeout(SILENCE, self.0.next()).await;
        let message = message.map_err(|_| End::Silent("no answer".into()))?;
        message.ok_or_else(|| End::Silent("it stops".into()))?
    }
}

/// The innermost error: those around it only say that there is one.
fn cause(error: &dyn Error) -> String {
    let mut inner = error;
    while let Some(source) = inner.source() {
        inner = source;
    }
    inner.to_string()
}
