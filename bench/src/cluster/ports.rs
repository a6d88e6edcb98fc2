//! Loopback ports for one cluster.
//!
//! The ports are below the kernel's ephemeral range, so an outgoing connection cannot take a killed member's
//! port before it restarts. A lock file per block keeps concurrent benchmarks on one machine from using the
//! same ports.

use std::fs::File;
use std::net::TcpListener;

use crate::failure::Outcome;

use super::MEMBERS;

const FIRST: u16 = 12_000;
const LAST: u16 = 30_000;
/// Ports per member: the client port and up to four others.
const PORTS: u16 = 5;
/// The index, among a member's five ports, of the port that accepts replication traffic.
pub(super) const PEER: u16 = 1;
/// The index, among a member's five ports, of the port on which the member's TCP relay listens. The relay
/// adds network latency, and forwards the traffic to the member's [`PEER`] port.
pub(super) const RELAY: u16 = 4;
const BLOCK: u16 = PORTS * MEMBERS as u16;

/// A block of ports that stays reserved until it is dropped.
pub(super) struct PortBlock {
    first: u16,
    _lock: File,
}

impl PortBlock {
    /// Reserves a block in which every port is free.
    pub(super) fn take() -> Outcome<PortBlock> {
        let dir = std::env::temp_dir().join("quorate-bench-ports");
        std::fs::create_dir_all(&dir)?;
        let blocks = (LAST - FIRST) / BLOCK;
        let start = fastrand::u16(..blocks);
        for index in 0..blocks {
            let first = FIRST + (start + index) % blocks * BLOCK;
            let path = dir.join(first.to_string());
            let lock = File::options().create(true).truncate(false).write(true).open(path)?;
            let is_free = lock.try_lock().is_ok()
                && (first..first + BLOCK).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok());
            if is_free {
                return Ok(PortBlock { first, _lock: lock });
            }
        }
        Err(format!(
            "cannot start a cluster: found no {BLOCK} consecutive free ports between {FIRST} and {LAST}"
        )
        .into())
    }

    /// Returns `127.0.0.1:PORT` for the port that [`PortBlock::port`] selects.
    pub(super) fn address(&self, member: usize, kind: u16) -> String {
        format!("127.0.0.1:{}", self.port(member, kind))
    }

    /// Returns one of a member's five ports. `kind` is the port's index: 0 for the client port, and 1 to 4
    /// for the others.
    pub(super) fn port(&self, member: usize, kind: u16) -> u16 {
        assert!(kind < PORTS && member < MEMBERS, "a block has {PORTS} ports for each of {MEMBERS} members");
        self.first + member as u16 * PORTS + kind
    }
}
