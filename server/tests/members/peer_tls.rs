//! Tests the TLS acceptor on the peer port: peer authentication, mixed TLS modes and certificate reloading.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_ca::{CertificateAuthority, Owner, Pair};
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_transport::security::TlsMode;
use quorate_transport::security::acceptor::{Acceptor, Port};
use quorate_transport::security::certificates::{Certificates, Uses};
use quorate_transport::security::dialer::Dialer;
use quorate_transport::security::files::TlsFiles;
use quorate_transport::security::member_names::MemberNames;
use quorate_transport::security::metrics::{CertificateMetrics, RejectedConnections};
use quorate_transport::security::socket::Socket;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

/// The upper bound on any wait in these tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// One host's certificate files and the certificates loaded from them.
struct Machine {
    directory: TempDir,
    certificates: Certificates,
    metrics: Metrics,
}

fn member(cluster: &str, id: u64) -> Owner {
    Owner::Member { cluster: cluster.into(), id, hosts: vec!["127.0.0.1".into()] }
}

fn ca() -> (CertificateAuthority, Pair) {
    CertificateAuthority::create("tests", 1).expect("a CA")
}

impl Machine {
    fn new(trusted_ca: &Pair, own: &Pair) -> Machine {
        Machine::with_peer_ca(trusted_ca, None, own)
    }

    fn with_peer_ca(trusted_ca: &Pair, peer_ca: Option<&Pair>, own: &Pair) -> Machine {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let write = |name: &str, text: &str| -> PathBuf {
            let path = directory.path().join(name);
            std::fs::write(&path, text).expect("a file");
            path
        };
        let files = TlsFiles {
            certificate: write("own.pem", &own.certificate),
            key: write("own-key.pem", &own.key),
            authorities: Some(write("ca.pem", &trusted_ca.certificate)),
            peer_authorities: peer_ca.map(|ca| write("peer-ca.pem", &ca.certificate)),
            ..TlsFiles::default()
        };
        let uses = Uses { clients: true, members: Some(MemberNames::of_cluster("prod")), ..Uses::default() };
        let metrics = Metrics::new();
        let certificates =
            Certificates::load(files, uses, CertificateMetrics::new(&metrics), Environment::system())
                .expect("valid certificate files");
        Machine { directory, certificates, metrics }
    }

    fn acceptor(&self, mode: TlsMode) -> Acceptor {
        Acceptor::new(
            Port::Members,
            mode,
            Some(self.certificates.clone()),
            RejectedConnections::new(&self.metrics),
        )
    }

    fn dialer(&self, mode: TlsMode) -> Dialer {
        Dialer::new(mode, Some(self.certificates.clone()))
    }
}

/// Connects `dialer` to `acceptor` and exchanges one message. Returns the accepted socket, or `None` if the
/// exchange fails.
async fn call(acceptor: &Acceptor, dialer: Dialer) -> Option<Socket> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address: SocketAddr = listener.local_addr().expect("an address");
    let calling = async {
        let mut socket = dialer.dial(&address.to_string()).await.ok()?;
        socket.write_all(b"hello").await.ok()?;
        let mut response = [0; 5];
        socket.read_exact(&mut response).await.ok()
    };
    let acceptor = acceptor.clone();
    let responding = async move {
        loop {
            let (stream, from) = listener.accept().await.expect("a connection");
            if let Some(mut socket) = acceptor.admit(stream, from).await {
                let mut word = [0; 5];
                if !socket.lacks_tls && socket.read_exact(&mut word).await.is_ok() {
                    socket.write_all(&word).await.expect("a response");
                    return socket;
                }
            }
        }
    };
    let both = async {
        tokio::select! {
            (called, socket) = async { tokio::join!(calling, responding) } => called.map(|_| socket),
            () = tokio::time::sleep(Duration::from_secs(2)) => None,
        }
    };
    timeout(WAIT_TIMEOUT, both).await.expect("no timeout")
}

/// Guards against unauthenticated peers joining, as in ZooKeeper's CVE-2018-8012 and CVE-2023-44981.
#[tokio::test]
async fn only_authenticated_peers_are_accepted() {
    let ((ours, ours_own), (foreign, _)) = (ca(), ca());
    let issue = |ca: &CertificateAuthority, owner: Owner| ca.issue(&owner, 1).expect("a certificate");
    let acceptor_host = Machine::new(&ours_own, &issue(&ours, member("prod", 1)));
    let acceptor = acceptor_host.acceptor(TlsMode::Required);
    for (own, is_accepted, who) in [
        (issue(&ours, member("prod", 2)), true, "another member"),
        (issue(&ours, member("staging", 2)), false, "a member of another cluster"),
        (issue(&ours, Owner::Client("web".into())), false, "a client of the same CA"),
        (issue(&ours, Owner::Operator("ann".into())), false, "an operator"),
        (issue(&foreign, member("prod", 2)), false, "a member certificate from an untrusted CA"),
    ] {
        let caller = Machine::new(&ours_own, &own);
        let accepted = call(&acceptor, caller.dialer(TlsMode::Required)).await;
        assert_eq!(accepted.is_some(), is_accepted, "{who}");
    }
    assert!(call(&acceptor, Dialer::default()).await.is_none(), "a plaintext peer was accepted");
    // The dialing member also rejects a server whose certificate is not a member's.
    let impostor = Machine::new(&ours_own, &issue(&ours, Owner::Client("web".into())));
    let caller = Machine::new(&ours_own, &issue(&ours, member("prod", 2)));
    assert!(call(&impostor.acceptor(TlsMode::Required), caller.dialer(TlsMode::Required)).await.is_none());
}

#[tokio::test]
async fn tls_mode_both_interoperates_with_every_other_mode() {
    let (ca, own) = ca();
    let [one, two] =
        [1, 2].map(|id| Machine::new(&own, &ca.issue(&member("prod", id), 1).expect("a certificate")));
    use TlsMode::{Both, Off, Required};
    for (dials, takes, meet) in [
        (Off, Both, true),
        (Both, Off, true),
        (Both, Both, true),
        (Both, Required, true),
        (Required, Both, true),
    ] {
        let acceptor = Acceptor::new(
            Port::Members,
            takes,
            Some(one.certificates.clone()),
            RejectedConnections::new(&Metrics::new()),
        );
        assert_eq!(call(&acceptor, two.dialer(dials)).await.is_some(), meet, "{dials:?} dials {takes:?}");
    }
}

#[tokio::test]
async fn renewed_certificates_are_reloaded_and_invalid_ones_ignored() {
    let ((old, old_own), (new, new_own)) = (ca(), ca());
    let issue = |ca: &CertificateAuthority, id| ca.issue(&member("prod", id), 1).expect("a certificate");
    let machine = Machine::new(&old_own, &issue(&old, 1));
    let acceptor = machine.acceptor(TlsMode::Required);
    let newcomer = Machine::new(&new_own, &issue(&new, 2));
    assert!(
        call(&acceptor, newcomer.dialer(TlsMode::Required)).await.is_none(),
        "the new CA is not trusted yet"
    );

    let write =
        |name: &str, text: &str| std::fs::write(machine.directory.path().join(name), text).expect("a file");
    let next = issue(&new, 1);
    write("own.pem", &next.certificate);
    let error =
        machine.certificates.reload().expect_err("the key does not match the certificate").to_string();
    assert!(error.contains("own-key.pem"), "{error}");
    for (year, why) in [(2000, "has expired"), (4000, "is not valid yet")] {
        let mut parameters = rcgen::CertificateParams::default();
        (parameters.not_before, parameters.not_after) =
            (rcgen::date_time_ymd(year, 1, 1), rcgen::date_time_ymd(year, 2, 1));
        let key = rcgen::KeyPair::generate().expect("a key");
        write("own.pem", &parameters.self_signed(&key).expect("a certificate").pem());
        write("own-key.pem", &key.serialize_pem());
        let error = machine.certificates.reload().expect_err(why).to_string();
        assert!(error.contains(why), "{error}");
    }
    let problems = machine.certificates.problems().join("; ");
    assert!(!problems.contains("expires in"), "the CA lasts only a day, but is new: {problems}");
    let friend = Machine::new(&old_own, &issue(&old, 2));
    assert!(
        call(&acceptor, friend.dialer(TlsMode::Required)).await.is_some(),
        "the previous certificate must remain in use"
    );

    write("own.pem", &next.certificate);
    write("own-key.pem", &next.key);
    write("ca.pem", &new_own.certificate);
    machine.certificates.reload().expect("valid certificate files");
    assert!(
        call(&acceptor, newcomer.dialer(TlsMode::Required)).await.is_some(),
        "the new certificate and CA must be in use"
    );
    assert!(
        call(&acceptor, friend.dialer(TlsMode::Required)).await.is_none(),
        "the old CA must no longer be trusted"
    );
}

#[tokio::test]
async fn the_ca_of_clients_cannot_issue_members() {
    let ((members, peer_ca), (clients, client_ca)) = (ca(), ca());
    let machine = |authority: &CertificateAuthority, id| {
        Machine::with_peer_ca(
            &client_ca,
            Some(&peer_ca),
            &authority.issue(&member("prod", id), 1).expect("issued"),
        )
    };
    let (first, second, impostor) = (machine(&members, 1), machine(&members, 2), machine(&clients, 3));
    let acceptor = first.acceptor(TlsMode::Required);
    assert!(call(&acceptor, second.dialer(TlsMode::Required)).await.is_some());
    assert!(call(&acceptor, impostor.dialer(TlsMode::Required)).await.is_none());
}
