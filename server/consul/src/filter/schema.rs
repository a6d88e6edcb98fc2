//! The selectors of each kind of item. They include fields that Quorate leaves empty, such as those of Connect, because
//! filters often exclude proxies by them.

use self::Type::{Flag, Integer, List, Map, Object, Text};
use super::Step;

/// The type of an item or a field.
#[derive(Debug)]
pub enum Type {
    Text,
    Integer,
    Flag,
    List(&'static Type),
    Map(&'static Type),
    Object(&'static [(&'static str, Type)]),
}

impl Type {
    /// Returns the path to what `selector` names, and its type. An error is the end of a sentence about the selector.
    pub(super) fn resolve(&'static self, selector: &[String]) -> Result<(Vec<Step>, &'static Type), String> {
        let mut path = Vec::new();
        let mut current = self;
        for part in selector {
            if let List(element) = current {
                path.push(Step::AnyElement);
                current = element;
            }
            current = match current {
                Object(fields) => {
                    let names = || Vec::from_iter(fields.iter().map(|(name, _)| *name)).join(", ");
                    let found = fields.iter().find(|(name, _)| name == part);
                    let (name, field) =
                        found.ok_or_else(|| format!("is unknown; the fields there are {}", names()))?;
                    path.push(Step::Field(name));
                    field
                }
                Map(value) => {
                    path.push(Step::Key(part.clone()));
                    value
                }
                _ => return Err("is unknown, because a part of it has no fields".into()),
            };
        }
        Ok((path, current))
    }
}

/// An item of `health/service`.
pub const HEALTH: Type = Object(&[("Node", NODE), ("Service", SERVICE), ("Checks", List(&CHECK))]);

/// A node.
pub const NODE: Type = Object(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("PeerName", Text),
    ("TaggedAddresses", Map(&Text)),
    ("Meta", Map(&Text)),
]);

/// An instance, as the agent and a node list it.
pub const SERVICE: Type = Object(&[
    ("Kind", Text),
    ("PeerName", Text),
    ("SocketPath", Text),
    ("ID", Text),
    ("Service", Text),
    ("Tags", List(&Text)),
    ("Address", Text),
    ("TaggedAddresses", Map(&ADDRESS)),
    ("Meta", Map(&Text)),
    ("Port", Integer),
    ("Weights", WEIGHTS),
    ("EnableTagOverride", Flag),
    ("Proxy", PROXY),
    ("Connect", CONNECT),
]);

/// A health check.
pub const CHECK: Type = Object(&[
    ("Node", Text),
    ("CheckID", Text),
    ("Name", Text),
    ("Status", Text),
    ("Notes", Text),
    ("Output", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", List(&Text)),
    ("Type", Text),
]);

/// An item of `catalog/service`, by which `catalog/services` is filtered too.
pub const CATALOG: Type = Object(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("PeerName", Text),
    ("TaggedAddresses", Map(&Text)),
    ("NodeMeta", Map(&Text)),
    ("ServiceKind", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", List(&Text)),
    ("ServiceAddress", Text),
    ("ServiceTaggedAddresses", Map(&ADDRESS)),
    ("ServiceWeights", WEIGHTS),
    ("ServiceMeta", Map(&Text)),
    ("ServicePort", Integer),
    ("ServiceEnableTagOverride", Flag),
    ("ServiceProxy", PROXY),
    ("ServiceConnect", CONNECT),
]);

const ADDRESS: Type = Object(&[("Address", Text), ("Port", Integer)]);

const WEIGHTS: Type = Object(&[("Passing", Integer), ("Warning", Integer)]);

const CONNECT: Type = Object(&[("Native", Flag)]);

const GATEWAY: Type = Object(&[("Mode", Text)]);

const PROXY: Type = Object(&[
    ("DestinationServiceName", Text),
    ("DestinationServiceID", Text),
    ("LocalServiceAddress", Text),
    ("LocalServicePort", Integer),
    ("Mode", Text),
    ("MeshGateway", GATEWAY),
    ("Upstreams", List(&UPSTREAM)),
]);

const UPSTREAM: Type = Object(&[
    ("DestinationType", Text),
    ("DestinationNamespace", Text),
    ("DestinationName", Text),
    ("Datacenter", Text),
    ("LocalBindAddress", Text),
    ("LocalBindPort", Integer),
    ("MeshGateway", GATEWAY),
]);
