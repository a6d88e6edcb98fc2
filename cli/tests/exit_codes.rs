//! Tests the exit codes that need no cluster, using the real binary.

use std::process::{Command, Output};

fn quorate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(arguments)
        .env_remove("QUORATE_ENDPOINTS")
        .output()
        .expect("the binary runs")
}

#[test]
fn an_unknown_command_is_a_usage_error() {
    let output = quorate(&["frobnicate"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
}

#[test]
fn an_unreachable_endpoint_exits_with_5_and_is_named() {
    // Nothing listens on loopback port 1, so the connection is refused immediately.
    let output = quorate(&["--endpoints", "127.0.0.1:1", "--timeout", "2s", "get", "/a"]);
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("127.0.0.1:1"), "{output:?}");
}

#[test]
fn a_mistyped_scheme_does_not_turn_tls_off() {
    let output = quorate(&["--endpoints", "htps://127.0.0.1:1", "--tls-server-name", "a", "get", "/a"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("must be https"), "{output:?}");
}
