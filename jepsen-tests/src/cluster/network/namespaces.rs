//! Creates network namespaces and configures their TAP devices with iproute2's `ip`.
//!
//! Each namespace is named after the block of TCP ports that its test cluster has reserved. A running cluster
//! holds a lock on its block. So a namespace whose block is unlocked was left behind by a killed test run,
//! and the next run removes it. TAP devices need no cleanup: they disappear when their process exits.

use std::io::Write;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use super::super::ClusterError;
use super::super::ports;

const PREFIX: &str = "quorate-jepsen-";

/// Returns the name of a host's network namespace. `block` is the first TCP port that the test cluster has
/// reserved, which keeps the names of concurrent clusters distinct.
pub(super) fn name(block: u16, host: u8) -> String {
    format!("{PREFIX}{block}-{host}")
}

/// A network namespace, which is deleted on drop.
#[derive(Debug)]
pub(super) struct Namespace(String);

impl Namespace {
    pub(super) fn create(name: String) -> Result<Namespace, ClusterError> {
        ip(&["netns", "add", &name], "")?;
        Ok(Namespace(name))
    }

    pub(super) fn name(&self) -> &str {
        &self.0
    }

    /// Moves a network device into this namespace.
    pub(super) fn take(&self, device: &str) -> Result<(), ClusterError> {
        ip(&["link", "set", device, "netns", &self.0], "")
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if let Err(error) = ip(&["netns", "del", &self.0], "") {
            eprintln!("{error}");
        }
    }
}

/// Checks that this process can create namespaces and TAP devices. The error gives the reason if it cannot.
pub fn are_possible() -> Result<(), String> {
    // Probe only once per process. The probe names its namespace and device after the process id, so
    // concurrent probes would collide.
    static RESULT: std::sync::OnceLock<Result<(), String>> = std::sync::OnceLock::new();
    RESULT.get_or_init(probe).clone()
}

fn probe() -> Result<(), String> {
    let probe = format!("{PREFIX}probe-{}", std::process::id());
    let namespace = Namespace::create(probe).map_err(|error| error.to_string())?;
    drop(namespace);
    tap_device::open(&format!("qjprobe{}", std::process::id() % 100_000))
        .map(drop)
        .map_err(|error| format!("/dev/net/tun: {error}"))
}

/// Deletes the network namespaces that killed test runs left behind.
///
/// Each namespace is named after the first port of the range that its test cluster has reserved. A namespace
/// is stale if that range is no longer reserved. Namespaces named after `own` are stale too, because the
/// caller has only just reserved that range.
pub(super) fn sweep(own: u16) {
    let Ok(listed) = Command::new("ip").args(["netns", "list"]).output() else { return };
    let mut blocks: Vec<(u16, String)> = String::from_utf8_lossy(&listed.stdout)
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .filter_map(|name| {
            let block = name.strip_prefix(PREFIX)?.split('-').next()?.parse().ok()?;
            Some((block, name.to_owned()))
        })
        .collect();
    blocks.sort_unstable();
    for (block, name) in blocks {
        // Hold the lock while deleting, so that a new cluster cannot take the block in the meantime.
        let lock = if block == own { None } else { ports::try_lock(block) };
        if block == own || lock.is_some() {
            drop(Namespace(name));
        }
    }
}

/// Assigns a device its MAC and IP addresses, brings it up, and adds static ARP entries for all other hosts.
/// With dynamic ARP, a request lost during a fault could keep hosts unreachable after the fault is healed.
pub(super) fn configure(
    namespace: Option<&str>,
    device: &str,
    host: u8,
    address: impl Fn(u8) -> Ipv4Addr,
) -> Result<(), ClusterError> {
    let mut batch = format!("link set dev {device} address {}\n", hardware_address(host));
    if namespace.is_some() {
        batch.push_str("link set dev lo up\n");
    }
    batch.push_str(&format!("addr add {}/25 dev {device}\nlink set dev {device} up\n", address(host)));
    for other in (1..=super::HARNESS).filter(|other| *other != host) {
        let (address, hardware) = (address(other), hardware_address(other));
        batch.push_str(&format!("neigh add {address} lladdr {hardware} nud permanent dev {device}\n"));
    }
    match namespace {
        Some(namespace) => ip(&["-n", namespace, "-batch", "-"], &batch),
        None => ip(&["-batch", "-"], &batch),
    }
}

/// Returns a host's MAC address. Its last byte is the host number, which the switch uses for forwarding.
fn hardware_address(host: u8) -> String {
    format!("02:51:4a:00:00:{host:02x}")
}

fn ip(arguments: &[&str], input: &str) -> Result<(), ClusterError> {
    let failed = |reason: String| ClusterError::Network(format!("ip {}: {reason}", arguments.join(" ")));
    let mut child = Command::new("ip")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| failed(error.to_string()))?;
    if let Some(mut stdin) = child.stdin.take() {
        // The write fails if `ip` exits without reading its input. Its exit status reports any real error.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
