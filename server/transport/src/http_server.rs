//! Serves HTTP/1.1 on a [`Listener`], with the timeouts that `axum::serve` lacks.

use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::map_response;
use axum::response::Response;
use axum::{Extension, Router};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tower::Layer;

use crate::listener::Listener;
use crate::permit::Timeouts;
use crate::security::socket::Socket;

/// How long a client may usually take to send its headers. The time starts when the connection opens or the
/// previous response ends, so this also closes idle connections.
pub const HEADERS_TIMEOUT: Duration = Duration::from_secs(20);
/// The handshake and idle timeouts of an HTTP connection. They close the connection if it stalls in the
/// middle of a request. The idle timeout is generous, so that it does not interrupt long polling.
const TIMEOUTS: Timeouts = Timeouts { handshake_bytes: 1, idle: Duration::from_secs(15 * 60) };
/// The maximum size of a connection's buffers, and therefore of a request's headers.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// The response to plaintext HTTP clients, such as browsers, probes and scrapers, on a port that requires
/// TLS.
const TLS_ONLY: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: 45\r\nconnection: close\r\n\r\n\
this port requires TLS: use an https:// URL.\n";

/// How the names of a response's headers are spelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderCase {
    /// As in `content-type`.
    Lower,
    /// As in `Content-Type`. Go's servers do that, and some of Consul's clients compare the bytes.
    Title,
}

/// Serves requests until the future is dropped. Handlers can extract the result of `describe` for their
/// connection as a [`ConnectInfo`].
pub async fn serve<I>(
    mut listener: Listener,
    router: Router,
    headers_timeout: Duration,
    header_case: HeaderCase,
    describe: fn(&Socket) -> I,
) where
    I: Clone + Send + Sync + 'static,
{
    let mut builder = Builder::new(TokioExecutor::new()).http1_only();
    builder
        .http1()
        .title_case_headers(header_case == HeaderCase::Title)
        .timer(TokioTimer::new())
        .header_read_timeout(headers_timeout)
        .max_buf_size(BUFFER_BYTES_MAX);
    let router = router.layer(map_response(close_if_unavailable));
    let mut connections = JoinSet::new();
    loop {
        let mut socket = tokio::select! {
            socket = listener.next() => socket,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
        };
        if let Some(permit) = &mut socket.permit {
            permit.start_timeouts(Timeouts { idle: TIMEOUTS.idle.max(headers_timeout), ..TIMEOUTS });
        }
        let service =
            TowerToHyperService::new(Extension(ConnectInfo(describe(&socket))).layer(router.clone()));
        let builder = builder.clone();
        connections.spawn(async move {
            if socket.lacks_tls {
                // The connection is rejected anyway, so a write error does not matter.
                let _ = socket.write_all(TLS_ONLY).await;
            } else if let Err(error) = builder.serve_connection(TokioIo::new(socket), service).await {
                tracing::debug!(%error, "an HTTP connection failed");
            }
        });
    }
}

/// Closes the connection after status 503. Otherwise a client behind a load balancer would keep retrying on the same
/// connection, and never reach another member.
async fn close_if_unavailable(mut response: Response) -> Response {
    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
