//! The xDS resource types, and the view of a service from which one client's resources are built.
//!
//! Envoy and the gRPC libraries accept different fields and interpret them differently. The modules that build
//! resources explain wherever they account for such a difference.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use prost::Message;
use prost_types::Any;
use quorate_core::id::Zxid;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::ownership::{Cause, GRPC_FAILOVER, GRPC_SPLIT};
use quorate_core::registry::routes::Route;
use quorate_core::registry::selection::{Pool, Selection};
use quorate_core::registry::{Entry, Policy, RingKey, Service};
use quorate_proto::xds;

use super::libraries::{Limitation, Row};
use super::names::{ClusterName, Part};
use super::security::{self, ClientTls};
use super::subset::Transport;

/// The xDS resource types, in the order in which updates must be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// CDS: a service and its load balancing policy.
    Cluster,
    /// EDS: a service's instances.
    Assignment,
    /// SDS: the paths of Envoy's TLS files.
    Secret,
    /// LDS: the first resource that a gRPC client requests.
    Listener,
    /// RDS: maps requests to clusters.
    Route,
    /// VHDS: one service's part of the routes of all services.
    VirtualHost,
}

impl Kind {
    /// All resource types, in update order.
    pub const ALL: [Kind; 6] =
        [Kind::Cluster, Kind::Assignment, Kind::Secret, Kind::Listener, Kind::Route, Kind::VirtualHost];

    /// Returns the type URL used in requests and responses.
    pub fn url(self) -> &'static str {
        match self {
            Kind::Cluster => "type.googleapis.com/envoy.config.cluster.v3.Cluster",
            Kind::Assignment => "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
            Kind::Secret => "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
            Kind::Listener => "type.googleapis.com/envoy.config.listener.v3.Listener",
            Kind::Route => "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
            Kind::VirtualHost => "type.googleapis.com/envoy.config.route.v3.VirtualHost",
        }
    }

    /// Returns the resource type with this type URL.
    pub fn of(url: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.url() == url)
    }

    /// Returns a short name for logs and status output.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Cluster => "cluster",
            Kind::Assignment => "endpoints",
            Kind::Secret => "secret",
            Kind::Listener => "listener",
            Kind::Route => "route",
            Kind::VirtualHost => "virtual host",
        }
    }

    /// Returns whether a state-of-the-world response must contain all resources of this type, so that an
    /// absent resource counts as deleted.
    pub fn requires_full_state(self) -> bool {
        matches!(self, Kind::Cluster | Kind::Listener)
    }
}

/// The properties of a client that affect the resources built for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientInfo {
    /// True for Envoy, false for a proxyless gRPC client.
    pub is_envoy: bool,
    /// The client's location, for locality-aware routing.
    pub locale: Locale,
    /// The client's files for TLS connections to instances.
    pub tls: ClientTls,
    /// What the client's library cannot do.
    pub limitations: Vec<&'static Row>,
}

impl ClientInfo {
    /// Returns whether the client's library has this limitation.
    pub fn has(&self, limitation: Limitation) -> bool {
        self.limitations.iter().any(|row| row.limitation == limitation)
    }
}

/// Why all of a client's requests to a service fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The client may not read the service.
    Denied,
    /// The client cannot verify the service's identity, for this reason.
    Unverifiable(&'static str),
}

/// One version of a service, restricted to what a client may read.
#[derive(Debug)]
pub struct ServiceView {
    /// The unfiltered service.
    pub service: Arc<Service>,
    /// The instances that the client may read.
    pub entries: Vec<Arc<Entry>>,
    /// The service's policy, or the default if it has none or the client may not read it.
    pub policy: Policy,
    /// The policy's routes, if the client may read them.
    pub routes: Vec<Route>,
    /// Whether the client may not read the service. Its requests then fail as denied.
    pub is_denied: bool,
    /// The client's properties.
    pub client: ClientInfo,
    /// The zxid of the last change to any service.
    pub registry_version: Zxid,
}

impl ServiceView {
    /// Returns why the client must not call the service, if it must not.
    pub fn refusal(&self) -> Option<Refusal> {
        self.is_denied
            .then_some(Refusal::Denied)
            .or_else(|| security::obstacle(self).map(Refusal::Unverifiable))
    }

    /// Selects the instances that receive the client's traffic. xDS clients accept only IP addresses, so an
    /// instance with a host name counts as failed.
    pub fn select(&self) -> Selection<'_> {
        let has_ip = |entry: &Entry| entry.instance.address.parse::<IpAddr>().is_ok();
        // Counting a host name as a failure could bring in farther instances, which would take keys from all
        // others. So under a keyed policy it counts as available if an equally near instance can be sent.
        let is_sent =
            |entry: &&Arc<Entry>| self.is_keyed() && has_ip(entry) && entry.instance.status().is_usable();
        let groups: BTreeSet<_> =
            self.entries.iter().filter(is_sent).map(|entry| self.group(entry)).collect();
        let is_available = |entry: &Entry| has_ip(entry) || groups.contains(&self.group(entry));
        self.service.select(&self.policy, &self.client.locale, &self.entries, is_available)
    }

    /// Returns the attributes that decide an instance's tier and pool.
    fn group<'a>(&self, entry: &'a Entry) -> (&'a str, u32, Option<&'a str>, &'a str) {
        let instance = &entry.instance;
        let zone = self.policy.is_zone_aware.then_some(instance.locality.zone.as_str());
        (&instance.cluster, instance.priority, zone, &instance.version)
    }

    /// Returns the name of the xDS cluster for the application version `release`, or for the whole service if
    /// `release` is `None`.
    pub fn cluster_name(&self, release: Option<&str>, part: Part) -> String {
        ClusterName { service: self.service.name().clone(), release: release.map(Into::into), part }
            .to_string()
    }

    /// Returns the names of the service's xDS clusters: one for the whole service, and one for each
    /// application version in the policy's traffic splits. A version gets a cluster even if it has no
    /// instances yet, so that clients already have the cluster when its first instance starts.
    pub fn cluster_names(&self) -> impl Iterator<Item = String> {
        let parts = self.policy.split.iter().chain(self.routes.iter().flat_map(|route| &route.split));
        let releases = parts.map(|part| Some(part.version.as_str()));
        let has_one = self.client.is_envoy || Transport::of_service(self) == Transport::Plaintext;
        let parts: &[Part] = if has_one { &[Part::Main] } else { &[Part::Main, Part::Tls] };
        std::iter::once(None)
            .chain(releases)
            .flat_map(move |release| parts.iter().map(move |part| self.cluster_name(release, *part)))
    }

    /// Returns whether the client needs separate clusters for the TLS instances.
    pub fn has_tls_clusters(&self) -> bool {
        !self.client.is_envoy && Transport::of_service(self) == Transport::Tls
    }

    /// Explains what the client does differently, or may lack, while TLS instances get traffic.
    fn tls_warning(&self) -> Option<&'static str> {
        if self.client.is_envoy {
            let uses_tls = || Transport::of_service(self) != Transport::Plaintext;
            return (self.client.tls.rejects_all_certificates() && uses_tls()).then_some(
                "calls to the TLS instances fail, because this Envoy has no CA; give it the node.metadata that \
                 --instance-ca prints, with --no-instance-name-check unless their certificates name SERVICE.NAMESPACE",
            );
        }
        if !self.has_tls_clusters() {
            return None;
        }
        let Selection { pools, tiers, .. } = self.select();
        if !pools.iter().any(is_mixed) {
            let uses_tls = pools.iter().flat_map(|pool| &pool.entries).any(|entry| entry.instance.uses_tls());
            if uses_tls && self.client.tls.ca.is_none() {
                return Some(
                    "the instances use TLS, so this client needs --instance-ca or TLS credentials of its own",
                );
            }
            let has_other = tiers.iter().skip(1).flatten().any(|entry| entry.instance.uses_tls() != uses_tls);
            return has_other.then_some("failover between TLS and plaintext needs health checks or leases");
        }
        match self.client.tls.ca {
            None => Some(
                "this client calls only the plaintext instances; print its bootstrap file with --instance-ca",
            ),
            Some(_) => {
                self.is_keyed().then_some("keys miss their owners until all instances use TLS, or none does")
            }
        }
    }

    /// Returns whether the service's load balancing policy uses consistent hashing (ring hash or Maglev).
    pub fn is_keyed(&self) -> bool {
        self.policy.balancing.is_keyed()
    }

    /// Returns whether the client gets each cluster twice, so that its rings can be [resized](super::resizing).
    pub fn has_twin_clusters(&self) -> bool {
        self.is_keyed() && self.client.has(Limitation::ResizesEarly)
    }

    /// Returns whether the client must not move a key by ejection, a retry or a failover.
    pub fn enforces_ownership(&self) -> bool {
        self.is_keyed() && self.service.enforces_ownership()
    }

    /// Returns whether a limitation affects the calls to this service. Members work around the others.
    fn is_affected_by(&self, limitation: Limitation) -> bool {
        match limitation {
            Limitation::OtherRing => self.is_keyed(),
            Limitation::NoIdHashing => self.is_keyed() && self.service.key_options().ring_key == RingKey::Id,
            Limitation::NoticesOnlyRenames => !security::secret_names(self).is_empty(),
            Limitation::HangsWithEjection => self.policy.outlier.failures > 0 && !self.enforces_ownership(),
            _ => false,
        }
    }

    /// Explains why this client's requests fail, or may miss the owners of their keys.
    pub fn warnings(&self) -> Vec<String> {
        match self.refusal() {
            Some(Refusal::Denied) => {
                return vec!["permission denied; allow the client's identity to read the service".into()];
            }
            Some(Refusal::Unverifiable(reason)) => return vec![reason.into()],
            None => {}
        }
        let mut warnings = Vec::from_iter(self.tls_warning().map(String::from));
        let relevant = self.client.limitations.iter().filter(|row| self.is_affected_by(row.limitation));
        warnings.extend(relevant.map(|row| row.describe()));
        if !self.service.policy().balancing.is_keyed() {
            return warnings;
        }
        let applies = |cause: &Cause| match cause {
            Cause::GrpcRingCap => !self.client.is_envoy,
            Cause::FullRing => false,
            _ => true,
        };
        let shared = self.service.ownership_warnings().iter().filter(|(cause, _)| applies(cause));
        warnings.extend(shared.map(|(_, text)| text.clone()));
        if !self.is_keyed() || self.entries.len() < self.service.entries().len() {
            warnings
                .push("keys miss their owners; allow the client to read the policy and all instances".into());
        }
        warnings.extend((self.enforces_ownership() && !self.client.is_envoy).then(|| GRPC_FAILOVER.into()));
        let mut splits = self.routes.iter().map(|route| &route.split).chain([&self.policy.split]);
        let is_drawn = !self.client.is_envoy && splits.any(|split| split.len() > 1);
        warnings.extend(is_drawn.then(|| GRPC_SPLIT.into()));
        warnings
    }
}

/// Returns whether `pool` has both TLS and plaintext instances.
pub(super) fn is_mixed(pool: &Pool<'_>) -> bool {
    pool.entries.windows(2).any(|pair| pair[0].instance.uses_tls() != pair[1].instance.uses_tls())
}

/// Packs `message` into a protobuf `Any`. `url` is the full name of the message's type.
pub(super) fn any(url: &str, message: &impl Message) -> Any {
    Any { type_url: format!("type.googleapis.com/{url}"), value: message.encode_to_vec() }
}

pub(super) fn duration(milliseconds: u32) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::from(milliseconds / 1000),
        nanos: (milliseconds % 1000) as i32 * 1_000_000,
    }
}

pub(super) fn ads_source() -> Option<xds::ConfigSource> {
    Some(xds::ConfigSource {
        ads: Some(xds::Empty {}),
        resource_api_version: xds::ApiVersion::V3.into(),
        initial_fetch_timeout: None,
    })
}
