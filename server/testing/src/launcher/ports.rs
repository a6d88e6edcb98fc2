//! Reserves a block of consecutive loopback ports for the lifetime of a test cluster, across restarts of its
//! members. Each block has a lock file, so that concurrent tests never use the same ports.
//! tests/support/ports.py takes the same locks.
//!
//! The ports are below the kernel's ephemeral range. Otherwise an outgoing connection could occupy a killed
//! member's port before the member restarts.

use std::fs::{File, TryLockError};
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use parking_lot::Mutex;
use tokio::net::TcpSocket;

const FIRST: u16 = 11_000;
/// The recorded data of the releases has fixed ports above this one.
const LAST: u16 = 25_000;
/// The number of ports per member: client, peer, HTTP and ZooKeeper.
const PORTS: u16 = 4;
/// The number of ports per block. Enough for 32 members, including those added during a long run.
const BLOCK: u16 = 32 * PORTS;

/// A block of ports that is reserved until this value is dropped.
#[derive(Debug)]
pub struct PortBlock {
    first: u16,
    _lock: File,
}

impl PortBlock {
    /// Reserves a free block of ports.
    ///
    /// # Errors
    /// Fails if no block is free.
    pub fn take() -> io::Result<PortBlock> {
        let dir = dir();
        std::fs::create_dir_all(&dir)?;
        let blocks = (LAST - FIRST) / BLOCK;
        // Start at a random block, so that concurrent harnesses rarely contend.
        let start = fastrand::u16(..blocks);
        for index in 0..blocks {
            let first = FIRST + (start + index) % blocks * BLOCK;
            let Some(lock) = try_lock(first) else { continue };
            if (first..first + BLOCK).all(|port| probe(port).is_ok()) {
                return Ok(PortBlock { first, _lock: lock });
            }
        }
        Err(io::Error::other(format!("no free block of {BLOCK} ports between {FIRST} and {LAST}")))
    }

    /// Returns the block's first port, which also identifies the block.
    pub fn first(&self) -> u16 {
        self.first
    }

    /// Returns the zero-based index of this block among all port blocks that tests can reserve. It is below
    /// 1,024.
    pub fn number(&self) -> u16 {
        (self.first - FIRST) / BLOCK
    }

    /// Returns the client, peer, HTTP and ZooKeeper ports for one member. `slot` is the member's zero-based
    /// position in this block of ports.
    ///
    /// # Panics
    /// If `slot` is 32 or greater.
    pub fn member(&self, slot: u16) -> (u16, u16, u16, u16) {
        assert!(slot < BLOCK / PORTS, "a block has ports for only {} members", BLOCK / PORTS);
        let port = self.first + slot * PORTS;
        (port, port + 1, port + 2, port + 3)
    }
}

/// Returns the first of `count` consecutive ports, which stay reserved until this process exits.
///
/// # Panics
/// If `count` exceeds a block, or no block is free.
pub fn free_ports(count: u16) -> u16 {
    /// The reserved blocks, and how many ports of each have been handed out.
    static RESERVED: Mutex<Vec<(PortBlock, u16)>> = Mutex::new(Vec::new());
    assert!(count <= BLOCK, "a block has only {BLOCK} ports");
    let mut reserved = RESERVED.lock();
    loop {
        if let Some((block, used)) = reserved.iter_mut().find(|(_, used)| used + count <= BLOCK) {
            *used += count;
            return block.first + *used - count;
        }
        reserved.push((PortBlock::take().expect("a block of ports is free"), 0));
    }
}

/// Returns one port, which stays reserved until this process exits.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Checks that a port is free by binding to it, and fails if it is in use.
///
/// The socket deliberately does not listen. A child process forked by another thread could inherit the
/// socket, and a listening socket would keep the port busy until the child calls exec.
fn probe(port: u16) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())
}

/// Takes the file lock for the block of ports that starts at `first`. Returns `None` if the block is already
/// locked. A running test cluster holds the lock on its block, so cleanup code also uses this to check
/// whether a block is still in use.
pub fn try_lock(first: u16) -> Option<File> {
    let path = dir().join(format!("{first}.lock"));
    let lock = File::options().create(true).truncate(false).write(true).open(&path).ok()?;
    match lock.try_lock() {
        Ok(()) => Some(lock),
        Err(TryLockError::WouldBlock | TryLockError::Error(_)) => None,
    }
}

fn dir() -> PathBuf {
    std::env::temp_dir().join("quorate-jepsen-ports")
}
