//! Tests authentication and role revocation on a member with TLS and roles. [`crate::permissions`] tests the
//! permissions of each call.

use std::path::Path;

use quorate_ca::{CertificateAuthority, Owner, Pair};
use quorate_config::Settings;
use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_proto::v1::{
    self, Acl, AclEntry, CreateMode, CreateRequest, GetRequest, ListSessionsRequest, SetRequest,
};
use quorate_transport::security::TlsMode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request};

use crate::in_process::{InProcess, listen};
use crate::permission_table::message;
use crate::ports::free_port;
use crate::support::WAIT_TIMEOUT;

/// The client names in order of increasing privilege: a client without a role, then one for each built-in
/// role.
pub const ROLES: [&str; 4] = ["nobody", "reader", "operator", "admin"];

/// A single-member cluster with TLS and roles enabled.
pub struct Member {
    port: u16,
    /// The peer port and the HTTP port.
    other_ports: [u16; 2],
    authority: CertificateAuthority,
    trusted_ca: Pair,
    running: InProcess,
    /// Holds the certificates and the audit log.
    directory: tempfile::TempDir,
}

/// Issues member 1's certificate into `directory`, and makes the member require one of that CA from each client.
pub fn require_tls(settings: &mut Settings, directory: &Path, authority: &CertificateAuthority, ca: &Pair) {
    let hosts = vec!["127.0.0.1".to_owned()];
    let own = authority.issue(&Owner::Member { cluster: "quorate".into(), id: 1, hosts }, 1).expect("issued");
    let write = |name: &str, text: &str| {
        let path = directory.join(name);
        std::fs::write(&path, text).expect("a file");
        Some(path)
    };
    settings.client_tls = Some(TlsMode::Required);
    settings.tls_certificate = write("own.pem", &own.certificate);
    settings.tls_key = write("own-key.pem", &own.key);
    settings.tls_client_ca = write("ca.pem", &ca.certificate);
}

pub async fn start() -> Member {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (authority, trusted_ca) = CertificateAuthority::create("tests", 1).expect("a CA");
    let (port, peers, pages) = (free_port(), free_port(), free_port());
    let mut settings = Settings {
        client_listen: listen(port),
        peer_listen: listen(peers),
        http_listen: listen(pages),
        peer_tls: Some(TlsMode::Required),
        http_tls: Some(TlsMode::Required),
        audit_log: Some(directory.path().join("audit.log")),
        ..Settings::default()
    };
    require_tls(&mut settings, directory.path(), &authority, &trusted_ca);
    let running = InProcess::start(settings).await;
    Member { port, other_ports: [peers, pages], authority, trusted_ca, running, directory }
}

impl Member {
    /// Returns a channel that presents the client certificate `own`, if given.
    pub async fn channel(&self, own: Option<&Pair>) -> Channel {
        let trusted_ca = Certificate::from_pem(&self.trusted_ca.certificate);
        let mut tls = ClientTlsConfig::new().ca_certificate(trusted_ca);
        if let Some(own) = own {
            tls = tls.identity(Identity::from_pem(&own.certificate, &own.key));
        }
        let endpoint = Endpoint::from_shared(format!("https://127.0.0.1:{}", self.port)).expect("a URL");
        endpoint.tls_config(tls).expect("valid certificate files").connect_lazy()
    }

    /// Returns a channel that presents a certificate for `name`, issued by the cluster's CA.
    pub async fn channel_of(&self, name: &str) -> Channel {
        self.channel(Some(&self.authority.issue(&Owner::Client(name.into()), 1).expect("issued"))).await
    }

    /// Returns a client on the member's admin socket, which has superuser access.
    pub async fn root(&self) -> ZnodesClient<Channel> {
        let socket = self.running.directory.path().join("data/admin.sock");
        let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display())).expect("a path");
        ZnodesClient::new(endpoint.connect().await.expect("connected"))
    }

    /// Waits until the audit log contains `text`.
    async fn wait_for_audit(&self, text: &str) {
        let audit = || std::fs::read_to_string(self.directory.path().join("audit.log")).expect("a file");
        let noted = async {
            while !audit().contains(text) {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        };
        timeout(WAIT_TIMEOUT, noted).await.unwrap_or_else(|_| panic!("no {text} in {}", audit()));
    }

    /// Grants each built-in role to the client whose certificate has the role's name as its common name. For
    /// example, `CN=admin` gets the role `admin`.
    pub async fn grant(&self) {
        let mut root = self.root().await;
        let roles =
            ROLES[1..].iter().map(|role| (format!("/quorate/roles/{role}"), format!("x509:CN={role}")));
        let parents = ["/quorate", "/quorate/roles"].map(|path| (path.to_owned(), String::new()));
        for (path, data) in parents.into_iter().chain(roles) {
            root.create(create(&path, &data)).await.expect("created");
        }
    }
}

pub fn create(path: &str, data: &str) -> CreateRequest {
    let data = Some(data.to_owned().into());
    CreateRequest { path: path.into(), data, mode: CreateMode::Persistent.into(), ..Default::default() }
}

/// Wraps `message` in a request with one metadata header.
pub fn with<M>(message: M, header: &'static str, value: &str) -> Request<M> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(header, value.parse().expect("a value"));
    request
}

/// Checks that a client cannot grant itself a role by writing to `/quorate/roles` in a new cluster. This must
/// hold from the start, even before the cluster is upgraded to the cluster version that supports roles.
#[tokio::test]
async fn no_client_makes_itself_admin_of_a_new_cluster() {
    let member = start().await;
    let mut client = ZnodesClient::new(member.channel_of("nobody").await);
    client.create(create("/quorate", "")).await.expect("any client may create /quorate");
    let rejected = client.create(create("/quorate/roles", "")).await.expect_err("only an admin writes there");
    assert_eq!(rejected.code(), Code::PermissionDenied);
}

#[tokio::test]
async fn membership_changes_work_and_are_audited_with_a_role_on_the_root() {
    let member = start().await;
    member.grant().await;
    member.root().await.create(create("/quorate/roles/apps", "cdrw /")).await.expect("created");
    let mut admin = ClusterClient::new(member.channel_of("admin").await);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("an address").to_string();
    let add = message!(AddLearnerRequest, id: 2_u64, peer_address: &address, client_address: &address);
    admin.add_learner(add.clone()).await.expect("added");
    admin.remove_member(message!(RemoveMemberRequest, id: 2_u64)).await.expect("removed");
    admin.add_learner(add).await.expect_err("a removed member's id cannot be reused");
    member.wait_for_audit(r#""what":"remove_member","members":[2],"outcome":"done""#).await;
    member.wait_for_audit(r#""what":"add_learner","members":[2],"outcome":"BadArguments""#).await;
}

#[tokio::test]
async fn only_an_admin_changes_quotas() {
    let member = start().await;
    member.grant().await;
    for (who, expected) in [("operator", Some(Code::PermissionDenied)), ("admin", None)] {
        let created =
            ZnodesClient::new(member.channel_of(who).await).create(create("/zookeeper/quota/a", "")).await;
        assert_eq!(created.err().map(|status| status.code()), expected, "{who}");
    }
}

/// Revoking a role takes effect immediately, even on open connections. Also checks that the `authorization`
/// header authenticates calls whose messages have no credentials field.
#[tokio::test]
async fn revoking_a_role_affects_open_connections() {
    let member = start().await;
    member.grant().await;
    let mut client = ClusterClient::new(member.channel_of("nobody").await);
    let known = quorate_core::access::acl::digest_id(b"ann:secret").expect("a credential");
    let mut root = member.root().await;
    let data = Some(format!("digest:{known}").into());
    let path = "/quorate/roles/operator".to_owned();
    root.set(SetRequest { path: path.clone(), data, ..Default::default() }).await.expect("set");
    // The two headers encode ann:secret and ann:wrong.
    let mut list =
        async |value: &str| client.list_sessions(with(ListSessionsRequest {}, "authorization", value)).await;
    list("Basic YW5uOnNlY3JldA==").await.expect("an operator");
    let rejected = list("Basic YW5uOndyb25n").await.expect_err("the password is wrong");
    assert_eq!(rejected.code(), Code::PermissionDenied);
    assert_eq!(list("Basic ?").await.expect_err("not base64").code(), Code::Unauthenticated);
    assert_eq!(
        list("Bearer x").await.expect_err("a bearer token grants no role").code(),
        Code::PermissionDenied
    );

    root.set(SetRequest { path, data: Some("".into()), ..Default::default() }).await.expect("set");
    let rejected = list("Basic YW5uOnNlY3JldA==").await.expect_err("the role was revoked");
    assert_eq!(rejected.code(), Code::PermissionDenied);
}

/// Checks that a client cannot satisfy an `ip` ACL by claiming another address in a header such as
/// `X-Forwarded-For`. ZooKeeper had such a flaw in CVE-2024-51504.
#[tokio::test]
async fn forwarding_headers_do_not_set_the_client_address() {
    let member = start().await;
    let mut root = member.root().await;
    let entry = AclEntry { permissions: 31, scheme: "ip".into(), id: "9.9.9.9".into() };
    let acl = Some(Acl { entries: vec![entry] });
    root.create(CreateRequest { acl, ..create("/for-one-address", "") }).await.expect("created");
    let mut client = ZnodesClient::new(member.channel_of("nobody").await);
    for (header, value) in [
        ("x-forwarded-for", "9.9.9.9"),
        ("x-real-ip", "9.9.9.9"),
        ("forwarded", "for=9.9.9.9"),
        ("x-envoy-external-address", "9.9.9.9"),
    ] {
        let get = GetRequest { path: "/for-one-address".into(), ..Default::default() };
        let rejected = client.get(with(get, header, value)).await.expect_err(header);
        assert_eq!(rejected.code(), Code::PermissionDenied, "{header}");
    }
}

/// Checks that when TLS is required, none of the client, peer and HTTP ports serves a plaintext request.
#[tokio::test]
async fn no_port_serves_plaintext_when_tls_is_required() {
    let member = start().await;
    for port in [member.port].into_iter().chain(member.other_ports) {
        for words in ["GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).await.expect("the port is open");
            stream.write_all(words.as_bytes()).await.expect("a live connection");
            let _ = stream.shutdown().await;
            let mut response = Vec::new();
            // Ignore read errors: the member may close the connection before it has read the whole request.
            let _ = timeout(WAIT_TIMEOUT, stream.read_to_end(&mut response))
                .await
                .expect("the member closes the connection");
            let response = String::from_utf8_lossy(&response);
            assert!(!response.contains("quorate_") && !response.contains("200 OK"), "{port}: {response}");
        }
    }
}
