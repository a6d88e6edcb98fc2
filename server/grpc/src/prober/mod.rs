//! Runs health checks over TCP, HTTP/1.1 and gRPC, with or without TLS. Each check opens a new connection, and only to an address
//! that the operator allows. A host name is resolved only once per check, so it cannot resolve to a forbidden
//! address between validation and connecting.
//!
//! Name lookups run on the process-wide blocking pool and cannot be cancelled, so a check that times out
//! leaves its lookup running. Concurrent lookups are therefore limited. A check that gets no lookup permit in
//! time is skipped, and does not affect the instance's health.
//!
//! [`quorate_discovery::checks`] decides what to check and when.

mod certificate;
mod http;
mod reloaded;
mod tls;

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use quorate_coordination::check_targets::CheckTargets;
use quorate_core::registry::{HealthCheck, Probe, ProbeTls};
use quorate_core::text::HostPort;
use quorate_discovery::checks::{ProbeResult, Prober};
use quorate_runtime::open_files;
use quorate_transport::connect::connect_any;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::transport::{Endpoint, Uri};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

pub use self::certificate::CheckCertificateFiles;
use self::tls::TlsDialer;
pub use self::tls::read_cas;

/// Maximum number of lookups in flight, including those whose checks have timed out. Further checks wait.
const LOOKUPS_MAX: usize = 32;

/// A [`Prober`] that uses the real network, restricted to the allowed check targets.
#[derive(Clone, Debug)]
pub struct NetworkProber {
    targets: CheckTargets,
    lookups: Arc<Semaphore>,
    resolver: Resolver,
    tls: Arc<TlsDialer>,
}

/// A blocking function that resolves `host:port` to socket addresses.
type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

impl NetworkProber {
    /// Creates a prober that connects only to addresses allowed by `targets`.
    pub fn new(targets: CheckTargets) -> NetworkProber {
        let resolver: Resolver = |address| Ok(address.to_socket_addrs()?.collect());
        NetworkProber {
            targets,
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            resolver,
            tls: Arc::default(),
        }
    }

    /// Makes checks present `certificate` to instances that ask for one, and trust the CAs in the file `ca`.
    pub fn with_tls_files(
        self,
        certificate: Option<CheckCertificateFiles>,
        ca: Option<PathBuf>,
    ) -> NetworkProber {
        NetworkProber { tls: Arc::new(TlsDialer::new(certificate, ca)), ..self }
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
    fn probe<'a>(&'a self, address: &'a str, check: &'a HealthCheck) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move {
            // Wait at most half the timeout for a lookup permit, which leaves the rest for the instance to
            // respond.
            let permit_timeout = Duration::from_millis(check.timeout_ms.into()) / 2;
            let Some(found) = self.resolve(address, permit_timeout).await else {
                return ProbeResult::Skipped;
            };
            let host = match self.filter_allowed(found) {
                Ok(allowed) => Host { address, port: allowed[0].port(), allowed, tls: &self.tls },
                Err(why) => return failure(why),
            };
            let tls = check.tls.as_ref();
            let result = match &check.probe {
                Probe::Tcp => host
                    .connect(host.port, tls, address, b"")
                    .await
                    .map(|_| ProbeResult::Healthy("connected".into())),
                Probe::Http(probe) => http::probe(self, host, probe, tls, permit_timeout).await,
                Probe::Grpc { service } => grpc(&host, service, tls).await,
                _ => Ok(ProbeResult::Skipped),
            };
            result.unwrap_or_else(failure)
        })
    }
}

/// Blames the instance, unless this member is out of descriptors. A name lookup does not report that cause.
fn failure(reason: String) -> ProbeResult {
    if open_files::are_used_up() { ProbeResult::Skipped } else { ProbeResult::Failed(reason) }
}

/// A plaintext or TLS connection.
trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// An instance whose address has been resolved.
struct Host<'a> {
    /// The `host:port` as registered.
    address: &'a str,
    port: u16,
    /// The addresses that checks may connect to. Never empty.
    allowed: Vec<SocketAddr>,
    tls: &'a TlsDialer,
}

impl Host<'_> {
    /// Connects to the first address that accepts. With `tls`, verifies the host name in `authority`, and offers
    /// the protocol `alpn` unless it is empty.
    async fn connect(
        &self,
        port: u16,
        tls: Option<&ProbeTls>,
        authority: &str,
        alpn: &[u8],
    ) -> Result<Box<dyn Connection>, String> {
        let addresses: Vec<_> =
            self.allowed.iter().map(|allowed| SocketAddr::new(allowed.ip(), port)).collect();
        let stream = connect_any(addresses).await.map_err(|error| error.to_string())?;
        Ok(match tls {
            Some(settings) => Box::new(self.tls.connect(stream, settings, host_of(authority), alpn).await?),
            None => Box::new(stream),
        })
    }
}

/// Returns the host of `host` or `host:port`, without the brackets of an IPv6 address.
fn host_of(authority: &str) -> &str {
    HostPort::with_optional_port(authority).bare_host()
}

async fn grpc(host: &Host<'_>, service: &str, tls: Option<&ProbeTls>) -> Result<ProbeResult, String> {
    let mut stream = Some(TokioIo::new(host.connect(host.port, tls, host.address, b"h2").await?));
    let connector = tower::service_fn(move |_: Uri| {
        std::future::ready(
            stream.take().ok_or_else(|| io::Error::other("the instance closed the connection")),
        )
    });
    // The connection is already secured, so only the requests name the real scheme.
    let origin = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, host.address);
    let origin = origin.parse::<Uri>().map_err(|error| error.to_string())?;
    let endpoint =
        Endpoint::from_shared(format!("http://{}", host.address)).map_err(|error| error.to_string())?;
    let channel =
        endpoint.origin(origin).connect_with_connector(connector).await.map_err(|error| error.to_string())?;
    let response = HealthClient::new(channel).check(HealthCheckRequest { service: service.into() }).await;
    let response = response.map_err(|status| format!("{:?}: {}", status.code(), status.message()))?;
    Ok(match response.into_inner().status() {
        ServingStatus::Serving => ProbeResult::Healthy("SERVING".into()),
        status => ProbeResult::Unhealthy(status.as_str_name().into()),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use futures_util::stream::{FuturesUnordered, StreamExt};
    use tokio::net::TcpListener;

    use super::*;

    fn check(probe: Probe, timeout_ms: u32) -> HealthCheck {
        let mut check = HealthCheck::new("check", probe);
        check.timeout_ms = timeout_ms;
        check
    }

    #[tokio::test]
    async fn probes_never_connect_to_forbidden_targets() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let http = Probe::Http(quorate_core::registry::HttpProbe::new("/"));
        let kinds =
            [Probe::Tcp, http, Probe::Grpc { service: String::new() }].map(|probe| check(probe, 60_000));
        let usual = NetworkProber::new(CheckTargets::Standard { with_loopback: false });
        for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]"] {
            for kind in &kinds {
                let finding = usual.probe(&format!("{host}:{port}"), kind).await;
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
            allowed.probe(&format!("127.0.0.1:{port}"), &check(Probe::Tcp, 60_000)).await,
            ProbeResult::Healthy("connected".into())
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
        let (named, quick) = (format!("orders.example:{port}"), check(Probe::Tcp, 40));
        let mut checks: FuturesUnordered<_> =
            (0..3 * LOOKUPS_MAX).map(|_| prober.probe(&named, &quick)).collect();
        for _ in 0..2 * LOOKUPS_MAX {
            let result = timeout(Duration::from_secs(60), checks.next()).await;
            assert_eq!(result, Ok(Some(ProbeResult::Skipped)), "a check without a lookup permit is skipped");
        }
        let other = timeout(Duration::from_millis(40), checks.next()).await;
        assert!(other.is_err(), "a check with a lookup permit waits for its lookup: {other:?}");
        // The other checks are abandoned, but their lookups still hold all permits.
        drop(checks);
        assert_eq!(prober.probe(&named, &quick).await, ProbeResult::Skipped);
        while STARTED.load(Ordering::SeqCst) < LOOKUPS_MAX {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(STARTED.load(Ordering::SeqCst), LOOKUPS_MAX);
        assert_eq!(
            prober.probe(&format!("127.0.0.1:{port}"), &check(Probe::Tcp, 60_000)).await,
            ProbeResult::Healthy("connected".into())
        );
        drop(outage);
        assert_ne!(prober.probe(&named, &check(Probe::Tcp, 60_000)).await, ProbeResult::Skipped);
    }
}
