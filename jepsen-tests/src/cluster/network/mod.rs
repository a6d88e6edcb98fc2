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
//! - [`switch`]: the thread that forwards frames; [`NetworkConditions`]: the faults on a route between two hosts;
//! - connections.rs: drops single TCP connections; bandwidth.rs: limits the rate of a host.
//!
//! The members use the kernel's TCP stack, and no kernel module is needed. Namespaces require root. Without
//! root, or if [`BACKEND_VARIABLE`] is set, members stay on loopback behind [`proxies`], which support every fault
//! except duplication. Each run prints which backend it uses.

mod bandwidth;
mod connections;
pub mod namespaces;
mod proxies;
mod routes;
pub mod switch;

use std::collections::HashMap;
use std::net::Ipv4Addr;

pub use connections::ConnectionKind;
pub use switch::NetworkConditions;

use super::{ClusterError, Environment};
use connections::Connections;
use namespaces::Namespace;
use parking_lot::MutexGuard;
use proxies::Proxies;
use routes::Routes;
use switch::Switch;

/// The environment variable that selects the network backend. The value `proxies` selects TCP proxies. If it
/// is unset, network namespaces are used where available.
pub const BACKEND_VARIABLE: &str = "QUORATE_JEPSEN_NETWORK";
/// The host number of the test process on the virtual network. A host number determines a host's IP and MAC
/// addresses. A member's host number is normally its member id.
pub const HARNESS: u8 = 126;
/// The number of IP addresses in each test cluster's subnet, including the harness's address.
const ADDRESSES: u32 = 128;
/// The start of the address range reserved for network benchmarks (RFC 2544), which is not routed.
const RANGE: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);

/// A virtual network between the members and the harness. Dropping it removes its namespaces or proxies.
#[derive(Debug)]
pub struct Network {
    backend: Backend,
    /// Maps the id of each replacement member to its host number on the virtual network. A replacement takes
    /// over the host number, and thus the address, of the member that it replaced.
    moved: HashMap<u64, u8>,
    about: String,
}

#[derive(Debug)]
enum Backend {
    TapNetwork(TapNetwork),
    Proxies(Proxies),
}

/// A member's advertised IP address, and the one that it listens on.
#[derive(Clone, Debug)]
pub(super) struct Hosts {
    pub(super) advertised: String,
    pub(super) own: String,
    /// Whether the member has its own IP address, and can therefore use the default ports.
    pub(super) has_own_address: bool,
}

impl Network {
    /// Creates a network without members; [`Network::attach`] adds them.
    ///
    /// Each test cluster reserves its own range of ports. `block` is the first port of that range, and
    /// `number` is the range's index. Device names and IP addresses are derived from these two values, so
    /// that concurrent test clusters do not collide.
    ///
    /// # Errors
    /// [`ClusterError::Network`] if the backend cannot be set up.
    pub(super) fn create(block: u16, number: u16, environment: Environment) -> Result<Network, ClusterError> {
        let why = match std::env::var(BACKEND_VARIABLE).as_deref() {
            Ok("proxies") => Some(format!("selected by {BACKEND_VARIABLE}")),
            Ok(other) => {
                let reason = format!(
                    "invalid {BACKEND_VARIABLE}={other}: set it to proxies, or unset it to use namespaces"
                );
                return Err(ClusterError::Network(reason));
            }
            Err(_) => namespaces::are_possible()
                .err()
                .map(|why| format!("network namespaces are unavailable: {why}")),
        };
        let (backend, about) = match why {
            None => {
                let taps = TapNetwork::create(block, number)?;
                (
                    Backend::TapNetwork(taps),
                    "one network namespace per member, connected by a switch".to_owned(),
                )
            }
            Some(why) => {
                let proxies = Proxies::start().map_err(|error| ClusterError::Network(error.to_string()))?;
                (Backend::Proxies(proxies), format!("loopback, with a proxy in front of each member ({why})"))
            }
        };
        let network = Network { backend, moved: HashMap::new(), about };
        network.routes().environment = environment;
        Ok(network)
    }

    /// Returns a human-readable description of the backend in use.
    pub fn about(&self) -> &str {
        &self.about
    }

    /// Returns a member's advertised and listen IP addresses.
    pub(super) fn hosts_of(&self, id: u64) -> Hosts {
        match &self.backend {
            Backend::TapNetwork(taps) => {
                let address = taps.address(self.host(id)).to_string();
                Hosts { advertised: address.clone(), own: address, has_own_address: true }
            }
            Backend::Proxies(_) => Hosts {
                advertised: proxies::PROXY_IP.into(),
                own: proxies::MEMBER_IP.into(),
                has_own_address: false,
            },
        }
    }

    /// Connects a member that listens on these ports to the network. Returns the namespace in which the
    /// member must run, if the backend uses namespaces. An existing namespace is reused.
    ///
    /// # Errors
    /// [`ClusterError::Network`] if the namespace or a proxy cannot be created.
    pub(super) fn attach(&mut self, id: u64, ports: &[u16]) -> Result<Option<String>, ClusterError> {
        let host = self.host(id);
        match &mut self.backend {
            Backend::TapNetwork(taps) => taps.attach(host).map(Some),
            Backend::Proxies(proxies) => {
                for port in ports {
                    proxies.open(host, *port).map_err(|error| {
                        ClusterError::Network(format!(
                            "cannot start a proxy for member {id} on port {port}: {error}"
                        ))
                    })?;
                }
                Ok(None)
            }
        }
    }

    /// Records a member's process id. If the network is simulated with TCP proxies, they use it to find out
    /// which member opened a connection. Otherwise this does nothing.
    pub(super) fn set_pid(&self, id: u64, pid: u32) {
        if let Backend::Proxies(proxies) = &self.backend {
            proxies.set_pid(self.host(id), pid);
        }
    }

    /// Records that member `new` replaces member `old`, and takes over its address on the virtual network.
    pub(super) fn replaced(&mut self, old: u64, new: u64) {
        let host = self.host(old);
        self.moved.insert(new, host);
    }

    /// Sets the network conditions from one member to another, in that direction only. Pass
    /// `NetworkConditions::default()` to clear the faults.
    pub fn set(&self, from: u64, to: u64, conditions: NetworkConditions) {
        self.routes().faults.insert((self.host(from), self.host(to)), conditions);
    }

    /// Sets the network conditions between a member and all clients, in both directions.
    pub fn set_clients(&self, id: u64, conditions: NetworkConditions) {
        self.routes().faults.insert((HARNESS, self.host(id)), conditions);
        self.routes().faults.insert((self.host(id), HARNESS), conditions);
    }

    fn routes(&self) -> MutexGuard<'_, Routes> {
        match &self.backend {
            Backend::TapNetwork(taps) => taps.switch.routes(),
            Backend::Proxies(proxies) => proxies.routes(),
        }
    }

    /// Silently drops the open connections of one kind from one member to another. Returns their number.
    pub fn drop_connections(&self, from: u64, to: u64, kind: ConnectionKind) -> usize {
        self.connections().drop_open((self.host(from), self.host(to)), kind)
    }

    pub(super) fn drop_connection_after(&self, from: u64, to: u64, kind: ConnectionKind, after_bytes: usize) {
        self.connections().drop_after((self.host(from), self.host(to)), kind, after_bytes);
    }

    pub(super) fn firewall(&self, id: u64) {
        self.connections().firewall(self.host(id));
    }

    /// Returns how many connections have been dropped since the network was created.
    pub fn dropped_connections(&self) -> usize {
        self.connections().dropped_total()
    }

    fn connections(&self) -> MutexGuard<'_, Connections> {
        match &self.backend {
            Backend::TapNetwork(taps) => taps.switch.connections(),
            Backend::Proxies(proxies) => proxies.connections(),
        }
    }

    /// Returns whether the backend forwards individual frames, which can be duplicated. Proxies forward byte
    /// streams.
    pub fn forwards_frames(&self) -> bool {
        matches!(self.backend, Backend::TapNetwork(_))
    }

    /// Clears all network faults.
    pub fn clear_faults(&self) {
        self.connections().heal();
        self.routes().faults.clear();
    }

    /// Returns the number that identifies a member's host on the virtual network. This is the member id,
    /// unless the member has replaced another one and taken over its host.
    fn host(&self, id: u64) -> u8 {
        let own = || u8::try_from(id).ok().filter(|host| (1..HARNESS).contains(host));
        self.moved.get(&id).copied().or_else(own).expect("the member id is a valid host number")
    }
}

/// The namespace backend: one TAP device per host, connected by the switch.
#[derive(Debug)]
struct TapNetwork {
    block: u16,
    number: u16,
    switch: Switch,
    namespaces: Vec<Namespace>,
}

impl TapNetwork {
    /// Starts the switch and attaches the harness's TAP device to it.
    fn create(block: u16, number: u16) -> Result<TapNetwork, ClusterError> {
        namespaces::sweep(block);
        let switch = Switch::start().map_err(|error| ClusterError::Network(error.to_string()))?;
        let taps = TapNetwork { block, number, switch, namespaces: Vec::new() };
        let device = taps.device(HARNESS);
        let file = tap_device::open(&device).map_err(|error| {
            ClusterError::Network(format!("cannot create the harness's TAP device: {error}"))
        })?;
        namespaces::configure(None, &device, HARNESS, |host| taps.address(host))?;
        taps.switch.plug(HARNESS, file);
        Ok(taps)
    }

    fn attach(&mut self, host: u8) -> Result<String, ClusterError> {
        let name = namespaces::name(self.block, host);
        if !self.namespaces.iter().any(|namespace| namespace.name() == name) {
            let namespace = Namespace::create(name.clone())?;
            let device = self.device(host);
            let file = tap_device::open(&device).map_err(|error| {
                ClusterError::Network(format!("cannot create the TAP device of host {host}: {error}"))
            })?;
            namespace.take(&device)?;
            namespaces::configure(Some(&name), &device, host, |host| self.address(host))?;
            self.switch.plug(host, file);
            self.namespaces.push(namespace);
        }
        Ok(name)
    }

    fn device(&self, host: u8) -> String {
        format!("qj{}p{host}", self.block)
    }

    fn address(&self, host: u8) -> Ipv4Addr {
        let base = u32::from(RANGE) + u32::from(self.number) * ADDRESSES;
        Ipv4Addr::from(base + u32::from(host))
    }
}
