//! Tests that the `quorated dev` process exits promptly with an error if a member cannot start.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::ports::free_ports;

/// The upper bound on any wait in these tests.
const PATIENCE: Duration = Duration::from_secs(60);

/// A process that is killed when dropped.
struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs `quorated dev` until it exits. Returns whether it succeeded, and its stderr.
fn run(arguments: &[&str]) -> (bool, String) {
    let said = tempfile::NamedTempFile::new().expect("a file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorated"));
    command.arg("dev").args(arguments).stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(said.reopen().expect("the same file"));
    let mut dev = Dev(command.spawn().expect("the process starts"));
    let started = Instant::now();
    loop {
        if let Some(status) = dev.0.try_wait().expect("our child") {
            return (status.success(), std::fs::read_to_string(said.path()).expect("text"));
        }
        assert!(started.elapsed() < PATIENCE, "the process did not exit within {PATIENCE:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_port_of_any_member_that_is_taken_ends_it_with_an_error_that_names_it() {
    let base = free_ports(100);
    let second = base + 10;
    let _taken = TcpListener::bind(("127.0.0.1", second)).expect("a free port");
    let (succeeded, said) = run(&["--members", "2", "--port", &base.to_string()]);
    assert!(!succeeded);
    assert!(said.contains("client_listen") && said.contains(&format!("127.0.0.1:{second}")), "{said}");
}

#[test]
fn so_many_members_that_their_ports_would_meet_are_refused() {
    let (succeeded, said) = run(&["--members", "9"]);
    assert!(!succeeded);
    assert!(said.contains("1..=8"), "{said}");
}
