//! Members do not outlive a harness that was killed before it could clean up.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use jepsen_tests::cluster::Binaries;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the ids of the `serve` processes that are children of `parent`.
fn members_of(parent: u32) -> Vec<u32> {
    let processes = std::fs::read_dir("/proc").expect("/proc is readable").flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    ids.filter(|id| {
        let read = |file| std::fs::read_to_string(format!("/proc/{id}/{file}")).unwrap_or_default();
        read("status").lines().any(|line| line == format!("PPid:\t{parent}"))
            && read("cmdline").split('\0').any(|word| word == "serve")
    })
    .collect()
}

/// Returns true if the process exists and runs `serve`. Checking the command line guards against PID reuse.
fn serves(id: &u32) -> bool {
    let words = std::fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
    words.split('\0').any(|word| word == "serve")
}

fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < TIMEOUT, "timed out after {TIMEOUT:?} waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn members_exit_when_the_harness_is_killed() {
    // Build the binaries first if necessary, because a build would exceed the timeout below.
    Binaries::find().expect("the binaries are built");
    let mut harness = Command::new(env!("CARGO_BIN_EXE_jepsen-tests"))
        .args(["scenario", "failover", "--times", "1000"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the harness starts");
    let mut members = Vec::new();
    wait_for("three members are running", || {
        members = members_of(harness.id());
        members.len() == 3
    });
    harness.kill().expect("the harness can be killed");
    harness.wait().expect("the harness exits");
    wait_for("the members have exited", || !members.iter().any(serves));
}
