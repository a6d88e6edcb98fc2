//! Ports for members that a test is about to start.

use std::net::{Ipv4Addr, TcpListener};

use quorate_testing::launcher::ports::{PortBlock, try_lock};
pub use quorate_testing::launcher::ports::{free_port, free_ports};

#[test]
fn ports_are_unique_and_not_in_use() {
    let listen = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, free_port())).expect("the port is free");
    let _listeners: Vec<TcpListener> = (0..300).map(listen).collect();
    let block = PortBlock::take().expect("a block is free");
    assert!(try_lock(block.first()).is_none(), "a reserved block cannot be taken again");
}
