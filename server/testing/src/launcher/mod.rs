//! Starts real servers for the server's tests and the fault harness.
//!
//! - [`ports`] reserves ports against all other suites on the machine.
//! - [`Process`] never outlives the test, and [`Cleanup`] removes what a test leaves behind.
//! - [`member_flags`], [`initial_cluster`] and [`zookeeper_arguments`] build the servers' command lines.

mod cleanup;
pub mod ports;
mod process;

use std::fmt::Display;
use std::io;
use std::path::Path;

pub use cleanup::Cleanup;
pub use process::{Process, log_tail, status_field};

/// Returns the flags that every `quorated serve` needs, with their values. `listen` holds the addresses for
/// clients, peers and HTTP.
pub fn member_flags(id: u64, data_dir: &Path, listen: [impl Display; 3]) -> Vec<String> {
    let names = ["--member-id", "--data-dir", "--client-listen", "--peer-listen", "--http-listen"];
    let values = [id.to_string(), data_dir.display().to_string()];
    let values = values.into_iter().chain(listen.map(|address| address.to_string()));
    names.into_iter().zip(values).flat_map(|(name, value)| [name.to_owned(), value]).collect()
}

/// Returns the value of `--initial-cluster` for members given as (id, peer address, client address).
pub fn initial_cluster<A: Display>(members: impl IntoIterator<Item = (u64, A, A)>) -> String {
    Vec::from_iter(members.into_iter().map(|(id, peer, client)| format!("{id}={peer}/{client}"))).join(",")
}

/// Prepares `data_dir` for a real ZooKeeper server on loopback, and returns the last arguments for `java`.
/// `settings` are further lines of its zoo.cfg.
pub fn zookeeper_arguments(id: u64, data_dir: &Path, port: u16, settings: &str) -> io::Result<[String; 2]> {
    std::fs::create_dir_all(data_dir)?;
    std::fs::write(data_dir.join("myid"), id.to_string())?;
    let common = "clientPortAddress=127.0.0.1\nmaxClientCnxns=0\nadmin.enableServer=false";
    let file = data_dir.join("zoo.cfg");
    std::fs::write(
        &file,
        format!("dataDir={}\nclientPort={port}\n{common}\n{settings}", data_dir.display()),
    )?;
    Ok(["org.apache.zookeeper.server.quorum.QuorumPeerMain".into(), file.display().to_string()])
}
