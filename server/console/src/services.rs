//! The API of the Services page. It lists services and instances from this member's copy of the registry, and
//! changes instance modes, instance weights and service policies.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::exclusion::{Candidate, Exclusion};
use quorate_core::registry::instance::{Health, Mode};
use quorate_core::registry::names::to_label;
use quorate_core::registry::policy::{Balancing, Policy, Split};
use quorate_core::registry::{ParsedEntry, PolicyEntry, ServiceName};
use quorate_discovery::checks::CheckResult;
use quorate_discovery::policies::{Expected, PolicyParts};
use serde::{Deserialize, Serialize};

use crate::request::{JsonResult, Principal, WriteJson};
use crate::tree::owner;

/// The maximum number of services in one response.
const SERVICES_PAGE: usize = 200;
/// The maximum number of instances in one response.
const INSTANCES_PAGE: usize = 500;

/// The query of `GET /api/services`.
#[derive(Debug, Default, Deserialize)]
pub struct ServicesQuery {
    /// Lists the services after this `namespace/service`. If empty, the list starts at the first service.
    #[serde(default)]
    after: String,
    /// Lists only the services with this text in their name or in an instance's id, ignoring case.
    #[serde(default)]
    search: String,
    #[serde(flatten)]
    filter: InstanceFilter,
}

/// Selects instances, or the services that have such an instance. An empty field matches all.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct InstanceFilter {
    status: String,
    tag: String,
}

impl InstanceFilter {
    fn is_empty(&self) -> bool {
        self.status.is_empty() && self.tag.is_empty()
    }

    fn matches(&self, entry: &ParsedEntry) -> bool {
        (self.status.is_empty() || entry.instance.status().name() == self.status)
            && (self.tag.is_empty() || entry.tags().contains(&self.tag))
    }
}

/// One page of services, ordered by name.
#[derive(Debug, Serialize)]
pub struct ServicesJson {
    services: Vec<ServiceJson>,
    more: bool,
}

#[derive(Debug, Serialize)]
struct ServiceJson {
    namespace: String,
    service: String,
    /// The name that a client of Consul's API registered.
    registered_as: Option<String>,
    /// The number of instances with each status.
    statuses: BTreeMap<&'static str, usize>,
    zones: Vec<String>,
    is_panicking: bool,
}

/// The query of `GET /api/service`.
#[derive(Debug, Deserialize)]
pub struct ServiceQuery {
    namespace: String,
    service: String,
    /// Lists the instances after this instance id.
    after: Option<String>,
    #[serde(flatten)]
    filter: InstanceFilter,
}

/// One page of a service's instances, ordered by id.
#[derive(Debug, Serialize)]
pub struct InstancesJson {
    /// The service's policy, if it has one and the caller may read it.
    policy: Option<PolicyJson>,
    /// The names of all load-balancing algorithms.
    balancings: Vec<&'static str>,
    is_panicking: bool,
    instances: Vec<InstanceJson>,
    more: bool,
}

#[derive(Debug, Serialize)]
struct InstanceJson {
    id: String,
    /// The id and node that a client of Consul's API registered.
    registered_as: Option<(String, String)>,
    endpoint: String,
    region: String,
    zone: String,
    status: &'static str,
    reason: String,
    weight: u32,
    /// The reported load, in thousandths of the instance's capacity.
    load: Option<u32>,
    version: String,
    metadata: BTreeMap<String, String>,
    tags: Vec<String>,
    /// The share of requests, from 0 to 1, that this instance is expected to receive from a client whose zone
    /// is unknown.
    traffic: f64,
    /// Why that share is 0.
    no_traffic: Option<String>,
    checks: Vec<CheckJson>,
    owner: Option<String>,
}

#[derive(Debug, Serialize)]
struct CheckJson {
    id: String,
    health: Health,
    /// The output of the check's last run or, if that is unavailable, the reason for its last change of
    /// health.
    output: String,
}

/// The most commonly changed fields of a service policy. `quorate service policy` can change all fields.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyJson {
    /// The policy's version, used to detect concurrent updates. `None` if the service has no policy.
    version: Option<i32>,
    balancing: String,
    /// The traffic split, as pairs of instance version and weight.
    split: Vec<(String, u32)>,
    /// The request timeout in milliseconds. 0 means no timeout.
    timeout_ms: u32,
    is_zone_aware: bool,
}

impl From<&PolicyEntry> for PolicyJson {
    fn from(PolicyEntry { policy, version, .. }: &PolicyEntry) -> PolicyJson {
        PolicyJson {
            version: Some(*version),
            balancing: policy.balancing.name().into(),
            split: policy.split.iter().map(|part| (part.version.clone(), part.weight)).collect(),
            timeout_ms: policy.timeout_ms,
            is_zone_aware: policy.is_zone_aware,
        }
    }
}

/// The query of `PUT /api/mode` and `PUT /api/weight`.
#[derive(Debug, Deserialize)]
pub struct InstanceQuery {
    namespace: String,
    service: String,
    instance: String,
    /// The requested mode: `serving`, `draining` or `maintenance`.
    mode: Option<String>,
    weight: Option<u32>,
}

/// The time that a draining instance gets to finish its requests, in milliseconds.
const DRAIN_MS: u32 = 30_000;

/// Sets an instance's mode to serving, draining or maintenance.
pub async fn set_mode(principal: Principal, query: InstanceQuery) -> JsonResult<WriteJson> {
    let name = find_name(&principal, &query.namespace, &query.service)?;
    let takes_window = principal.discovery().instances().takes_drain_window(&name, &query.instance);
    let mode = match query.mode.as_deref() {
        Some("serving") => Mode::Serving,
        Some("draining") => Mode::Draining { window_ms: if takes_window { DRAIN_MS } else { 0 } },
        Some("maintenance") => Mode::Maintenance,
        other => {
            return Err(Error::bad_arguments(format!(
                "invalid mode {other:?}: must be serving, draining or maintenance"
            ))
            .into());
        }
    };
    let changed = principal
        .discovery()
        .instances()
        .set_mode(&name, &query.instance, mode, "", None, &principal.identities)
        .await?;
    Ok(Json(WriteJson { zxid: changed.0 }))
}

/// Sets an instance's load-balancing weight.
pub async fn set_weight(principal: Principal, query: InstanceQuery) -> JsonResult<WriteJson> {
    let weight = query.weight.ok_or_else(|| Error::bad_arguments("the weight parameter is missing"))?;
    let name = find_name(&principal, &query.namespace, &query.service)?;
    let changed = principal
        .discovery()
        .instances()
        .set_weight(&name, &query.instance, weight, &principal.identities)
        .await?;
    Ok(Json(WriteJson { zxid: changed.0 }))
}

/// The query of `PUT /api/policy` and `GET /api/ring`.
#[derive(Debug, Deserialize)]
pub struct NameQuery {
    pub(crate) namespace: String,
    pub(crate) service: String,
}

/// Updates a service's policy from a [`PolicyJson`] body. Policy fields that `PolicyJson` does not define
/// keep their values.
pub async fn set_policy(principal: Principal, query: NameQuery, changed: Bytes) -> JsonResult<WriteJson> {
    let name = find_name(&principal, &query.namespace, &query.service)?;
    principal.directory().check_readable(&name, &principal.identities)?;
    let changed: PolicyJson = serde_json::from_slice(&changed)
        .map_err(|error| Error::bad_arguments(format!("invalid policy: {error}")))?;
    let balancing = Balancing::from_name(&changed.balancing);
    let balancing = balancing.ok_or_else(|| {
        Error::bad_arguments(format!("unknown balancing algorithm {:?}", changed.balancing))
    })?;
    let discovery = principal.discovery();
    discovery.directory().wait_fresh(Consistency::Linearizable).await?;
    let current = discovery.directory().service(&name);
    if current.policy_entry().map(|entry| entry.version) != changed.version {
        let message = format!("the policy of {name} has changed since it was loaded");
        return Err(Error::new(ErrorKind::BadVersion, message).into());
    }
    let policy = Policy {
        balancing,
        split: changed.split.into_iter().map(|(version, weight)| Split { version, weight }).collect(),
        timeout_ms: changed.timeout_ms,
        is_zone_aware: changed.is_zone_aware,
        ..current.policy()
    };
    let expected = changed.version.map_or(Expected::Absent, Expected::Version);
    let changed = discovery
        .policies()
        .set(&name, &policy, PolicyParts::default(), expected, &principal.identities)
        .await?;
    Ok(Json(WriteJson { zxid: changed.0 }))
}

/// Returns one page of services, omitting those whose instances are all hidden from the caller.
pub async fn services(principal: Principal, query: ServicesQuery) -> JsonResult<ServicesJson> {
    let directory = principal.directory();
    directory.wait_fresh(Consistency::Session).await?;
    let mut found = Vec::new();
    let lister = directory.lister(principal.identities.clone());
    let services = directory.readable_services(None, &lister);
    let search = query.search.to_lowercase();
    let matches = |text: &str| text.to_lowercase().contains(&search);
    let is_match = |entry: &&ParsedEntry| {
        matches(&entry.instance.id)
            || entry.alias().is_some_and(|alias| matches(&alias.service) || matches(&alias.id))
    };
    let after = query.after.split_once('/').unwrap_or_default();
    let is_after = |name: &ServiceName| (name.namespace(), name.service()) > after;
    for service in services.iter().filter(|service| is_after(service.name())) {
        let Some(visible) = directory.listed(service, &lister) else { continue };
        if !matches(&service.name().to_string()) && !visible.iter().any(is_match) {
            continue;
        }
        if !query.filter.is_empty() && !visible.iter().any(|entry| query.filter.matches(entry)) {
            continue;
        }
        if found.len() == SERVICES_PAGE {
            return Ok(Json(ServicesJson { services: found, more: true }));
        }
        let registered_as = visible.iter().find_map(|entry| entry.alias()).map(|alias| alias.service.clone());
        let (mut statuses, mut zones) = (BTreeMap::new(), Vec::new());
        for entry in visible {
            *statuses.entry(entry.instance.status().name()).or_default() += 1;
            zones.push(entry.instance.locality.zone.clone());
        }
        zones.sort_unstable();
        zones.dedup();
        zones.retain(|zone| !zone.is_empty());
        let is_panicking = service.is_panicking();
        let (namespace, service) = (service.name().namespace().into(), service.name().service().into());
        found.push(ServiceJson { namespace, service, registered_as, statuses, zones, is_panicking });
    }
    Ok(Json(ServicesJson { services: found, more: false }))
}

/// Returns one page of the service's instances that the caller may read.
pub async fn service(principal: Principal, query: ServiceQuery) -> JsonResult<InstancesJson> {
    let name = find_name(&principal, &query.namespace, &query.service)?;
    let discovery = principal.discovery();
    discovery.directory().wait_fresh(Consistency::Session).await?;
    let service = discovery.directory().service(&name);
    discovery.directory().check_access(&service, &principal.identities)?;
    let visible = discovery.directory().visible(&name, service.parsed_entries(), &principal.identities);
    let shares = discovery.directory().traffic(&service, &visible, String::new(), &principal.identities);
    let share = |entry: &ParsedEntry| shares.get(&entry.instance.id).copied().unwrap_or(0.0);
    let policy = discovery.directory().effective_policy(&service, &principal.identities);
    let receivers = visible.iter().filter(|entry| share(entry) > 0.0).map(|entry| candidate(entry, &policy));
    let exclusion = Exclusion::beside(&receivers.collect::<Vec<_>>());
    let mut visible: Vec<&ParsedEntry> =
        visible.into_iter().filter(|entry| Some(&entry.instance.id) > query.after.as_ref()).collect();
    visible.retain(|entry| query.filter.matches(entry));
    visible.sort_by(|one, other| one.instance.id.cmp(&other.instance.id));
    let more = visible.len() > INSTANCES_PAGE;
    visible.truncate(INSTANCES_PAGE);
    let checks = discovery.checks().results.of(&name, &visible).await;
    let instances = visible.into_iter().zip(checks).map(|(entry, checks)| {
        let no_traffic =
            (share(entry) == 0.0).then(|| exclusion(candidate(entry, &policy)).explain(entry.state()));
        instance(entry, share(entry), no_traffic, checks)
    });
    Ok(Json(InstancesJson {
        policy: discovery.directory().visible_policy(&service, &principal.identities).map(Into::into),
        balancings: Balancing::ALL.map(Balancing::name).into(),
        is_panicking: service.is_panicking(),
        instances: instances.collect(),
        more,
    }))
}

fn candidate(entry: &ParsedEntry, Policy { port, split, .. }: &Policy) -> Candidate {
    let instance = &entry.instance;
    Candidate {
        is_usable: instance.status().is_usable(),
        has_port: port.is_empty() || instance.ports.contains_key(port),
        is_stale: entry.is_stale,
        is_in_split: split.is_empty()
            || split.iter().any(|part| part.weight > 0 && part.version == instance.version),
    }
}

fn instance(
    entry: &ParsedEntry,
    traffic: f64,
    no_traffic: Option<String>,
    checks: Vec<CheckResult>,
) -> InstanceJson {
    let instance = &entry.instance;
    let check = |CheckResult { check, last }| CheckJson {
        id: check.id,
        health: check.state.health,
        output: last.map_or(check.state.reason, |last| last.output),
    };
    let reason = if instance.maintenance_reason().is_empty() {
        &instance.reason
    } else {
        instance.maintenance_reason()
    };
    InstanceJson {
        id: instance.id.clone(),
        registered_as: entry.alias().map(|alias| (alias.id.clone(), alias.node.clone())),
        endpoint: instance.endpoint(""),
        region: instance.locality.region.clone(),
        zone: instance.locality.zone.clone(),
        status: instance.status().name(),
        reason: reason.into(),
        weight: instance.weight,
        load: instance.load,
        version: instance.version.clone(),
        metadata: instance.user_metadata().map(|(key, value)| (key.clone(), value.clone())).collect(),
        tags: entry.tags().to_vec(),
        traffic,
        no_traffic,
        checks: checks.into_iter().map(check).collect(),
        owner: owner(entry.owner),
    }
}

/// Parses a service's name. Also accepts the name with which a client of Consul's API has registered instances.
fn find_name(principal: &Principal, namespace: &str, service: &str) -> Result<ServiceName, Error> {
    ServiceName::new(namespace, service).or_else(|invalid| {
        let (name, discovery) = (ServiceName::new(namespace, &to_label(service))?, principal.discovery());
        discovery.directory().check_readable(&name, &principal.identities)?;
        if discovery.directory().service(&name).has_instances() { Ok(name) } else { Err(invalid) }
    })
}
