//! Test fixtures: a member running as a separate process, and raw connections to it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_testing::launcher::{Process, initial_cluster, log_tail, member_flags, status_field};
pub use quorate_testing::zookeeper::Wire;
pub use quorate_testing::zookeeper::records::*;
use quorate_testing::zookeeper::text_request;

use crate::ports::free_ports;

/// The upper bound on any wait in these tests.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A member process, which is killed on drop.
pub struct Member {
    /// The port for ZooKeeper clients.
    pub zookeeper_port: u16,
    child: Process,
    data: tempfile::TempDir,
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
        let ids = (1..=running.len() as u64).chain([id.into()]);
        let initial_members = on_loopback(ids.zip(client_ports));
        let member = Member::spawn(id, first, &[("--initial-cluster", &initial_members)]);
        member.wait_until("the member responds", |member| member.four_letter_word("ruok") == "imok");
        member
    }

    fn initial_member_of_two(id: u16, first: u16, extra: &[(&str, &str)]) -> Member {
        let initial_members = on_loopback([(1, first), (2, first + PORTS)].into_iter());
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
        let listen = [first, first + 1, first + 2].map(address);
        command.arg("serve").args(member_flags(id.into(), &data.path().join("data"), listen));
        command.args(["--zookeeper-listen", &address(first + 3)]);
        // Most tests are not about access. A flag overrides this.
        command.env("QUORATE_ADMIN_ACCESS", "anyone");
        for (flag, value) in extra {
            let value = value.replace("TLS_PORT", &(first + 4).to_string());
            command.args([flag, value.as_str()]);
        }
        let child = Process::spawn(&mut command, &data.path().join("log")).expect("the process starts");
        Member { zookeeper_port: first + 3, child, data }
    }

    /// Returns the port for gRPC clients.
    pub fn client_port(&self) -> u16 {
        self.zookeeper_port - 3
    }

    /// Returns the process's resident anonymous memory, in MiB.
    pub fn resident_mib(&self) -> usize {
        self.process_status("RssAnon:") / 1024
    }

    /// Returns the member's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.data.path().join("data")
    }

    /// Returns what the member has logged so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.data.path().join("log")).expect("a readable log")
    }

    /// Returns the number after `label` in the process's status file.
    pub fn process_status(&self, label: &str) -> usize {
        status_field(self.child.id(), label).expect("the process is running") as usize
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
                "timed out after {WAIT_TIMEOUT:?} waiting until {what}\n{}",
                log_tail(&self.data.path().join("log"), 10)
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Sends a four-letter command. Returns the response, or an empty string if the connection fails.
    pub fn four_letter_word(&self, word: &str) -> String {
        text_request(address(self.zookeeper_port), word, WAIT_TIMEOUT).unwrap_or_default()
    }

    /// Sends a GET request to the HTTP port. Returns the raw response, or an empty string if the connection
    /// fails.
    pub fn page(&self, path: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nHost: member\r\nConnection: close\r\n\r\n");
        text_request(address(self.zookeeper_port - 1), &request, WAIT_TIMEOUT).unwrap_or_default()
    }

    /// Connects to the ZooKeeper port without a handshake.
    pub fn connect(&self) -> Wire {
        Wire::connect(address(self.zookeeper_port), WAIT_TIMEOUT).expect("the port is open")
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

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Returns the `--initial-cluster` of members given as (id, client port).
fn on_loopback(members: impl Iterator<Item = (u64, u16)>) -> String {
    initial_cluster(members.map(|(id, port)| (id, address(port + 1), address(port))))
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
        std::fs::write(std::env::temp_dir().join("started"), "").expect("the directory is writable");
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
    assert!(directory.path().join("started").exists(), "no ignored test is named {test}");
    false
}

/// Runs a command, which must succeed.
pub fn run(program: &str, arguments: &[&str]) {
    let status = Command::new(program).args(arguments).status().expect("the process starts");
    assert!(status.success(), "{program} {arguments:?}");
}

/// Returns whether `bytes` contains `part`.
pub fn has(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
