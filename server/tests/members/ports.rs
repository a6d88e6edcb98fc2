//! Ports for members that a test is about to start.
//!
//! A port that was bound as 0 and closed again does not do: the kernel may give it to the next socket that asks, even to
//! another door of the same member. These ports are below those that the kernel hands out.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

const FIRST: u16 = 11_000;
const SPAN: u32 = 18_000;
/// Processes with neighbouring ids begin so far apart.
const STRIDE: u32 = 1_009;

/// The first of so many free ports in a row. Tests of one process run side by side: none gets another's.
pub fn free_ports(count: u16) -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    let start = std::process::id() % SPAN * STRIDE;
    loop {
        let given = GIVEN.fetch_add(count.into(), Ordering::Relaxed);
        assert!(given < SPAN, "no {count} free ports in a row");
        let first = FIRST + ((start + given) % SPAN) as u16;
        if (first..first + count).all(is_free) {
            return first;
        }
    }
}

/// One such port.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Binds and does not listen. A process that another test is starting has a copy of the socket until its exec, and a
/// copy that listens would keep the member out (socket(7), `SO_REUSEADDR`).
fn is_free(port: u16) -> bool {
    let probe = TcpSocket::new_v4().expect("a socket");
    probe.set_reuseaddr(true).expect("an option of all sockets");
    probe.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

#[test]
fn no_port_is_given_twice_or_while_somebody_listens() {
    let ports: Vec<u16> = (0..300).map(|_| free_port()).collect();
    let listen = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).expect("it is ours");
    let _listeners: Vec<TcpListener> = ports.iter().map(listen).collect();
    assert!(!ports.into_iter().any(is_free));
}
