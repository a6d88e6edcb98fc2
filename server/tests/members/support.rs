//! Test fixtures: a member running as a separate process, and a raw connection to its ZooKeeper port. The
//! tests encode the protocol themselves, because sharing the server's codec would hide its bugs.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::ports::free_ports;

/// The upper bound on any wait in these tests.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A member process, which is killed on drop.
pub struct Member {
    /// The port for ZooKeeper clients.
    pub zookeeper_port: u16,
    child: Child,
    _data: tempfile::TempDir,
}

/// The number of consecutive ports that one member uses.
const PORTS: u16 = 5;

impl Member {
    /// Starts a single-member cluster and waits until it serves clients.
    pub fn start(extra: &[(&str, &str)]) -> Member {
        let member = Member::spawn(1, free_ports(PORTS), extra);
        member.wait_until("the member serves clients", Member::serves);
        member
    }

    /// Starts a single-member cluster that writes trace-level logs to the file `log`.
    pub fn start_logging(log: &Path, extra: &[(&str, &str)]) -> Member {
        let mut shell = Command::new("sh");
        shell.args(["-c", "exec \"$0\" \"$@\" 2>\"$LOG\"", env!("CARGO_BIN_EXE_quorated")]);
        shell.env("LOG", log).env("RUST_LOG", "trace");
        let member = Member::spawn_by(shell, 1, free_ports(PORTS), extra);
        member.wait_until("the member serves clients", Member::serves);
        member
    }

    /// Starts a single-member cluster that is limited to `files` open files.
    pub fn start_with_files(files: usize, extra: &[(&str, &str)]) -> Member {
        let mut shell = Command::new("sh");
        shell.args([
            "-c",
            &format!("ulimit -n {files} && exec \"$0\" \"$@\""),
            env!("CARGO_BIN_EXE_quorated"),
        ]);
        let member = Member::spawn_by(shell, 1, free_ports(PORTS), extra);
        member.wait_until("the member serves clients", Member::serves);
        member
    }

    /// Starts a two-member cluster, which has a quorum only while both members run.
    pub fn start_pair(extra: &[(&str, &str)]) -> [Member; 2] {
        let first = free_ports(2 * PORTS);
        let members = [1, 2].map(|id| Member::initial_member_of_two(id, first, extra));
        for member in &members {
            member.wait_until("the member serves clients", Member::serves);
        }
        members
    }

    /// Starts a two-member cluster without waiting for it to serve clients.
    pub fn spawn_pair(extra: &[(&str, &str)]) -> [Member; 2] {
        let first = free_ports(2 * PORTS);
        [1, 2].map(|id| Member::initial_member_of_two(id, first, extra))
    }

    /// Starts the first of two initial members, which then waits for the second.
    pub fn start_first_of_two() -> Member {
        let member = Member::initial_member_of_two(1, free_ports(2 * PORTS), &[]);
        member.wait_until("the member responds", |member| member.four_letter_word("ruok") == "imok");
        member
    }

    /// Starts the second initial member for [`Member::start_first_of_two`].
    pub fn start_second_of_two(&self) -> Member {
        Member::initial_member_of_two(2, self.client_port(), &[])
    }

    /// Starts a new member that is to join the cluster of the `running` members. Its configuration lists
    /// those members and itself, as ZooKeeper's manual prescribes for adding a server.
    pub fn start_joining(id: u16, running: &[&Member]) -> Member {
        let first = free_ports(PORTS);
        let client_ports = running.iter().map(|member| member.client_port()).chain([first]);
        let ids = (1..=running.len()).chain([usize::from(id)]);
        let initial_member =
            |(id, port): (usize, u16)| format!("{id}=127.0.0.1:{}/127.0.0.1:{port}", port + 1);
        let initial_members: Vec<String> = ids.zip(client_ports).map(initial_member).collect();
        let member = Member::spawn(id, first, &[("--initial-cluster", &initial_members.join(","))]);
        member.wait_until("the member responds", |member| member.four_letter_word("ruok") == "imok");
        member
    }

    fn initial_member_of_two(id: u16, first: u16, extra: &[(&str, &str)]) -> Member {
        let initial_member = |id: u16| {
            let port = first + (id - 1) * PORTS;
            format!("{id}=127.0.0.1:{}/127.0.0.1:{port}", port + 1)
        };
        let initial_members = [initial_member(1), initial_member(2)].join(",");
        let mut extra = extra.to_vec();
        extra.push(("--initial-cluster", &initial_members));
        Member::spawn(id, first + (id - 1) * PORTS, &extra)
    }

    /// Returns whether the member serves clients and has applied the cluster's first transaction, in which
    /// the leader writes the membership to `/zookeeper/config`. From then on, every new transaction comes
    /// from the test.
    fn serves(&self) -> bool {
        let response = self.four_letter_word("srvr");
        response.contains("Mode: ") && !response.contains("Zxid: 0x0\n")
    }

    fn spawn(id: u16, first: u16, extra: &[(&str, &str)]) -> Member {
        Member::spawn_by(Command::new(env!("CARGO_BIN_EXE_quorated")), id, first, extra)
    }

    fn spawn_by(mut command: Command, id: u16, first: u16, extra: &[(&str, &str)]) -> Member {
        let data = tempfile::tempdir().expect("a temporary directory");
        command.args(["serve", "--member-id", &id.to_string(), "--data-dir"]).arg(data.path().join("data"));
        let flags = ["--client-listen", "--peer-listen", "--http-listen", "--zookeeper-listen"];
        for (flag, port) in flags.iter().zip(first..) {
            command.args([flag, format!("127.0.0.1:{port}").as_str()]);
        }
        for (flag, value) in extra {
            let value = value.replace("TLS_PORT", &(first + 4).to_string());
            command.args([flag, value.as_str()]);
        }
        let child = command.stdin(Stdio::null()).stderr(Stdio::null()).stdout(Stdio::null()).spawn();
        Member { zookeeper_port: first + 3, child: child.expect("the process starts"), _data: data }
    }

    /// Returns the port for gRPC clients.
    pub fn client_port(&self) -> u16 {
        self.zookeeper_port - 3
    }

    /// Returns the process's resident anonymous memory, in MiB.
    pub fn resident_mib(&self) -> usize {
        self.process_status("RssAnon:") / 1024
    }

    /// Returns the number after `label` in the process's status file.
    pub fn process_status(&self, label: &str) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id()))
            .expect("the process is running");
        let line = status.lines().find_map(|line| line.strip_prefix(label)).expect("a line with the label");
        line.trim_end_matches("kB").trim().parse().expect("a number")
    }

    /// Sends the process a signal, such as `STOP`, `CONT` or `TERM`.
    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").args(["-s", name, &self.child.id().to_string()]).status();
        assert!(sent.expect("kill is installed").success());
    }

    /// Waits for the process to exit. Returns its exit code, or `None` if a signal killed it.
    pub fn wait_for_exit(mut self) -> Option<i32> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("our child") {
                return status.code();
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "the process did not exit within {WAIT_TIMEOUT:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Returns the port reserved for a TLS listener. To use it, a test writes `TLS_PORT` in a flag value when
    /// it starts the member, and that text is replaced with this port number.
    pub fn tls_port(&self) -> u16 {
        self.zookeeper_port + 1
    }

    /// Polls until `holds` returns true. Panics after [`WAIT_TIMEOUT`].
    pub fn wait_until(&self, what: &str, holds: impl Fn(&Member) -> bool) {
        let started = Instant::now();
        while !holds(self) {
            assert!(
                started.elapsed() < WAIT_TIMEOUT,
                "timed out after {WAIT_TIMEOUT:?} waiting until {what}"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Sends a four-letter command. Returns the response, or an empty string if the connection fails.
    pub fn four_letter_word(&self, word: &str) -> String {
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.zookeeper_port)) else {
            return String::new();
        };
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
        let mut response = String::new();
        let outcome = stream.write_all(word.as_bytes()).and_then(|()| stream.read_to_string(&mut response));
        outcome.map(|_| response).unwrap_or_default()
    }

    /// Sends a GET request to the HTTP port. Returns the raw response, or an empty string if the connection
    /// fails.
    pub fn page(&self, path: &str) -> String {
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.zookeeper_port - 1)) else {
            return String::new();
        };
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
        let request = format!("GET {path} HTTP/1.1\r\nHost: member\r\nConnection: close\r\n\r\n");
        let mut response = String::new();
        let outcome =
            stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut response));
        outcome.map(|_| response).unwrap_or_default()
    }

    /// Connects to the ZooKeeper port without a handshake.
    pub fn connect(&self) -> Wire {
        let stream = TcpStream::connect(("127.0.0.1", self.zookeeper_port)).expect("the port is open");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
        stream.set_nodelay(true).expect("a live socket");
        Wire::over(stream)
    }

    /// Connects and opens a new session. Retries if rejected, as a real client does, because on a busy
    /// machine the quorum may be unavailable for a while.
    pub fn session(&self) -> (Wire, Session) {
        let started = Instant::now();
        while started.elapsed() < WAIT_TIMEOUT {
            let mut wire = self.connect();
            if let Some(session) = wire.handshake(&Session::default()) {
                assert_ne!(session.id, 0);
                return (wire, session);
            }
        }
        panic!("cannot open a session within {WAIT_TIMEOUT:?}");
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.child.kill().expect("SIGKILL");
        self.child.wait().expect("the process exits");
    }
}

/// Reruns the test named `test` in an isolated child process, which has its own network namespace, mount
/// namespace and temporary directory. In the child process, returns true, and the caller runs the test's
/// body. In the parent process, returns false once the child has finished, and the caller must skip the body.
///
/// # Panics
/// Panics if the namespaces cannot be created, or if the test fails in the child process.
pub fn is_isolated(test: &str) -> bool {
    const INSIDE: &str = "QUORATE_TEST_ISOLATED";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let isolated = |program: &Path| {
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--net", "--mount"]).arg(program).env(INSIDE, "1");
        command
    };
    let is_possible =
        isolated("true".as_ref()).stderr(Stdio::null()).status().is_ok_and(|status| status.success());
    assert!(is_possible, "cannot create namespaces: this test needs `unshare --user --net --mount`");
    let this = std::env::current_exe().expect("the path of the test binary");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut command = isolated(&this);
    command.env("TMPDIR", directory.path()).args(["--exact", test, "--ignored", "--nocapture"]);
    let status = command.status();
    assert!(status.expect("the process starts").success(), "{test} failed in the child process");
    false
}

/// Runs a command, which must succeed.
pub fn run(program: &str, arguments: &[&str]) {
    let status = Command::new(program).args(arguments).status().expect("the process starts");
    assert!(status.success(), "{program} {arguments:?}");
}

/// The client's view of a ZooKeeper session. The default value requests a new session.
#[derive(Clone, Debug, Default)]
pub struct Session {
    /// The session id, or 0 for a new session.
    pub id: i64,
    /// The password that resumes the session.
    pub password: Vec<u8>,
    /// The last zxid that the client has seen.
    pub zxid: i64,
    /// The session timeout that the member granted.
    pub timeout_ms: i32,
    /// In a request, whether the client accepts read-only mode. In a response, whether the session is
    /// read-only.
    pub read_only: bool,
}

/// A response or watch event received from the member.
#[derive(Debug, PartialEq, Eq)]
pub struct Frame {
    /// The request's xid, or -1 for a watch event.
    pub xid: i32,
    /// The zxid in the reply header.
    pub zxid: i64,
    /// The ZooKeeper error code, or 0 on success.
    pub error: i32,
    /// The encoded record after the header.
    pub body: Vec<u8>,
}

/// A ZooKeeper protocol connection, in plaintext or over TLS.
pub struct Wire {
    stream: Box<dyn Stream>,
}

/// A byte stream that can carry a [`Wire`].
pub trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

impl Wire {
    /// Wraps an established stream.
    pub fn over(stream: impl Stream + 'static) -> Wire {
        Wire { stream: Box::new(stream) }
    }

    /// Opens or resumes a session. Returns `None` if the member closes the connection instead.
    pub fn handshake(&mut self, known: &Session) -> Option<Session> {
        let mut record = Vec::new();
        record.extend(0_i32.to_be_bytes());
        record.extend(known.zxid.to_be_bytes());
        record.extend(known.timeout_ms.max(10_000).to_be_bytes());
        record.extend(known.id.to_be_bytes());
        put_bytes(&mut record, Some(if known.id == 0 { &[0; 16] } else { &known.password }));
        record.push(known.read_only.into());
        self.send(&record);
        let connect_response = self.frame()?;
        assert_eq!(connect_response.len(), 37, "protocol, timeout, session, password, readOnly");
        let number =
            |at: usize| i64::from_be_bytes(connect_response[at..at + 8].try_into().expect("eight bytes"));
        let timeout_ms = i32::from_be_bytes(connect_response[4..8].try_into().expect("four bytes"));
        let password = connect_response[20..36].to_vec();
        Some(Session { id: number(8), password, zxid: 0, timeout_ms, read_only: connect_response[36] != 0 })
    }

    /// Sends a record with its length prefix.
    pub fn send(&mut self, record: &[u8]) {
        self.send_raw(&framed(record));
    }

    /// Sends bytes without framing.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        // Ignore write errors: if the member closed the connection, the next read detects it.
        let _ = self.stream.write_all(bytes);
    }

    /// Sends a request.
    pub fn send_request(&mut self, xid: i32, code: i32, body: &[u8]) {
        self.send_raw(&request(xid, code, body));
    }

    /// Returns the next response or event, or `None` if the connection is closed.
    pub fn receive(&mut self) -> Option<Frame> {
        let frame = self.frame()?;
        assert!(frame.len() >= 16, "a reply has a header: {frame:?}");
        let int = |at: usize| i32::from_be_bytes(frame[at..at + 4].try_into().expect("four bytes"));
        let zxid = i64::from_be_bytes(frame[4..12].try_into().expect("eight bytes"));
        Some(Frame { xid: int(0), zxid, error: int(12), body: frame[16..].to_vec() })
    }

    /// Sends a four-letter command and returns the response.
    pub fn four_letter_word(mut self, word: &str) -> String {
        self.send_raw(word.as_bytes());
        let mut response = String::new();
        self.stream.read_to_string(&mut response).expect("a response");
        response
    }

    /// Asserts that the member closes the connection without sending another frame.
    pub fn expect_end(&mut self) {
        assert_eq!(self.receive(), None);
    }

    fn frame(&mut self) -> Option<Vec<u8>> {
        let mut length = [0; 4];
        self.fill(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.fill(&mut frame)?;
        Some(frame)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Option<()> {
        use std::io::ErrorKind::{ConnectionReset, InvalidData, UnexpectedEof};
        match self.stream.read_exact(bytes) {
            Ok(()) => Some(()),
            // rustls reports a fatal TLS alert from the peer as `InvalidData`.
            Err(error) if matches!(error.kind(), UnexpectedEof | ConnectionReset | InvalidData) => None,
            Err(error) => panic!("cannot read from the member: {error}"),
        }
    }
}

fn framed(record: &[u8]) -> Vec<u8> {
    let mut frame = (record.len() as i32).to_be_bytes().to_vec();
    frame.extend(record);
    frame
}

/// Encodes a request with its length prefix and header.
pub fn request(xid: i32, code: i32, body: &[u8]) -> Vec<u8> {
    let mut record = xid.to_be_bytes().to_vec();
    record.extend(code.to_be_bytes());
    record.extend(body);
    framed(&record)
}

/// Appends a length-prefixed Jute buffer or string. `None` is encoded as length -1.
pub fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        None => out.extend((-1_i32).to_be_bytes()),
        Some(bytes) => {
            out.extend((bytes.len() as i32).to_be_bytes());
            out.extend(bytes);
        }
    }
}

/// Encodes the body of a create request with an open ACL.
pub fn create(path: &str, data: &[u8], flags: i32) -> Vec<u8> {
    let mut record = Vec::new();
    put_bytes(&mut record, Some(path.as_bytes()));
    put_bytes(&mut record, Some(data));
    record.extend(1_i32.to_be_bytes());
    record.extend(31_i32.to_be_bytes());
    put_bytes(&mut record, Some(b"world"));
    put_bytes(&mut record, Some(b"anyone"));
    record.extend(flags.to_be_bytes());
    record
}

/// Encodes the body of a read request, with or without a watch.
pub fn read(path: &str, watch: bool) -> Vec<u8> {
    let mut record = Vec::new();
    put_bytes(&mut record, Some(path.as_bytes()));
    record.push(watch.into());
    record
}

/// Encodes the body of a setData request that matches any version.
pub fn set(path: &str, data: &[u8]) -> Vec<u8> {
    let mut record = Vec::new();
    put_bytes(&mut record, Some(path.as_bytes()));
    put_bytes(&mut record, Some(data));
    record.extend((-1_i32).to_be_bytes());
    record
}

/// Returns whether `bytes` contains `part`.
pub fn has(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
