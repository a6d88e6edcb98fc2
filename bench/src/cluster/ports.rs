//! Assigns the ports of a reserved block to the members of one cluster.

use quorate_testing::launcher::ports;

use crate::failure::Outcome;

use super::MEMBERS;

/// Ports per member: the client port and up to four others.
const PORTS: u16 = 5;
/// The index, among a member's five ports, of the port that accepts replication traffic.
pub(super) const PEER: u16 = 1;
/// The index, among a member's five ports, of the port on which the member's TCP relay listens. The relay
/// adds network latency, and forwards the traffic to the member's [`PEER`] port.
pub(super) const RELAY: u16 = 4;

/// A block of ports that stays reserved until it is dropped.
pub(super) struct PortBlock(ports::PortBlock);

impl PortBlock {
    /// Reserves a block in which every port is free.
    pub(super) fn take() -> Outcome<PortBlock> {
        Ok(PortBlock(ports::PortBlock::take()?))
    }

    /// Returns `127.0.0.1:PORT` for the port that [`PortBlock::port`] selects.
    pub(super) fn address(&self, member: usize, kind: u16) -> String {
        format!("127.0.0.1:{}", self.port(member, kind))
    }

    /// Returns one of a member's five ports. `kind` is the port's index: 0 for the client port, and 1 to 4
    /// for the others.
    pub(super) fn port(&self, member: usize, kind: u16) -> u16 {
        assert!(kind < PORTS && member < MEMBERS, "a block has {PORTS} ports for each of {MEMBERS} members");
        self.0.first() + member as u16 * PORTS + kind
    }
}
