//! The API of the Cluster page: member status, health findings, leadership transfer and upgrade.
//!
//! Every open page polls the status every second or two. To keep that cheap, the handler does not contact
//! other members. It returns the result of the health monitor's most recent poll ([`quorate_admin::health`]).

use axum::Json;
use quorate_core::access::roles::Role;
use quorate_core::health::{Finding, MemberState};
use quorate_discovery::links::record::StoredStatus;
use quorate_frontends::Backend;
use quorate_proto::convert::health::MemberSummary;
use quorate_proto::{convert, v1};
use serde::{Deserialize, Serialize};

use crate::request::{JsonResult, NoQuery, Principal};

/// The response of `GET /api/cluster`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ClusterJson {
    /// The cluster's id.
    pub id: String,
    /// The id of the member that serves this response.
    #[serde(rename = "told_by")]
    pub reporter: u64,
    /// The leader's member id, or `None` if no leader has a quorum.
    pub leader: Option<u64>,
    /// The highest Raft term that a member reports.
    pub term: u64,
    /// Whether a leader has a quorum.
    pub has_quorum: bool,
    /// The zxid of the last transaction that this member applied.
    pub zxid: u64,
    /// The time on the cluster's replicated clock, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// Two cluster versions: first the one in effect, then the highest one that this member supports.
    #[serde(rename = "rules")]
    pub cluster_version: [u32; 2],
    /// Whether any client may administer the cluster without a role.
    pub is_open: bool,
    /// The numbers of nodes, data bytes and sessions in the replicated state.
    pub counts: CountsJson,
    /// This member's free disk space and its configured reserve, in bytes.
    pub disk: [u64; 2],
    /// The memory that this member has left for more data, and its usable memory, in bytes. Both are 0 if unknown.
    pub memory: [u64; 2],
    /// All members, in id order.
    pub members: Vec<MemberJson>,
    /// This cluster's backups, each with the latest time to which it can be restored. If this cluster was
    /// restored from another cluster, that cluster's backups are not listed.
    pub backups: Vec<BackupJson>,
    /// Links to other clusters.
    pub links: Vec<LinkJson>,
    /// The health findings, most severe first.
    pub findings: Vec<Finding>,
}

/// The numbers of nodes, data bytes, sessions and ephemeral nodes.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CountsJson {
    znodes: u64,
    data_bytes: u64,
    sessions: u64,
    ephemerals: u64,
}

/// The status of a backup.
#[derive(Clone, Debug, Serialize)]
pub struct BackupJson {
    /// The backup's name.
    pub name: String,
    /// The latest restorable time, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The backup's storage location.
    #[serde(rename = "place")]
    pub location: String,
}

/// A link to another cluster.
#[derive(Clone, Debug, Serialize)]
pub struct LinkJson {
    /// The local name of the linked cluster.
    pub name: String,
    /// The link's connection status.
    #[serde(flatten)]
    pub stored: StoredStatus,
    /// What is imported from the linked cluster, as `[services, instances, stale services]`. A service is
    /// stale if it was marked as out of date because the linked cluster was unreachable.
    pub counts: [usize; 3],
    /// The time since the latest update from the linked cluster, in milliseconds.
    pub lag_ms: Option<u64>,
}

/// The status of one member.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MemberJson {
    /// The member id.
    pub id: u64,
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// Whether the member responded to the last poll; `None` before the first poll.
    pub is_up: Option<bool>,
    /// The member's health state; `None` before the first poll.
    pub state: Option<&'static str>,
    /// The address that clients connect to.
    pub client_address: String,
    /// The address that other members connect to.
    pub peer_address: String,
    /// How far the member's wall clock is ahead of the cluster's replicated clock, in milliseconds.
    pub clock_ahead_ms: Option<i64>,
    /// The round-trip time of the last poll, in microseconds.
    #[serde(rename = "answered_us")]
    pub round_trip_us: Option<u64>,
    /// The status that the member reported, if it responded.
    pub own: Option<SelfReportJson>,
}

/// The status that a member reports about itself.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SelfReportJson {
    /// The member's software version.
    pub version: String,
    /// The index of the last log entry that the member has applied.
    pub applied_index: u64,
    /// How many committed log entries the member has not applied.
    pub lag: u64,
    /// The number of sessions attached to the member.
    pub sessions: u64,
    /// The size of the member's log on disk, in bytes.
    pub log_bytes: u64,
}

/// The query of `POST /api/leader`.
#[derive(Debug, Deserialize)]
pub struct TransferQuery {
    /// The id of the member that should become leader.
    to: u64,
}

/// The result of an upgrade or of its dry run.
#[derive(Debug, Serialize)]
pub struct UpgradeJson {
    /// The current cluster version.
    now: u32,
    /// The highest cluster version that any member supports.
    newest: u32,
    /// For each member that blocks an upgrade to `newest`, the reason why.
    problems: Vec<String>,
}

/// Transfers leadership to a member, and returns the new leader's id.
pub async fn transfer(principal: Principal, TransferQuery { to }: TransferQuery) -> JsonResult<u64> {
    let components = principal.require_role("transfer_leader", Role::Admin).await?;
    let (leader, _) = components.backend.admin.membership.transfer(Some(to)).await?;
    Ok(Json(leader))
}

/// Checks whether the cluster version can be upgraded, without changing it.
pub async fn check_upgrade(principal: Principal, _: NoQuery) -> JsonResult<UpgradeJson> {
    upgrade_cluster_version(&principal, true).await
}

/// Upgrades the cluster version to the highest one that all members support. This cannot be undone.
pub async fn upgrade(principal: Principal, _: NoQuery) -> JsonResult<UpgradeJson> {
    upgrade_cluster_version(&principal, false).await
}

async fn upgrade_cluster_version(principal: &Principal, is_dry_run: bool) -> JsonResult<UpgradeJson> {
    let components = principal.require_role("upgrade", Role::Admin).await?;
    let upgrade = components.backend.admin.upgrades.upgrade(is_dry_run).await?;
    let problems = upgrade.members.into_iter().map(|member| member.problem);
    let problems = problems.filter(|problem| !problem.is_empty()).collect();
    Ok(Json(UpgradeJson { now: upgrade.rules_now, newest: upgrade.rules_newest, problems }))
}

/// Returns the cluster's status. Requires the reader role.
pub async fn cluster(principal: Principal, _: NoQuery) -> JsonResult<ClusterJson> {
    let components = principal.require_role("status", Role::Reader).await?;
    let (health, evaluation) = components.backend.monitor.last_health();
    let status = health.status.clone().unwrap_or_default();
    let (counts, resources) = (status.counts.unwrap_or_default(), status.resources.unwrap_or_default());
    let terms = health.members.iter().filter_map(|member| Some(member.status.as_ref()?.term));
    let backup = |v1::Backup { name, time_ms, place, .. }| BackupJson { name, time_ms, location: place };
    Ok(Json(ClusterJson {
        reporter: status.member_id,
        leader: health.leader_id,
        term: terms.max().unwrap_or(status.term),
        has_quorum: health.has_quorum,
        zxid: status.zxid,
        time_ms: health.time_ms,
        cluster_version: [status.rules_version, status.rules_version_known],
        is_open: status.administration_is_open,
        counts: CountsJson {
            znodes: counts.znodes,
            data_bytes: counts.data_bytes,
            sessions: counts.sessions,
            ephemerals: counts.ephemerals,
        },
        memory: [resources.memory_headroom_bytes, resources.memory_usable_bytes],
        disk: [resources.disk_free_bytes, resources.disk_reserve_bytes],
        members: members(&health),
        id: status.cluster_id,
        backups: status.backups.into_iter().filter(|backup| !backup.is_inherited).map(backup).collect(),
        links: links(&components.backend),
        findings: evaluation.findings,
    }))
}

fn links(backend: &Backend) -> Vec<LinkJson> {
    let (links, lags) =
        (backend.links.local_links().unwrap_or_default().into_iter(), backend.monitor.last_link_lags());
    let links = links.map(|(link, stored)| {
        let counts = backend.links.import_counts(&link.name);
        let counts = [counts.services, counts.instances, counts.stale_services];
        let lag_ms = lags.get(&link.name).copied();
        LinkJson { name: link.name, stored: stored.unwrap_or_default(), counts, lag_ms }
    });
    links.collect()
}

fn members(health: &v1::HealthResponse) -> Vec<MemberJson> {
    // The reports are of different ages, so only indexes from the same report can be compared.
    let statuses = health.members.iter().filter_map(|member| member.status.as_ref());
    let leader =
        statuses.filter(|status| Some(status.member_id) == status.leader_id).max_by_key(|status| status.term);
    let unreplicated = |id: u64| {
        let matched = leader?.members.iter().find(|member| member.id == id)?.matched_index?;
        leader?.committed_index.checked_sub(matched)
    };
    let own = |status: &v1::StatusResponse| SelfReportJson {
        version: status.version.clone(),
        applied_index: status.applied_index,
        lag: status.committed_index.saturating_sub(status.applied_index)
            + unreplicated(status.member_id).unwrap_or(0),
        sessions: status.counts.unwrap_or_default().connections,
        log_bytes: status.log_bytes,
    };
    let members =
        convert::health::members(health).map(|MemberSummary { member, polled, state, clock_ahead_ms }| {
            MemberJson {
                id: member.id,
                is_voter: member.role() == v1::MemberRole::Voter,
                is_up: polled.responds,
                state: state.map(MemberState::name),
                client_address: member.client_address.clone(),
                peer_address: member.peer_address.clone(),
                clock_ahead_ms,
                round_trip_us: polled.round_trip_us,
                own: polled.status.as_ref().map(own),
            }
        });
    members.collect()
}
