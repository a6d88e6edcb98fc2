//! Tests that access ends when a client's certificate is no longer trusted.
//!
//! Also tests the certificates of a linked cluster, which is a remote cluster that imports services from this
//! one. A certificate from that cluster's CA must allow only importing, and only as that cluster.

use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quorate_ca::{CertificateAuthority, Owner, Pair};
use quorate_proto::v1;
use quorate_proto::v1::links_client::LinksClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_testing::zookeeper::code::GET_DATA;
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::support::{Member, Session, WAIT_TIMEOUT, Wire, read};

struct Ca(CertificateAuthority, Pair);

impl Ca {
    fn new() -> Ca {
        let (authority, own) = CertificateAuthority::create("tests", 1).expect("a CA");
        Ca(authority, own)
    }

    fn client(&self, name: &str) -> Pair {
        self.0.issue(&Owner::Client(name.into()), 1).expect("a certificate")
    }
}

/// A member and three CAs. The member trusts `own` and `other` for client certificates. It trusts `east` only
/// to authenticate a remote cluster named "east", which imports services from the member.
struct Fixture {
    member: Member,
    own: Ca,
    other: Ca,
    east: Ca,
    directory: tempfile::TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let (own, other, east) = (Ca::new(), Ca::new(), Ca::new());
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| directory.path().join(name).display().to_string();
        let owner = Owner::Member { cluster: "quorate".into(), id: 1, hosts: vec!["127.0.0.1".into()] };
        let pair = own.0.issue(&owner, 1).expect("a certificate");
        std::fs::create_dir(path("links")).expect("a directory");
        for (name, text) in [
            ("own.pem", pair.certificate + &pair.key),
            ("clients.pem", format!("{}{}", own.1.certificate, other.1.certificate)),
            ("links/east.pem", east.1.certificate.clone()),
            ("crl.pem", own.0.revoke(None, &[], 1).expect("a list")),
        ] {
            std::fs::write(path(name), text).expect("a file");
        }
        let member = Member::start(&[
            ("--zookeeper-tls-listen", "127.0.0.1:TLS_PORT"),
            ("--zookeeper-required-auth", "ip"),
            ("--client-tls", "required"),
            ("--tls-certificate", &path("own.pem")),
            ("--tls-key", &path("own.pem")),
            ("--tls-client-ca", &path("clients.pem")),
            ("--tls-link-cas", &path("links")),
            ("--tls-crl", &path("crl.pem")),
        ]);
        Fixture { member, own, other, east, directory }
    }

    fn replace(&self, name: &str, text: &str) {
        let (partial, path) = (self.directory.path().join("partial"), self.directory.path().join(name));
        std::fs::write(&partial, text).and_then(|()| std::fs::rename(&partial, path)).expect("a file");
    }

    /// Returns a TLS client configuration that authenticates with the certificate and key in `pair`.
    /// Connections that share the configuration resume earlier TLS sessions if the member allows resumption.
    fn config(&self, pair: &Pair) -> Arc<ClientConfig> {
        let der = |pair: &Pair| CertificateDer::from_pem_slice(pair.certificate.as_bytes()).expect("PEM");
        let mut roots = RootCertStore::empty();
        roots.add(der(&self.own.1)).expect("a CA");
        let builder = ClientConfig::builder_with_provider(quorate_transport::crypto_provider().into());
        let builder =
            builder.with_safe_default_protocol_versions().expect("versions").with_root_certificates(roots);
        let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).expect("PEM");
        Arc::new(builder.with_client_auth_cert(vec![der(pair)], key).expect("a matching key"))
    }

    /// Opens a ZooKeeper session, or returns `None` if it is rejected.
    fn session(&self, config: &Arc<ClientConfig>) -> Option<Wire> {
        let name = ServerName::try_from("127.0.0.1").expect("an address");
        let stream = TcpStream::connect(("127.0.0.1", self.member.tls_port())).expect("the port is open");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
        let mut wire = Wire::over(StreamOwned::new(
            ClientConnection::new(config.clone(), name).expect("a client"),
            stream,
        ));
        wire.handshake(&Session::default()).map(|_| wire)
    }

    fn channel(&self, pair: &Pair) -> Channel {
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&self.own.1.certificate));
        let endpoint = Endpoint::from_shared(format!("https://127.0.0.1:{}", self.member.client_port()));
        let tls = tls.identity(Identity::from_pem(&pair.certificate, &pair.key));
        endpoint.expect("a URL").tls_config(tls).expect("a certificate").connect_lazy()
    }
}

fn is_served(wire: &mut Wire) -> bool {
    wire.send_request(1, GET_DATA, &read("/", false));
    wire.receive().is_some()
}

#[tokio::test]
async fn revoking_a_certificate_or_removing_its_ca_ends_open_connections() {
    let fixture = Fixture::start();
    let (revoked, orphaned, kept) =
        (fixture.own.client("a"), fixture.other.client("b"), fixture.own.client("c"));
    let open = |pair| fixture.session(&fixture.config(pair));
    let mut sessions = [&revoked, &orphaned, &kept].map(|pair| open(pair).expect("a session"));
    let request =
        v1::WatchRequest { path: "/".into(), kind: v1::WatchKind::Persistent.into(), ..Default::default() };
    let watching = ZnodesClient::new(fixture.channel(&revoked)).watch(request).await;
    let mut watch = watching.expect("a watch").into_inner();

    // A damaged certificate of the member itself must not delay a revocation.
    fixture.replace("own.pem", "");
    fixture.replace("crl.pem", &fixture.own.0.revoke(None, &[&revoked.certificate], 1).expect("a list"));
    fixture.replace("clients.pem", &fixture.own.1.certificate);
    let started = Instant::now();
    while sessions.each_mut().map(is_served) != [false, false, true] {
        assert!(started.elapsed() < WAIT_TIMEOUT, "exactly the first two connections must end");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    timeout(WAIT_TIMEOUT, async { while let Ok(Some(_)) = watch.message().await {} })
        .await
        .expect("the idle watch ends");
    assert!(is_served(&mut sessions[2]));
    assert!(open(&revoked).is_none() && open(&orphaned).is_none());
}

#[test]
fn an_expired_certificate_cannot_resume_its_tls_session() {
    let fixture = Fixture::start();
    let Pair { certificate, key } = &fixture.own.1;
    let issuer = Issuer::from_ca_cert_pem(certificate, KeyPair::from_pem(key).expect("a key")).expect("a CA");
    // The certificate is short-lived, so on a busy machine it can expire before it is first used.
    let connected = (2..60).find_map(|seconds| {
        let (mut parameters, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time");
        parameters.not_after = rcgen::date_time_ymd(1970, 1, 1) + now + Duration::from_secs(seconds);
        let certificate = parameters.signed_by(&key, &issuer).expect("a certificate").pem();
        let config = fixture.config(&Pair { certificate, key: key.serialize_pem() });
        fixture.session(&config).zip(Some(config))
    });
    let (mut wire, config) = connected.expect("a session");
    wire.expect_end();
    // For a second after the expiry, a new connection is verified again whatever its handshake was.
    std::thread::sleep(Duration::from_secs(2));
    assert!(fixture.session(&config).is_none());
}

#[tokio::test]
async fn a_certificate_from_a_links_ca_can_only_follow_that_link() {
    let fixture = Fixture::start();
    let ann = fixture.east.client("ann");
    assert!(fixture.session(&fixture.config(&ann)).is_none(), "the ZooKeeper port accepts no link");
    let get = v1::SyncRequest { path: "/".into() };
    let rejected = ZnodesClient::new(fixture.channel(&ann)).sync(get).await.expect_err("not a client");
    assert_eq!(rejected.code(), Code::PermissionDenied, "{rejected}");
    let mut links = LinksClient::new(fixture.channel(&ann));
    let request = |name: &str| v1::FollowRequest { name: name.into(), ..Default::default() };
    let rejected = links.follow(request("north")).await.expect_err("another link");
    assert!(rejected.message().contains("--as east"), "{rejected}");
    let mut stream = links.follow(request("east")).await.expect("its own link").into_inner();
    assert!(stream.message().await.expect("a response").expect("a message").complete);
    std::fs::remove_file(fixture.directory.path().join("links/east.pem")).expect("a file");
    timeout(WAIT_TIMEOUT, async { while let Ok(Some(_)) = stream.message().await {} })
        .await
        .expect("the stream ends");
}
