//! The faults of one direction of a link between two members, other than a cut.

use std::fmt;
use std::time::Duration;

/// What a firewall does with the connections that one member opens to another. Connections opened in the
/// other direction are unaffected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Port {
    /// All packets pass.
    #[default]
    Open,
    /// New connections are refused, and established ones keep working.
    RefusesNew,
    /// New connections are refused, and established ones are reset.
    Refuses,
    /// All packets are dropped.
    Drops,
}

/// The current faults of a link. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFaults {
    /// The one-way delay in addition to the steady one.
    pub delay: Duration,
    /// The limit for each connection, in bytes per second. As with fair queuing, heartbeats overtake appends.
    pub bandwidth: Option<u32>,
    /// The state of the receiver's peer port for this sender.
    pub port: Port,
    /// Whether full-size packets are lost, as with a wrong MTU. A connection stalls at its first large message.
    pub drops_large: bool,
}

/// A new value for one field of [`LinkFaults`].
#[derive(Clone, Copy, Debug)]
pub enum LinkChange {
    /// Sets [`LinkFaults::delay`].
    Delay(Duration),
    /// Sets [`LinkFaults::bandwidth`].
    Bandwidth(Option<u32>),
    /// Sets [`LinkFaults::port`].
    Port(Port),
    /// Sets [`LinkFaults::drops_large`].
    DropsLarge(bool),
}

impl LinkFaults {
    /// Changes one fault, and leaves the others in place.
    pub fn apply(&mut self, change: LinkChange) {
        match change {
            LinkChange::Delay(delay) => self.delay = delay,
            LinkChange::Bandwidth(bandwidth) => self.bandwidth = bandwidth,
            LinkChange::Port(port) => self.port = port,
            LinkChange::DropsLarge(drops) => self.drops_large = drops,
        }
    }
}

impl fmt::Display for LinkFaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            (!self.delay.is_zero()).then(|| format!("+{} ms", self.delay.as_millis())),
            self.bandwidth.map(|bandwidth| format!("{bandwidth} B/s")),
            (self.port != Port::Open).then(|| format!("port {:?}", self.port)),
            self.drops_large.then(|| "drops large packets".into()),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(" "))
    }
}
