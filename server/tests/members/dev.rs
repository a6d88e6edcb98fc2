//! Tests that the `quorated dev` process exits promptly with an error if a member cannot start.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::ports::free_ports;

/// The upper bound on any wait in these tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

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
    let stderr_text = tempfile::NamedTempFile::new().expect("a file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorated"));
    command.arg("dev").args(arguments).stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(stderr_text.reopen().expect("the same file"));
    let mut dev = Dev(command.spawn().expect("the process starts"));
    let started = Instant::now();
    loop {
        if let Some(status) = dev.0.try_wait().expect("our child") {
            return (status.success(), std::fs::read_to_string(stderr_text.path()).expect("text"));
        }
        assert!(started.elapsed() < WAIT_TIMEOUT, "the process did not exit within {WAIT_TIMEOUT:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_port_in_use_causes_an_error_that_names_it() {
    let base = free_ports(100);
    let second = base + 10;
    let _taken = TcpListener::bind(("127.0.0.1", second)).expect("a free port");
    let (succeeded, stderr_text) = run(&["--members", "2", "--port", &base.to_string()]);
    assert!(!succeeded);
    assert!(
        stderr_text.contains("client_listen") && stderr_text.contains(&format!("127.0.0.1:{second}")),
        "{stderr_text}"
    );
}

#[test]
fn a_member_count_with_colliding_ports_is_rejected() {
    let (succeeded, stderr_text) = run(&["--members", "9"]);
    assert!(!succeeded);
    assert!(stderr_text.contains("1..=8"), "{stderr_text}");
}
