//! One version of a service as a proxy sees it: its instances at the requested port, their protocol and their
//! identity.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use linkerd2_proxy_api::destination::tls_identity::{DnsLikeIdentity, Strategy, UriLikeIdentity};
use linkerd2_proxy_api::destination::{ProtocolHint, TlsIdentity, WeightedAddr, protocol_hint};
use quorate_core::access::acl::Identity;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::routes::Route;
use quorate_core::registry::{Entry, Instance, Policy, Selection, Service};
use quorate_discovery::Directory;

use super::names::Name;

/// The factor by which instance weights are scaled for Linkerd. Linkerd's own control plane sends this value
/// for an endpoint of weight 1.
const WEIGHT: u32 = 10_000;
/// The total weight that is divided among a service's endpoints when its traffic is split between releases. The
/// proxy ignores these weights, and follows those of the outbound policy's backends.
const SPLIT_WEIGHT: f64 = 1e8;
/// The metadata key with which an instance says which of its service's names it has. A proxy accepts only one name
/// for each endpoint.
const IDENTITY_KEY: &str = "identity";
/// The name and the default number of the port on which an instance's own proxy listens.
const INBOUND_PORT: (&str, u16) = ("linkerd", 4143);
/// The protocols that are not HTTP. A proxy would wait 10 s to detect those in which the server speaks first.
const OPAQUE_PROTOCOLS: [&str; 9] =
    ["tcp", "tls", "mysql", "postgres", "postgresql", "redis", "memcached", "smtp", "ssh"];

/// The endpoints of the instances that receive traffic.
pub type Endpoints = BTreeMap<SocketAddr, WeightedAddr>;

/// How a proxy treats the connections to a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2, which includes gRPC.
    Http2,
    /// A stream of bytes.
    Opaque,
    /// Whichever of these the caller speaks.
    Detect,
}

/// A service, restricted to what a proxy may read.
#[derive(Debug)]
pub struct View {
    /// The unfiltered service.
    pub service: Arc<Service>,
    /// The policy, with the name of the requested port.
    pub policy: Policy,
    /// The policy's routes.
    pub routes: Vec<Route>,
    entries: Vec<Arc<Entry>>,
    /// The name of the port that the stored policy selects.
    policy_port: String,
}

impl View {
    /// Creates the view of a caller with `identities`, at the policy's port.
    pub fn new(directory: &Directory, service: Arc<Service>, identities: &[Identity]) -> View {
        let entries = directory.visible(service.name(), service.entries(), identities);
        let entries = entries.into_iter().cloned().collect();
        let stored = directory.visible_policy(&service, identities);
        let (policy, routes) =
            stored.map(|entry| (entry.policy.clone(), service.routes().to_vec())).unwrap_or_default();
        View { policy_port: policy.port.clone(), service, policy, routes, entries }
    }

    /// Selects the port that has this number in some instance. Other instances may have another number under the same
    /// name. A number that no instance has leaves the policy's port.
    pub fn at_port(mut self, number: Option<u16>) -> View {
        let instances = || self.entries.iter().map(|entry| &entry.instance);
        if instances().all(|instance| instance.port(&self.policy.port) != number) {
            let mut ports = instances().flat_map(|instance| &instance.ports);
            if let Some((name, _)) = ports.find(|(_, port)| Some(**port) == number) {
                self.policy.port = name.clone();
            }
        }
        self
    }

    /// Restricts the view to the instance and the port at `address`. Returns `None` if there is no such instance.
    pub fn at_address(mut self, address: SocketAddr) -> Option<View> {
        self.entries.retain(|entry| has_address(&entry.instance, address));
        self.entries.truncate(1);
        (!self.entries.is_empty()).then(|| self.at_port(Some(address.port())))
    }

    /// Selects the instances that receive the proxy's traffic.
    pub fn select(&self) -> Selection<'_> {
        // The proxy leaves TLS to the application only if the whole port is opaque. Otherwise it would send plaintext.
        let is_opaque = self.protocol() == Protocol::Opaque;
        let is_callable = |entry: &Entry| {
            entry.instance.socket_address(&self.policy.port).is_some()
                && (is_opaque || !self.needs_callers_tls(&entry.instance))
        };
        self.service.select(&self.policy, &Locale::default(), &self.entries, is_callable)
    }

    /// Returns the protocol on which the instances agree, or else [`Protocol::Detect`].
    pub fn protocol(&self) -> Protocol {
        let instances = self.entries.iter().map(|entry| &entry.instance);
        let with_port = instances.filter(|instance| instance.port(&self.policy.port).is_some());
        let mut protocols = with_port.map(|instance| self.protocol_of(instance));
        let first = protocols.next().unwrap_or(Protocol::Detect);
        if protocols.all(|protocol| protocol == first) { first } else { Protocol::Detect }
    }

    /// Returns the endpoints of `name`. A release without instances gets those of the whole service, because the
    /// proxy may still have a policy that refers to it.
    pub fn endpoints(&self, name: &Name) -> Endpoints {
        let selection = self.select();
        let of_release = |tier: &Vec<&Arc<Entry>>| -> Endpoints {
            let members = tier.iter().filter(|entry| name.is_of_release(&entry.instance.version));
            members.filter_map(|entry| self.endpoint(&entry.instance, scaled(&entry.instance))).collect()
        };
        selection.tiers.iter().map(of_release).find(|endpoints| !endpoints.is_empty()).unwrap_or_else(|| {
            let is_split = selection.pools.len() > 1;
            let shares = selection.shares(|entry| entry.instance.weight).into_iter();
            let weighted = shares.filter_map(|(entry, share)| {
                let weight =
                    if is_split { (share * SPLIT_WEIGHT).round() as u32 } else { scaled(&entry.instance) };
                self.endpoint(&entry.instance, weight.max(1))
            });
            weighted.collect()
        })
    }

    /// Returns the endpoint of a view that [`View::at_address`] has restricted, unless it must not be called.
    pub fn sole_endpoint(&self) -> Option<WeightedAddr> {
        let instance = &self.entries.first()?.instance;
        Some(self.endpoint(instance, scaled(instance))?.1)
    }

    /// Returns `None` if the instance lacks the port or an IP address, or if the service's identity is damaged.
    fn endpoint(&self, instance: &Instance, weight: u32) -> Option<(SocketAddr, WeightedAddr)> {
        let address = instance.socket_address(&self.policy.port)?;
        let mut endpoint = WeightedAddr { addr: Some(address.into()), weight, ..WeightedAddr::default() };
        let Some(identity) = self.service.identity() else { return Some((address, endpoint)) };
        let declared = instance.metadata.get(IDENTITY_KEY).map(String::as_str);
        let name = identity
            .names()
            .iter()
            .find(|name| Some(name.as_str()) == declared)
            .or(identity.names().first())?;
        let strategy = match name.is_spiffe_id() {
            true => Strategy::UriLikeIdentity(UriLikeIdentity { uri: name.as_str().into() }),
            false => Strategy::DnsLikeIdentity(DnsLikeIdentity { name: name.as_str().into() }),
        };
        let server_name = Some(DnsLikeIdentity { name: name.server_name(self.service.name()) });
        endpoint.tls_identity = Some(TlsIdentity { server_name, strategy: Some(strategy) });
        // An HTTP instance may terminate TLS itself, so only a registered port shows that it is behind a proxy.
        let is_opaque = self.protocol_of(instance) == Protocol::Opaque;
        let proxy_port = instance.port(INBOUND_PORT.0).or(is_opaque.then_some(INBOUND_PORT.1));
        if let Some(port) = proxy_port.filter(|_| !instance.uses_tls()) {
            endpoint.protocol_hint = Some(ProtocolHint {
                opaque_transport: Some(protocol_hint::OpaqueTransport { inbound_port: port.into() }),
                // Without this hint, the caller's proxy tells the instance's which HTTP version follows.
                protocol: is_opaque.then_some(protocol_hint::Protocol::Opaque(protocol_hint::Opaque {})),
            });
        }
        Some((address, endpoint))
    }

    /// Returns whether the selected port speaks the protocol that the instance has registered.
    fn has_own_protocol(&self, instance: &Instance) -> bool {
        self.policy.port == self.policy_port || instance.port(&self.policy.port) == instance.port("")
    }

    /// Returns whether the port expects TLS, which a proxy originates only for a service with an identity.
    fn needs_callers_tls(&self, instance: &Instance) -> bool {
        self.service.identity().is_none() && instance.uses_tls() && self.has_own_protocol(instance)
    }

    /// Returns the protocol of the selected port. That of a further port follows from the port's name.
    fn protocol_of(&self, instance: &Instance) -> Protocol {
        match if self.has_own_protocol(instance) { &*instance.protocol } else { &*self.policy.port } {
            "https" | "wss" | "grpcs" | "h2" if self.service.identity().is_none() => Protocol::Opaque,
            "http" | "https" | "http1" | "ws" | "wss" => Protocol::Http1,
            "grpc" | "grpcs" | "http2" | "h2c" | "h2" => Protocol::Http2,
            name if OPAQUE_PROTOCOLS.contains(&name) => Protocol::Opaque,
            _ => Protocol::Detect,
        }
    }
}

/// Returns whether any port of the instance is at `address`.
pub fn has_address(instance: &Instance, address: SocketAddr) -> bool {
    instance.ports.values().any(|port| *port == address.port())
        && instance.address.parse() == Ok(address.ip())
}

fn scaled(instance: &Instance) -> u32 {
    instance.weight.saturating_mul(WEIGHT)
}
