//! One client's stream: its requests come in, and what it should know goes out, step by step.
//!
//! Both variants of the protocol share everything but their messages: with [`Whole`] each answer has all clusters or all
//! listeners, with [`Delta`] only what changed. An answer is made when the client is ready for it, from what is there then.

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

/// In a node's metadata: the namespaces whose services an Envoy gets, separated by commas.
const NAMESPACES: &str = "namespaces";

/// An answer with more than this is sent in several messages, where the protocol lets it. A connection keeps a buffer of the size
/// of its largest message.
const MESSAGE_BYTES: usize = 32 << 10;

/// What a request says, in either variant.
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

/// What an answer has.
#[derive(Debug, Default)]
pub struct Told {
    url: String,
    nonce: u64,
    /// Names, versions and resources.
    resources: Vec<(String, u64, Any)>,
    removed: Vec<String>,
}

/// Divides resources into messages; the first may be empty.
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

/// One of the protocol's variants.
pub trait Variant: 'static {
    /// What a client sends.
    type Request: Message + Default + 'static;
    /// What it gets.
    type Response: Message + Default + Send + 'static;
    /// Whether only changes are told.
    const IS_DELTA: bool;
    /// Reads a request.
    fn read(request: Self::Request) -> Asked;
    /// Writes an answer.
    fn write(told: Told) -> Self::Response;
}

/// "State of the world".
#[derive(Debug)]
pub enum Whole {}

/// "Incremental".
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

/// Which services may have changed since the client was told.
#[derive(Debug, Default)]
struct Dirty {
    /// Everything is looked at.
    is_all: bool,
    /// Their instances.
    services: BTreeSet<ServiceName>,
    /// Their clusters and routes, too.
    shapes: BTreeSet<ServiceName>,
}

/// One client.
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
    /// For each type, what must be looked at before the client has everything.
    dirty: [Dirty; Kind::ALL.len()],
    /// Types whose next answer goes out even if it has nothing new.
    due: BTreeSet<Kind>,
    /// What is left of the last answer.
    rest: VecDeque<Told>,
    /// Types that nobody here knows, to be answered with nothing.
    unknown: Option<(String, u64)>,
    nonces: u64,
}

impl<V: Variant> XdsStream<V> {
    /// A client that has just connected.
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

    /// The next answer; `None` once the client has left.
    ///
    /// # Errors
    /// What the client is told at the end of its stream.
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

    /// Takes in a request.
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
            // It speaks of an answer that is out of date: where all names stand in each request, another one follows.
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
            let why = format!("a client may ask for {NAMES_MAX} {}s by name", kind.name());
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

    /// What the client should be told of a type now, if anything.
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
            // An Envoy takes a changed cluster into use only when its endpoints come again.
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

    /// The names of this type that the client wants and that may have changed; and whether these are all that it wants.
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
            // It says only where the routes are.
            Kind::Listener => BTreeSet::new(),
            // Routes to everything change with any service; none with its instances.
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
                // One that is gone is looked at by the name that the client knows.
                hit.extend(wanted.told_of_services(&dirty.shapes));
            }
        }
        (hit.into_iter().collect(), false)
    }

    /// The clusters of a service, if the client's node is to have them.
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

    /// A resource and its version. Every well-formed name has one: a service that nobody has registered yet is empty.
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
