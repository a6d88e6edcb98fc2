//! Presents an instance as Consul's node, service and check objects.
//!
//! Only an instance that was registered through Consul's API stores a Consul node name and service id
//! (`Alias`). For any other instance, its address serves as the node name, and one synthetic check reports
//! its health.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use quorate_core::registry::{Alias, CheckState, Health, HealthCheck, Mode, ParsedEntry, ServiceName};
use serde::Serialize;
use serde_json::Value;

use crate::node;

/// The prefix of the id of the check that represents maintenance.
pub const MAINTENANCE_PREFIX: &str = "_service_maintenance:";

/// The id of the check that Consul reports for every node.
pub const NODE_CHECK: &str = "serfHealth";

/// The node of a host that calls the agent's endpoints is not stored, so it never changes.
const NODE_INDEX: u64 = 1;

/// Parses the status of a check.
pub fn parse_health(text: &str) -> Option<Health> {
    [Health::Passing, Health::Warning, Health::Critical]
        .into_iter()
        .find(|health| health_name(*health) == text)
}

/// Returns Consul's check status string for `health`, such as `passing`.
pub fn health_name(health: Health) -> &'static str {
    match health {
        Health::Passing => "passing",
        Health::Warning => "warning",
        Health::Critical => "critical",
    }
}

/// A registry instance together with its Consul names: service name, service id and node.
pub struct Record<'a> {
    pub entry: &'a ParsedEntry,
    pub alias: Cow<'a, Alias>,
    is_native: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeJson<'a> {
    #[serde(rename = "ID")]
    id: String,
    pub node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: NodeTags<'a>,
    meta: NodeTags<'a>,
    create_index: u64,
    modify_index: u64,
}

/// A node's tagged addresses, or its metadata.
type NodeTags<'a> = BTreeMap<&'a str, &'a str>;

fn node_tags(stored: &BTreeMap<String, String>) -> NodeTags<'_> {
    stored.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect()
}

impl<'a> NodeJson<'a> {
    pub fn new(node: &'a str, address: &'a str, datacenter: &'a str) -> NodeJson<'a> {
        let tags = ["lan", "wan"].iter().chain(address_tags(address));
        NodeJson {
            id: node::id_of(node),
            node,
            address,
            datacenter,
            tagged_addresses: tags.map(|tag| (*tag, address)).collect(),
            meta: NodeTags::new(),
            create_index: NODE_INDEX,
            modify_index: NODE_INDEX,
        }
    }
}

/// Returns the tags under which Consul repeats an IP address.
fn address_tags(address: &str) -> &'static [&'static str] {
    match address.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V4(_)) => &["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => &["lan_ipv6", "wan_ipv6"],
        Err(_) => &[],
    }
}

/// Returns the check that Consul reports for every live agent. Some clients expect it in each health result.
pub fn node_check(node: &str) -> CheckJson<'_> {
    CheckJson {
        node,
        check_id: NODE_CHECK.into(),
        name: "Serf Health Status".into(),
        status: health_name(Health::Passing),
        output: "this check always passes, because Quorate does not monitor nodes".into(),
        create_index: NODE_INDEX,
        modify_index: NODE_INDEX,
        ..CheckJson::default()
    }
}

/// The empty settings of Connect, which Go programs dereference without a check.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ProxyJson {
    mesh_gateway: Empty,
    expose: Empty,
}

#[derive(Default, Serialize)]
struct Empty {}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
    warning: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AddressJson<'a> {
    address: &'a str,
    port: u16,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: Vec<&'a str>,
    address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: BTreeMap<&'a str, AddressJson<'a>>,
    meta: BTreeMap<&'a String, &'a String>,
    port: u16,
    weights: Weights,
    enable_tag_override: bool,
    proxy: ProxyJson,
    connect: Empty,
    create_index: u64,
    modify_index: u64,
}

/// An instance as an agent lists it. It has another order than in the catalog, and omits Connect, as Nomad expects.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentServiceJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: Vec<&'a str>,
    meta: BTreeMap<&'a String, &'a String>,
    port: u16,
    address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: BTreeMap<&'a str, AddressJson<'a>>,
    weights: Weights,
    enable_tag_override: bool,
    create_index: u64,
    modify_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_hash: Option<String>,
}

/// An item of `catalog/service/NAME`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CatalogJson<'a> {
    #[serde(rename = "ID")]
    id: String,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: NodeTags<'a>,
    node_meta: NodeTags<'a>,
    service_kind: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: Vec<&'a str>,
    service_address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    service_tagged_addresses: BTreeMap<&'a str, AddressJson<'a>>,
    service_weights: Weights,
    service_meta: BTreeMap<&'a String, &'a String>,
    service_port: u16,
    service_enable_tag_override: bool,
    service_proxy: ProxyJson,
    service_connect: Empty,
    create_index: u64,
    modify_index: u64,
}

/// A health check in Consul's JSON format. As in Consul, only a check from the catalog has a `Definition`.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CheckJson<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    pub check_id: String,
    name: String,
    pub status: &'static str,
    notes: String,
    pub output: String,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: Vec<&'a str>,
    r#type: &'static str,
    definition: Cow<'a, BTreeMap<String, Value>>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> Record<'a> {
    pub fn new(service: &ServiceName, entry: &'a ParsedEntry) -> Record<'a> {
        let instance = &entry.instance;
        // The names in an imported instance's alias are unique only in its own cluster.
        let alias = entry.alias().filter(|_| !entry.is_imported()).map(Cow::Borrowed);
        let is_native = alias.is_none();
        let alias = alias.unwrap_or_else(|| {
            let mut alias = entry.alias().cloned().unwrap_or_else(|| Alias::new(service.service(), "", ""));
            (alias.id, alias.node, alias.uses_node_address) =
                (instance.id.clone(), instance.address.clone(), false);
            alias.node_address.clone_from(&instance.address);
            alias.catalog = None;
            Cow::Owned(alias)
        });
        Record { entry, alias, is_native }
    }

    pub fn node(&'a self, datacenter: &'a str) -> NodeJson<'a> {
        let node = NodeJson::new(&self.alias.node, &self.alias.node_address, datacenter);
        let Some(catalog) = &self.alias.catalog else { return node };
        NodeJson {
            tagged_addresses: node_tags(&catalog.node_tagged_addresses),
            meta: node_tags(&catalog.node_metadata),
            ..node
        }
    }

    pub fn tags(&self) -> Vec<&str> {
        self.alias.tags.as_deref().unwrap_or(self.entry.tags()).iter().map(String::as_str).collect()
    }

    pub fn service(&self) -> ServiceJson<'_> {
        let (instance, alias) = (&self.entry.instance, &self.alias);
        let warning = alias.warning_weight.unwrap_or(if self.is_native { instance.weight } else { 1 });
        let address =
            if alias.uses_node_address { "" } else { alias.address.as_ref().unwrap_or(&instance.address) };
        let port = instance.port("").unwrap_or(0);
        // Consul derives these from an IP address, unless the registration sets them.
        let derived = address_tags(address).iter().map(|tag| (*tag, AddressJson { address, port }));
        let given = alias
            .tagged_addresses
            .iter()
            .map(|(tag, (address, port))| (tag.as_str(), AddressJson { address, port: *port }));
        ServiceJson {
            id: &alias.id,
            service: &alias.service,
            tags: self.tags(),
            address,
            tagged_addresses: derived.chain(given).collect(),
            meta: instance.user_metadata().chain(&alias.metadata).collect(),
            port,
            weights: Weights { passing: instance.weight, warning },
            enable_tag_override: alias.enables_tag_override,
            proxy: ProxyJson::default(),
            connect: Empty {},
            create_index: self.entry.registered.0,
            modify_index: self.entry.changed.0,
        }
    }

    pub fn catalog_item(&'a self, datacenter: &'a str) -> CatalogJson<'a> {
        let (node, service) = (self.node(datacenter), self.service());
        CatalogJson {
            id: node.id,
            node: node.node,
            address: node.address,
            datacenter,
            tagged_addresses: node.tagged_addresses,
            node_meta: node.meta,
            service_kind: "",
            service_id: service.id,
            service_name: service.service,
            service_tags: service.tags,
            service_address: service.address,
            service_tagged_addresses: service.tagged_addresses,
            service_weights: service.weights,
            service_meta: service.meta,
            service_port: service.port,
            service_enable_tag_override: service.enable_tag_override,
            service_proxy: ProxyJson::default(),
            service_connect: Empty {},
            create_index: service.create_index,
            modify_index: service.modify_index,
        }
    }

    pub fn agent_service(&self) -> AgentServiceJson<'_> {
        let listed = self.service();
        AgentServiceJson {
            id: listed.id,
            service: listed.service,
            tags: listed.tags,
            meta: listed.meta,
            port: listed.port,
            address: listed.address,
            tagged_addresses: listed.tagged_addresses,
            weights: listed.weights,
            enable_tag_override: listed.enable_tag_override,
            create_index: listed.create_index,
            modify_index: listed.modify_index,
            content_hash: None,
        }
    }

    /// Returns the instance's checks in Consul's format. A synthetic check represents its health if no other
    /// check does, and a critical check is added while it is draining or in maintenance.
    pub fn checks(&self) -> Vec<CheckJson<'_>> {
        let (instance, id) = (&self.entry.instance, &self.alias.id);
        let own = if self.is_native { &[] } else { self.entry.checks() };
        let mut checks: Vec<_> = own.iter().map(|check| self.stored_check(check.clone())).collect();
        for listed in self.alias.catalog.iter().flat_map(|catalog| &catalog.checks) {
            let definition = Cow::Borrowed(&listed.definition);
            if let Some(health) = listed.status.as_deref().and_then(parse_health) {
                let check = self.check(listed.id.clone(), listed.name.clone(), health);
                checks.push(CheckJson {
                    notes: listed.notes.clone(),
                    output: listed.output.clone(),
                    definition,
                    ..check
                });
            } else if let Some(probed) = checks.iter_mut().find(|check| check.check_id == listed.id) {
                probed.definition = definition;
            }
        }
        if checks.is_empty() && (self.is_native || instance.health != Health::Passing) {
            let name = format!("Service '{}' check", self.alias.service);
            let output = instance.reason.clone();
            checks.push(CheckJson { output, ..self.check(format!("service:{id}"), name, instance.health) });
        }
        let notes = match (instance.mode, instance.maintenance_reason()) {
            (Mode::Serving, _) => return checks,
            (Mode::Draining { .. }, _) => "the instance is draining",
            (Mode::Maintenance, "") => "maintenance mode is enabled, but no reason was given",
            (Mode::Maintenance, reason) => reason,
        };
        let name = "Service Maintenance Mode".to_owned();
        let check = self.check(format!("{MAINTENANCE_PREFIX}{id}"), name, Health::Critical);
        checks.push(CheckJson { notes: notes.into(), r#type: "maintenance", ..check });
        checks
    }

    fn stored_check(&self, check: HealthCheck) -> CheckJson<'_> {
        let CheckState { health, reason, is_initial, .. } = check.state;
        CheckJson {
            notes: check.notes,
            output: if is_initial { String::new() } else { reason },
            r#type: check.probe.name(),
            ..self.check(check.id, check.name, health)
        }
    }

    fn check(&self, check_id: String, name: String, health: Health) -> CheckJson<'_> {
        CheckJson {
            node: &self.alias.node,
            check_id,
            name,
            status: health_name(health),
            service_id: &self.alias.id,
            service_name: &self.alias.service,
            service_tags: self.tags(),
            create_index: self.entry.registered.0,
            modify_index: self.entry.changed.0,
            ..CheckJson::default()
        }
    }
}
