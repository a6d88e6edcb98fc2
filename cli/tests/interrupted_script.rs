//! Tests Ctrl-C while `quorate shell` runs a script, using the real binary.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::{Child, ChildStdin, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

/// Starts a shell and returns it with its standard input.
fn shell(options: &[&str]) -> (Child, ChildStdin) {
    let mut shell = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(options)
        .arg("shell")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let script = shell.stdin.take().expect("piped");
    (shell, script)
}

fn interrupt(shell: &Child) {
    let id = i32::try_from(shell.id()).ok().and_then(Pid::from_raw).expect("a valid pid");
    kill_process(id, Signal::INT).expect("the shell is running");
}

#[test]
fn an_interrupted_script_exits_with_130_and_stops() {
    // This listener accepts connections but never responds, which keeps the first command in flight.
    let unresponsive = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = unresponsive.local_addr().expect("bound").to_string();
    // The timeout is so long that only the signal can end the command.
    let (shell, mut script) = shell(&["--endpoints", &endpoint, "--timeout", "1h"]);
    script.write_all(b"get /a\nhelp\n").expect("the shell's stdin is open");
    drop(script);
    let (mut connection, _) = unresponsive.accept().expect("the first command connects");
    // The shell has one thread, so it listens for Ctrl-C before the command can use its connection.
    connection.read_exact(&mut [0]).expect("the command sends the HTTP/2 preface");
    interrupt(&shell);
    let output = shell.wait_with_output().expect("the shell exits");
    drop(connection);
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    assert!(output.stdout.is_empty(), "the second line should not run: {output:?}");
}

#[test]
fn a_script_interrupted_between_lines_exits_with_130() {
    let (mut shell, mut script) = shell(&[]);
    script.write_all(b"help\n").expect("the shell's stdin is open");
    // Once the first command has printed output, the shell waits for the next line.
    let mut first = [0];
    shell.stdout.as_mut().expect("piped").read_exact(&mut first).expect("help");
    interrupt(&shell);
    let status = shell.wait().expect("the shell exits although its stdin is open");
    assert_eq!(status.code(), Some(130));
    drop(script);
}
