//! The API of the Cluster page: member status, health findings, leadership transfer and upgrade.
//!
//! Every open page polls the status every second or two. To keep that cheap, the handler does not contact
//! other members. It returns the result of the health monitor's most recent poll ([`quorate_admin::health`]).

use axum::Json;
use quorate_core::access::roles::Role;
use quorate_core::health::MemberState;
use quorate_frontends::Backend;
use quorate_proto::convert::health::MemberSummary;
use quorate_proto::{convert, v1};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::request::{JsonResult, NoQuery, Principal};

/// The query of `POST /api/leader`.
#[derive(Debug, Deserialize)]
pub struct TransferQuery {
    /// The id of the member that should become leader.
    to: u64,
}

/// Transfers leadership to a member, and returns the new leader's id.
pub async fn transfer(principal: Principal, TransferQuery { to }: TransferQuery) -> JsonResult<u64> {
    let components = principal.require_role("transfer_leader", Role::Admin).await?;
    let (leader, _) = components.backend.admin.membership.transfer(Some(to)).await?;
    Ok(Json(leader))
}

/// Checks whether the cluster version can be upgraded, without changing it.
pub async fn check_upgrade(principal: Principal, _: NoQuery) -> JsonResult {
    upgrade_cluster_version(&principal, true).await
}

/// Upgrades the cluster version to the highest one that all members support. This cannot be undone.
pub async fn upgrade(principal: Principal, _: NoQuery) -> JsonResult {
    upgrade_cluster_version(&principal, false).await
}

async fn upgrade_cluster_version(principal: &Principal, is_dry_run: bool) -> JsonResult {
    let components = principal.require_role("upgrade", Role::Admin).await?;
    let upgrade = components.backend.admin.upgrades.upgrade(is_dry_run).await?;
    let problems = upgrade.members.into_iter().map(|member| member.problem);
    let problems = Vec::from_iter(problems.filter(|problem| !problem.is_empty()));
    Ok(Json(json!({ "now": upgrade.rules_now, "newest": upgrade.rules_newest, "problems": problems })))
}

/// Returns the cluster's status. Requires the reader role.
pub async fn cluster(principal: Principal, _: NoQuery) -> JsonResult {
    let components = principal.require_role("status", Role::Reader).await?;
    let (health, evaluation) = components.backend.monitor.last_health();
    let status = health.status.clone().unwrap_or_default();
    let (counts, resources) = (status.counts.unwrap_or_default(), status.resources.unwrap_or_default());
    let terms = health.members.iter().filter_map(|member| Some(member.status.as_ref()?.term));
    // A restored cluster inherits the records of the original's backups.
    let backups = status.backups.iter().filter(|backup| !backup.is_inherited);
    let backups = backups
        .map(|backup| json!({ "name": backup.name, "time_ms": backup.time_ms, "place": backup.place }));
    Ok(Json(json!({
        "id": status.cluster_id,
        "told_by": status.member_id,
        "leader": health.leader_id,
        "term": terms.max().unwrap_or(status.term),
        "has_quorum": health.has_quorum,
        "zxid": status.zxid,
        "time_ms": health.time_ms,
        // The cluster version in effect, and the highest that this member supports.
        "rules": [status.rules_version, status.rules_version_known],
        "counts": {
            "znodes": counts.znodes,
            "data_bytes": counts.data_bytes,
            "sessions": counts.sessions,
            "ephemerals": counts.ephemerals,
        },
        "memory": [resources.memory_headroom_bytes, resources.memory_usable_bytes],
        "disk": [resources.disk_free_bytes, resources.disk_reserve_bytes],
        "members": members(&health),
        "backups": Vec::from_iter(backups),
        "links": links(&components.backend),
        "findings": evaluation.findings,
    })))
}

fn links(backend: &Backend) -> Vec<Value> {
    let lags = backend.monitor.last_link_lags();
    let links = backend.links.local_links().unwrap_or_default().into_iter().map(|(link, stored)| {
        let counts = backend.links.import_counts(&link.name);
        let mut status = json!(stored.unwrap_or_default());
        status["name"] = json!(link.name);
        status["counts"] = json!([counts.services, counts.instances, counts.stale_services]);
        status["lag_ms"] = json!(lags.get(&link.name));
        status
    });
    links.collect()
}

fn members(health: &v1::HealthResponse) -> Vec<Value> {
    // The reports are of different ages, so only indexes from the same report can be compared.
    let statuses = health.members.iter().filter_map(|member| member.status.as_ref());
    let leader =
        statuses.filter(|status| Some(status.member_id) == status.leader_id).max_by_key(|status| status.term);
    let unreplicated = |id: u64| {
        let matched = leader?.members.iter().find(|member| member.id == id)?.matched_index?;
        leader?.committed_index.checked_sub(matched)
    };
    let own = |status: &v1::StatusResponse| {
        let unapplied = status.committed_index.saturating_sub(status.applied_index);
        json!({
            "version": status.version,
            "applied_index": status.applied_index,
            "lag": unapplied + unreplicated(status.member_id).unwrap_or(0),
            "sessions": status.counts.unwrap_or_default().connections,
            "log_bytes": status.log_bytes,
        })
    };
    let members = convert::health::members(health).map(|MemberSummary { member, polled, state, .. }| {
        json!({
            "id": member.id,
            "is_voter": member.role() == v1::MemberRole::Voter,
            // These two are null before the first poll.
            "is_up": polled.responds,
            "state": state.map(MemberState::name),
            "client_address": member.client_address,
            "answered_us": polled.round_trip_us,
            "own": polled.status.as_ref().map(own),
        })
    });
    members.collect()
}
