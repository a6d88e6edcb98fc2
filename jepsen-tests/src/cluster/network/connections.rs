//! Tracks the TCP connections between members, so that a test can drop one of them while all others work.
//!
//! Both backends of the virtual network (the software switch and the TCP proxies) record the connections that
//! they carry in a [`Connections`] table. The first eight bytes of a connection identify its
//! [`ConnectionKind`]. The kind is unknown if the connection uses TLS.

use std::collections::HashMap;

/// The kind of traffic on a connection between two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionKind {
    /// Request and response calls, such as votes and read index requests.
    Calls,
    /// Log replication, from the leader to a follower.
    Append,
    /// Forwarded writes, from a follower to the leader.
    Propose,
    /// A snapshot transfer, from the leader to a follower.
    Snapshot,
}

impl ConnectionKind {
    /// Parses the first eight bytes of a connection between members: `quorate`, followed by a letter that
    /// identifies the kind. The letter may be upper or lower case, depending on the version of the frame
    /// format.
    fn parse(payload: &[u8]) -> Option<ConnectionKind> {
        match payload.strip_prefix(b"quorate")?.first()?.to_ascii_lowercase() {
            b'c' => Some(ConnectionKind::Calls),
            b'a' => Some(ConnectionKind::Append),
            b'p' => Some(ConnectionKind::Propose),
            b's' => Some(ConnectionKind::Snapshot),
            _ => None,
        }
    }
}

/// Identifies a connection by the host that opened it, the host that accepted it, and the source port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ConnectionId {
    pub(super) route: (u8, u8),
    pub(super) port: u16,
}

#[derive(Debug, Default)]
struct Connection {
    kind: Option<ConnectionKind>,
    /// The number of payload bytes sent by the host that opened the connection.
    sent: usize,
    is_dropped: bool,
}

/// A scheduled fault that drops one connection. The fault hits the first connection of type `kind` between
/// the hosts in `route` to send more than `after_bytes`.
#[derive(Debug)]
struct Trigger {
    route: (u8, u8),
    kind: ConnectionKind,
    after_bytes: usize,
}

/// The open connections between members.
#[derive(Debug, Default)]
pub(super) struct Connections {
    open: HashMap<ConnectionId, Connection>,
    triggers: Vec<Trigger>,
    /// The host behind a simulated firewall, if any. Peers cannot connect to it, but it can connect to them.
    firewalled: Option<u8>,
    dropped_total: usize,
}

impl Connections {
    pub(super) fn open(&mut self, id: ConnectionId) {
        self.open.insert(id, Connection::default());
    }

    pub(super) fn close(&mut self, id: ConnectionId) {
        self.open.remove(&id);
    }

    /// Records that the host that opened connection `id` has sent `payload`. Drops the connection if its
    /// total bytes sent now exceed the threshold of a scheduled fault (a [`Trigger`]).
    pub(super) fn record(&mut self, id: ConnectionId, payload: &[u8]) {
        let Some(connection) = self.open.get_mut(&id).filter(|open| !open.is_dropped) else { return };
        if connection.sent == 0 {
            connection.kind = ConnectionKind::parse(payload);
        }
        connection.sent += payload.len();
        let fired = self.triggers.iter().position(|trigger| {
            trigger.route == id.route
                && Some(trigger.kind) == connection.kind
                && connection.sent > trigger.after_bytes
        });
        if let Some(index) = fired {
            self.triggers.remove(index);
            connection.is_dropped = true;
            self.dropped_total += 1;
        }
    }

    pub(super) fn is_dropped(&self, id: ConnectionId) -> bool {
        self.open.get(&id).is_some_and(|connection| {
            connection.is_dropped || (connection.kind.is_some() && self.firewalled == Some(id.route.1))
        })
    }

    pub(super) fn firewall(&mut self, host: u8) {
        self.firewalled = Some(host);
    }

    /// Drops the open connections of this kind from host `route.0` to host `route.1`. Returns how many it
    /// dropped.
    pub(super) fn drop_open(&mut self, route: (u8, u8), kind: ConnectionKind) -> usize {
        let mut count = 0;
        for (id, connection) in &mut self.open {
            if id.route == route && connection.kind == Some(kind) && !connection.is_dropped {
                connection.is_dropped = true;
                count += 1;
            }
        }
        self.dropped_total += count;
        count
    }

    pub(super) fn drop_after(&mut self, route: (u8, u8), kind: ConnectionKind, after_bytes: usize) {
        self.triggers.push(Trigger { route, kind, after_bytes });
    }

    pub(super) fn dropped_total(&self) -> usize {
        self.dropped_total
    }

    /// Clears all connection faults: lets dropped connections carry data again, cancels scheduled drops, and
    /// removes the simulated firewall.
    pub(super) fn heal(&mut self) {
        self.triggers.clear();
        self.firewalled = None;
        self.open.values_mut().for_each(|connection| connection.is_dropped = false);
    }

    /// Updates the connection table from an Ethernet frame with an IPv4 packet. Returns `false` if the frame
    /// belongs to a dropped connection and must be discarded.
    pub(super) fn admit(&mut self, route: (u8, u8), frame: &[u8]) -> bool {
        let Some(segment) = Segment::parse(frame) else { return true };
        let outbound = ConnectionId { route, port: segment.source };
        let inbound = ConnectionId { route: (route.1, route.0), port: segment.destination };
        if segment.flags & (SYN | ACK) == SYN {
            self.open(outbound);
        }
        self.record(outbound, segment.payload);
        if self.is_dropped(outbound) || self.is_dropped(inbound) {
            return false;
        }
        if segment.flags & (FIN | RST) != 0 {
            self.close(outbound);
            self.close(inbound);
        }
        true
    }
}

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;
/// The length of an Ethernet header.
pub(super) const ETHERNET_BYTES: usize = 14;
/// The protocol number of TCP in an IPv4 header.
const TCP: u8 = 6;

struct Segment<'a> {
    source: u16,
    destination: u16,
    flags: u8,
    payload: &'a [u8],
}

impl Segment<'_> {
    fn parse(frame: &[u8]) -> Option<Segment<'_>> {
        let word = |bytes: &[u8], at: usize| Some(u16::from_be_bytes([*bytes.get(at)?, *bytes.get(at + 1)?]));
        let packet = frame.get(ETHERNET_BYTES..)?;
        if *packet.get(9)? != TCP {
            return None;
        }
        let tcp = packet.get(usize::from(packet[0] & 0x0f) * 4..usize::from(word(packet, 2)?))?;
        Some(Segment {
            source: word(tcp, 0)?,
            destination: word(tcp, 2)?,
            flags: *tcp.get(13)?,
            payload: tcp.get(usize::from(tcp[12] >> 4) * 4..)?,
        })
    }
}
