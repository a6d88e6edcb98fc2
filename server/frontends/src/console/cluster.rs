//! The page of the cluster: its members as this one last saw them, and what is wrong.
//!
//! Every open page requests it every second or two, so it sends no request to other members. It shows the monitor's
//! last poll ([`quorate_admin::health`]).

use axum::Json;
use quorate_core::health::{Evaluation, Finding, MemberState};
use quorate_core::roles::Role;
use quorate_proto::convert::health::clock_ahead_ms;
use quorate_proto::v1;
use serde::{Deserialize, Serialize};

use super::asking::{Answer, Nothing, Visitor};
use crate::Backend;
use quorate_discovery::links::record::Standing;

/// The cluster at a moment.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ClusterJson {
    /// The cluster's id.
    pub id: String,
    /// The member that says all this.
    pub told_by: u64,
    /// The leader, if one has a quorum.
    pub leader: Option<u64>,
    /// In which term.
    pub term: u64,
    /// Whether a leader has a quorum.
    pub has_quorum: bool,
    /// The last transaction here.
    pub zxid: u64,
    /// The cluster's time.
    pub time_ms: i64,
    /// The rules in force, and the newest that this member knows.
    pub rules: [u32; 2],
    /// Whether every client may change the members.
    pub is_open: bool,
    /// How many nodes, bytes of their values, sessions and ephemeral nodes there are.
    pub counts: CountsJson,
    /// Free bytes on the disk of the member that says this, and how many are to stay free.
    pub disk: [u64; 2],
    /// All members, in id order.
    pub members: Vec<MemberJson>,
    /// How far backups reach.
    pub backups: Vec<BackupJson>,
    /// Links to other clusters.
    pub links: Vec<LinkJson>,
    /// What is wrong, the worst first.
    pub findings: Vec<Finding>,
}

/// Sizes of the state.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CountsJson {
    znodes: u64,
    data_bytes: u64,
    sessions: u64,
    ephemerals: u64,
}

/// A backup.
#[derive(Clone, Debug, Serialize)]
pub struct BackupJson {
    /// Its name.
    pub name: String,
    /// Everything until then is in it.
    pub time_ms: i64,
    /// Where it is.
    pub place: String,
}

/// A link to another cluster.
#[derive(Clone, Debug, Serialize)]
pub struct LinkJson {
    /// What the other one is called here.
    pub name: String,
    /// How it does.
    #[serde(flatten)]
    pub standing: Standing,
    /// Services that came by it, their instances, and of how many services these are stale.
    pub counts: [usize; 3],
    /// How old the newest is that is known of it.
    pub lag_ms: Option<u64>,
}

/// One member.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MemberJson {
    /// Its number.
    pub id: u64,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it answers; `None` before anybody has asked.
    pub is_up: Option<bool>,
    /// Its state in the evaluation; `None` before the first poll.
    pub state: Option<MemberState>,
    /// Where clients connect.
    pub client_address: String,
    /// Where members do.
    pub peer_address: String,
    /// How far its clock is ahead of the cluster's time.
    pub clock_ahead_ms: Option<i64>,
    /// How long it took to answer, in microseconds.
    pub answered_us: Option<u64>,
    /// What it says of itself.
    pub own: Option<OwnJson>,
}

/// What a member says of itself.
#[derive(Clone, Debug, Default, Serialize)]
pub struct OwnJson {
    /// Its release.
    pub version: String,
    /// The last log entry that it has applied,
    pub applied_index: u64,
    /// and how many it is behind the furthest member.
    pub lag: u64,
    /// Sessions attached to it.
    pub sessions: u64,
    /// Bytes of its log on disk.
    pub log_bytes: u64,
}

/// Who is to lead.
#[derive(Debug, Deserialize)]
pub struct Transfer {
    /// A member.
    to: u64,
}

/// What an upgrade would do, or has done.
#[derive(Debug, Serialize)]
pub struct UpgradeJson {
    /// The rules in force.
    now: u32,
    /// The newest that a member knows.
    newest: u32,
    /// Why they cannot be raised to these, member by member.
    problems: Vec<String>,
}

/// Makes a member lead.
pub async fn transfer(visitor: Visitor, Transfer { to }: Transfer) -> Answer<u64> {
    let inside = visitor.with_role("transfer_leader", Role::Admin).await?;
    let (leader, _) = inside.backend.admin.transfer(Some(to)).await?;
    Ok(Json(leader))
}

/// Whether the cluster can follow newer rules.
pub async fn look_at_upgrade(visitor: Visitor, _: Nothing) -> Answer<UpgradeJson> {
    change_rules(&visitor, true).await
}

/// Lets the cluster follow the newest rules that all members know. There is no way back.
pub async fn upgrade(visitor: Visitor, _: Nothing) -> Answer<UpgradeJson> {
    change_rules(&visitor, false).await
}

async fn change_rules(visitor: &Visitor, is_dry_run: bool) -> Answer<UpgradeJson> {
    let inside = visitor.with_role("upgrade", Role::Admin).await?;
    let upgrade = inside.backend.admin.upgrade(is_dry_run).await?;
    let problems = upgrade.members.into_iter().filter_map(|(_, problem)| problem).collect();
    Ok(Json(UpgradeJson { now: upgrade.now.0, newest: upgrade.newest.0, problems }))
}

/// The cluster, for those who may see it.
pub async fn cluster(visitor: Visitor, _: Nothing) -> Answer<ClusterJson> {
    let inside = visitor.with_role("status", Role::Reader).await?;
    let (health, evaluation) = inside.backend.monitor.last_health();
    let status = health.status.clone().unwrap_or_default();
    let (counts, resources) = (status.counts.unwrap_or_default(), status.resources.unwrap_or_default());
    let terms = health.members.iter().filter_map(|member| Some(member.status.as_ref()?.term));
    let backup = |v1::Backup { name, time_ms, place, .. }| BackupJson { name, time_ms, place };
    Ok(Json(ClusterJson {
        told_by: status.member_id,
        leader: health.leader_id,
        term: terms.max().unwrap_or(status.term),
        has_quorum: health.has_quorum,
        zxid: status.zxid,
        time_ms: health.time_ms,
        rules: [status.rules_version, status.rules_version_known],
        is_open: status.administration_is_open,
        counts: CountsJson {
            znodes: counts.znodes,
            data_bytes: counts.data_bytes,
            sessions: counts.sessions,
            ephemerals: counts.ephemerals,
        },
        disk: [resources.disk_free_bytes, resources.disk_reserve_bytes],
        members: members(status.members, &health, &evaluation),
        id: status.cluster_id,
        backups: status.backups.into_iter().map(backup).collect(),
        links: links(&inside.backend),
        findings: evaluation.findings,
    }))
}

fn links(backend: &Backend) -> Vec<LinkJson> {
    let (links, lags) =
        (backend.links.known_links().unwrap_or_default().into_iter(), backend.monitor.last_link_lags());
    let links = links.map(|(link, standing)| {
        let counts = backend.links.import_counts(&link.name);
        let counts = [counts.services, counts.instances, counts.stale_services];
        let lag_ms = lags.get(&link.name).copied();
        LinkJson { name: link.name, standing: standing.unwrap_or_default(), counts, lag_ms }
    });
    links.collect()
}

fn members(
    members: Vec<v1::Member>,
    health: &v1::HealthResponse,
    evaluation: &Evaluation,
) -> Vec<MemberJson> {
    let applied = health.members.iter().filter_map(|member| Some(member.status.as_ref()?.applied_index));
    let furthest = applied.max().unwrap_or(0);
    let own = |status: &v1::StatusResponse| OwnJson {
        version: status.version.clone(),
        applied_index: status.applied_index,
        lag: furthest - status.applied_index,
        sessions: status.counts.unwrap_or_default().connections,
        log_bytes: status.log_bytes,
    };
    let members = members.into_iter().zip(&health.members).map(|(member, polled)| MemberJson {
        id: member.id,
        is_voter: member.role() == v1::MemberRole::Voter,
        is_up: polled.responds,
        state: evaluation.states.get(&member.id).copied(),
        client_address: member.client_address,
        peer_address: member.peer_address,
        clock_ahead_ms: clock_ahead_ms(health, member.id),
        answered_us: polled.round_trip_us,
        own: polled.status.as_ref().map(own),
    });
    members.collect()
}
