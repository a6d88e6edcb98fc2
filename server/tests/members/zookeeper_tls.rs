//! Tests ZooKeeper clients over TLS: a client without a certificate is rejected, and a client with one is
//! identified by its subject.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::support::{Member, Session, WAIT_TIMEOUT, Wire, create, put_bytes, read, request};
use quorate_testing::zookeeper::code::{CREATE, GET_DATA, SET_ACL, WHO_AM_I};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

pub struct CertificateAuthority(CertifiedIssuer<'static, KeyPair>);

impl CertificateAuthority {
    pub fn new(name: &str) -> CertificateAuthority {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        CertificateAuthority(CertifiedIssuer::self_signed(parameters, key).expect("a certificate"))
    }

    pub fn certify(&self, name: &str) -> (rcgen::Certificate, KeyPair) {
        let mut parameters = CertificateParams::new(["localhost".to_owned()]).expect("a name");
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        parameters.distinguished_name.push(DnType::OrganizationName, "tests");
        parameters.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        (parameters.signed_by(&key, &self.0).expect("a certificate"), key)
    }
}

pub fn connect(
    member: &Member,
    trusted_ca: &CertificateAuthority,
    own: Option<(rcgen::Certificate, KeyPair)>,
) -> Wire {
    connect_counting(member, trusted_ca, own).0
}

/// Connects over TLS, and also returns a counter of the TLS records received.
fn connect_counting(
    member: &Member,
    trusted_ca: &CertificateAuthority,
    own: Option<(rcgen::Certificate, KeyPair)>,
) -> (Wire, Arc<AtomicUsize>) {
    let mut roots = RootCertStore::empty();
    roots.add(trusted_ca.0.der().clone()).expect("a CA");
    let provider = Arc::new(quorate_transport::crypto_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.expect("supported TLS versions").with_root_certificates(roots);
    let config = match own {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let chain: Vec<CertificateDer<'static>> = vec![certificate.der().clone()];
            let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
            builder.with_client_auth_cert(chain, key).expect("a certificate")
        }
    };
    let name = ServerName::try_from("localhost").expect("a name");
    let session = ClientConnection::new(Arc::new(config), name).expect("a session");
    let stream = TcpStream::connect(("127.0.0.1", member.tls_port())).expect("the port is open");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
    let records = Arc::new(AtomicUsize::new(0));
    let counted = Counted { stream, records: records.clone(), header: Vec::new(), left: 0 };
    (Wire::over(StreamOwned::new(session, counted)), records)
}

/// A socket that counts the TLS records that it receives.
struct Counted {
    stream: TcpStream,
    records: Arc<AtomicUsize>,
    header: Vec<u8>,
    /// The number of bytes that remain in the current record.
    left: usize,
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.stream.read(buffer)?;
        for byte in &buffer[..length] {
            if self.left > 0 {
                self.left -= 1;
                continue;
            }
            // A record header is the content type (one byte), the version (two bytes) and the length (two
            // bytes).
            self.header.push(*byte);
            if let [_, _, _, high, low] = self.header[..] {
                self.left = u16::from_be_bytes([high, low]).into();
                self.header.clear();
                self.records.fetch_add(1, Relaxed);
            }
        }
        Ok(length)
    }
}

impl Write for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

fn write(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    std::fs::write(&path, text).expect("a file");
    path.display().to_string()
}

/// Starts a member whose ZooKeeper TLS port trusts `authority`. The certificate files are written to
/// `directory`.
pub fn start(directory: &Path, authority: &CertificateAuthority, extra: &[(&str, &str)]) -> Member {
    let (certificate, key) = authority.certify("member");
    // Put the key and the certificate in one file, as in ZooKeeper's PEM key stores.
    let own = write(directory, "own.pem", &format!("{}{}", key.serialize_pem(), certificate.pem()));
    let trusted_ca = write(directory, "ca.pem", &authority.0.pem());
    let flags = [
        ("--zookeeper-tls-listen", "127.0.0.1:TLS_PORT"),
        ("--tls-certificate", &own),
        ("--tls-key", &own),
        ("--tls-client-ca", &trusted_ca),
    ];
    Member::start(&[&flags, extra].concat())
}

#[test]
fn a_client_certificate_authenticates_its_subject() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (authority, stranger) =
        (CertificateAuthority::new("authority"), CertificateAuthority::new("stranger"));
    let member = start(directory.path(), &authority, &[]);

    let (mut ann, records) = connect_counting(&member, &authority, Some(authority.certify("ann")));
    assert_ne!(ann.handshake(&Session::default()).expect("a connect response").id, 0);
    ann.send_request(1, WHO_AM_I, &[]);
    let response = ann.receive().expect("a response");
    let shown = String::from_utf8_lossy(&response.body).into_owned();
    assert!(shown.contains("x509") && shown.contains("CN=ann,O=tests"), "{shown}");

    // Restrict a node to ann: the "auth" scheme expands to the connection's authenticated identities.
    ann.send_request(2, CREATE, &create("/hers", b"secret", 0));
    assert_eq!(ann.receive().expect("a response").error, 0);
    let mut record = Vec::new();
    put_bytes(&mut record, Some(b"/hers"));
    record.extend([0, 0, 0, 1, 0, 0, 0, 31]);
    put_bytes(&mut record, Some(b"auth"));
    put_bytes(&mut record, Some(b""));
    record.extend((-1_i32).to_be_bytes());
    ann.send_request(3, SET_ACL, &record);
    assert_eq!(ann.receive().expect("a response").error, 0);
    ann.send_request(4, GET_DATA, &read("/hers", false));
    assert_eq!(ann.receive().expect("a response").error, 0);
    let mut bob = connect(&member, &authority, Some(authority.certify("bob")));
    assert_ne!(bob.handshake(&Session::default()).expect("a connect response").id, 0);
    bob.send_request(1, GET_DATA, &read("/hers", false));
    assert_eq!(bob.receive().expect("a response").error, -102);

    // Each response must have its own TLS record. The kazoo client reads one response and then polls the
    // socket, so it would miss a second response in the same record.
    let before = records.load(Relaxed);
    let batch: Vec<u8> = (5..25).flat_map(|xid| request(xid, GET_DATA, &read("/hers", false))).collect();
    ann.send_raw(&batch);
    for xid in 5..25 {
        assert_eq!(ann.receive().expect("a response").xid, xid);
    }
    assert!(records.load(Relaxed) - before >= 20, "{} records", records.load(Relaxed) - before);

    // The handshake fails without a certificate, with a certificate from another CA, and without TLS.
    for own in [None, Some(stranger.certify("ann"))] {
        let connect_response = connect(&member, &authority, own).handshake(&Session::default());
        assert!(connect_response.is_none(), "a client without a trusted certificate was accepted");
    }
    let mut bare =
        Wire::over(TcpStream::connect(("127.0.0.1", member.tls_port())).expect("the port is open"));
    let connect_response =
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| bare.handshake(&Session::default())));
    assert!(!matches!(connect_response, Ok(Some(_))), "a plaintext client was accepted");
    bob.send_request(2, GET_DATA, &read("/", false));
    assert_eq!(bob.receive().expect("a response").error, 0);
}
