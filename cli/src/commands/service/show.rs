//! `quorate service show`: a service's instances, and the share of the traffic that each one receives.

use std::collections::BTreeMap;

use clap::Args;
use quorate_core::registry::exclusion::{Candidate, Exclusion, is_routed};
use quorate_core::registry::routes::Route;
use quorate_core::registry::source::SOURCE_KEY;
use quorate_core::registry::{Alias, Instance, InstanceState, ServiceName};
use quorate_proto::v1;
use serde::Serialize;

use super::absent::{self, AbsentJson};
use super::checks::CheckJson;
use super::warnings::{of_imports, report};
use super::{paint_status, parse_pair, parse_service};
use crate::api::{Call, RegistryClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::table::{Cell, Table};

/// Show a service's instances, and which of them receive traffic.
#[derive(Args, Debug)]
pub struct ShowArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_service)]
    service: ServiceName,
    /// Show only instances that can receive new requests.
    #[arg(long)]
    usable: bool,
    /// Show only this zone.
    #[arg(long, default_value = "")]
    zone: String,
    /// Show only instances with this metadata. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    meta: Vec<(String, String)>,
    /// Show only instances with this tag. Can be repeated.
    #[arg(long)]
    tag: Vec<String>,
    /// Add a column with each instance's share of the traffic.
    #[arg(long)]
    traffic: bool,
    /// Show each instance's share of the traffic that a client in this zone sends.
    #[arg(long, value_name = "ZONE")]
    from_zone: Option<String>,
}

#[derive(Debug, Serialize)]
struct ServiceJson {
    service: String,
    version: u64,
    zxid: u64,
    panicking: bool,
    instances: Vec<InstanceJson>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    absent_in_maintenance: Vec<AbsentJson>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<v1::OwnershipWarning>,
}

fn candidate(
    instance: &InstanceJson,
    v1::Policy { port, split, .. }: &v1::Policy,
    routes: &[Route],
) -> Candidate {
    Candidate {
        is_usable: instance.is_usable(),
        has_port: port.is_empty() || instance.ports.contains_key(port),
        is_stale: instance.stale,
        is_routed: is_routed(routes, &instance.version),
        is_in_split: split.is_empty()
            || split.iter().any(|part| part.weight > 0 && part.version == instance.version),
    }
}

/// A service instance in JSON output.
#[derive(Debug, Serialize)]
pub struct InstanceJson {
    pub id: String,
    pub address: String,
    ports: BTreeMap<String, u16>,
    pub status: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    reason: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    maintenance_reason: String,
    weight: u32,
    /// The instance's share of the traffic, from 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    traffic: Option<f64>,
    /// Why the instance gets no traffic, if the shares were requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    excluded_by: Option<Exclusion>,
    #[serde(skip_serializing_if = "String::is_empty")]
    zone: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    version: String,
    /// The instance's cluster. Empty for the local cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    cluster: String,
    /// Whether the instance was imported from a remote cluster that has been unreachable for some time, so
    /// that its data may be out of date.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stale: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    no_panic: bool,
    priority: u32,
    generation: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    load: Option<u32>,
    metadata: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    alias: Option<Alias>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    checks: Vec<CheckJson>,
    registered_zxid: u64,
    changed_zxid: u64,
    session: String,
    #[serde(skip)]
    state: InstanceState,
    /// The address and main port.
    #[serde(skip)]
    pub endpoint: String,
}

impl InstanceJson {
    fn is_usable(&self) -> bool {
        self.state.status().is_usable()
    }
}

/// Converts a protobuf instance for output.
pub fn instance(mut wire: v1::Instance) -> Outcome<InstanceJson> {
    let (registered_zxid, changed_zxid, session) = (wire.registered_zxid, wire.changed_zxid, wire.session_id);
    let (stale, checks) = (wire.stale, std::mem::take(&mut wire.check_results));
    let instance = Instance::try_from(wire).map_err(Failure::invalid_response)?;
    Ok(InstanceJson {
        status: instance.status().name(),
        state: InstanceState::from(&instance),
        endpoint: instance.endpoint(""),
        maintenance_reason: instance.maintenance_reason().into(),
        no_panic: !instance.allows_panic(),
        metadata: instance.user_metadata().map(|(key, value)| (key.clone(), value.clone())).collect(),
        tags: instance.tags().map(Into::into).collect(),
        alias: instance.alias(),
        checks: checks.into_iter().map(Into::into).collect(),
        id: instance.id,
        address: instance.address,
        ports: instance.ports,
        reason: instance.reason,
        weight: instance.weight,
        traffic: None,
        excluded_by: None,
        zone: instance.locality.zone,
        version: instance.version,
        cluster: instance.cluster,
        stale,
        priority: instance.priority,
        generation: instance.generation,
        load: instance.load,
        registered_zxid,
        changed_zxid,
        session: match session {
            0 => String::new(),
            session => quorate_core::id::SessionId(session).to_string(),
        },
    })
}

/// Fetches a service's instances with the results of their checks.
pub async fn discover(
    context: &mut Context,
    service: &ServiceName,
    filter: Option<v1::InstanceFilter>,
    caller_zone: String,
) -> Outcome<v1::DiscoverResponse> {
    let request = v1::DiscoverRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        filter,
        with_check_results: true,
        caller_zone,
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    let response = context.api.call(Call::Read, RegistryClient::discover, &request).await?;
    context.api.observe_zxid(response.zxid);
    Ok(response)
}

pub async fn run(arguments: ShowArguments, context: &mut Context) -> Outcome {
    let ShowArguments { service, usable, zone, meta, tag, traffic, from_zone } = arguments;
    let shows_traffic = traffic || from_zone.is_some();
    let metadata = meta.into_iter().collect();
    let filter =
        v1::InstanceFilter { usable_only: usable, zone, version: String::new(), metadata, tags: tag };
    let is_filtered = filter != v1::InstanceFilter::default();
    let mut response = discover(context, &service, Some(filter), from_zone.unwrap_or_default()).await?;
    response.warnings.extend(of_imports(&response));
    response.warnings.extend(super::reachability::warning(&response).filter(|_| shows_traffic));
    let mut instances = response.instances.into_iter().map(instance).collect::<Outcome<Vec<_>>>()?;
    for instance in &mut instances {
        instance.traffic = Some(response.traffic.get(&instance.id).copied().unwrap_or(0.0));
    }
    let mut policy = response.policy.unwrap_or_default();
    let routes: Vec<Route> = policy.routes.take().map(Vec::from).unwrap_or_default();
    let receivers = instances.iter().filter(|instance| instance.traffic > Some(0.0));
    let exclusion = Exclusion::beside(
        &receivers.map(|instance| candidate(instance, &policy, &routes)).collect::<Vec<_>>(),
    );
    for instance in instances.iter_mut().filter(|instance| shows_traffic && instance.traffic == Some(0.0)) {
        instance.excluded_by = Some(exclusion(candidate(instance, &policy, &routes)));
    }
    // The member leaves out an instance whose own ACL hides it. A caller need not be allowed to list the nodes.
    let _ = crate::commands::ls::readable_below(context, &service.instances_path(), false).await;
    if instances.is_empty() {
        suggest_namespaces(context, &service).await;
    }
    // An absent instance has nothing that a filter could match.
    let absent_in_maintenance =
        if is_filtered { Vec::new() } else { absent::in_maintenance(context, &service, &instances).await };
    let (version, zxid, panicking) = (response.version, response.zxid, response.panicking);
    let warnings = report(&context.output, response.warnings);
    let document = ServiceJson {
        service: service.to_string(),
        version,
        zxid,
        panicking,
        instances,
        absent_in_maintenance,
        warnings,
    };
    context.output.show(&document, |style| {
        let absent = absent::render(style, &document.absent_in_maintenance);
        if document.instances.is_empty() {
            return style.dim(&format!("{} has no instances", document.service)) + &absent;
        }
        let mut text = table_of(&document.instances, shows_traffic).render(style);
        if document.panicking {
            text += &style
                .bad("panic mode: too few instances are usable, so unhealthy ones receive traffic too\n");
        }
        if document
            .instances
            .iter()
            .flat_map(|instance| &instance.checks)
            .any(CheckJson::is_removal_suspended)
        {
            text += &style.warn(
                "most instances fail their health checks, so automatic removal (--remove-after) is \
                 suspended\n",
            );
        }
        text + &absent
    })
}

/// Names the services that differ from `service` only in their namespace.
async fn suggest_namespaces(context: &mut Context, service: &ServiceName) {
    let (consistency, credentials) = (context.api.consistency(), context.api.credentials());
    let request = v1::ListServicesRequest { namespace: String::new(), consistency, credentials };
    let listed = context.api.call(Call::Read, RegistryClient::list_services, &request);
    let Ok(listed) = listed.await else { return };
    let others = listed.services.into_iter().filter(|other| {
        other.service == service.service() && other.namespace != service.namespace() && other.instances > 0
    });
    for other in others.take(5) {
        context
            .output
            .note(&format!("another namespace has this service: {}/{}", other.namespace, other.service));
    }
}

/// Builds a table with one row per instance. The TRAFFIC column is included only if `shows_traffic` is true.
/// It is optional because it shifts the later columns, which scripts may select by position.
fn table_of(instances: &[InstanceJson], shows_traffic: bool) -> Table {
    const TRAFFIC_COLUMN: usize = 4;
    let mut header = vec!["ID", "ENDPOINT", "STATUS", "WEIGHT", "ZONE", "RELEASE", "SESSION", "NOTE"];
    if shows_traffic {
        header.insert(TRAFFIC_COLUMN, "TRAFFIC");
    }
    let mut table = Table::new(&header);
    for instance in instances {
        let traffic = instance.traffic.map(|share| match share * 100.0 {
            percent if percent > 0.0 && percent < 1.0 => "<1%".into(),
            percent => format!("{percent:.0}%"),
        });
        let mut row = vec![
            Cell::text(&instance.id),
            Cell::text(&instance.endpoint),
            Cell::text(instance.status).painted(paint_status(instance.status)),
            Cell::number(instance.weight),
            Cell::text(&instance.zone),
            Cell::text(&instance.version),
            Cell::text(&instance.session),
            Cell::text(note(instance)),
        ];
        if shows_traffic {
            row.insert(TRAFFIC_COLUMN, Cell::number(traffic.unwrap_or_default()));
        }
        table.row(row);
    }
    table
}

fn note(instance: &InstanceJson) -> String {
    let mut clauses = Vec::from_iter(instance.excluded_by.map(|step| step.explain(instance.state)));
    clauses.push(instance.maintenance_reason.clone());
    clauses.extend(instance.stale.then(|| match instance.metadata.get(SOURCE_KEY) {
        Some(source) if instance.cluster.is_empty() => format!("source {source} is stale"),
        _ => format!("cluster {} is unreachable", instance.cluster),
    }));
    let failures = Vec::from_iter(instance.checks.iter().filter_map(CheckJson::failure));
    if instance.state.has_never_passed() {
        // The exclusion has already named the state.
        clauses.extend(instance.excluded_by.is_none().then(|| instance.state.to_string()));
    } else if failures.is_empty() {
        // The stored reason is older than any failure that the leader knows.
        clauses.push(instance.reason.clone());
    }
    clauses.extend(failures.iter().map(|(check, output)| format!("check {check}: {output}")));
    clauses.retain(|clause| !clause.is_empty());

    let mut parts = vec![clauses.join("; ")];
    parts.extend(
        instance.alias.as_ref().map(|alias| format!("(registered as {} on {})", alias.id, alias.node)),
    );
    parts.extend(instance.metadata.iter().map(|(key, value)| format!("{key}={value}")));
    parts.extend((!instance.tags.is_empty()).then(|| format!("[{}]", instance.tags.join(", "))));
    parts.retain(|part| !part.is_empty());
    parts.join(" ")
}
