//! The catalog and health queries: which instances each selects, and how it encodes them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::registry::{Departure, Health, ParsedEntry, ServiceName, Status};
use serde::Serialize;
use serde_json::json;

use crate::node;
use crate::record::{CheckJson, NodeJson, Record, ServiceJson, health_name};

/// A Consul catalog or health query. Equal queries have the same result, given the same registry contents and
/// caller permissions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Query {
    pub namespace: String,
    pub selection: Selection,
    /// Whether the query filters by Consul node metadata. Quorate stores no such metadata, so nothing
    /// matches.
    pub needs_node_meta: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Selection {
    /// All service names, with their tags.
    Services,
    /// All nodes that have instances.
    Nodes,
    /// The instances of the node with this lowercase name or id.
    Node(String, NodeShape),
    /// All checks, or those with this health.
    State(Option<Health>),
    /// The instances of one service that have all of the lowercase `tags`.
    Service { name: ServiceName, shape: Shape, tags: BTreeSet<String>, is_passing_only: bool },
}

/// How the instances of one node are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeShape {
    ById,
    List,
    Checks,
}

/// How the instances of one service are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Shape {
    Catalog,
    Health,
    Checks,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HealthJson<'a> {
    node: NodeJson<'a>,
    service: ServiceJson<'a>,
    checks: Vec<CheckJson<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServicesJson<'a> {
    node: NodeJson<'a>,
    services: BTreeMap<String, ServiceJson<'a>>,
}

impl Query {
    /// Returns the only service that the result depends on, or `None` if it depends on the whole namespace.
    pub fn service(&self) -> Option<&ServiceName> {
        match &self.selection {
            Selection::Service { name, .. } => Some(name),
            _ => None,
        }
    }

    /// Returns the approximate size of the query in bytes.
    pub fn bytes(&self) -> usize {
        match &self.selection {
            Selection::Service { tags, .. } => tags.iter().map(|tag| size_of::<String>() + tag.len()).sum(),
            Selection::Node(name, _) => name.len(),
            _ => 0,
        }
    }

    /// Removes from `entries` the instances that cannot affect this query's result, so that a small result
    /// over a large registry is cheap to encode. For example, a query that lists all services needs just one
    /// instance for each combination of service name and tags.
    pub fn retain_relevant(&self, service: &ServiceName, entries: &mut Vec<ParsedEntry>) {
        match &self.selection {
            Selection::Services => {
                let mut seen = BTreeSet::new();
                entries.retain(|entry| {
                    seen.insert((Record::new(service, entry).alias.service.clone(), entry.tags().to_vec()))
                });
            }
            Selection::Node(name, _) => {
                entries.retain(|entry| is_named(&Record::new(service, entry).alias.node, name));
            }
            // Every instance is relevant to `passing`, because its node has a passing check.
            Selection::State(Some(health @ (Health::Warning | Health::Critical))) => {
                let status = health_name(*health);
                entries.retain(|entry| {
                    Record::new(service, entry).checks().iter().any(|check| check.status == status)
                });
            }
            _ => {}
        }
    }

    /// Encodes the result, given the instances that the caller may see.
    pub fn encode<'a>(
        &self,
        instances: impl Iterator<Item = (&'a ServiceName, &'a ParsedEntry)>,
        datacenter: &str,
    ) -> String {
        let selected = instances.filter(|(_, entry)| self.selects(entry));
        let mut records: Vec<Record> = selected.map(|(service, entry)| Record::new(service, entry)).collect();
        records.sort_by(|a, b| (&a.alias.node, &a.alias.id).cmp(&(&b.alias.node, &b.alias.id)));
        let nodes = || records.chunk_by(|a, b| a.alias.node == b.alias.node);
        match &self.selection {
            Selection::Services => to_json(&tags_by_service(&records)),
            Selection::Nodes => list(nodes().map(|records| records[0].node(datacenter))),
            Selection::Node(name, shape) => {
                let found = nodes().find(|records| is_named(&records[0].alias.node, name));
                match shape {
                    NodeShape::ById => to_json(&found.map(|records| node_services(records, datacenter))),
                    NodeShape::List => {
                        let services =
                            found.map(|records| Vec::from_iter(records.iter().map(Record::service)));
                        to_json(
                            &json!({ "Node": found.map(|records| records[0].node(datacenter)), "Services": services }),
                        )
                    }
                    NodeShape::Checks => list(found.into_iter().flat_map(node_checks)),
                }
            }
            Selection::State(health) => {
                let checks = nodes().flat_map(node_checks);
                list(checks.filter(|check| health.is_none_or(|health| health_name(health) == check.status)))
            }
            Selection::Service { shape: Shape::Catalog, .. } => {
                list(records.iter().map(|record| record.catalog_item(datacenter)))
            }
            Selection::Service { shape: Shape::Checks, .. } => list(records.iter().flat_map(Record::checks)),
            Selection::Service { shape: Shape::Health, .. } => {
                list(records.iter().map(|record| HealthJson {
                    node: record.node(datacenter),
                    service: record.service(),
                    checks: std::iter::once(record.node_check()).chain(record.checks()).collect(),
                }))
            }
        }
    }

    /// Returns whether an instance passes the query's filters.
    pub fn selects(&self, entry: &ParsedEntry) -> bool {
        match &self.selection {
            _ if self.needs_node_meta => false,
            // Clients such as Spring call critical instances too. Monitoring still finds the failed check.
            Selection::Service { shape: Shape::Health | Shape::Catalog, .. }
                if entry.state().departure == Some(Departure::Replaced) =>
            {
                false
            }
            Selection::Service { tags, is_passing_only, .. } => {
                tags.iter().all(|tag| entry.has_tag(tag))
                    && (!is_passing_only || entry.instance.status() == Status::Passing)
            }
            _ => true,
        }
    }
}

/// Returns whether `name` refers to the Consul node called `node`. `name` may be the node's name, ignoring
/// case, or its UUID.
fn is_named(node: &str, name: &str) -> bool {
    node.eq_ignore_ascii_case(name) || node::id_of(node) == name
}

fn node_checks<'a>(records: &'a [Record<'a>]) -> impl Iterator<Item = CheckJson<'a>> {
    std::iter::once(records[0].node_check()).chain(records.iter().flat_map(Record::checks))
}

fn tags_by_service<'a>(records: &'a [Record<'a>]) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let mut services: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for record in records {
        services.entry(&record.alias.service).or_default().extend(record.tags());
    }
    services
}

/// Builds the response that lists one Consul node's instances, keyed by id. Instances of different services
/// can have the same id if they were not registered through Consul's API. A repeated id gets the key
/// `SERVICE/ID`.
fn node_services<'a>(records: &'a [Record<'a>], datacenter: &'a str) -> NodeServicesJson<'a> {
    let mut services = BTreeMap::new();
    for record in records {
        let (id, service) = (&record.alias.id, &record.alias.service);
        let key = if services.contains_key(id) { format!("{service}/{id}") } else { id.clone() };
        services.insert(key, record.service());
    }
    NodeServicesJson { node: records[0].node(datacenter), services }
}

fn list(items: impl Iterator<Item = impl Serialize>) -> String {
    to_json(&items.collect::<Vec<_>>())
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("a result has only string keys")
}
