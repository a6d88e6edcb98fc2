//! Serves one ADS stream: reads the client's requests and sends the resources that it is missing.
//!
//! The two protocol variants differ only in their messages. With [`StateOfTheWorld`], each cluster or listener response
//! contains all resources of its type. With [`Delta`], it contains only the changes. A response is built from
//! the current state when the client is ready to receive it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;

use prost::Message;
use prost_types::Any;
use quorate_core::acl::Identity;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::{Policy, Service, ServiceName};
use quorate_proto::xds;
use tokio::sync::broadcast;
use tonic::{Code, Status, Streaming};
use xxhash_rust::xxh3::xxh3_64;

use super::clients::ClientHandle;
use super::names::{ALL_ROUTES, ClusterName, target};
use super::resources::{self, ClientInfo, Kind, ServiceView};
use super::subscriptions::{NAMES_MAX, Subscriptions, TooManyNames};
use quorate_discovery::Discovery;
use quorate_discovery::directory::RegistryChange;

/// The node metadata key with which an Envoy selects the namespaces whose services it receives. The value is
/// a comma-separated list.
const NAMESPACES: &str = "namespaces";

/// A response larger than this many bytes is split into several messages, if the protocol allows it. This
/// saves memory, because a connection keeps a buffer the size of its largest message.
const MESSAGE_BYTES: usize = 32 << 10;

/// A discovery request, independent of the protocol variant.
#[derive(Debug)]
pub struct XdsRequest {
    node: Option<xds::Node>,
    url: String,
    nonce: String,
    nack: Option<String>,
    names: Names,
}

#[derive(Debug)]
enum Names {
    Full(Vec<String>),
    Changed { subscribe: Vec<String>, unsubscribe: Vec<String>, initial_versions: BTreeMap<String, String> },
}

/// A discovery response, independent of the protocol variant.
#[derive(Debug, Default)]
pub struct XdsResponse {
    url: String,
    nonce: u64,
    /// The name, version and encoded body of each resource.
    resources: Vec<(String, u64, Any)>,
    removed: Vec<String>,
}

/// Splits resources into messages of about [`MESSAGE_BYTES`] each. Without resources, returns one empty
/// message.
fn split_into_messages(resources: Vec<(String, u64, Any)>) -> Vec<Vec<(String, u64, Any)>> {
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
    fn read(request: Self::Request) -> XdsRequest;
    /// Converts a response from the common form to the wire message.
    fn write(sent: XdsResponse) -> Self::Response;
}

/// The state-of-the-world (SotW) protocol variant.
#[derive(Debug)]
pub enum StateOfTheWorld {}

/// The incremental (delta) protocol variant.
#[derive(Debug)]
pub enum Delta {}

fn control_plane() -> Option<xds::ControlPlane> {
    Some(xds::ControlPlane { identifier: format!("quorate {}", env!("CARGO_PKG_VERSION")) })
}

impl Variant for StateOfTheWorld {
    type Request = xds::DiscoveryRequest;
    type Response = xds::DiscoveryResponse;
    const IS_DELTA: bool = false;

    fn read(request: xds::DiscoveryRequest) -> XdsRequest {
        XdsRequest {
            node: request.node,
            url: request.type_url,
            nonce: request.response_nonce,
            nack: request.error_detail.map(|status| status.message),
            names: Names::Full(request.resource_names),
        }
    }

    fn write(sent: XdsResponse) -> xds::DiscoveryResponse {
        let version =
            sent.resources.iter().fold(0, |all, (name, version, _)| all ^ version ^ xxh3_64(name.as_bytes()));
        xds::DiscoveryResponse {
            version_info: format!("{version:x}"),
            resources: sent.resources.into_iter().map(|(.., resource)| resource).collect(),
            type_url: sent.url,
            nonce: sent.nonce.to_string(),
            control_plane: control_plane(),
        }
    }
}

impl Variant for Delta {
    type Request = xds::DeltaDiscoveryRequest;
    type Response = xds::DeltaDiscoveryResponse;
    const IS_DELTA: bool = true;

    fn read(request: xds::DeltaDiscoveryRequest) -> XdsRequest {
        XdsRequest {
            node: request.node,
            url: request.type_url,
            nonce: request.response_nonce,
            nack: request.error_detail.map(|status| status.message),
            names: Names::Changed {
                subscribe: request.resource_names_subscribe,
                unsubscribe: request.resource_names_unsubscribe,
                initial_versions: request.initial_resource_versions.into_iter().collect(),
            },
        }
    }

    fn write(sent: XdsResponse) -> xds::DeltaDiscoveryResponse {
        let resource = |(name, version, resource)| xds::Resource {
            version: format!("{version:x}"),
            resource: Some(resource),
            name,
        };
        xds::DeltaDiscoveryResponse {
            system_version_info: String::new(),
            resources: sent.resources.into_iter().map(resource).collect(),
            type_url: sent.url,
            nonce: sent.nonce.to_string(),
            removed_resources: sent.removed,
            control_plane: control_plane(),
        }
    }
}

/// The services that may have changed since the last response of one resource type.
#[derive(Debug, Default)]
struct Dirty {
    /// Whether any service may have changed, so that all resources must be checked.
    is_all: bool,
    /// Services whose instances may have changed.
    services: BTreeSet<ServiceName>,
    /// Services whose cluster and route resources may have changed, not only their instances.
    shapes: BTreeSet<ServiceName>,
}

/// The state of one client's ADS stream.
#[derive(Debug)]
pub struct XdsStream<V: Variant> {
    discovery: Discovery,
    identities: Vec<Identity>,
    client: ClientHandle,
    requests: Streaming<V::Request>,
    notifications: broadcast::Receiver<RegistryChange>,
    namespaces: BTreeSet<String>,
    client_info: ClientInfo,
    subscriptions: [Subscriptions; Kind::ALL.len()],
    /// For each resource type, the changes that have not been checked yet.
    dirty: [Dirty; Kind::ALL.len()],
    /// Resource types that must get a response even if nothing changed.
    due: BTreeSet<Kind>,
    /// The unsent messages of a response that was split.
    rest: VecDeque<XdsResponse>,
    /// The type URL and nonce of a request for an unsupported type, which gets an empty response.
    unknown: Option<(String, u64)>,
    nonces: u64,
}

impl<V: Variant> XdsStream<V> {
    /// Creates the state for a newly connected client.
    pub fn new(
        discovery: Discovery,
        identities: Vec<Identity>,
        client: ClientHandle,
        requests: Streaming<V::Request>,
    ) -> XdsStream<V> {
        XdsStream {
            notifications: discovery.subscribe_all(),
            discovery,
            identities,
            client,
            requests,
            namespaces: BTreeSet::new(),
            client_info: ClientInfo::default(),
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
            if let Some(sent) = self.rest.pop_front() {
                return Ok(Some(V::write(sent)));
            }
            if let Some((url, nonce)) = self.unknown.take() {
                return Ok(Some(V::write(XdsResponse { url, nonce, ..XdsResponse::default() })));
            }
            for kind in Kind::ALL {
                if let Some(sent) = self.next_response(kind) {
                    return Ok(Some(V::write(sent)));
                }
            }
            tokio::select! {
                biased;
                request = self.requests.message() => match request? {
                    Some(request) => self.handle_request(V::read(request))?,
                    None => return Ok(None),
                },
                received = self.notifications.recv() => match received {
                    Ok(change) => self.mark_dirty(change),
                    Err(broadcast::error::RecvError::Lagged(_)) => {
                        self.dirty.iter_mut().for_each(|dirty| dirty.is_all = true);
                    }
                    Err(broadcast::error::RecvError::Closed) => return Ok(None),
                },
            }
        }
    }

    fn mark_dirty(&mut self, change: RegistryChange) {
        match change {
            RegistryChange::All => self.dirty.iter_mut().for_each(|dirty| dirty.is_all = true),
            RegistryChange::Service { name, has_new_shape } => {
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
    fn handle_request(&mut self, request: XdsRequest) -> Result<(), Status> {
        if let Some(node) = &request.node {
            self.set_node(node);
        }
        let Some(kind) = Kind::of(&request.url) else {
            if request.nonce.is_empty() {
                self.nonces += 1;
                self.unknown = Some((request.url, self.nonces));
            }
            return Ok(());
        };
        let subscriptions = &mut self.subscriptions[kind as usize];
        let is_current_nonce =
            (!request.nonce.is_empty()).then(|| request.nonce == subscriptions.nonce.to_string());
        match (is_current_nonce, &request.nack) {
            (Some(true), Some(why)) => self.client.record_nack(kind, why),
            (Some(true), None) => self.client.record_ack(kind),
            // The nonce is stale. In the state-of-the-world protocol, ignore the request: the client will
            // send all its names again after the latest response.
            (Some(false), _) if !V::IS_DELTA => return Ok(()),
            _ => {}
        }
        let change = match request.names {
            Names::Full(names) => subscriptions.replace(names),
            Names::Changed { subscribe, unsubscribe, initial_versions } => {
                let version = |version: String| u64::from_str_radix(&version, 16).unwrap_or(0);
                subscriptions.sent.extend(
                    initial_versions
                        .into_iter()
                        .map(|(name, initial_versions)| (name, version(initial_versions))),
                );
                subscriptions.change(subscribe, unsubscribe)
            }
        };
        let change = change.map_err(|TooManyNames| {
            let message =
                format!("a client may subscribe to at most {NAMES_MAX} {} resources by name", kind.name());
            Status::new(Code::ResourceExhausted, message)
        })?;
        self.client.record_subscriptions(kind, subscriptions.names.len());
        if change.is_first || change.is_new {
            self.dirty[kind as usize].is_all = true;
        }
        if change.is_first || (change.is_new && !V::IS_DELTA) {
            self.due.insert(kind);
        }
        Ok(())
    }

    fn set_node(&mut self, node: &xds::Node) {
        let locality = node.locality.clone().unwrap_or_default();
        self.client_info = ClientInfo {
            is_envoy: node.user_agent_name == "envoy",
            locale: Locale { zone: locality.zone, cluster: String::new() },
        };
        let named = node.metadata.as_ref().and_then(|metadata| metadata.fields.get(NAMESPACES));
        let named = match named.and_then(|value| value.kind.as_ref()) {
            Some(prost_types::value::Kind::StringValue(names)) => names.as_str(),
            _ => "default",
        };
        self.namespaces = named.split(',').map(|name| name.trim().to_owned()).collect();
        self.client.name(&node.id, &format!("{} {}", node.user_agent_name, node.user_agent_version));
    }

    /// Builds the next response for resource type `kind`. Returns `None` if the client is up to date.
    fn next_response(&mut self, kind: Kind) -> Option<XdsResponse> {
        let dirty = std::mem::take(&mut self.dirty[kind as usize]);
        let is_due = self.due.remove(&kind);
        let subscribed = &self.subscriptions[kind as usize];
        let is_clean = !dirty.is_all && dirty.services.is_empty();
        if (subscribed.is_empty() || is_clean) && !is_due {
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
            let present: BTreeSet<&str> = found.iter().map(|(name, ..)| &**name).collect();
            gone.extend(subscriptions.sent.keys().filter(|name| !present.contains(&***name)).cloned());
        }
        gone.retain(|name| subscriptions.sent.remove(name).is_some() || subscriptions.names.contains(name));
        let is_new = |(name, version, _): &(String, u64, Any)| subscriptions.sent.get(name) != Some(version);
        let changed: BTreeSet<String> =
            found.iter().filter(|found| is_new(found)).map(|(name, ..)| name.clone()).collect();
        let reports_removals = V::IS_DELTA || kind.requires_full_state();
        if changed.is_empty() && (gone.is_empty() || !reports_removals) && !is_due {
            return None;
        }
        for (name, version, _) in &found {
            subscriptions.sent.insert(name.clone(), *version);
        }
        if kind == Kind::Cluster {
            // Envoy finishes warming a changed cluster only after it receives the endpoints again, so resend
            // them.
            let endpoints = &mut self.subscriptions[Kind::Assignment as usize];
            for name in changed.iter().filter(|name| endpoints.names.contains(*name)) {
                endpoints.sent.remove(name);
                if let Some(part) = ClusterName::parse(name) {
                    self.dirty[Kind::Assignment as usize].services.insert(part.service);
                }
            }
        }
        let resources = match !V::IS_DELTA && kind.requires_full_state() {
            true if is_complete => found,
            true => self.all_resources(kind),
            false => found
                .into_iter()
                .filter(|(name, ..)| (is_due && !V::IS_DELTA) || changed.contains(name))
                .collect(),
        };
        let is_whole = !V::IS_DELTA && kind.requires_full_state();
        let parts = if is_whole { vec![resources] } else { split_into_messages(resources) };
        for resources in parts {
            self.nonces += 1;
            let removed = std::mem::take(&mut gone);
            self.rest.push_back(XdsResponse {
                url: kind.url().into(),
                nonce: self.nonces,
                resources,
                removed,
            });
        }
        self.subscriptions[kind as usize].nonce = self.nonces;
        self.rest.pop_front()
    }

    fn all_resources(&self, kind: Kind) -> Vec<(String, u64, Any)> {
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
        let subscribed = &self.subscriptions[kind as usize];
        if dirty.is_all {
            let mut names = subscribed.names.clone();
            if subscribed.is_wildcard && kind == Kind::Cluster {
                for service in self.discovery.services() {
                    names.extend(self.clusters(&service));
                }
            }
            return (names.into_iter().collect(), true);
        }
        let mut hit: BTreeSet<String> = match kind {
            // A listener resource contains only the name of its route configuration, so it never changes.
            Kind::Listener => BTreeSet::new(),
            // The route configuration that covers all services must be rebuilt when any service's routing
            // changes. Changes that affect only instances never alter a route.
            Kind::Route if !dirty.shapes.is_empty() && subscribed.names.contains(ALL_ROUTES) => {
                std::iter::once(ALL_ROUTES.to_owned()).chain(subscribed.of_services(&dirty.shapes)).collect()
            }
            Kind::Route => subscribed.of_services(&dirty.shapes).collect(),
            Kind::Assignment | Kind::Cluster => subscribed.of_services(&dirty.services).collect(),
        };
        if subscribed.is_wildcard && kind == Kind::Cluster {
            for name in &dirty.services {
                hit.extend(self.clusters(&self.discovery.service(name)));
            }
            if !dirty.shapes.is_empty() {
                // Include the names already sent, so that removed clusters are detected.
                hit.extend(subscribed.sent_of_services(&dirty.shapes));
            }
        }
        (hit.into_iter().collect(), false)
    }

    /// Returns the cluster names of a service for a wildcard subscription. The result is empty if the service
    /// is outside the client's namespaces or hidden from it.
    fn clusters(&self, service: &Service) -> Vec<String> {
        let name = service.name();
        if !self.namespaces.contains(name.namespace())
            || self.discovery.check_readable(name, &self.identities).is_err()
        {
            return Vec::new();
        }
        let seen = self.view(service);
        if seen.entries.is_empty() && !service.entries().is_empty() {
            return Vec::new();
        }
        seen.clusters().iter().map(ToString::to_string).collect()
    }

    fn view<'a>(&self, service: &'a Service) -> ServiceView<'a> {
        let name = service.name();
        let may_read_policy =
            service.policy_entry().is_some() && self.discovery.may_read_policy(name, &self.identities);
        ServiceView {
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
                let services = self.discovery.readable_services(&self.identities);
                let theirs =
                    services.iter().filter(|service| self.namespaces.contains(service.name().namespace()));
                resources::routes(theirs.map(|service| self.view(service))).encode_to_vec()
            }
            Kind::Route => {
                let service = self.discovery.service(&name.parse().ok()?);
                resources::route(&self.view(&service)).encode_to_vec()
            }
            Kind::Cluster => {
                let part = ClusterName::parse(name)?;
                let service = self.discovery.service(&part.service);
                let seen = self.view(&service);
                let is_over = part.release.is_some() && !seen.clusters().contains(&part);
                if is_over {
                    return None;
                }
                resources::cluster(&seen, &part, &self.client_info).encode_to_vec()
            }
            Kind::Assignment => {
                let part = ClusterName::parse(name)?;
                let service = self.discovery.service(&part.service);
                let (assignment, left_out) =
                    resources::assignment(&self.view(&service), &part, &self.client_info);
                if left_out > 0 {
                    self.client.left_out(name, left_out);
                }
                assignment.encode_to_vec()
            }
        };
        Some((xxh3_64(&value), Any { type_url: kind.url().into(), value }))
    }
}
