//! Queries members for readiness over HTTP, and for status and digests over gRPC.
//!
//! Uses the generated gRPC clients with deadlines, because the SDK is itself under test.

use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::cluster_client::ClusterClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

/// How long a member may take to respond to a request of the harness.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Sends text, such as a four-letter command, and returns all that the server sends until it disconnects.
pub async fn exchange(address: &str, request: &str) -> std::io::Result<String> {
    let exchange = async {
        let (mut stream, mut bytes) = (TcpStream::connect(address).await?, Vec::new());
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_end(&mut bytes).await?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    tokio::time::timeout(TIMEOUT, exchange).await?
}

/// Sends an HTTP GET request and returns the status code and body.
pub async fn http_get(address: &str, page: &str) -> Result<(u16, String), String> {
    let request = format!("GET {page} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let text = exchange(address, &request).await.map_err(|error| format!("{address}{page}: {error}"))?;
    let status = text.split(' ').nth(1).and_then(|word| word.parse().ok());
    let body = text.split_once("\r\n\r\n").map(|(_, body)| body.to_owned());
    status.zip(body).ok_or_else(|| format!("{address}{page}: invalid HTTP response"))
}

/// Returns the value of an integer metric, or `None` if the member does not report it.
pub async fn metric(address: &str, series: &str) -> Option<u64> {
    let (_, page) = http_get(address, "/metrics").await.ok()?;
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// Opens a gRPC channel to one member.
pub async fn channel(address: &str) -> Result<Channel, String> {
    Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| format!("{address}: {error}"))?
        .connect_timeout(TIMEOUT)
        .timeout(Duration::from_secs(30))
        .connect()
        .await
        .map_err(|error| format!("{address}: {error}"))
}

/// Fetches a member's view of the cluster status.
pub async fn status(address: &str) -> Result<v1::StatusResponse, String> {
    let request = async {
        let mut client = ClusterClient::new(channel(address).await?);
        let response = client.status(v1::StatusRequest {}).await;
        response.map(tonic::Response::into_inner).map_err(|status| format!("{address}: {status}"))
    };
    tokio::time::timeout(TIMEOUT, request)
        .await
        .map_err(|_| format!("{address}: status request timed out after {TIMEOUT:?}"))?
}

/// Fetches the state digest of every member through the member at `address`. All digests are taken at the
/// same log index, and are recomputed from the full state.
pub async fn digest(address: &str) -> Result<v1::DigestResponse, String> {
    let mut client = ClusterClient::new(channel(address).await?);
    let response = client.digest(v1::DigestRequest { verify: true }).await;
    response.map(tonic::Response::into_inner).map_err(|status| format!("{address}: {status}"))
}
