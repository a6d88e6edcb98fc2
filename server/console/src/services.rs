//! The API of the Services page. It lists services and instances from this member's copy of the registry, and
//! changes instance modes, instance weights and service policies.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::body::Bytes;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::exclusion::{Candidate, Exclusion, is_routed};
use quorate_core::registry::instance::{Mode, WEIGHT_MAX};
use quorate_core::registry::names::to_label;
use quorate_core::registry::policy::{Balancing, Policy};
use quorate_core::registry::policy_edit::{Releases, implied_points, parse_split};
use quorate_core::registry::routes::Route;
use quorate_core::registry::{Entry, ParsedEntry, ServiceName};
use quorate_discovery::checks::CheckResult;
use quorate_discovery::policies::{Expected, PolicyParts};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::request::{JsonResult, Principal, WriteJson, conflict, fingerprint, number};

/// The maximum number of services in one response.
const SERVICES_PAGE: usize = 200;
/// The maximum number of instances in one response.
const INSTANCES_PAGE: usize = 100;

/// The query of `GET /api/services`.
#[derive(Debug, Default, Deserialize)]
pub struct ServicesQuery {
    /// Lists the services after this `namespace/service`. If empty, the list starts at the first service.
    #[serde(default)]
    after: String,
    #[serde(flatten)]
    filter: InstanceFilter,
}

/// Selects instances, or the services that have such an instance. An empty field matches all.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct InstanceFilter {
    /// A part of an instance's id or address, or of a service's name, ignoring case.
    search: String,
    status: String,
    tag: String,
}

impl InstanceFilter {
    fn is_in(&self, text: &str) -> bool {
        self.search.is_empty() || text.to_lowercase().contains(&self.search.to_lowercase())
    }

    fn is_found(&self, entry: &ParsedEntry) -> bool {
        self.is_in(&entry.instance.id)
            || self.is_in(&entry.instance.endpoint(""))
            || entry.alias().is_some_and(|alias| self.is_in(&alias.id))
    }

    fn matches(&self, entry: &ParsedEntry) -> bool {
        (self.status.is_empty() || entry.instance.status().name() == self.status)
            && (self.tag.is_empty() || entry.tags().contains(&self.tag))
    }
}

/// The query of `GET /api/service`.
#[derive(Debug, Deserialize)]
pub struct ServiceQuery {
    namespace: String,
    service: String,
    /// Lists the instances after this instance id.
    after: Option<String>,
    /// Lists only the instance with this id.
    only: Option<String>,
    /// If present, lists only the instances without a share of the traffic.
    idle: Option<String>,
    /// The zone of the client whose traffic is shown.
    #[serde(default)]
    zone: String,
    #[serde(flatten)]
    filter: InstanceFilter,
}

/// The body of `PUT /api/policy`: the fields that the user has changed, as typed.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PolicyEdit {
    seen: u64,
    balancing: Option<String>,
    split: Option<String>,
    timeout_ms: Option<String>,
    is_zone_aware: Option<bool>,
    /// Confirms a split that does not fit the instances.
    force: bool,
}

/// The query of `PUT /api/mode` and `PUT /api/weight`.
#[derive(Debug, Deserialize)]
pub struct InstanceQuery {
    namespace: String,
    service: String,
    instance: String,
    /// The requested mode: `serving`, `draining` or `maintenance`.
    mode: Option<String>,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    weight: String,
    /// The field of the instance that the user saw. If given, a change fails unless it still holds.
    seen: Option<String>,
}

impl InstanceQuery {
    fn check(&self, entry: &Entry) -> Result<(), Error> {
        match &self.seen {
            Some(expected) if *expected != seen(entry) => {
                Err(conflict(&format!("the instance {}", self.instance)))
            }
            _ => Ok(()),
        }
    }
}

/// Identifies a registration, and what operators have set on it. The zxid of its last change would not do, because
/// every report of its load changes that.
fn seen(Entry { registered, instance, .. }: &Entry) -> String {
    let mode = std::mem::discriminant(&instance.mode);
    fingerprint((
        registered.0,
        instance.generation,
        &instance.address,
        &instance.ports,
        &instance.version,
        mode,
        instance.weight,
    ))
}

/// Sets an instance's mode, as `quorate service drain`, `maintenance` and `resume` do.
pub async fn set_mode(principal: Principal, query: InstanceQuery) -> JsonResult<WriteJson> {
    let name = find_name(&principal, &query.namespace, &query.service)?;
    let mode = match query.mode.as_deref() {
        Some("serving") => Mode::Serving,
        Some("draining") => Mode::Draining { window_ms: 0 },
        Some("maintenance") => Mode::Maintenance,
        _ => return Err(Error::bad_arguments("mode must be serving, draining or maintenance").into()),
    };
    principal.directory().check_readable(&name, &principal.identities)?;
    let (instances, check) = (principal.discovery().instances(), |entry: &Entry| query.check(entry));
    let changed =
        instances.set_mode_if(&name, &query.instance, mode, &query.reason, check, &principal.identities);
    Ok(Json(WriteJson { zxid: changed.await?.0 }))
}

/// Sets an instance's load-balancing weight.
pub async fn set_weight(principal: Principal, query: InstanceQuery) -> JsonResult<WriteJson> {
    let weight = number("the weight", &query.weight, 1, WEIGHT_MAX)?;
    let name = find_name(&principal, &query.namespace, &query.service)?;
    principal.directory().check_readable(&name, &principal.identities)?;
    let (instances, check) = (principal.discovery().instances(), |entry: &Entry| query.check(entry));
    let changed = instances.set_weight_if(&name, &query.instance, weight, check, &principal.identities);
    Ok(Json(WriteJson { zxid: changed.await?.0 }))
}

/// The query of `PUT /api/policy` and `GET /api/ring`.
#[derive(Debug, Deserialize)]
pub struct NameQuery {
    pub(crate) namespace: String,
    pub(crate) service: String,
}

/// Changes the given fields of a service's policy, by the rules of `quorate service policy`.
pub async fn set_policy(principal: Principal, query: NameQuery, body: Bytes) -> JsonResult<WriteJson> {
    let name = find_name(&principal, &query.namespace, &query.service)?;
    let (directory, identities) = (principal.directory(), &principal.identities);
    directory.check_readable(&name, identities)?;
    let edit: PolicyEdit = serde_json::from_slice(&body)
        .map_err(|error| Error::bad_arguments(format!("invalid policy: {error}")))?;
    principal.catch_up().await?;
    let service = directory.service(&name);
    if directory.visible_policy(&service, identities).map_or(0, |entry| entry.changed.0) != edit.seen {
        return Err(conflict(&format!("the policy of {name}")).into());
    }
    let old = directory.effective_policy(&service, identities);
    let mut new = Policy { is_zone_aware: edit.is_zone_aware.unwrap_or(old.is_zone_aware), ..old.clone() };
    if let Some(balancing) = &edit.balancing {
        let unknown = || Error::bad_arguments(format!("unknown balancing algorithm {balancing:?}"));
        new.balancing = Balancing::from_name(balancing).ok_or_else(unknown)?;
    }
    if let Some(timeout) = &edit.timeout_ms {
        new.timeout_ms = number("the request timeout", timeout, 0, u32::MAX)?;
    }
    let invalid_split = |problem: &str| Error::bad_arguments(format!("invalid traffic split: {problem}"));
    if let Some(split) = &edit.split {
        new.split = parse_split(split).map_err(|problem| invalid_split(&problem))?;
    }
    if new == old {
        return Ok(Json(WriteJson { zxid: edit.seen }));
    }
    if new.split != old.split {
        let visible = directory.visible(&name, service.parsed_entries(), identities);
        let running = Releases(visible.iter().map(|entry| entry.instance.version.as_str()).collect());
        if running.rejects_empty_name(&new.split) {
            return Err(invalid_split("a release is empty").into());
        }
        if let Some(problem) = running.split_problem(&new.split).filter(|_| !edit.force) {
            return Err(invalid_split(&problem).into());
        }
    }
    let keys = implied_points(&old, &new).map(|points| service.key_options().with_points_per_weight(points));
    let parts = PolicyParts { keys, ..PolicyParts::default() };
    let expected = if edit.seen == 0 { Expected::Absent } else { Expected::Modified(Zxid(edit.seen)) };
    let changed = principal.discovery().policies().set(&name, &new, parts, expected, identities).await?;
    Ok(Json(WriteJson { zxid: changed.0 }))
}

/// Returns one page of services, omitting those whose instances are all hidden from the caller.
pub async fn services(principal: Principal, query: ServicesQuery) -> JsonResult {
    let directory = principal.directory();
    directory.wait_fresh(Consistency::Session).await?;
    let mut found = Vec::new();
    let lister = directory.lister(principal.identities.clone());
    let services = directory.readable_services(None, &lister);
    let filter = &query.filter;
    let after = query.after.split_once('/').unwrap_or_default();
    let is_after = |name: &ServiceName| (name.namespace(), name.service()) > after;
    for service in services.iter().filter(|service| is_after(service.name())) {
        let Some(visible) = directory.listed(service, &lister) else { continue };
        let registered_as = visible.iter().find_map(|entry| entry.alias()).map(|alias| alias.service.clone());
        let is_named = filter.is_in(&format!("{}/{}", service.name().namespace(), service.name().service()))
            || registered_as.as_ref().is_some_and(|alias| filter.is_in(alias));
        let needs_instance = !is_named || !filter.status.is_empty() || !filter.tag.is_empty();
        if needs_instance
            && !visible.iter().any(|entry| filter.matches(entry) && (is_named || filter.is_found(entry)))
        {
            continue;
        }
        if found.len() == SERVICES_PAGE {
            return Ok(Json(json!({ "services": found, "more": true })));
        }
        let (mut statuses, mut zones) = (BTreeMap::<_, usize>::new(), BTreeSet::new());
        for entry in visible {
            *statuses.entry(entry.instance.status().name()).or_default() += 1;
            zones.insert(entry.instance.locality.zone.as_str());
        }
        zones.remove("");
        found.push(json!({
            "namespace": service.name().namespace(),
            "service": service.name().service(),
            // The name that a client of Consul's API registered.
            "registered_as": registered_as,
            "statuses": statuses,
            "zones": zones,
            "is_found_by_instance": !is_named,
            "is_panicking": service.is_panicking(),
        }));
    }
    Ok(Json(json!({ "services": found, "more": false })))
}

/// Returns one page of the service's instances that the caller may read.
pub async fn service(principal: Principal, query: ServiceQuery) -> JsonResult {
    let name = find_name(&principal, &query.namespace, &query.service)?;
    let discovery = principal.discovery();
    discovery.directory().wait_fresh(Consistency::Session).await?;
    let service = discovery.directory().service(&name);
    discovery.directory().check_access(&service, &principal.identities)?;
    let visible = discovery.directory().visible(&name, service.parsed_entries(), &principal.identities);
    let shares = discovery.directory().traffic(&service, &visible, query.zone, &principal.identities);
    let share = |entry: &ParsedEntry| shares.get(&entry.instance.id).copied().unwrap_or(0.0);
    let policy = discovery.directory().effective_policy(&service, &principal.identities);
    let stored = discovery.directory().visible_policy(&service, &principal.identities);
    let routes = if stored.is_some() { service.routes() } else { &[] };
    let receivers =
        visible.iter().filter(|entry| share(entry) > 0.0).map(|entry| candidate(entry, &policy, routes));
    let receivers = Vec::from_iter(receivers);
    let exclusion = Exclusion::beside(&receivers);
    let total = visible.len();
    let mut visible = visible;
    visible.retain(|entry| {
        query.filter.matches(entry)
            && query.filter.is_found(entry)
            && query.only.as_ref().is_none_or(|id| *id == entry.instance.id)
            && (query.idle.is_none() || share(entry) == 0.0)
    });
    let matching = visible.len();
    visible.retain(|entry| Some(&entry.instance.id) > query.after.as_ref());
    visible.sort_by(|one, other| one.instance.id.cmp(&other.instance.id));
    let more = visible.len() > INSTANCES_PAGE;
    visible.truncate(INSTANCES_PAGE);
    let checks = discovery.checks().results.of(&name, &visible).await;
    let instances = visible.into_iter().zip(checks).map(|(entry, checks)| {
        let no_traffic = (share(entry) == 0.0)
            .then(|| exclusion(candidate(entry, &policy, routes)).explain(entry.state()));
        instance(entry, share(entry), no_traffic, checks)
    });
    let instances = Vec::from_iter(instances);
    let split = Vec::from_iter(policy.split.iter().map(|part| format!("{}={}", part.version, part.weight)));
    let is_sharded = principal.get(&name.shards_path()).await.is_ok();
    Ok(Json(json!({
        "policy": {
            // 0 if the caller sees the default policy.
            "seen": stored.map_or(0, |entry| entry.changed.0),
            "balancing": policy.balancing.name(),
            "split": split.join(", "),
            "timeout_ms": policy.timeout_ms,
            "is_zone_aware": policy.is_zone_aware,
            "routes": routes.len(),
        },
        "balancings": Balancing::ALL.map(Balancing::name),
        "is_sharded": is_sharded,
        "is_panicking": service.is_panicking(),
        "total": total,
        "receivers": receivers.len(),
        "matching": matching,
        "instances": instances,
        "more": more,
    })))
}

fn candidate(entry: &ParsedEntry, Policy { port, split, .. }: &Policy, routes: &[Route]) -> Candidate {
    let instance = &entry.instance;
    Candidate {
        is_usable: instance.status().is_usable(),
        has_port: port.is_empty() || instance.ports.contains_key(port),
        is_stale: entry.is_stale,
        is_routed: is_routed(routes, &instance.version),
        is_in_split: split.is_empty()
            || split.iter().any(|part| part.weight > 0 && part.version == instance.version),
    }
}

fn instance(
    entry: &ParsedEntry,
    traffic: f64,
    no_traffic: Option<String>,
    checks: Vec<CheckResult>,
) -> Value {
    let instance = &entry.instance;
    let check = |CheckResult { check, last }| {
        let output = last.map_or(check.state.reason, |last| last.output);
        json!({ "id": check.id, "health": check.state.health, "output": output })
    };
    let reason = if instance.maintenance_reason().is_empty() {
        &instance.reason
    } else {
        instance.maintenance_reason()
    };
    json!({
        "id": instance.id,
        "seen": seen(entry),
        "registered_as": entry.alias().map(|alias| (&alias.id, &alias.node)),
        "endpoint": instance.endpoint(""),
        "region": instance.locality.region,
        "zone": instance.locality.zone,
        "status": instance.status().name(),
        "reason": reason,
        "weight": instance.weight,
        "load": instance.load,
        "version": instance.version,
        "metadata": BTreeMap::from_iter(instance.user_metadata()),
        "tags": entry.tags(),
        "traffic": traffic,
        "no_traffic": no_traffic,
        "checks": Vec::from_iter(checks.into_iter().map(check)),
    })
}

/// Parses a service's name. Also accepts the name with which a client of Consul's API has registered instances.
fn find_name(principal: &Principal, namespace: &str, service: &str) -> Result<ServiceName, Error> {
    ServiceName::new(namespace, service).or_else(|invalid| {
        let (name, discovery) = (ServiceName::new(namespace, &to_label(service))?, principal.discovery());
        discovery.directory().check_readable(&name, &principal.identities)?;
        if discovery.directory().service(&name).has_instances() { Ok(name) } else { Err(invalid) }
    })
}
