//! A test cluster that two teams share. It is set up by running the commands in docs/operate/security.md, with their
//! port numbers replaced by free ports.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::ports::free_ports;
use crate::support::{Session, WAIT_TIMEOUT, Wire};

const PAGE: &str = include_str!("../../../docs/operate/security.md");
/// The client port that the setup commands in docs/operate/security.md use. The member's other ports are defined as
/// offsets from it.
const FIRST_PORT: u16 = 7430;
const HTTP: u16 = 2;
const CONSOLE: u16 = 3;
const ZOOKEEPER: u16 = 4;
const CONSUL: u16 = 5;
const PORTS: u16 = 6;

/// Returns the cluster setup commands from docs/operate/security.md.
pub fn setup_script() -> &'static str {
    let (_, rest) = PAGE.split_once("```sh\n").expect("the page has a shell block");
    rest.split_once("```").expect("the block ends").0
}

/// Adapts an encoded sample request from `permission_table` to this cluster, by replacing the path `/closed`
/// with `/retail`, the subtree of the team `shop`. Both paths have the same length, so the protobuf encoding
/// stays valid.
pub fn in_subtree(request: &[u8]) -> Vec<u8> {
    let mut request = request.to_vec();
    while let Some(start) = request.windows(7).position(|window| window == b"/closed") {
        request[start..start + 7].copy_from_slice(b"/retail");
    }
    request
}

/// The running cluster, which is killed on drop.
pub struct SharedCluster {
    port: u16,
    shell: Child,
    directory: tempfile::TempDir,
}

impl SharedCluster {
    /// Starts the cluster by running the commands from docs/operate/security.md. `settings` are additional
    /// environment variables for the member.
    pub fn start(settings: &[(&str, &str)]) -> SharedCluster {
        let (port, directory) = (free_ports(PORTS), tempfile::tempdir().expect("a temporary directory"));
        let moved = (0..PORTS).fold(setup_script().to_owned(), |script, offset| {
            script.replace(&format!(":{}", FIRST_PORT + offset), &format!(":{}", port + offset))
        });
        // The shell kills its process group when this process closes the pipe, however the test ends.
        let script = format!(
            "exec 3<&0 4>&1 </dev/null >setup.log 2>&1\ntrap 'kill -KILL 0' EXIT\n(read -r _ <&3 || kill -KILL 0) 4>&- &\n\
             {moved}echo ready >&4\nwait"
        );
        let mut command = shell(directory.path(), &script);
        command.envs(settings.iter().copied()).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut shell = command.spawn().expect("bash runs");
        let is_ready = shell.stdout.take().expect("piped").read_exact(&mut [0; 5]).is_ok();
        let cluster = SharedCluster { port, shell, directory };
        assert!(is_ready, "the page's commands failed:\n{}", cluster.file("setup.log"));
        cluster
    }

    /// Returns the contents of a file in the cluster's directory.
    pub fn file(&self, name: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(name)).expect("the file exists")
    }

    /// Runs a shell script in which the `quorate` CLI authenticates with the certificate of `client`.
    pub async fn try_as(&self, client: &str, script: &str) -> Output {
        let mut command = shell(self.directory.path(), script);
        command
            .env("QUORATE_ENDPOINTS", format!("localhost:{}", self.port))
            .env("QUORATE_TLS_CA", "members/ca.pem");
        command.env("QUORATE_TLS_CERT", format!("clients/{client}.pem")).env("QUORATE_TIMEOUT", "60s");
        command.env("QUORATE_TLS_KEY", format!("clients/{client}-key.pem"));
        tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("bash runs")
    }

    /// Like [`SharedCluster::try_as`] for commands that must succeed. Returns their output.
    pub async fn run_as(&self, client: &str, script: &str) -> String {
        let output = self.try_as(client, script).await;
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Returns a gRPC channel that presents the certificate of `client`.
    pub async fn channel(&self, client: &str) -> Channel {
        let own = [".pem", "-key.pem"].map(|ending| self.file(&format!("clients/{client}{ending}")));
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(self.file("members/ca.pem")));
        let endpoint = Endpoint::from_shared(format!("https://127.0.0.1:{}", self.port)).expect("a URL");
        let endpoint =
            endpoint.tls_config(tls.identity(Identity::from_pem(&own[0], &own[1]))).expect("valid files");
        endpoint.connect().await.expect("connected")
    }

    /// Opens a ZooKeeper session with the certificate of `client`.
    pub fn zookeeper(&self, client: &str) -> Wire {
        let mut wire = Wire::over(self.connect(client, ZOOKEEPER));
        wire.handshake(&Session { timeout_ms: 40_000, ..Session::default() }).expect("a session");
        wire
    }

    /// Sends a request to the console with the certificate of `client`, and returns the connection. `route` is
    /// a method and a URL, and each of the `headers` ends with CRLF.
    pub fn console(&self, client: &str, route: &str, headers: &str, body: &str) -> impl Read + Send + use<> {
        let mut stream = self.connect(client, CONSOLE);
        let headers = format!("{headers}Sec-Fetch-Site: same-origin\r\nX-Quorate-Console: 1\r\n");
        stream.write_all(http_request(route, &headers, body).as_bytes()).expect("a live connection");
        stream
    }

    /// Sends a Consul API request in the namespace `shop`, with the certificate of `client`. Returns the
    /// response.
    pub fn consul(&self, client: &str, route: &str, body: &str) -> String {
        let mut stream = self.connect(client, CONSUL);
        let request = http_request(route, "X-Consul-Namespace: shop\r\n", body);
        stream.write_all(request.as_bytes()).expect("a live connection");
        read_all(stream)
    }

    /// Returns the response of the HTTP port for `path`.
    pub fn page(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port + HTTP)).expect("the port is open");
        stream.write_all(http_request(&format!("GET {path}"), "", "").as_bytes()).expect("a live connection");
        read_all(stream)
    }

    fn connect(&self, client: &str, offset: u16) -> StreamOwned<ClientConnection, TcpStream> {
        let certificate =
            |name: &str| CertificateDer::from_pem_slice(self.file(name).as_bytes()).expect("PEM");
        let key = PrivateKeyDer::from_pem_slice(self.file(&format!("clients/{client}-key.pem")).as_bytes());
        let mut roots = RootCertStore::empty();
        roots.add(certificate("members/ca.pem")).expect("a CA");
        let provider = Arc::new(quorate_transport::crypto_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.expect("supported TLS versions").with_root_certificates(roots);
        let chain = vec![certificate(&format!("clients/{client}.pem"))];
        let config = builder.with_client_auth_cert(chain, key.expect("PEM")).expect("a certificate");
        let name = ServerName::try_from("localhost").expect("a name");
        let stream = TcpStream::connect(("127.0.0.1", self.port + offset)).expect("the port is open");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
        StreamOwned::new(ClientConnection::new(Arc::new(config), name).expect("a session"), stream)
    }
}

impl Drop for SharedCluster {
    fn drop(&mut self) {
        // Waiting closes the shell's standard input first.
        self.shell.wait().expect("the shell exits");
    }
}

/// Reads until the member closes the connection, with or without a TLS alert.
pub fn read_all(mut stream: impl Read) -> String {
    let (mut response, began) = (Vec::new(), std::time::Instant::now());
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = stream.read(&mut buffer) {
        response.extend(&buffer[..length]);
        assert!(began.elapsed() < WAIT_TIMEOUT, "the connection stays open");
    }
    assert!(began.elapsed() < WAIT_TIMEOUT, "the connection stays open");
    String::from_utf8_lossy(&response).into_owned()
}

fn http_request(route: &str, headers: &str, body: &str) -> String {
    format!(
        "{route} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Returns a command that runs `script` in a shell, with `quorated` and `quorate` on its `PATH` and without
/// inherited Quorate environment variables.
pub fn shell(directory: &Path, script: &str) -> Command {
    let programs: PathBuf = Path::new(env!("CARGO_BIN_EXE_quorated")).parent().expect("a directory").into();
    assert!(programs.join("quorate").exists(), "the CLI is missing: run `cargo build --package quorate-cli`");
    let mut command = Command::new("bash");
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUORATE")) {
        command.env_remove(name);
    }
    let search = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    command.args(["-e", "-c", script]).env("PATH", search).current_dir(directory);
    command
}
