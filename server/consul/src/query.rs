//! The catalog and health queries: which instances each selects, and how it encodes them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::registry::{Alias, Departure, Health, ParsedEntry, ServiceName, Status};
use serde::Serialize;

use crate::filter::{Filter, schema};
use crate::node;
use crate::record::{CheckJson, NodeJson, Record, ServiceJson, health_name, node_check};

/// A Consul catalog or health query. Equal queries have the same result, given the same registry contents and
/// caller permissions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Query {
    pub namespace: String,
    pub selection: Selection,
    pub filter: Filter,
    /// The caller's own node, if the query names it. As an agent's would, it exists even without instances.
    pub own_node: Option<node::Node>,
    /// The entries that the metadata of an instance's node must have.
    pub node_metadata: BTreeSet<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Selection {
    /// All service names, with their tags.
    Services,
    /// All nodes that have instances.
    Nodes,
    /// The instances of the node with this lowercase name or id.
    Node(String, NodeShape),
    /// All checks, or those with this status.
    State(Option<&'static str>),
    /// The instances of one service that have all of the lowercase `tags`.
    Service { name: ServiceName, shape: Shape, tags: BTreeSet<String>, is_passing_only: bool },
}

impl Selection {
    /// Returns the type of the items to which a filter applies.
    pub fn item_type(&self) -> &'static schema::Type {
        match self {
            Selection::Services | Selection::Service { shape: Shape::Catalog, .. } => &schema::CATALOG,
            Selection::Service { shape: Shape::Health, .. } => &schema::HEALTH,
            Selection::Nodes => &schema::NODE,
            Selection::Node(_, NodeShape::ById | NodeShape::List) => &schema::SERVICE,
            Selection::Node(_, NodeShape::Checks)
            | Selection::State(_)
            | Selection::Service { shape: Shape::Checks, .. } => &schema::CHECK,
        }
    }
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
struct NodeServicesJson<'a, Services> {
    node: Option<NodeJson<'a>>,
    services: Services,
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
        let selection = match &self.selection {
            Selection::Service { tags, .. } => tags.iter().map(|tag| size_of::<String>() + tag.len()).sum(),
            Selection::Node(name, _) => name.len(),
            _ => 0,
        };
        let metadata: usize = self.node_metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
        selection + metadata + self.filter.bytes()
    }

    /// Removes from `entries` the instances that cannot affect this query's result, so that a small result
    /// over a large registry is cheap to encode. For example, a query that lists all services needs just one
    /// instance for each combination of service name and tags.
    pub fn retain_relevant(&self, service: &ServiceName, entries: &mut Vec<ParsedEntry>) {
        match &self.selection {
            // A filter may tell apart instances that have the same tags.
            Selection::Services if self.filter.is_empty() && self.node_metadata.is_empty() => {
                let mut seen = BTreeSet::new();
                entries.retain(|entry| {
                    seen.insert((Record::new(service, entry).alias.service.clone(), entry.tags().to_vec()))
                });
            }
            Selection::Node(name, _) => {
                entries.retain(|entry| is_named(&Record::new(service, entry).alias.node, name));
            }
            // Every instance is relevant to `passing`, because its node has a passing check.
            Selection::State(Some(status)) if *status != health_name(Health::Passing) => {
                entries.retain(|entry| {
                    Record::new(service, entry).checks().iter().any(|check| check.status == *status)
                });
            }
            _ => {}
        }
    }

    /// Returns false if the filter leaves nothing of an instance in a result about the whole namespace.
    pub fn may_pass_filter(&self, service: &ServiceName, entry: &ParsedEntry, datacenter: &str) -> bool {
        let record = Record::new(service, entry);
        match &self.selection {
            Selection::Services => self.filter.selects(&record.catalog_item(datacenter)),
            Selection::State(_) => node_checks(&record.alias.node, std::slice::from_ref(&record))
                .any(|check| self.filter.selects(&check)),
            _ => true,
        }
    }

    /// Encodes the result, given the instances that the caller may see and that [may pass](Query::may_pass_filter).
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
            Selection::Nodes => self.list(nodes().filter_map(|records| node_of(records, datacenter))),
            Selection::Node(name, shape) => {
                let found = nodes().find(|records| is_named(&records[0].alias.node, name));
                self.encode_node(found.unwrap_or_default(), *shape, datacenter)
            }
            Selection::State(status) => {
                let checks = nodes().flat_map(|records| node_checks(&records[0].alias.node, records));
                self.list(checks.filter(|check| status.is_none_or(|status| status == check.status)))
            }
            Selection::Service { shape: Shape::Catalog, .. } => {
                self.list(records.iter().map(|record| record.catalog_item(datacenter)))
            }
            Selection::Service { shape: Shape::Checks, .. } => {
                self.list(records.iter().flat_map(Record::checks))
            }
            Selection::Service { shape: Shape::Health, .. } => {
                self.list(records.iter().map(|record| HealthJson {
                    node: record.node(datacenter),
                    service: record.service(),
                    checks: node_checks(&record.alias.node, std::slice::from_ref(record)).collect(),
                }))
            }
        }
    }

    fn encode_node(&self, records: &[Record<'_>], shape: NodeShape, datacenter: &str) -> String {
        let own = || self.own_node.as_ref().map(|own| NodeJson::new(&own.name, &own.address, datacenter));
        let node = node_of(records, datacenter).or_else(own);
        match shape {
            NodeShape::ById => to_json(&node.map(|node| node_services(node, records, &self.filter))),
            NodeShape::List => {
                let services =
                    services_of(records).map(Record::service).filter(|service| self.filter.selects(service));
                let services = node.is_some().then(|| Vec::from_iter(services));
                to_json(&NodeServicesJson { node, services })
            }
            NodeShape::Checks => self.list(node.into_iter().flat_map(|node| node_checks(node.node, records))),
        }
    }

    fn list(&self, items: impl Iterator<Item = impl Serialize>) -> String {
        to_json(&Vec::from_iter(items.filter(|item| self.filter.selects(item))))
    }

    /// Returns whether an instance passes the query's conditions, apart from its filter expression.
    pub fn selects(&self, entry: &ParsedEntry) -> bool {
        let alias = entry.alias().filter(|_| !entry.is_imported());
        let metadata = alias.and_then(|alias| alias.catalog.as_ref()).map(|catalog| &catalog.node_metadata);
        let has_entry =
            |(key, value): &(String, String)| metadata.and_then(|own| own.get(key)) == Some(value);
        match &self.selection {
            _ if !self.node_metadata.iter().all(has_entry) => false,
            Selection::Nodes | Selection::Node(..) => true,
            _ if entry.alias().is_some_and(Alias::is_node) => false,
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
pub fn is_named(node: &str, name: &str) -> bool {
    node.eq_ignore_ascii_case(name) || node::id_of(node) == name
}

fn node_checks<'a>(node: &'a str, records: &'a [Record<'a>]) -> impl Iterator<Item = CheckJson<'a>> {
    // An external node has no agent.
    let has_agent = records.is_empty() || records.iter().any(|record| record.alias.catalog.is_none());
    has_agent.then(|| node_check(node)).into_iter().chain(services_of(records).flat_map(Record::checks))
}

/// Returns the node that these instances are on. Its own record is more recent than their copies.
fn node_of<'a>(records: &'a [Record<'a>], datacenter: &'a str) -> Option<NodeJson<'a>> {
    Some(records.iter().find(|record| record.alias.is_node()).or(records.first())?.node(datacenter))
}

fn services_of<'a>(records: &'a [Record<'a>]) -> impl Iterator<Item = &'a Record<'a>> {
    records.iter().filter(|record| !record.alias.is_node())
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
fn node_services<'a>(
    node: NodeJson<'a>,
    records: &'a [Record<'a>],
    filter: &Filter,
) -> NodeServicesJson<'a, BTreeMap<String, ServiceJson<'a>>> {
    let mut services = BTreeMap::new();
    for record in services_of(records) {
        let (id, service) = (&record.alias.id, &record.alias.service);
        let key = if services.contains_key(id) { format!("{service}/{id}") } else { id.clone() };
        services.insert(key, record.service());
    }
    services.retain(|_, service| filter.selects(service));
    NodeServicesJson { node: Some(node), services }
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("a result has only string keys")
}
