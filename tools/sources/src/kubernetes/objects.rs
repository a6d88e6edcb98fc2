//! The parts of Kubernetes' objects that the sync uses, and the events that report them.

use std::collections::{BTreeMap, BTreeSet};

pub use crate::Scope;
use futures_util::stream::BoxStream;

/// The prefix of the annotations that control the sync.
pub const ANNOTATION_PREFIX: &str = "quorate/";

/// Starts an endless watch of one scope.
pub type Kubernetes = Box<dyn Fn(&Scope) -> BoxStream<'static, Event> + Send + Sync>;

/// An event of a watch. The watch reports all objects, then `Listed`, and then their changes.
#[derive(Clone, Debug)]
pub enum Event {
    /// The UIDs that identify the cluster, as far as the syncer may read them. This comes before the objects.
    Cluster(BTreeSet<String>),
    /// A Service exists, or was deleted.
    Service(ObjectName, Option<Service>),
    /// An EndpointSlice exists, or was deleted.
    Slice(ObjectName, Option<Slice>),
    /// All objects of both kinds have been reported.
    Listed,
    /// The watch has failed, and starts over. It will not report what is deleted meanwhile.
    Failed(String),
}

/// Identifies an object among those of its kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    /// The object's namespace.
    pub namespace: String,
    /// Its name there.
    pub name: String,
}

/// A Service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// The annotations that have [`ANNOTATION_PREFIX`], without it.
    pub annotations: BTreeMap<String, String>,
    /// The names of its ports, those for TCP first.
    pub ports: Vec<String>,
    /// Its primary address family, `IPv4` or `IPv6`. Empty if it has no selector, and its slices are written by hand.
    pub family: String,
    /// Whether its type is `ExternalName`.
    pub is_external_name: bool,
}

/// An EndpointSlice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Slice {
    /// The name of its Service.
    pub service: String,
    /// `IPv4`, `IPv6` or `FQDN`.
    pub family: String,
    /// The ports that all its endpoints have.
    pub ports: Vec<Port>,
    /// Its endpoints.
    pub endpoints: Vec<Endpoint>,
}

/// A port of an EndpointSlice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Port {
    /// The name of the Service's port, which may be empty.
    pub name: String,
    /// The port on which the pod listens.
    pub number: u16,
    /// The `appProtocol`, or empty.
    pub protocol: String,
}

/// One pod, or another backend of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// Its first address. Kubernetes gives further ones no meaning.
    pub address: String,
    /// The pod's name.
    pub pod: Option<String>,
    /// The pod's UID, or empty. It tells a pod from an earlier one with the same name.
    pub uid: String,
    /// Its node's zone, or empty.
    pub zone: String,
    /// The condition `ready`.
    pub ready: Option<bool>,
    /// The condition `serving`.
    pub serving: Option<bool>,
    /// The condition `terminating`.
    pub is_terminating: bool,
}
