//! Assigns the ports of a reserved block to the members of one cluster.

use quorate_testing::launcher::ports;

use crate::failure::Outcome;

use super::MEMBERS;

/// Ports per member: the client port and up to three others.
const PORTS: u16 = 4;
/// The index, among a member's ports, of the port that accepts replication traffic.
pub(super) const PEER: u16 = 1;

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

    /// Returns one of a member's ports. `kind` is the port's index: 0 for the client port, and 1 to 3
    /// for the others.
    pub(super) fn port(&self, member: usize, kind: u16) -> u16 {
        assert!(kind < PORTS && member < MEMBERS, "a block has {PORTS} ports for each of {MEMBERS} members");
        self.0.first() + member as u16 * PORTS + kind
    }
}
