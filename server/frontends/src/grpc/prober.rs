//! Runs health checks over TCP, HTTP/1.1 and gRPC. Each check opens a new connection, and only to an address
//! that the operator allows. A host name is resolved only once per check, so it cannot resolve to a forbidden
//! address between validation and connecting.
//!
//! Name lookups run on the process-wide blocking pool and cannot be cancelled, so a check that times out
//! leaves its lookup running. Concurrent lookups are therefore limited. A check that gets no lookup permit in
//! time is skipped, and does not affect the instance's health.
//!
//! [`quorate_discovery::checks`] decides what to check and when.

use std::future::Future;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::registry::CheckKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::codegen::http::Uri;
use tonic::codegen::http::uri::InvalidUri;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use quorate_coordination::check_targets::CheckTargets;
use quorate_discovery::checks::{ProbeResult, Prober};

/// Maximum number of bytes read from an HTTP response. Only the status line is needed.
const HEAD_BYTES: usize = 1024;
/// Maximum number of lookups in flight, including those whose checks have timed out. Further checks wait.
const LOOKUPS_MAX: usize = 32;

/// A [`Prober`] that uses the real network, restricted to the allowed check targets.
#[derive(Clone, Debug)]
pub struct NetworkProber {
    targets: CheckTargets,
    lookups: Arc<Semaphore>,
    resolver: Resolver,
}

/// A blocking function that resolves `host:port` to socket addresses.
type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

impl NetworkProber {
    /// Creates a prober that connects only to addresses allowed by `targets`.
    pub fn new(targets: CheckTargets) -> NetworkProber {
        let resolver: Resolver = |address| Ok(address.to_socket_addrs()?.collect());
        NetworkProber { targets, lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)), resolver }
    }

    /// Resolves `address` (`host:port`). Returns `None` if no lookup permit became available in time.
    async fn resolve(&self, address: &str, permit_timeout: Duration) -> Option<io::Result<Vec<SocketAddr>>> {
        if let Ok(literal) = address.parse() {
            return Some(Ok(vec![literal]));
        }
        let permit = timeout(permit_timeout, self.lookups.clone().acquire_owned()).await.ok()?.ok()?;
        let (resolver, address) = (self.resolver, address.to_owned());
        // Hold the permit until the lookup returns, even if the check has timed out.
        let lookup = spawn_blocking(move || {
            let _permit = permit;
            resolver(&address)
        });
        Some(lookup.await.unwrap_or_else(|stopped| Err(io::Error::other(stopped))))
    }

    /// Filters resolved addresses to those that checks may connect to. Fails if none remains.
    fn filter_allowed(&self, found: io::Result<Vec<SocketAddr>>) -> Result<Vec<SocketAddr>, String> {
        let found = found.map_err(|error| error.to_string())?;
        let allowed: Vec<SocketAddr> =
            found.iter().copied().filter(|found| self.targets.allow(found.ip())).collect();
        match (found.first(), allowed.is_empty()) {
            (None, _) => Err("the host name resolved to no addresses".into()),
            (Some(first), true) => Err(format!("{} is not among this cluster's check_targets", first.ip())),
            _ => Ok(allowed),
        }
    }
}

impl Prober for NetworkProber {
    fn probe<'a>(
        &'a self,
        address: &'a str,
        kind: &'a CheckKind,
        limit: Duration,
    ) -> Pin<Box<dyn Future<Output = ProbeResult> + Send + 'a>> {
        Box::pin(async move {
            // Wait at most half the timeout for a lookup permit, which leaves the rest for the instance to
            // respond.
            let Some(found) = self.resolve(address, limit / 2).await else { return ProbeResult::Skipped };
            let addrs = match self.filter_allowed(found) {
                Ok(addrs) => addrs,
                Err(why) => return ProbeResult::Failed(why),
            };
            let finding = match kind {
                CheckKind::Tcp => TcpStream::connect(&addrs[..]).await.map(|_| ProbeResult::Healthy),
                CheckKind::Http { path } => http(&addrs, address, path).await,
                CheckKind::Grpc { service } => return grpc(&addrs, address, service).await,
            };
            finding.unwrap_or_else(|error| ProbeResult::Failed(error.to_string()))
        })
    }
}

async fn http(addrs: &[SocketAddr], address: &str, path: &str) -> io::Result<ProbeResult> {
    let mut stream = TcpStream::connect(addrs).await?;
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: quorate\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let (mut head, mut length) = ([0; HEAD_BYTES], 0);
    while length < HEAD_BYTES && !head[..length].contains(&b'\n') {
        match stream.read(&mut head[length..]).await? {
            0 => break,
            read => length += read,
        }
    }
    Ok(parse_status_line(&String::from_utf8_lossy(&head[..length])))
}

/// Maps an HTTP status line to a check result.
fn parse_status_line(head: &str) -> ProbeResult {
    let line = head.lines().next().unwrap_or_default();
    let mut words = line.split(' ');
    let is_http = words.next().is_some_and(|word| word.starts_with("HTTP/1."));
    match words.next().and_then(|code| code.parse::<u16>().ok()).filter(|_| is_http) {
        Some(200..=299) => ProbeResult::Healthy,
        Some(429) => ProbeResult::Degraded("HTTP 429".into()),
        Some(code) => ProbeResult::Failed(format!("HTTP {code}")),
        None => ProbeResult::Failed("not an HTTP response".into()),
    }
}

async fn grpc(addrs: &[SocketAddr], address: &str, service: &str) -> ProbeResult {
    let channel = match connect(addrs, address).await {
        Ok(channel) => channel,
        Err(why) => return ProbeResult::Failed(why),
    };
    match HealthClient::new(channel).check(HealthCheckRequest { service: service.into() }).await {
        Ok(response) => match response.into_inner().status() {
            ServingStatus::Serving => ProbeResult::Healthy,
            status => ProbeResult::Failed(status.as_str_name().into()),
        },
        Err(status) => ProbeResult::Failed(format!("{:?}: {}", status.code(), status.message())),
    }
}

/// Connects to the first address that accepts, using the registered `address` as the HTTP/2 authority.
async fn connect(addrs: &[SocketAddr], address: &str) -> Result<Channel, String> {
    let origin: Uri = format!("http://{address}").parse().map_err(|error: InvalidUri| error.to_string())?;
    let mut last = String::new();
    for addr in addrs {
        let endpoint = Endpoint::from_shared(format!("http://{addr}")).map_err(|error| error.to_string())?;
        match endpoint.origin(origin.clone()).connect().await {
            Ok(channel) => return Ok(channel),
            Err(error) => last = error.to_string(),
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use tokio::net::TcpListener;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn probes_never_connect_to_forbidden_targets() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let kinds = [
            CheckKind::Tcp,
            CheckKind::Http { path: "/".into() },
            CheckKind::Grpc { service: String::new() },
        ];
        let usual = NetworkProber::new(CheckTargets::Standard { with_loopback: false });
        for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]"] {
            for kind in &kinds {
                let finding = usual.probe(&format!("{host}:{port}"), kind, LIMIT).await;
                let ProbeResult::Failed(why) = finding else {
                    panic!("the probe of the forbidden host {host} should have been rejected")
                };
                assert!(why.ends_with("is not among this cluster's check_targets"), "{why}");
            }
        }
        let accepted = futures_util::FutureExt::now_or_never(listener.accept());
        assert!(accepted.is_none(), "a probe connected to a forbidden address");
        let allowed = NetworkProber::new(CheckTargets::parse("127.0.0.0/8").expect("valid"));
        assert_eq!(
            allowed.probe(&format!("127.0.0.1:{port}"), &CheckKind::Tcp, LIMIT).await,
            ProbeResult::Healthy
        );
    }

    #[tokio::test]
    async fn abandoned_lookups_hold_permits_and_ip_literals_need_none() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        // The fake resolver blocks until this guard is dropped.
        struct Outage;
        static IS_OUT: AtomicBool = AtomicBool::new(true);
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        impl Drop for Outage {
            fn drop(&mut self) {
                IS_OUT.store(false, Ordering::SeqCst);
            }
        }
        let outage = Outage;
        let prober = NetworkProber {
            resolver: |_| {
                STARTED.fetch_add(1, Ordering::SeqCst);
                while IS_OUT.load(Ordering::SeqCst) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                Ok(vec![([127, 0, 0, 1], 1).into()])
            },
            ..NetworkProber::new(CheckTargets::parse("127.0.0.0/8").expect("valid"))
        };
        let brief = Duration::from_millis(40);
        let named = format!("orders.example:{port}");
        let checks =
            (0..3 * LOOKUPS_MAX).map(|_| timeout(brief, prober.probe(&named, &CheckKind::Tcp, brief)));
        let findings = futures_util::future::join_all(checks).await;
        let unasked = findings.iter().filter(|finding| matches!(finding, Ok(ProbeResult::Skipped))).count();
        assert_eq!(
            unasked,
            2 * LOOKUPS_MAX,
            "only checks without a lookup permit should be skipped: {findings:?}"
        );
        // The checks have timed out, but their lookups still hold all permits.
        assert_eq!(prober.probe(&named, &CheckKind::Tcp, brief).await, ProbeResult::Skipped);
        while STARTED.load(Ordering::SeqCst) < LOOKUPS_MAX {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(STARTED.load(Ordering::SeqCst), LOOKUPS_MAX);
        assert_eq!(
            prober.probe(&format!("127.0.0.1:{port}"), &CheckKind::Tcp, LIMIT).await,
            ProbeResult::Healthy
        );
        drop(outage);
        assert_ne!(prober.probe(&named, &CheckKind::Tcp, LIMIT).await, ProbeResult::Skipped);
    }

    #[test]
    fn status_lines_map_to_check_results() {
        assert_eq!(parse_status_line("HTTP/1.1 200 OK\r\n"), ProbeResult::Healthy);
        assert_eq!(parse_status_line("HTTP/1.0 204\r\n"), ProbeResult::Healthy);
        assert_eq!(
            parse_status_line("HTTP/1.1 429 Too Many Requests\r\n"),
            ProbeResult::Degraded("HTTP 429".into())
        );
        for bad in
            ["HTTP/1.1 500 x\r\n", "HTTP/1.1 301 x", "", "SSH-2.0-x 200", "HTTP/1.1 2000 x", "HTTP/1.1"]
        {
            assert!(matches!(parse_status_line(bad), ProbeResult::Failed(_)), "{bad}");
        }
    }
}
