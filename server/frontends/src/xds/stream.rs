//! Serves one ADS stream: reads the client's requests and sends the resources that it is missing.
//!
//! The two protocol variants differ only in their messages. With [`Whole`], each cluster or listener response
//! contains all resources of its type. With [`Delta`], it contains only the changes. A response is built from
//! the current state when the client is ready to receive it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;

use prost::Message;
use prost_types::Any;
use quorate_core::acl::Identity;
use quorate_core::registry::nearness::Locale;
use quorate_core::registry::{Policy, Service, ServiceName};
use quorate_proto::xds;
use tokio::sync::broadcast;
use tonic::{Code, Status, Streaming};
use xxhash_rust::xxh3::xxh3_64;

use super::clients::Place;
use super::names::{ALL_ROUTES, Part, target};
use super::resources::{self, Audience, Kind, Seen};
use super::subscriptions::{NAMES_MAX, Subscriptions, TooMany};
use quorate_discovery::Discovery;
use quorate_discovery::directory::News;

/// Key in the node metadata whose value lists, comma-separated, the namespaces that an Envoy receives.
const NAMESPACES: &str = "namespaces";

/// A response larger than this is split into several messages, if the protocol allows it. This saves memory,
/// because a connection keeps a buffer the size of its largest message.
const MESSAGE_BYTES: usize = 32 << 10;

/// A discovery request, independent of the protocol variant.
#[derive(Debug)]
pub struct Asked {
    node: Option<xds::Node>,
    url: String,
    nonce: String,
    refusal: Option<String>,
    names: Names,
}

#[derive(Debug)]
enum Names {
    These(Vec<String>),
    Changed { more: Vec<String>, fewer: Vec<String>, had: BTreeMap<String, String> },
}

/// A discovery response, independent of the protocol variant.
#[derive(Debug, Default)]
pub struct Told {
    url: String,
    nonce: u64,
    /// The name, version and encoded body of each resource.
    resources: Vec<(String, u64, Any)>,
    removed: Vec<String>,
}

/// Splits resources into messages of about [`MESSAGE_BYTES`]. Always returns at least one, which may be
/// empty.
fn in_parts(resources: Vec<(String, u64, Any)>) -> Vec<Vec<(String, u64, Any)>> {
    let (mut parts, mut bytes) = (vec![Vec::new()], 0);
    for resource in resources {
        if bytes >= MESSAGE_BYTES {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += resource.2.value.len();
        if let Some(part) = parts.last_mut() {
            part.push(resource);
        }
    }
    parts
}

/// A variant of the xDS protocol: state of the world or delta.
pub trait Variant: 'static {
    /// The request message on the wire.
    type Request: Message + Default + 'static;
    /// The response message on the wire.
    type Response: Message + Default + Send + 'static;
    /// Whether responses contain only changes.
    const IS_DELTA: bool;
    /// Converts a wire request to the common form.
    fn read(request: Self::Request) -> Asked;
    /// Converts a response from the common form to the wire message.
    fn write(told: Told) -> Self::Response;
}

/// The state-of-the-world (SotW) protocol variant.
#[derive(Debug)]
pub enum Whole {}

/// The incremental (delta) protocol variant.
#[derive(Debug)]
pub enum Delta {}

fn us() -> Option<xds::ControlPlane> {
    Some(xds::ControlPlane { identifier: format!("quorate {}", env!("CARGO_PKG_VERSION")) })
}

impl Variant for Whole {
    type Request = xds::DiscoveryRequest;
    type Response = xds::DiscoveryResponse;
    const IS_DELTA: bool = false;

    fn read(request: xds::DiscoveryRequest) -> Asked {
        Asked {
            node: request.node,
            url: request.type_url,
            nonce: request.response_nonce,
            refusal: request.error_detail.map(|status| status.message),
            names: Names::These(request.resource_names),
        }
    }

    fn write(told: Told) -> xds::DiscoveryResponse {
        let version =
            told.resources.iter().fold(0, |all, (name, version, _)| all ^ version ^ xxh3_64(name.as_bytes()));
        xds::DiscoveryResponse {
            version_info: format!("{version:x}"),
            resources: told.resources.into_iter().map(|(.., resource)| resource).collect(),
            type_url: told.url,
            nonce: told.nonce.to_string(),
            control_plane: us(),
        }
    }
}

impl Variant for Delta {
    type Request = xds::DeltaDiscoveryRequest;
    type Response = xds::DeltaDiscoveryResponse;
    const IS_DELTA: bool = true;

    fn read(request: xds::DeltaDiscoveryRequest) -> Asked {
        Asked {
            node: request.node,
            url: request.type_url,
            nonce: request.response_nonce,
            refusal: request.error_detail.map(|status| status.message),
            names: Names::Changed {
                more: request.resource_names_subscribe,
                fewer: request.resource_names_unsubscribe,
                had: request.initial_resource_versions.into_iter().collect(),
            },
        }
    }

    fn write(told: Told) -> xds::DeltaDiscoveryResponse {
        let resource = |(name, version, resource)| xds::Resource {
            version: format!("{version:x}"),
            resource: Some(resource),
            name,
        };
        xds::DeltaDiscoveryResponse {
            system_version_info: String::new(),
            resources: told.resources.into_iter().map(resource).collect(),
            type_url: told.url,
            nonce: told.nonce.to_string(),
            removed_resources: told.removed,
            control_plane: us(),
        }
    }
}

/// The services that may have changed since the last response of one resource type.
#[derive(Debug, Default)]
struct Dirty {
    /// All resources must be checked.
    is_all: bool,
    /// Services whose instances may have changed.
    services: BTreeSet<ServiceName>,
    /// Services whose clusters and routes may have changed as well.
    shapes: BTreeSet<ServiceName>,
}

/// The state of one client's ADS stream.
#[derive(Debug)]
pub struct XdsStream<V: Variant> {
    discovery: Discovery,
    identities: Vec<Identity>,
    place: Place,
    requests: Streaming<V::Request>,
    news: broadcast::Receiver<News>,
    namespaces: BTreeSet<String>,
    audience: Audience,
    subscriptions: [Subscriptions; Kind::ALL.len()],
    /// For each resource type, the changes that have not been checked yet.
    dirty: [Dirty; Kind::ALL.len()],
    /// Resource types that must get a response even if nothing changed.
    due: BTreeSet<Kind>,
    /// The unsent messages of a response that was split.
    rest: VecDeque<Told>,
    /// The type URL and nonce of a request for an unsupported type, which gets an empty response.
    unknown: Option<(String, u64)>,
    nonces: u64,
}

impl<V: Variant> XdsStream<V> {
    /// Creates the state for a newly connected client.
    pub fn new(
        discovery: Discovery,
        identities: Vec<Identity>,
        place: Place,
        requests: Streaming<V::Request>,
    ) -> XdsStream<V> {
        XdsStream {
            news: discovery.follow_all(),
            discovery,
            identities,
            place,
            requests,
            namespaces: BTreeSet::new(),
            audience: Audience::default(),
            subscriptions: Default::default(),
            dirty: Default::default(),
            due: BTreeSet::new(),
            rest: VecDeque::new(),
            unknown: None,
            nonces: 0,
        }
    }

    /// Waits for the next response to send. Returns `None` once the client has closed the stream.
    ///
    /// # Errors
    /// The status with which to end the stream: a transport error, or too many subscriptions.
    pub async fn next(&mut self) -> Result<Option<V::Response>, Status> {
        loop {
            if let Some(told) = self.rest.pop_front() {
                return Ok(Some(V::write(told)));
            }
            if let Some((url, nonce)) = self.unknown.take() {
                return Ok(Some(V::write(Told { url, nonce, ..Told::default() })));
            }
            for kind in Kind::ALL {
                if let Some(told) = self.look(kind) {
                    return Ok(Some(V::write(told)));
                }
            }
            tokio::select! {
                biased;
                request = self.requests.message() => match request? {
                    Some(request) => self.hear(V::read(request))?,
                    None => return Ok(None),
                },
                news = self.news.recv() => match news {
                    Ok(news) => self.note(news),
                    Err(broadcast::error::RecvError::Lagged(_)) => {
                        self.dirty.iter_mut().for_each(|dirty| dirty.is_all = true);
                    }
                    Err(broadcast::error::RecvError::Closed) => return Ok(None),
                },
            }
        }
    }

    fn note(&mut self, news: News) {
        match news {
            News::All => self.dirty.iter_mut().for_each(|dirty| dirty.is_all = true),
            News::Service { name, has_new_shape } => {
                for dirty in &mut self.dirty {
                    dirty.services.insert(name.clone());
                    if has_new_shape {
                        dirty.shapes.insert(name.clone());
                    }
                }
            }
        }
    }

    /// Handles a request: records its ACK or NACK and updates the subscriptions.
    fn hear(&mut self, asked: Asked) -> Result<(), Status> {
        if let Some(node) = &asked.node {
            self.meet(node);
        }
        let Some(kind) = Kind::of(&asked.url) else {
            if asked.nonce.is_empty() {
                self.nonces += 1;
                self.unknown = Some((asked.url, self.nonces));
            }
            return Ok(());
        };
        let subscriptions = &mut self.subscriptions[kind as usize];
        let answers = (!asked.nonce.is_empty()).then(|| asked.nonce == subscriptions.nonce.to_string());
        match (answers, &asked.refusal) {
            (Some(true), Some(why)) => self.place.refused(kind, why),
            (Some(true), None) => self.place.accepted(kind),
            // The nonce is stale. In the state-of-the-world protocol, ignore the request: the client will
            // send all its names again after the latest response.
            (Some(false), _) if !V::IS_DELTA => return Ok(()),
            _ => {}
        }
        let change = match asked.names {
            Names::These(names) => subscriptions.replace(names),
            Names::Changed { more, fewer, had } => {
                let version = |version: String| u64::from_str_radix(&version, 16).unwrap_or(0);
                subscriptions.told.extend(had.into_iter().map(|(name, had)| (name, version(had))));
                subscriptions.change(more, fewer)
            }
        };
        let change = change.map_err(|TooMany| {
            let why =
                format!("a client may subscribe to at most {NAMES_MAX} {} resources by name", kind.name());
            Status::new(Code::ResourceExhausted, why)
        })?;
        self.place.subscribed(kind, subscriptions.names.len());
        if change.is_first || change.is_new {
            self.dirty[kind as usize].is_all = true;
        }
        if change.is_first || (change.is_new && !V::IS_DELTA) {
            self.due.insert(kind);
        }
        Ok(())
    }

    fn meet(&mut self, node: &xds::Node) {
        let locality = node.locality.clone().unwrap_or_default();
        self.audience = Audience {
            is_envoy: node.user_agent_name == "envoy",
            locale: Locale { zone: locality.zone, cluster: String::new() },
        };
        let named = node.metadata.as_ref().and_then(|metadata| metadata.fields.get(NAMESPACES));
        let named = match named.and_then(|value| value.kind.as_ref()) {
            Some(prost_types::value::Kind::StringValue(names)) => names.as_str(),
            _ => "default",
        };
        self.namespaces = named.split(',').map(|name| name.trim().to_owned()).collect();
        self.place.name(&node.id, &format!("{} {}", node.user_agent_name, node.user_agent_version));
    }

    /// Builds the next response for resource type `kind`. Returns `None` if the client is up to date.
    fn look(&mut self, kind: Kind) -> Option<Told> {
        let dirty = std::mem::take(&mut self.dirty[kind as usize]);
        let is_due = self.due.remove(&kind);
        let wanted = &self.subscriptions[kind as usize];
        let is_clean = !dirty.is_all && dirty.services.is_empty();
        if (wanted.is_empty() || is_clean) && !is_due {
            return None;
        }
        let (names, is_complete) = self.names(kind, &dirty);
        let mut found: Vec<(String, u64, Any)> = Vec::new();
        let mut gone = Vec::new();
        for name in names {
            match self.resource(kind, &name) {
                Some((version, resource)) => found.push((name, version, resource)),
                None => gone.push(name),
            }
        }
        let subscriptions = &mut self.subscriptions[kind as usize];
        if is_complete {
            let there: BTreeSet<&str> = found.iter().map(|(name, ..)| &**name).collect();
            gone.extend(subscriptions.told.keys().filter(|name| !there.contains(&***name)).cloned());
        }
        gone.retain(|name| subscriptions.told.remove(name).is_some() || subscriptions.names.contains(name));
        let is_new = |(name, version, _): &(String, u64, Any)| subscriptions.told.get(name) != Some(version);
        let changed: BTreeSet<String> =
            found.iter().filter(|found| is_new(found)).map(|(name, ..)| name.clone()).collect();
        let gone_is_told = V::IS_DELTA || kind.is_told_whole();
        if changed.is_empty() && (gone.is_empty() || !gone_is_told) && !is_due {
            return None;
        }
        for (name, version, _) in &found {
            subscriptions.told.insert(name.clone(), *version);
        }
        if kind == Kind::Cluster {
            // Envoy finishes warming a changed cluster only after it receives the endpoints again, so resend
            // them.
            let endpoints = &mut self.subscriptions[Kind::Assignment as usize];
            for name in changed.iter().filter(|name| endpoints.names.contains(*name)) {
                endpoints.told.remove(name);
                if let Some(part) = Part::parse(name) {
                    self.dirty[Kind::Assignment as usize].services.insert(part.service);
                }
            }
        }
        let resources = match !V::IS_DELTA && kind.is_told_whole() {
            true if is_complete => found,
            true => self.everything(kind),
            false => found
                .into_iter()
                .filter(|(name, ..)| (is_due && !V::IS_DELTA) || changed.contains(name))
                .collect(),
        };
        let is_whole = !V::IS_DELTA && kind.is_told_whole();
        let parts = if is_whole { vec![resources] } else { in_parts(resources) };
        for resources in parts {
            self.nonces += 1;
            let removed = std::mem::take(&mut gone);
            self.rest.push_back(Told { url: kind.url().into(), nonce: self.nonces, resources, removed });
        }
        self.subscriptions[kind as usize].nonce = self.nonces;
        self.rest.pop_front()
    }

    fn everything(&self, kind: Kind) -> Vec<(String, u64, Any)> {
        let (names, _) = self.names(kind, &Dirty { is_all: true, ..Dirty::default() });
        let found = names.into_iter().filter_map(|name| {
            let (version, resource) = self.resource(kind, &name)?;
            Some((name, version, resource))
        });
        found.collect()
    }

    /// Returns the subscribed names of type `kind` that may have changed, and whether the list covers all
    /// subscribed names.
    fn names(&self, kind: Kind, dirty: &Dirty) -> (Vec<String>, bool) {
        let wanted = &self.subscriptions[kind as usize];
        if dirty.is_all {
            let mut names = wanted.names.clone();
            if wanted.is_everything && kind == Kind::Cluster {
                for service in self.discovery.services() {
                    names.extend(self.clusters(&service));
                }
            }
            return (names.into_iter().collect(), true);
        }
        let mut hit: BTreeSet<String> = match kind {
            // A listener only points to its routes, so it never changes.
            Kind::Listener => BTreeSet::new(),
            // The all-services route depends on every service. No route depends on individual instances.
            Kind::Route if !dirty.shapes.is_empty() && wanted.names.contains(ALL_ROUTES) => {
                std::iter::once(ALL_ROUTES.to_owned()).chain(wanted.of_services(&dirty.shapes)).collect()
            }
            Kind::Route => wanted.of_services(&dirty.shapes).collect(),
            Kind::Assignment | Kind::Cluster => wanted.of_services(&dirty.services).collect(),
        };
        if wanted.is_everything && kind == Kind::Cluster {
            for name in &dirty.services {
                hit.extend(self.clusters(&self.discovery.service(name)));
            }
            if !dirty.shapes.is_empty() {
                // Include the names already sent, so that removed clusters are detected.
                hit.extend(wanted.told_of_services(&dirty.shapes));
            }
        }
        (hit.into_iter().collect(), false)
    }

    /// Returns the cluster names of a service for a wildcard subscription. The result is empty if the service
    /// is outside the client's namespaces or hidden from it.
    fn clusters(&self, service: &Service) -> Vec<String> {
        let name = service.name();
        if !self.namespaces.contains(name.namespace())
            || self.discovery.check_open(name, &self.identities).is_err()
        {
            return Vec::new();
        }
        let seen = self.see(service);
        if seen.entries.is_empty() && !service.entries().is_empty() {
            return Vec::new();
        }
        seen.clusters().iter().map(ToString::to_string).collect()
    }

    fn see<'a>(&self, service: &'a Service) -> Seen<'a> {
        let name = service.name();
        let may_read_policy =
            service.policy_entry().is_some() && self.discovery.may_read_policy(name, &self.identities);
        Seen {
            service,
            entries: self.discovery.visible(name, service.entries(), &self.identities),
            policy: if may_read_policy { service.policy() } else { Policy::default() },
        }
    }

    /// Builds a resource and returns it with its version. A service that is not registered yet yields an
    /// empty resource. Returns `None` for a malformed name, or for the cluster of a release that is no longer
    /// in the split.
    fn resource(&self, kind: Kind, name: &str) -> Option<(u64, Any)> {
        let value = match kind {
            Kind::Listener => resources::listener(name, &target(name)?).encode_to_vec(),
            Kind::Route if name == ALL_ROUTES => {
                let services = self.discovery.services_open_to(&self.identities);
                let theirs =
                    services.iter().filter(|service| self.namespaces.contains(service.name().namespace()));
                resources::routes(theirs.map(|service| self.see(service))).encode_to_vec()
            }
            Kind::Route => {
                let service = self.discovery.service(&name.parse().ok()?);
                resources::route(&self.see(&service)).encode_to_vec()
            }
            Kind::Cluster => {
                let part = Part::parse(name)?;
                let service = self.discovery.service(&part.service);
                let seen = self.see(&service);
                let is_over = part.release.is_some() && !seen.clusters().contains(&part);
                if is_over {
                    return None;
                }
                resources::cluster(&seen, &part, &self.audience).encode_to_vec()
            }
            Kind::Assignment => {
                let part = Part::parse(name)?;
                let service = self.discovery.service(&part.service);
                let (assignment, left_out) =
                    resources::assignment(&self.see(&service), &part, &self.audience);
                if left_out > 0 {
                    self.place.left_out(name, left_out);
                }
                assignment.encode_to_vec()
            }
        };
        Some((xxh3_64(&value), Any { type_url: kind.url().into(), value }))
    }
}
