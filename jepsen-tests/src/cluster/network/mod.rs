//! A virtual network for the members. Each member runs in a network namespace with one TAP device. A software
//! switch in this process connects the devices, and blocks, delays, drops, duplicates and reorders frames.
//!
//! ```text
//!   harness ─ TAP ─┐             ┌ TAP ─ namespace of member 1
//!                  ├── switch ───┼ TAP ─ namespace of member 2
//!                  │             └ TAP ─ namespace of member 3
//! ```
//!
//! - [`namespaces`]: creates and removes the namespaces;
//! - [`switch`]: the thread that forwards frames; [`Weather`]: the faults on a route between two hosts;
//! - connections.rs: drops single TCP connections; bandwidth.rs: limits the rate of a host.
//!
//! The members use the kernel's TCP stack, and no kernel module is needed. Namespaces require root. Without
//! root, or if [`CHOICE`] is set, members stay on loopback behind [`proxies`], which support every fault
//! except duplication. Each run prints which backend it uses.

mod bandwidth;
mod connections;
pub mod namespaces;
mod proxies;
pub mod switch;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::MutexGuard;

pub use connections::ConnectionKind;
pub use switch::Weather;

use super::ClusterError;
use connections::Connections;
use namespaces::Namespace;
use proxies::Proxies;
use switch::Switch;

/// The environment variable that selects the backend. Set it to `proxies`; the default is namespaces if
/// available.
pub const CHOICE: &str = "QUORATE_JEPSEN_NETWORK";
/// The host number of the harness. A member's host number is normally its id.
pub const HARNESS: u8 = 126;
/// The number of IP addresses in the subnet of each port block, including the harness's.
const ADDRESSES: u32 = 128;
/// The start of the address range reserved for network benchmarks (RFC 2544), which is not routed.
const RANGE: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);

/// A virtual network between the members and the harness. Dropping it removes its namespaces or proxies.
#[derive(Debug)]
pub struct Network {
    wires: Wires,
    /// The host numbers of replacement members, which reuse the host of the member that they replaced.
    moved: HashMap<u64, u8>,
    about: String,
}

#[derive(Debug)]
enum Wires {
    Cards(Cards),
    Proxies(Proxies),
}

/// A member's advertised IP address, and the one that it listens on.
#[derive(Clone, Debug)]
pub(super) struct Hosts {
    pub(super) told: String,
    pub(super) own: String,
    /// Whether the member has its own IP address, and can therefore use the default ports.
    pub(super) is_alone: bool,
}

impl Network {
    /// Creates an empty network; [`Network::attach`] adds members. Names and addresses are derived from the
    /// first port (`block`) and index (`number`) of the cluster's port block, so they are unique on this
    /// machine.
    ///
    /// # Errors
    /// [`ClusterError::Network`] if the backend cannot be set up.
    pub(super) fn create(block: u16, number: u16) -> Result<Network, ClusterError> {
        let why = match std::env::var(CHOICE).as_deref() {
            Ok("proxies") => Some(format!("selected by {CHOICE}")),
            Ok(other) => {
                let reason =
                    format!("invalid {CHOICE}={other}: set it to proxies, or unset it to use namespaces");
                return Err(ClusterError::Network(reason));
            }
            Err(_) => namespaces::are_possible()
                .err()
                .map(|why| format!("network namespaces are unavailable: {why}")),
        };
        let (wires, about) = match why {
            None => {
                let cards = Cards::create(block, number)?;
                (Wires::Cards(cards), "one network namespace per member, connected by a switch".to_owned())
            }
            Some(why) => {
                let proxies = Proxies::start().map_err(|error| ClusterError::Network(error.to_string()))?;
                (Wires::Proxies(proxies), format!("loopback, with a proxy in front of each member ({why})"))
            }
        };
        Ok(Network { wires, moved: HashMap::new(), about })
    }

    /// Returns a human-readable description of the backend in use.
    pub fn about(&self) -> &str {
        &self.about
    }

    /// Returns a member's advertised and listen IP addresses.
    pub(super) fn hosts_of(&self, id: u64) -> Hosts {
        match &self.wires {
            Wires::Cards(cards) => {
                let address = cards.address(self.place(id)).to_string();
                Hosts { told: address.clone(), own: address, is_alone: true }
            }
            Wires::Proxies(_) => {
                Hosts { told: proxies::FRONT.into(), own: proxies::BEHIND.into(), is_alone: false }
            }
        }
    }

    /// Connects a member that listens on these ports to the network. Returns the namespace in which the
    /// member must run, if the backend uses namespaces. An existing namespace is reused.
    ///
    /// # Errors
    /// [`ClusterError::Network`] if the namespace or a proxy cannot be created.
    pub(super) fn attach(&mut self, id: u64, ports: &[u16]) -> Result<Option<String>, ClusterError> {
        let place = self.place(id);
        match &mut self.wires {
            Wires::Cards(cards) => cards.attach(place).map(Some),
            Wires::Proxies(proxies) => {
                for port in ports {
                    proxies.open(place, *port).map_err(|error| {
                        ClusterError::Network(format!(
                            "cannot start a proxy for member {id} on port {port}: {error}"
                        ))
                    })?;
                }
                Ok(None)
            }
        }
    }

    /// Records a member's process id, which the proxies use to identify its connections.
    pub(super) fn runs(&self, id: u64, pid: u32) {
        if let Wires::Proxies(proxies) = &self.wires {
            proxies.runs(self.place(id), pid);
        }
    }

    /// Assigns the host of member `old` to its replacement, `new`.
    pub(super) fn replaced(&mut self, old: u64, new: u64) {
        let place = self.place(old);
        self.moved.insert(new, place);
    }

    /// Sets the network conditions from one member to another, in that direction only. The default has no
    /// faults.
    pub fn set(&self, from: u64, to: u64, weather: Weather) {
        self.set_places(self.place(from), self.place(to), weather);
    }

    /// Sets the network conditions between a member and all clients, in both directions.
    pub fn set_clients(&self, id: u64, weather: Weather) {
        self.set_places(HARNESS, self.place(id), weather);
        self.set_places(self.place(id), HARNESS, weather);
    }

    fn set_places(&self, from: u8, to: u8, weather: Weather) {
        match &self.wires {
            Wires::Cards(cards) => cards.switch.set(from, to, weather),
            Wires::Proxies(proxies) => proxies.set(from, to, weather),
        }
    }

    /// Silently drops the open connections of one kind from one member to another. Returns their number.
    pub fn drop_connections(&self, from: u64, to: u64, kind: ConnectionKind) -> usize {
        self.connections().drop_open((self.place(from), self.place(to)), kind)
    }

    pub(super) fn drop_connection_after(&self, from: u64, to: u64, kind: ConnectionKind, after_bytes: usize) {
        self.connections().drop_after((self.place(from), self.place(to)), kind, after_bytes);
    }

    /// Returns how many connections have been dropped since the network was created.
    pub fn dropped_connections(&self) -> usize {
        self.connections().dropped_total()
    }

    fn connections(&self) -> MutexGuard<'_, Connections> {
        match &self.wires {
            Wires::Cards(cards) => cards.switch.connections(),
            Wires::Proxies(proxies) => proxies.connections(),
        }
    }

    /// Returns whether the backend forwards individual frames, which can be duplicated. Proxies forward byte
    /// streams.
    pub fn moves_frames(&self) -> bool {
        matches!(self.wires, Wires::Cards(_))
    }

    /// Clears all network faults.
    pub fn calm(&self) {
        self.connections().heal();
        match &self.wires {
            Wires::Cards(cards) => cards.switch.calm(),
            Wires::Proxies(proxies) => proxies.calm(),
        }
    }

    /// Returns a member's host number.
    fn place(&self, id: u64) -> u8 {
        let own = || u8::try_from(id).ok().filter(|place| (1..HARNESS).contains(place));
        self.moved.get(&id).copied().or_else(own).expect("the member id is a valid host number")
    }
}

/// The namespace backend: one TAP device per host, connected by the switch.
#[derive(Debug)]
struct Cards {
    block: u16,
    number: u16,
    switch: Switch,
    namespaces: Vec<Namespace>,
}

impl Cards {
    /// Starts the switch and attaches the harness's TAP device to it.
    fn create(block: u16, number: u16) -> Result<Cards, ClusterError> {
        namespaces::sweep(block);
        let switch = Switch::start().map_err(|error| ClusterError::Network(error.to_string()))?;
        let cards = Cards { block, number, switch, namespaces: Vec::new() };
        let card = cards.card(HARNESS);
        let file = tap_device::open(&card).map_err(|error| {
            ClusterError::Network(format!("cannot create the harness's TAP device: {error}"))
        })?;
        namespaces::configure(None, &card, HARNESS, |place| cards.address(place))?;
        cards.switch.plug(HARNESS, file);
        Ok(cards)
    }

    fn attach(&mut self, place: u8) -> Result<String, ClusterError> {
        let name = namespaces::name(self.block, place);
        if !self.namespaces.iter().any(|namespace| namespace.name() == name) {
            let namespace = Namespace::create(name.clone())?;
            let card = self.card(place);
            let file = tap_device::open(&card).map_err(|error| {
                ClusterError::Network(format!("cannot create the TAP device of host {place}: {error}"))
            })?;
            namespace.take(&card)?;
            namespaces::configure(Some(&name), &card, place, |place| self.address(place))?;
            self.switch.plug(place, file);
            self.namespaces.push(namespace);
        }
        Ok(name)
    }

    fn card(&self, place: u8) -> String {
        format!("qj{}p{place}", self.block)
    }

    fn address(&self, place: u8) -> Ipv4Addr {
        let base = u32::from(RANGE) + u32::from(self.number) * ADDRESSES;
        Ipv4Addr::from(base + u32::from(place))
    }
}
