//! The read endpoints of Consul's API that have no index. They list the services and checks
//! that the calling host has registered, and describe that host (as a Consul node) and the cluster.
//!
//! The lists contain only the caller's own instances, because clients such as Nomad deregister listed
//! instances that they do not know.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quorate_core::id::MemberId;
use quorate_core::registry::{Status, layout};
use quorate_core::text::HostPort;
use quorate_discovery::directory::Found;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::blocking::{Wait, filter_mark};
use crate::failure::{Failure, quoted};
use crate::filter::schema;
use crate::items::digest_of;
use crate::node;
use crate::record::{AgentServiceJson, CheckJson, Record};
use crate::registration::{in_namespace, unknown};
use crate::request::Call;

/// The release of Consul whose API this frontend implements. Clients select features by it, and Nomad
/// accepts no earlier one.
const API_VERSION: &str = "1.8.0";
const REASON: &str = "x-consul-reason";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HealthJson<'a> {
    aggregated_status: &'static str,
    service: Option<AgentServiceJson<'a>>,
    checks: Option<Vec<CheckJson<'a>>>,
}

/// Handles `agent/self`.
pub fn describe(call: &Call<'_>) -> Result<Response, Failure> {
    let node = call.node()?;
    let tags = json!({ "role": "node", "dc": call.datacenter(), "build": format!("{API_VERSION}:quorate") });
    let servers = call.components.backend.admin.membership.members().len();
    let description = json!({
        "Config": {
            "Datacenter": call.datacenter(),
            "NodeName": node.name,
            "NodeID": node::id_of(&node.name),
            "Revision": concat!("quorate-", env!("CARGO_PKG_VERSION")),
            "Server": false,
            "Version": API_VERSION,
        },
        "DebugConfig": {},
        "Member": gossip_member(&node.name, &node.address, 0, tags),
        "Coord": { "Vec": ([0; 8]), "Error": 1.5, "Adjustment": 0, "Height": 1e-5 },
        "Meta": {},
        "Stats": { "consul": { "server": "false", "known_servers": servers.to_string() } },
    });
    Ok(Json(description).into_response())
}

/// Handles `agent/members`: lists the cluster's members as Consul's servers. Nothing monitors nodes, so all are alive.
pub async fn members(call: &Call<'_>) -> Result<Response, Failure> {
    call.components.administration.authorise_status("status", &call.identities).await?;
    let suffix =
        if call.flag("wan")? == Some(true) { format!(".{}", call.datacenter()) } else { String::new() };
    let members = call.components.backend.admin.membership.members().into_iter().map(|member| {
        let peer = HostPort::split(&member.address.peer).unwrap_or_default();
        let tags =
            json!({ "role": "consul", "dc": call.datacenter(), "build": API_VERSION, "port": peer.port });
        gossip_member(
            &format!("member-{}{suffix}", member.id),
            peer.bare_host(),
            peer.port_number().unwrap_or(0),
            tags,
        )
    });
    Ok(Json(members.collect::<Vec<_>>()).into_response())
}

/// Describes a live member of Consul's gossip pool. Quorate has no gossip, but typed clients require its versions.
fn gossip_member(name: &str, address: &str, port: u16, mut tags: Value) -> Value {
    for (key, value) in
        [("id", &*node::id_of(name)), ("segment", ""), ("vsn", "2"), ("vsn_min", "2"), ("vsn_max", "3")]
    {
        tags[key] = value.into();
    }
    json!({
        "Name": name, "Addr": address, "Port": port, "Status": 1, "Tags": tags,
        "ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2,
        "DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4,
    })
}

/// Handles `agent/health/service/id/ID` and `name/NAME`. The status code is that of the worst instance.
pub async fn health(call: &Call<'_>, name: &str, is_id: bool) -> Result<Response, Failure> {
    let (found, is_filtered) = own_instances(call, is_id.then_some(name)).await?;
    let mut records: Vec<_> = found.iter().map(|(service, entry)| Record::new(service, entry)).collect();
    records.retain(|record| is_id || record.alias.service.eq_ignore_ascii_case(name));
    let summary = |record: &Record<'_>| match record.entry.instance.status() {
        Status::Passing => (StatusCode::OK, "passing"),
        Status::Warning => (StatusCode::TOO_MANY_REQUESTS, "warning"),
        Status::Critical => (StatusCode::SERVICE_UNAVAILABLE, "critical"),
        Status::Draining | Status::Maintenance => (StatusCode::SERVICE_UNAVAILABLE, "maintenance"),
    };
    let (code, worst) = match records.iter().map(summary).max() {
        Some(worst) => worst,
        None if is_filtered => return Err(Failure::denied()),
        None if call.nonempty("format") != Some("text") => {
            let unknown = HealthJson { aggregated_status: "critical", service: None, checks: None };
            let body = if is_id { Json(unknown).into_response() } else { Json(json!([])).into_response() };
            return Ok((StatusCode::NOT_FOUND, [(REASON, "critical")], body).into_response());
        }
        None => return Err(Failure::not_found(format!("service {} not found on this node", quoted(name)))),
    };
    let mut items = records.iter().map(|record| HealthJson {
        aggregated_status: summary(record).1,
        service: Some(record.agent_service()),
        checks: Some(record.checks()),
    });
    let body = match call.nonempty("format") {
        Some("text") => worst.into_response(),
        _ if is_id => Json(items.next()).into_response(),
        _ => Json(items.collect::<Vec<_>>()).into_response(),
    };
    Ok((code, [(REASON, worst)], body).into_response())
}

/// Handles `agent/services`.
pub async fn services(call: &Call<'_>) -> Result<Response, Failure> {
    let filter = call.filter(&schema::SERVICE)?;
    let (found, is_filtered) = own_instances(call, None).await?;
    let records: Vec<_> = found.iter().map(|(service, entry)| Record::new(service, entry)).collect();
    let all = || records.iter().map(|record| (&record.alias.id, record.agent_service()));
    let services =
        filter.run(|| BTreeMap::from_iter(all().filter(|(_, service)| filter.selects(service)))).await?;
    Ok((filter_mark(call, is_filtered), Json(services)).into_response())
}

/// Handles `agent/service/ID`. With the `hash` of an earlier result, waits until the definition differs.
pub async fn service(call: &Call<'_>, id: &str) -> Result<Response, Failure> {
    let mut found = own_instance(call, id).await?;
    let hash = hash_of(&found);
    if call.nonempty("hash") == Some(&hash) {
        let changed = async {
            let mut versions = call.directory().subscribe(&found.0);
            let node = call.node()?;
            let is_same = || {
                let found = in_namespace(call, call.directory().find_by_alias(&node.name, id));
                found.first().is_some_and(|found| hash_of(found) == hash)
            };
            while is_same() && versions.changed().await.is_ok() {}
            Ok::<_, Failure>(())
        };
        Wait::parse(call)?.until(call, changed).await?.transpose()?;
        found = own_instance(call, id).await?;
    }
    let (record, hash) = (Record::new(&found.0, &found.1), hash_of(&found));
    let mut definition = record.agent_service();
    definition.content_hash = Some(hash.clone());
    Ok(([("x-consul-contenthash", hash)], Json(definition)).into_response())
}

async fn own_instance(call: &Call<'_>, id: &str) -> Result<Found, Failure> {
    let (found, is_filtered) = own_instances(call, Some(id)).await?;
    found.into_iter().next().ok_or_else(|| if is_filtered { Failure::denied() } else { unknown(id) })
}

/// Returns a hash of an instance's definition, which does not depend on its health.
fn hash_of((service, entry): &Found) -> String {
    format!("{:x}", digest_of(&json!(Record::new(service, entry).agent_service()).to_string()) as u64)
}

/// Handles `agent/checks`: lists the health checks that the calling host has registered. Each check's latest
/// output is fetched from the leader, because outputs are not replicated.
pub async fn checks(call: &Call<'_>) -> Result<Response, Failure> {
    let filter = call.filter(&schema::CHECK)?;
    let (mut found, is_filtered) = own_instances(call, None).await?;
    found.sort_by(|(a, _), (b, _)| a.cmp(b));
    let latest = found.chunk_by(|(a, _), (b, _)| a == b).map(|of_service| async move {
        let entries: Vec<_> = of_service.iter().map(|(_, entry)| entry).collect();
        call.discovery().checks().results.of(&of_service[0].0, &entries).await
    });
    let latest: Vec<_> = latest.collect();
    let mut outputs = BTreeMap::new();
    for result in futures_util::future::join_all(latest).await.into_iter().flatten().flatten() {
        outputs.extend(result.last.map(|last| (result.check.id, last.output)));
    }
    let records: Vec<_> = found.iter().map(|(service, entry)| Record::new(service, entry)).collect();
    let mut checks = BTreeMap::new();
    for mut check in records.iter().flat_map(Record::checks) {
        if let Some(output) = outputs.remove(&check.check_id) {
            check.output = output;
        }
        checks.insert(check.check_id.clone(), check);
    }
    let checks =
        filter.run(|| BTreeMap::from_iter(checks.iter().filter(|(_, check)| filter.selects(check)))).await?;
    Ok((filter_mark(call, is_filtered), Json(checks)).into_response())
}

/// Returns the instances that the calling host has registered and that the caller may read. With `id`,
/// returns only those registered under that service id. Also returns whether any were unreadable.
async fn own_instances(call: &Call<'_>, id: Option<&str>) -> Result<(Vec<Found>, bool), Failure> {
    let (discovery, node) = (call.discovery(), call.node()?);
    discovery.directory().wait_fresh(call.consistency()?).await?;
    call.coordinator()
        .authorizer()
        .audit_registry_read(|| format!("{}/{}", layout::ROOT, call.namespace), &call.identities);
    let found = match id {
        Some(id) => discovery.directory().find_by_alias(&node.name, id),
        None => discovery.directory().instances_of_node(&node.name),
    };
    let mut found = in_namespace(call, found);
    let count = found.len();
    found.retain(|(service, entry)| call.check_visible(service, entry).is_ok());
    let is_filtered = found.len() < count;
    Ok((found, is_filtered))
}

/// Handles `catalog/datacenters`.
pub fn datacenters(call: &Call<'_>) -> Response {
    Json([call.datacenter()]).into_response()
}

/// A member whose data is older names no leader. The shipped proxy then drops it within another 5 s, well before the
/// lock of a client behind it can pass on. Safety relies on this time, so no measurement extends it.
const LEADER_AGE_MAX: Duration = Duration::from_secs(5);
/// How long a member that still serves waits for a leader that it may name. It exceeds the timeout of the proxy's check.
const LEADER_WAIT: Duration = Duration::from_millis(1500);
/// How long a stale member waits to recover. Three of the proxy's checks then span an outage of 2 s.
const STALE_WAIT: Duration = Duration::from_millis(600);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Handles `status/leader`. Returns the leader's peer address, or an empty string if this member is not up to
/// date.
///
/// Clients use this endpoint as a health check and send no token. So a caller that may not see the status is not
/// rejected, but gets the leader's name instead of its address.
pub async fn leader(call: &Call<'_>) -> Response {
    let coordinator = call.coordinator();
    let leader = timeout(LEADER_WAIT, confirmed_leader(call)).await.ok().flatten();
    let members = call.components.backend.admin.membership.members();
    let leader = members.into_iter().find(|member| Some(member.id) == leader);
    let is_reader = coordinator.authorizer().shows_status_to(&call.identities);
    let shown =
        leader.map(|leader| if is_reader { leader.address.peer } else { format!("member-{}", leader.id) });
    Json(shown.unwrap_or_default()).into_response()
}

/// Waits until this member has a leader and recent data. Returns `None` if the member stays stale.
///
/// An election or a pause usually ends soon. A check that failed at once would make the proxy drop a member that still
/// commits, long before safety requires it.
async fn confirmed_leader(call: &Call<'_>) -> Option<MemberId> {
    let availability = call.coordinator().availability();
    while timeout(STALE_WAIT, availability.until_current()).await.is_ok() {
        let is_recent = availability.data_age().is_some_and(|age| age < LEADER_AGE_MAX);
        let leader = call.components.backend.admin.membership.leader();
        if is_recent && leader.is_some() {
            return leader;
        }
        sleep(LEADER_POLL_INTERVAL).await;
    }
    None
}

/// Handles `status/peers`: the peer addresses of the voters.
pub async fn peers(call: &Call<'_>) -> Result<Response, Failure> {
    call.components.administration.authorise_status("status", &call.identities).await?;
    let voters =
        call.components.backend.admin.membership.members().into_iter().filter(|member| member.is_voter);
    Ok(Json(voters.map(|member| member.address.peer).collect::<Vec<_>>()).into_response())
}
