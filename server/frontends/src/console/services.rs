//! The pages of services and their instances, as this member's directory has them.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::instance::Mode;
use quorate_core::registry::policy::{Balancing, Policy, Split};
use quorate_core::registry::{Entry, PolicyEntry, ServiceName};
use quorate_core::request::Consistency;
use serde::{Deserialize, Serialize};

use super::asking::{Answer, DoneJson, Visitor};
use super::tree::owner;

/// Services in one answer,
const SERVICES_PAGE: usize = 200;
/// and instances.
const INSTANCES_PAGE: usize = 500;

/// Behind which service to begin.
#[derive(Debug, Default, Deserialize)]
pub struct WantedServices {
    /// `namespace/service`; all of them if it is empty.
    #[serde(default)]
    after: String,
}

/// Some services, by name.
#[derive(Debug, Serialize)]
pub struct ServicesJson {
    services: Vec<ServiceJson>,
    more: bool,
}

#[derive(Debug, Serialize)]
struct ServiceJson {
    namespace: String,
    service: String,
    /// How many instances have each status.
    statuses: BTreeMap<&'static str, usize>,
    zones: Vec<String>,
}

/// Which service.
#[derive(Debug, Deserialize)]
pub struct WantedService {
    namespace: String,
    service: String,
    /// Instances behind this one.
    after: Option<String>,
}

/// Some instances of a service, by id.
#[derive(Debug, Serialize)]
pub struct InstancesJson {
    /// What is set, if the caller may read it.
    policy: Option<PolicyJson>,
    /// Ways to pick an instance.
    balancings: Vec<&'static str>,
    instances: Vec<InstanceJson>,
    more: bool,
}

#[derive(Debug, Serialize)]
struct InstanceJson {
    id: String,
    endpoint: String,
    region: String,
    zone: String,
    status: &'static str,
    reason: String,
    weight: u32,
    /// In thousandths of what it can take.
    load: Option<u32>,
    version: String,
    metadata: BTreeMap<String, String>,
    owner: Option<String>,
}

/// The parts of a policy that people change most. `quorate service policy` changes all.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyJson {
    /// For the change: somebody else's is not lost. Absent: there is no policy.
    version: Option<i32>,
    balancing: String,
    /// Releases, and their parts of the requests.
    split: Vec<(String, u32)>,
    /// 0 is without an end.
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

/// An instance.
#[derive(Debug, Deserialize)]
pub struct WantedInstance {
    namespace: String,
    service: String,
    instance: String,
    /// What its operator wants of it: `serving`, `draining` or `maintenance`.
    mode: Option<String>,
    weight: Option<u32>,
}

/// How long an instance may take to finish its work.
const DRAIN_MS: u32 = 30_000;

/// Drains an instance, puts it aside, or lets it serve again.
pub async fn set_mode(visitor: Visitor, wanted: WantedInstance) -> Answer<DoneJson> {
    let mode = match wanted.mode.as_deref() {
        Some("serving") => Mode::Serving,
        Some("draining") => Mode::Draining { window_ms: DRAIN_MS },
        Some("maintenance") => Mode::Maintenance,
        other => return Err(bad(format!("mode: {other:?}, must be serving, draining or maintenance")).into()),
    };
    let name = ServiceName::new(&wanted.namespace, &wanted.service)?;
    let changed = visitor.discovery().set_mode(&name, &wanted.instance, mode, &visitor.identities).await?;
    Ok(Json(DoneJson { zxid: changed.0 }))
}

/// Gives an instance another share.
pub async fn set_weight(visitor: Visitor, wanted: WantedInstance) -> Answer<DoneJson> {
    let weight = wanted.weight.ok_or_else(|| bad("weight is missing".into()))?;
    let name = ServiceName::new(&wanted.namespace, &wanted.service)?;
    let changed =
        visitor.discovery().set_weight(&name, &wanted.instance, weight, &visitor.identities).await?;
    Ok(Json(DoneJson { zxid: changed.0 }))
}

/// Which service's policy.
#[derive(Debug, Deserialize)]
pub struct WantedPolicy {
    namespace: String,
    service: String,
}

/// Changes parts of a policy. The others stay.
pub async fn set_policy(visitor: Visitor, wanted: WantedPolicy, changed: Bytes) -> Answer<DoneJson> {
    let changed: PolicyJson =
        serde_json::from_slice(&changed).map_err(|error| bad(format!("policy: {error}")))?;
    let name = ServiceName::new(&wanted.namespace, &wanted.service)?;
    let balancing = Balancing::ALL.into_iter().find(|known| known.name() == changed.balancing);
    let balancing =
        balancing.ok_or_else(|| bad(format!("balancing: {:?} is not known", changed.balancing)))?;
    let discovery = visitor.discovery();
    discovery.wait_directory(Consistency::Linearizable).await?;
    let standing = discovery.service(&name);
    if standing.policy_entry().map(|entry| entry.version) != changed.version {
        let why = format!("the policy of {name} has another version");
        return Err(Error::new(ErrorKind::BadVersion, why).into());
    }
    let policy = Policy {
        balancing,
        split: changed.split.into_iter().map(|(version, weight)| Split { version, weight }).collect(),
        timeout_ms: changed.timeout_ms,
        is_zone_aware: changed.is_zone_aware,
        ..standing.policy()
    };
    let changed = discovery.set_policy(&name, Some(&policy), changed.version, &visitor.identities).await?;
    Ok(Json(DoneJson { zxid: changed.0 }))
}

fn bad(detail: String) -> Error {
    Error::new(ErrorKind::BadArguments, detail)
}

/// A page of the services of which the caller may see an instance.
pub async fn services(visitor: Visitor, wanted: WantedServices) -> Answer<ServicesJson> {
    let discovery = visitor.discovery();
    discovery.wait_directory(Consistency::Session).await?;
    let mut found = Vec::new();
    let mut services = discovery.services_open_to(&visitor.identities);
    services.sort_by(|one, other| one.name().cmp(other.name()));
    let after = wanted.after.split_once('/').unwrap_or_default();
    let is_behind = |name: &ServiceName| (name.namespace(), name.service()) > after;
    for service in services.iter().filter(|service| is_behind(service.name())) {
        let entries = service.entries();
        let visible = discovery.visible(service.name(), entries, &visitor.identities);
        if visible.is_empty() && !entries.is_empty() {
            continue;
        }
        if found.len() == SERVICES_PAGE {
            return Ok(Json(ServicesJson { services: found, more: true }));
        }
        let (mut statuses, mut zones) = (BTreeMap::new(), Vec::new());
        for entry in visible {
            *statuses.entry(entry.instance.status().name()).or_default() += 1;
            zones.push(entry.instance.locality.zone.clone());
        }
        zones.sort_unstable();
        zones.dedup();
        zones.retain(|zone| !zone.is_empty());
        let (namespace, service) = (service.name().namespace().into(), service.name().service().into());
        found.push(ServiceJson { namespace, service, statuses, zones });
    }
    Ok(Json(ServicesJson { services: found, more: false }))
}

/// A page of the instances of a service that the caller may see.
pub async fn service(visitor: Visitor, wanted: WantedService) -> Answer<InstancesJson> {
    let name = ServiceName::new(&wanted.namespace, &wanted.service)?;
    let discovery = visitor.discovery();
    discovery.wait_directory(Consistency::Session).await?;
    let service = discovery.service(&name);
    let visible = discovery.visible(&name, service.entries(), &visitor.identities);
    let mut visible: Vec<&Arc<Entry>> =
        visible.into_iter().filter(|entry| Some(&entry.instance.id) > wanted.after.as_ref()).collect();
    visible.sort_by(|one, other| one.instance.id.cmp(&other.instance.id));
    let more = visible.len() > INSTANCES_PAGE;
    visible.truncate(INSTANCES_PAGE);
    let policy = service.policy_entry().filter(|_| discovery.may_read_policy(&name, &visitor.identities));
    Ok(Json(InstancesJson {
        policy: policy.map(|entry| entry.as_ref().into()),
        balancings: Balancing::ALL.map(Balancing::name).into(),
        instances: visible.into_iter().map(|entry| instance(entry)).collect(),
        more,
    }))
}

fn instance(entry: &Entry) -> InstanceJson {
    let instance = &entry.instance;
    InstanceJson {
        id: instance.id.clone(),
        endpoint: instance.endpoint(""),
        region: instance.locality.region.clone(),
        zone: instance.locality.zone.clone(),
        status: instance.status().name(),
        reason: instance.reason.clone(),
        weight: instance.weight,
        load: instance.load,
        version: instance.version.clone(),
        metadata: instance.metadata.clone(),
        owner: owner(entry.owner),
    }
}
