//! Caches encoded xDS resources, so that a resource is built only once for all clients that need an identical
//! copy.
//!
//! Clients share a service's resources if they have the same [properties](ClientInfo) (client type, zone and
//! TLS files). A client that is not allowed to read all of the service's instances and its policy gets its own
//! copy. Permissions are checked again whenever the service changes. The shared [`Cache`] holds only weak
//! references, so resources are freed when no stream uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use prost::Message;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::registry::Service;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::{Policy, ServiceName};
use quorate_discovery::Directory;
use quorate_discovery::directory::readers::Readers;
use quorate_discovery::directory::subscribers::{Subscriber, differ_only_in_loads};
use quorate_proto::xds;
use xxhash_rust::xxh3::xxh3_64;

use super::names::{AssignmentName, ClusterName, Settings, twin};
use super::resources::{ClientInfo, ServiceView};
use super::routes::Routing;
use super::security::ClientTls;
use super::subset::{Subset, Transport};
use super::{clusters, endpoints, libraries, routes};

/// The node metadata key with which an Envoy selects the namespaces whose services it receives. The value is
/// a comma-separated list.
const NAMESPACES: &str = "namespaces";
/// The node metadata key for [`ClientTls::ca`].
const INSTANCE_CA: &str = "instance_ca";
/// The node metadata keys for [`ClientTls::certificate`].
const CLIENT_CERTIFICATE: (&str, &str) = ("client_cert", "client_key");
/// The node metadata key that sets [`ClientTls::checks_host`] if its value is `true`.
const CHECK_NAME: &str = "check_instance_name";
/// The node metadata key that sets [`ClientTls::skips_verification`] if its value is `false`.
const VERIFY: &str = "verify_instances";
/// Maximum length, in characters, of the zone name and of each file path that a client reports. Longer
/// values are truncated. The limit bounds memory use, because the member copies these strings for each
/// service that the client uses.
const PROPERTY_CHARS_MAX: usize = 1024;
/// A client that selects more namespaces is not checked for a denial of all of them, which takes a scan for each.
const NAMESPACES_CHECKED_MAX: usize = 64;

/// How many other names of an assignment are cached, for each cluster. Clients can make up any number of names.
const OTHER_NAMES_MAX: usize = 4;

/// What the pacer charges for each instance of a version whose resources are built, in bytes.
const BUILD_BYTES: usize = 256;

/// An encoded resource.
#[derive(Debug)]
pub struct Resource {
    /// The resource's version. It is a hash of the encoded message, so all members compute the same version.
    pub version: u64,
    /// The encoded message.
    pub value: Vec<u8>,
    /// For an endpoint assignment, the number of [omitted instances](endpoints::left_out): those that lack an
    /// IP address or the port that the service's policy selects.
    pub left_out: usize,
    /// Whether it is an assignment without endpoints.
    is_empty: bool,
}

impl From<Vec<u8>> for Resource {
    fn from(value: Vec<u8>) -> Resource {
        Resource { version: xxh3_64(&value), value, left_out: 0, is_empty: false }
    }
}

/// The xDS resources (routes, clusters and endpoints) for one version of a service, as a client sees it. Each
/// resource is built when it is first needed.
#[derive(Debug)]
pub struct ServiceResources {
    /// The service from which the resources are built.
    pub view: ServiceView,
    readers: Readers,
    routing: OnceLock<Arc<Routing>>,
    twin_routing: OnceLock<Arc<Routing>>,
    warnings: OnceLock<Arc<[String]>>,
    is_charged: AtomicBool,
    /// The names of the service's xDS clusters, without their twins.
    names: BTreeSet<String>,
    /// The CDS and EDS resources of each cluster and each twin, by name.
    clusters: BTreeMap<String, ClusterResources>,
    /// The assignments that clients request under other names than the current ones, as users' own clusters do.
    other_assignments: Mutex<BTreeMap<String, Arc<Resource>>>,
}

#[derive(Debug, Default)]
struct ClusterResources {
    cluster: OnceLock<Arc<Resource>>,
    settings: OnceLock<Settings>,
    assignment: OnceLock<Arc<Resource>>,
}

impl ServiceResources {
    fn new(view: ServiceView) -> Arc<ServiceResources> {
        let names = BTreeSet::from_iter(view.cluster_names());
        let twins = names.iter().filter(|_| view.has_twin_clusters()).map(|name| twin(name));
        let clusters = names.iter().cloned().chain(twins).map(|name| (name, Default::default())).collect();
        Arc::new(ServiceResources {
            readers: Readers::default(),
            view,
            routing: OnceLock::new(),
            twin_routing: OnceLock::new(),
            warnings: OnceLock::new(),
            is_charged: AtomicBool::new(false),
            names,
            clusters,
            other_assignments: Mutex::default(),
        })
    }

    /// Returns the names of the service's clusters.
    pub fn cluster_names(&self) -> impl Iterator<Item = &String> {
        self.names.iter()
    }

    /// Returns the cost of building these resources to the first caller, and 0 to the clients that share them.
    pub fn take_build_cost(&self) -> usize {
        if self.is_charged.swap(true, Ordering::Relaxed) { 0 } else { BUILD_BYTES * self.view.entries.len() }
    }

    /// Returns [`ServiceView::warnings`].
    pub fn warnings(&self) -> Arc<[String]> {
        self.warnings.get_or_init(|| self.view.warnings().into()).clone()
    }

    /// Returns the service's routes.
    pub fn routing(&self) -> Arc<Routing> {
        self.routing.get_or_init(|| Arc::new(routes::routing(&self.view))).clone()
    }

    /// Returns the service's routes to the [twins](twin) of its clusters.
    pub fn twin_routing(&self) -> Arc<Routing> {
        let build = || self.routing().to_twins().map_or_else(|| self.routing(), Arc::new);
        self.twin_routing.get_or_init(build).clone()
    }

    /// Returns the encoded CDS resource `name`, or `None` if the name is malformed. The result is cached only if `name`
    /// is one of [`Self::cluster_names`], or a twin that the client needs.
    pub fn cluster(&self, name: &str) -> Option<Arc<Resource>> {
        let parsed = ClusterName::parse(name)?;
        let build = || {
            let cluster = clusters::cluster(&self.view, name, Subset::of(&self.view, &parsed));
            Arc::new(Resource::from(cluster.encode_to_vec()))
        };
        Some(self.clusters.get(name).map_or_else(build, |cached| cached.cluster.get_or_init(build).clone()))
    }

    /// Returns the current settings of the xDS cluster `cluster`.
    pub fn settings(&self, cluster: &str) -> Settings {
        let Some(parsed) = ClusterName::parse(cluster) else { return Settings::default() };
        let build = || clusters::settings(&self.view, Subset::of(&self.view, &parsed));
        self.clusters
            .get(&parsed.to_string())
            .map_or_else(build, |cached| *cached.settings.get_or_init(build))
    }

    /// Returns the name under which the xDS cluster `cluster` currently requests its endpoints.
    pub fn assignment_name(&self, cluster: &str) -> String {
        AssignmentName { cluster: cluster.into(), settings: self.settings(cluster) }.to_string()
    }

    /// Returns whether the client is being moved away from the assignment `name`, which an update could break meanwhile.
    pub fn is_outdated(&self, name: &str) -> bool {
        let AssignmentName { cluster, settings } = AssignmentName::parse(name);
        // A cluster for one transport becomes empty when the routes move to the other.
        let is_abandoned = !self.view.client.is_envoy && !self.routing().clusters.contains(&cluster);
        settings.transport != Transport::Any
            && (settings != self.settings(&cluster) || is_abandoned && self.assignment(name).is_empty)
    }

    /// Returns the encoded EDS resource `name`, with the instances that the settings in that name can call.
    pub fn assignment(&self, name: &str) -> Arc<Resource> {
        let AssignmentName { cluster, settings: Settings { transport, .. } } = &AssignmentName::parse(name);
        let build = || {
            let release = ClusterName::parse(cluster).and_then(|parsed| parsed.release);
            let release = release.as_deref();
            let assignment =
                endpoints::assignment(&self.view, name, Subset { release, transport: *transport });
            let left_out = endpoints::left_out(&self.view, release);
            Arc::new(Resource {
                left_out,
                is_empty: assignment.endpoints.is_empty(),
                ..assignment.encode_to_vec().into()
            })
        };
        if let Some(cached) = self.clusters.get(cluster)
            && name == self.assignment_name(cluster)
        {
            return cached.assignment.get_or_init(build).clone();
        }
        let mut others = self.other_assignments.lock();
        let assignment = others.get(name).cloned().unwrap_or_else(build);
        if others.len() < OTHER_NAMES_MAX * self.clusters.len() {
            others.insert(name.into(), assignment.clone());
        }
        assignment
    }
}

/// The resources that streams share. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Cache {
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    latest: BTreeMap<(ServiceName, ClientInfo), Weak<ServiceResources>>,
    versions: BTreeMap<ServiceName, ServedVersion>,
    /// The table size at which the entries whose weak references have expired are next removed.
    sweep_at: usize,
}

/// The version of a service that streams use.
#[derive(Clone, Debug)]
struct ServedVersion {
    served: Weak<Service>,
    /// The latest version that is known to give the same resources.
    equivalent: Weak<Service>,
}

impl Table {
    fn sweep_if_due(&mut self) {
        if self.latest.len() + self.versions.len() >= self.sweep_at {
            self.latest.retain(|_, resources| resources.strong_count() > 0);
            self.versions.retain(|_, version| version.served.strong_count() > 0);
            self.sweep_at = 2 * (self.latest.len() + self.versions.len()) + 64;
        }
    }
}

impl Cache {
    /// Returns the version that other streams use if only loads have changed since, and otherwise `current`. Loads wake
    /// no stream, so streams that connect at different times would each keep a version of their own.
    fn served_version(&self, current: Arc<Service>) -> Arc<Service> {
        let equivalent = Arc::downgrade(&current);
        let known = self.table.lock().versions.get(current.name()).cloned();
        let reusable = known.and_then(|known| {
            let served = known.served.upgrade()?;
            (known.equivalent.ptr_eq(&equivalent) || differ_only_in_loads(&served, &current))
                .then_some(served)
        });
        let served = reusable.unwrap_or(current);
        let mut table = self.table.lock();
        table.sweep_if_due();
        table
            .versions
            .insert(served.name().clone(), ServedVersion { served: Arc::downgrade(&served), equivalent });
        served
    }

    /// Returns the shared resources of exactly this version of a service, if another client has them.
    fn find(&self, service: &Arc<Service>, client: &ClientInfo) -> Option<Arc<ServiceResources>> {
        let known = self.table.lock().latest.get(&(service.name().clone(), client.clone()))?.upgrade()?;
        Arc::ptr_eq(&known.view.service, service).then_some(known)
    }

    /// Returns the shared xDS resources for the service in `view`, and creates them if they are not cached.
    ///
    /// All clients with an equal `ClientInfo` get the same resources. `view` must therefore contain the whole
    /// service, with nothing filtered out by one client's permissions.
    fn share(&self, view: ServiceView) -> Arc<ServiceResources> {
        let mut table = self.table.lock();
        table.sweep_if_due();
        let latest = table.latest.entry((view.service.name().clone(), view.client.clone())).or_default();
        let known = latest.upgrade().filter(|known| Arc::ptr_eq(&known.view.service, &view.service));
        let resources = known.unwrap_or_else(|| ServiceResources::new(view));
        *latest = Arc::downgrade(&resources);
        resources
    }
}

/// A service as one client sees it.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The service's resources.
    pub resources: Arc<ServiceResources>,
    /// Whether the client's wildcard subscriptions include the service. This is true if the service exists,
    /// is in a namespace that the client has selected, and is readable by the client. A denied service is
    /// listed if the client has named it, so that it does not look removed.
    pub is_listed: bool,
}

/// Snapshots of the services that one client uses. A service's clusters, endpoints and routes are all built
/// from the same snapshot, so that they agree with each other.
#[derive(Debug)]
pub struct ClientCache {
    shared: Cache,
    /// The registry.
    pub directory: Directory,
    /// Follows each service and namespace that was read for the client. Changes wait there until the client is ready.
    pub subscriber: Subscriber,
    identities: Vec<Identity>,
    /// The client's properties.
    pub client: ClientInfo,
    namespaces: BTreeSet<String>,
    /// Whether the client's metadata is that of `quorate xds bootstrap`, whose clients get their clusters by CDS.
    pub has_generated_bootstrap: bool,
    snapshots: BTreeMap<ServiceName, Snapshot>,
    /// The services that the client has requested by name, or has from an earlier stream.
    pub named: BTreeSet<ServiceName>,
}

impl ClientCache {
    /// Creates the cache of a client with these identities.
    pub fn new(shared: Cache, directory: Directory, identities: Vec<Identity>) -> ClientCache {
        ClientCache {
            shared,
            subscriber: directory.subscriber_ignoring_loads(),
            directory,
            identities,
            client: ClientInfo::default(),
            namespaces: BTreeSet::new(),
            has_generated_bootstrap: false,
            snapshots: BTreeMap::new(),
            named: BTreeSet::new(),
        }
    }

    /// Records the client's type, zone, TLS files and namespaces from the xDS `Node` message that it sent, and
    /// clears the cache.
    pub fn set_node(&mut self, node: &xds::Node) {
        let metadata = |key: &str| match node.metadata.as_ref()?.fields.get(key)?.kind.as_ref()? {
            prost_types::value::Kind::StringValue(text) => Some(text.as_str()),
            _ => None,
        };
        let bounded = |text: &str| text.chars().take(PROPERTY_CHARS_MAX).collect::<String>();
        let zone = node.locality.as_ref().map(|locality| bounded(&locality.zone)).unwrap_or_default();
        self.client = ClientInfo {
            is_envoy: node.user_agent_name == "envoy",
            limitations: libraries::limitations(node),
            locale: Locale { zone, cluster: String::new() },
            tls: ClientTls {
                ca: metadata(INSTANCE_CA).map(bounded),
                certificate: metadata(CLIENT_CERTIFICATE.0)
                    .map(bounded)
                    .zip(metadata(CLIENT_CERTIFICATE.1).map(bounded)),
                checks_host: metadata(CHECK_NAME) == Some("true"),
                skips_verification: metadata(VERIFY) == Some("false"),
            },
        };
        self.has_generated_bootstrap = metadata(NAMESPACES).or(metadata(INSTANCE_CA)).is_some();
        let namespaces = metadata(NAMESPACES).unwrap_or("default").split(',');
        self.namespaces = namespaces.map(|name| name.trim().to_owned()).collect();
        self.snapshots.clear();
    }

    /// Returns whether `service` is in one of the namespaces that this client has selected. Its wildcard
    /// subscriptions include only those namespaces.
    pub fn covers(&self, service: &ServiceName) -> bool {
        self.namespaces.contains(service.namespace())
    }

    /// Returns the names of all services that wildcard subscriptions [cover](Self::covers).
    pub fn covered_services(&mut self) -> BTreeSet<ServiceName> {
        self.namespaces.iter().for_each(|namespace| self.subscriber.follow_namespace(namespace));
        let services = self.namespaces.iter().flat_map(|namespace| self.directory.services_in(namespace));
        services.map(|service| service.name().clone()).collect()
    }

    /// Returns this client's snapshot of a service, and loads it if it is not cached. An unregistered service
    /// yields a snapshot without instances.
    pub fn snapshot(&mut self, name: &ServiceName) -> Snapshot {
        let mut snapshot = self.snapshots.get(name).cloned().unwrap_or_else(|| {
            self.subscriber.follow(name);
            let snapshot = self.load(name);
            self.snapshots.insert(name.clone(), snapshot.clone());
            snapshot
        });
        snapshot.is_listed |=
            snapshot.resources.view.is_denied && self.covers(name) && self.named.contains(name);
        snapshot
    }

    /// Checks that the client may read something that it asks for: a named service, or with `is_wildcard` a part of
    /// its namespaces.
    ///
    /// # Errors
    /// `NoAuth` if everything is denied.
    pub fn check_access(&self, is_wildcard: bool) -> Result<(), Error> {
        if is_wildcard && self.namespaces.len() > NAMESPACES_CHECKED_MAX {
            return Ok(());
        }
        let (directory, identities) = (&self.directory, &self.identities);
        let namespaces = self.namespaces.iter().filter(|_| is_wildcard);
        let mut results = namespaces.map(|namespace| directory.check_namespace(namespace, identities)).chain(
            self.named.iter().map(|name| directory.check_access(&directory.service(name), identities)),
        );
        match results.next() {
            Some(Err(denied)) if results.all(|result| result.is_err()) => Err(denied),
            _ => Ok(()),
        }
    }

    /// Makes the next [`Self::snapshot`] of a service read its current version.
    pub fn invalidate(&mut self, name: &ServiceName) {
        self.snapshots.remove(name);
    }

    /// Drops all cached snapshots if there are more than `count`.
    pub fn invalidate_beyond(&mut self, count: usize) {
        if self.snapshots.len() > count {
            self.snapshots.clear();
        }
    }

    fn load(&self, name: &ServiceName) -> Snapshot {
        let current = self.directory.service(name);
        let service = self.shared.served_version(current.clone());
        let is_policy_hidden =
            service.policy_entry().is_some() && !self.directory.may_read_policy(name, &self.identities);
        let may_list = service.version() > Zxid(0)
            && self.covers(name)
            && self.directory.check_readable(name, &self.identities).is_ok();
        // For all but the first client that reads a version, this avoids any work for each instance.
        if let Some(resources) = self.shared.find(&service, &self.client)
            && !is_policy_hidden
            && resources.readers.include(&self.directory, &current, &self.identities)
        {
            return Snapshot { resources, is_listed: may_list };
        }
        let entries = self.directory.visible(name, service.entries(), &self.identities);
        let entries: Vec<_> = entries.into_iter().cloned().collect();
        let is_denied =
            entries.is_empty() && self.directory.check_access(&service, &self.identities).is_err();
        let is_complete = entries.len() == service.entries().len();
        let is_listed = may_list && (is_complete || !entries.is_empty());
        let (policy, routes) = match is_policy_hidden {
            true => (Policy::default(), Vec::new()),
            false => (service.policy(), service.routes().to_vec()),
        };
        let client = self.client.clone();
        let view = ServiceView {
            service,
            entries,
            policy,
            routes,
            is_denied,
            client,
            registry_version: self.directory.registry_version(),
        };
        let resources = if is_complete && !is_policy_hidden && !is_denied {
            self.shared.share(view)
        } else {
            ServiceResources::new(view)
        };
        Snapshot { resources, is_listed }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::registry::Balancing;

    use super::*;

    #[test]
    fn equal_clients_share_the_resources_of_one_version() {
        let version = |zxid| Arc::new(Service::empty("orders".parse().expect("a valid name"), Zxid(zxid)));
        let cache = Cache::default();
        let resources = |service: &Arc<Service>, is_envoy| {
            let (service, policy) = (service.clone(), Policy::default());
            let client = ClientInfo { is_envoy, ..ClientInfo::default() };
            cache.share(ServiceView {
                service,
                entries: Vec::new(),
                policy,
                routes: Vec::new(),
                is_denied: false,
                registry_version: Zxid(0),
                client,
            })
        };
        let (old, new) = (version(1), version(2));
        let first = resources(&old, true);
        let is_shared = |other: Arc<ServiceResources>| {
            Arc::ptr_eq(&first.assignment("orders#plain"), &other.assignment("orders#plain"))
        };
        assert!(is_shared(resources(&old, true)));
        assert!(!is_shared(resources(&old, false)));
        assert!(!is_shared(resources(&new, true)));
    }

    #[test]
    fn clients_with_twin_clusters_share_both() {
        let node = xds::Node {
            user_agent_name: "gRPC Go".into(),
            user_agent_version: "1.79.0".into(),
            ..Default::default()
        };
        let resources = ServiceResources::new(ServiceView {
            service: Arc::new(Service::empty("orders".parse().expect("a valid name"), Zxid(1))),
            entries: Vec::new(),
            policy: Policy { balancing: Balancing::RingHash, ..Policy::default() },
            routes: Vec::new(),
            is_denied: false,
            registry_version: Zxid(0),
            client: ClientInfo { limitations: libraries::limitations(&node), ..ClientInfo::default() },
        });
        assert_eq!(Vec::from_iter(resources.cluster_names()), ["orders"]);
        for name in ["orders".to_owned(), twin("orders")] {
            let cluster = || resources.cluster(&name).expect("a valid name");
            assert!(Arc::ptr_eq(&cluster(), &cluster()), "{name}");
        }
    }
}
