//! Allocates ports for members that a test is about to start.
//!
//! Binding port 0 and closing the socket is not reliable: the kernel may give that port to the next socket,
//! even to another listener of the same member. These ports therefore lie below the kernel's ephemeral range.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

const FIRST: u16 = 11_000;
const SPAN: u32 = 18_000;
/// The multiplier that turns a test process's id into the offset at which it starts searching for free ports.
/// Processes with consecutive ids start this many ports apart, so they rarely compete for a port.
const STRIDE: u32 = 1_009;

/// Returns the first of `count` consecutive free ports. Concurrent tests in one process never get the same
/// port.
pub fn free_ports(count: u16) -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    let start = std::process::id() % SPAN * STRIDE;
    loop {
        let given = GIVEN.fetch_add(count.into(), Ordering::Relaxed);
        assert!(given < SPAN, "cannot find {count} consecutive free ports");
        let first = FIRST + ((start + given) % SPAN) as u16;
        if (first..first + count).all(is_free) {
            return first;
        }
    }
}

/// Returns one free port.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Returns whether `port` can be bound.
///
/// The probe socket does not listen, because a child process that another test spawns may briefly inherit it.
/// An inherited socket that is listening would keep the member from binding the port (see `SO_REUSEADDR` in
/// socket(7)).
fn is_free(port: u16) -> bool {
    let probe = TcpSocket::new_v4().expect("a socket");
    probe.set_reuseaddr(true).expect("every socket supports SO_REUSEADDR");
    probe.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

#[test]
fn ports_are_unique_and_not_in_use() {
    let ports: Vec<u16> = (0..300).map(|_| free_port()).collect();
    let listen = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).expect("the port is free");
    let _listeners: Vec<TcpListener> = ports.iter().map(listen).collect();
    assert!(!ports.into_iter().any(is_free));
}
