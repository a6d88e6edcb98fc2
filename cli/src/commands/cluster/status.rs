//! `quorate cluster status`: prints the status that each member reports.
//!
//! The command works without a quorum, as long as one member responds.

use std::collections::BTreeMap;

use clap::Args;
use quorate_core::health::{CLOCK_SKEW_MS, Cause, MemberState};
use quorate_core::id::Timestamp;
use quorate_core::text::human::hex;
use quorate_proto::convert::health::{MemberSummary, members};
use quorate_proto::v1;
use serde::Serialize;

use super::health::{self, Depth};
use super::{check, role};
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::human::{duration, size};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

const COLUMNS: [&str; 13] = [
    "ID",
    "ROLE",
    "STATE",
    "CLIENTS",
    "LAG",
    "RTT",
    "SYNC",
    "VERSION",
    "PEERS",
    "APPLIED",
    "CONNECTIONS",
    "WATCHES",
    "UPTIME",
];
/// The number of columns that are shown without `--wide`. They fit a terminal of 80 characters.
const NARROW_COLUMNS: usize = 8;

/// Show each member's role, state, lag, round trip and sync time.
#[derive(Args, Debug)]
pub struct StatusArguments {
    /// Also show the peer address, applied log index, connections, watches and uptime.
    #[arg(long)]
    wide: bool,
}

#[derive(Debug, Serialize)]
struct StatusJson {
    cluster_id: String,
    /// A random id that identifies the cluster even if another has the same `cluster_id`. It is empty, and
    /// omitted from the JSON, until the cluster is upgraded to cluster version 3.
    #[serde(skip_serializing_if = "String::is_empty")]
    unique_id: String,
    #[serde(skip)]
    is_id_shared: bool,
    /// The id of the leader, or `None` if no leader has a quorum.
    leader: Option<u64>,
    term: u64,
    zxid: u64,
    rules_version: u32,
    /// The highest cluster version that all responding members support. The JSON output calls the cluster
    /// version `rules_version`.
    rules_version_known: u32,
    has_quorum: bool,
    members: Vec<MemberStatusJson>,
    counts: CountsJson,
    /// The latest restorable point of each backup.
    backups: Vec<v1::Backup>,
}

#[derive(Debug, Serialize)]
struct MemberStatusJson {
    id: u64,
    role: &'static str,
    is_leader: bool,
    is_up: bool,
    /// `up`, `impaired`, `stale`, `unreachable`, `removed` or `unknown`.
    state: &'static str,
    peer: String,
    client: String,
    /// How many milliseconds the member's wall clock is ahead of the cluster's shared clock, which timestamps
    /// writes. `None` if the offset is unknown.
    clock_ahead_ms: Option<i64>,
    #[serde(flatten)]
    own: Option<SelfReportJson>,
}

/// The status that a member reports about itself.
#[derive(Debug, Serialize)]
struct SelfReportJson {
    term: u64,
    last_log_index: u64,
    committed_index: u64,
    applied_index: u64,
    checkpoint_index: u64,
    zxid: u64,
    digest: String,
    version: String,
    uptime_ms: u64,
    connections: u64,
    watches: u64,
    /// The usual duration of a synced write to the member's log.
    sync_us: Option<u64>,
    /// The round trip to each peer, by member id.
    round_trips_us: BTreeMap<u64, u64>,
    /// When the member's certificate expires, in milliseconds since the Unix epoch.
    certificate_end_ms: Option<i64>,
    /// Whether any client may administer the cluster without a role.
    administration_is_open: bool,
    /// Problems that the member has detected locally.
    problems: Vec<String>,
    /// Whether the member can reach a leader with a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    reaches_leader: Option<bool>,
    /// The member's disk space, memory and file descriptors.
    #[serde(skip_serializing_if = "Option::is_none")]
    resources: Option<v1::Resources>,
}

#[derive(Debug, Serialize)]
struct CountsJson {
    znodes: u64,
    data_bytes: u64,
    sessions: u64,
    ephemerals: u64,
    change_log_bytes: u64,
    request_ids: u64,
}

pub async fn run(arguments: StatusArguments, context: &mut Context) -> Outcome {
    let health = health::examine(context, Depth::Reports).await?;
    let document = document(&health);
    context.output.show(&document, |style| render(style, &document, &health, arguments.wide))
}

fn document(health: &v1::HealthResponse) -> StatusJson {
    let reporter = health.status.clone().unwrap_or_default();
    let member =
        |MemberSummary { member, polled, state, clock_ahead_ms }: MemberSummary<'_>| MemberStatusJson {
            id: member.id,
            role: role(member),
            is_leader: health.leader_id == Some(member.id) && polled.responds(),
            is_up: polled.responds(),
            state: state.map_or("unknown", MemberState::name),
            peer: member.peer_address.clone(),
            client: member.client_address.clone(),
            clock_ahead_ms,
            own: polled.status.as_ref().filter(|_| !polled.is_partial).map(self_report_json),
        };
    let members = members(health).map(member).collect();
    let complete = || {
        let complete = health.members.iter().filter(|member| !member.is_partial);
        complete.filter_map(|member| member.status.as_ref())
    };
    let newest = complete().max_by_key(|status| (status.term, status.applied_index)).unwrap_or(&reporter);
    let counts = newest.counts.unwrap_or_default();
    let rules_version_known =
        complete().map(|status| status.rules_version_known).min().unwrap_or(reporter.rules_version);
    StatusJson {
        cluster_id: reporter.cluster_id.clone(),
        unique_id: reporter.unique_id.clone(),
        is_id_shared: reporter.is_id_shared,
        leader: health.leader_id,
        term: newest.term,
        zxid: complete().map(|status| status.zxid).max().unwrap_or(reporter.zxid),
        rules_version: newest.rules_version,
        rules_version_known,
        has_quorum: health.has_quorum,
        members,
        counts: CountsJson {
            znodes: counts.znodes,
            data_bytes: counts.data_bytes,
            sessions: counts.sessions,
            ephemerals: counts.ephemerals,
            change_log_bytes: counts.change_log_bytes,
            request_ids: counts.request_ids,
        },
        backups: reporter.backups.clone(),
    }
}

fn self_report_json(own: &v1::StatusResponse) -> SelfReportJson {
    let counts = own.counts.unwrap_or_default();
    let peers = own.diagnostics.iter().flat_map(|diagnostics| &diagnostics.peers);
    SelfReportJson {
        term: own.term,
        last_log_index: own.last_log_index,
        committed_index: own.committed_index,
        applied_index: own.applied_index,
        checkpoint_index: own.checkpoint_index,
        zxid: own.zxid,
        digest: hex(&own.digest),
        version: own.version.clone(),
        uptime_ms: own.uptime_ms,
        certificate_end_ms: own.certificate_end_ms,
        administration_is_open: own.administration_is_open,
        problems: own.problems.clone(),
        reaches_leader: own.reaches_leader,
        resources: own.resources,
        connections: counts.connections,
        watches: counts.watches,
        sync_us: own.diagnostics.as_ref().and_then(|diagnostics| diagnostics.sync_us),
        round_trips_us: peers.filter_map(|peer| Some((peer.id, peer.round_trip_us?))).collect(),
    }
}

fn render(style: &Style, document: &StatusJson, health: &v1::HealthResponse, is_wide: bool) -> String {
    let columns = if is_wide { &COLUMNS[..] } else { &COLUMNS[..NARROW_COLUMNS] };
    let mut table = Table::new(columns);
    let origin = document.leader.or(health.status.as_ref().map(|reporter| reporter.member_id));
    let applied = |member: &MemberStatusJson| member.own.as_ref().map(|own| own.applied_index);
    let furthest = document.members.iter().filter_map(applied).max().unwrap_or_default();
    for member in &document.members {
        let role = if member.is_leader { "leader" } else { member.role };
        let role =
            Cell::text(role).painted(if member.is_leader { Style::bold } else { |_, text| text.into() });
        let state = match member.state {
            "up" => Cell::text("up").painted(Style::good),
            state => Cell::text(state).painted(Style::bad),
        };
        let own = |value: &dyn Fn(&SelfReportJson) -> Option<String>| {
            member.own.as_ref().and_then(value).map_or(Cell::number("-").painted(Style::dim), Cell::number)
        };
        let mut row = vec![
            Cell::number(member.id),
            role,
            state,
            Cell::text(&member.client),
            own(&|own| Some((furthest - own.applied_index).to_string())),
            own(&|own| own.round_trips_us.get(&origin?).copied().map(milliseconds)),
            own(&|own| own.sync_us.map(milliseconds)),
            Cell::text(member.own.as_ref().map_or("-", |own| &own.version)),
            Cell::text(&member.peer),
            own(&|own| Some(own.applied_index.to_string())),
            own(&|own| Some(own.connections.to_string())),
            own(&|own| Some(own.watches.to_string())),
            own(&|own| Some(duration(own.uptime_ms))),
        ];
        row.truncate(columns.len());
        table.row(row);
    }
    let voters = || document.members.iter().filter(|member| member.role == "voter");
    let (up, voters) = (voters().filter(|member| member.is_up).count(), voters().count());
    let quorum = match document.leader {
        Some(leader) => {
            Cell::text(format!("member {leader} leads in term {}", document.term)).painted(Style::good)
        }
        None if up <= voters / 2 => {
            Cell::text(format!("none: {up} of {voters} voters are reachable from this client"))
                .painted(Style::bad)
        }
        None => Cell::text("no leader: writes and linearizable reads wait for a quorum").painted(Style::bad),
    };
    let (cluster_version, supported_version) = (document.rules_version, document.rules_version_known);
    let cluster_version = match supported_version > cluster_version {
        true => Cell::text(format!(
            "{cluster_version}; run `quorate cluster upgrade` to raise it to {supported_version}"
        ))
        .painted(Style::warn),
        false => Cell::text(cluster_version.to_string()),
    };
    let wrong: Vec<String> = document
        .members
        .iter()
        .filter_map(|member| Some((member.id, member.clock_ahead_ms?)))
        .filter(|(_, ahead)| ahead.unsigned_abs() >= CLOCK_SKEW_MS)
        .map(|(id, ahead)| {
            let ahead_or_behind = if ahead > 0 { "ahead" } else { "behind" };
            format!("member {id} is {} {ahead_or_behind}", duration(ahead.unsigned_abs()))
        })
        .collect();
    let clocks = match wrong.is_empty() {
        true if document.members.iter().all(|member| member.clock_ahead_ms.is_none()) => {
            Cell::text("unknown")
        }
        true => Cell::text("in sync"),
        false => {
            Cell::text(format!("{}: synchronize the clock with NTP", wrong.join(", "))).painted(Style::warn)
        }
    };
    let counts = &document.counts;
    let is_shown = |finding: &&v1::Finding| {
        let is_elsewhere =
            [Cause::Unreachable, Cause::Clock].iter().any(|cause| cause.name() == finding.cause);
        finding.member_id.is_some() && finding.severity() != v1::Severity::Note && !is_elsewhere
    };
    let problems = health.findings.iter().filter(is_shown).map(check::describe);
    let cluster = match document.is_id_shared && !document.unique_id.is_empty() {
        true => format!("{} (unique id {})", document.cluster_id, document.unique_id),
        false => document.cluster_id.clone(),
    };
    let mut facts = vec![
        ("cluster", Cell::text(cluster)),
        ("quorum", quorum),
        ("cluster version", cluster_version),
        ("clocks", clocks),
        ("transaction", Cell::text(document.zxid.to_string())),
        ("znodes", Cell::text(format!("{} ({} of data)", counts.znodes, size(counts.data_bytes)))),
        ("sessions", Cell::text(format!("{} ({} ephemeral nodes)", counts.sessions, counts.ephemerals))),
        ("change log", Cell::text(size(counts.change_log_bytes))),
    ];
    let headroom = |member: &MemberStatusJson| {
        let resources = member.own.as_ref()?.resources.filter(|known| known.memory_usable_bytes > 0)?;
        Some((resources.memory_headroom_bytes, member.id))
    };
    if let Some((headroom, member)) = document.members.iter().filter_map(headroom).min() {
        facts.push((
            "memory",
            Cell::text(format!("{} left for more data (member {member} has the least)", size(headroom))),
        ));
    }
    let expiry = |member: &MemberStatusJson| Some((member.own.as_ref()?.certificate_end_ms?, member.id));
    let is_open =
        |member: &&MemberStatusJson| member.own.as_ref().is_some_and(|own| own.administration_is_open);
    if let Some(open) = document.members.iter().find(is_open) {
        let text = format!("any client of member {} is an admin; set admin_access = \"roles\"", open.id);
        facts.push(("roles", Cell::text(text)));
    }
    for v1::Backup { name, time_ms, place, is_inherited, .. } in &document.backups {
        let coverage = match is_inherited {
            true => Cell::text(format!("{name} does not cover the restored cluster")).painted(Style::warn),
            false => Cell::text(format!("{name} is restorable up to {}", Timestamp(*time_ms).in_utc())),
        };
        facts.extend([("backup", coverage), ("", Cell::text(format!("stored in {place}")))]);
    }
    if let Some((end, member)) = document.members.iter().filter_map(expiry).min() {
        let first = format!("valid until {} (member {member} expires first)", Timestamp(end).in_utc());
        facts.push(("certificates", Cell::text(first)));
    }
    facts.extend(problems.map(|problem| ("problem", Cell::text(problem).painted(Style::bad))));
    format!("{}\n{}", table.render(style), Table::facts(style, &facts))
}

fn milliseconds(micros: u64) -> String {
    format!("{:.*} ms", usize::from(micros < 10_000), micros as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use quorate_proto::convert::health::evaluate;

    use super::*;

    fn status(id: u64, leader: Option<u64>, term: u64, applied: u64) -> v1::StatusResponse {
        let member = |id: u64| v1::Member {
            id,
            role: v1::MemberRole::Voter.into(),
            client_address: format!("c{id}:1"),
            peer_address: format!("p{id}:1"),
            matched_index: None,
            clock_ahead_ms: None,
        };
        v1::StatusResponse {
            cluster_id: "c".into(),
            member_id: id,
            members: (1..=3).map(member).collect(),
            leader_id: leader,
            term,
            applied_index: applied,
            zxid: applied,
            ..v1::StatusResponse::default()
        }
    }

    /// Builds and evaluates a health report from three members' statuses. The first status belongs to the
    /// member that was queried.
    fn evaluated(statuses: [Option<v1::StatusResponse>; 3]) -> v1::HealthResponse {
        let member = |(id, status): (u64, Option<_>)| v1::MemberHealth {
            id,
            responds: Some(status.is_some()),
            status,
            ..Default::default()
        };
        let (status, members) = (statuses[0].clone(), (1..).zip(statuses).map(member).collect());
        let mut health = v1::HealthResponse { status, members, ..Default::default() };
        evaluate(&mut health);
        health
    }

    #[test]
    fn the_highest_term_determines_the_leader() {
        let health = evaluated([Some(status(1, Some(1), 4, 10)), Some(status(2, Some(2), 5, 12)), None]);
        let document = document(&health);
        assert_eq!((document.leader, document.term, document.zxid), (Some(2), 5, 12));
        assert!(document.has_quorum);
        let text = render(&Style::plain(), &document, &health, false);
        assert!(text.contains("unreachable") && text.contains("member 2 leads in term 5"), "{text}");
    }

    #[test]
    fn the_table_shows_delays_within_80_columns() {
        let peers = vec![v1::PeerDiagnostics { id: 1, round_trip_us: Some(140_200), ..Default::default() }];
        let diagnostics = Some(v1::Diagnostics { sync_us: Some(2_340), peers, ..Default::default() });
        let follower =
            v1::StatusResponse { diagnostics, administration_is_open: true, ..status(2, Some(1), 4, 10) };
        let health = evaluated([Some(status(1, Some(1), 4, 10)), Some(follower), None]);
        let mut document = document(&health);
        document.members[0].client = "192.168.100.101:7400".into();
        let text = render(&Style::plain(), &document, &health, false);
        assert!(text.contains("140 ms  2.3 ms") && text.lines().all(|line| line.len() <= 80), "{text}");
    }

    #[test]
    fn a_leader_without_a_quorum_is_not_shown_as_one() {
        let health = evaluated([Some(status(1, Some(1), 4, 10)), None, None]);
        let document = document(&health);
        let text = render(&Style::plain(), &document, &health, false);
        assert!(text.contains("none: 1 of 3 voters are reachable") && !text.contains("leader"), "{text}");
        let json = serde_json::to_value(&document).expect("serializes");
        assert!(json["has_quorum"] == false && json["members"][0]["is_leader"] == false, "{json}");
        assert_eq!(json["members"][1]["is_up"], false);
        assert_eq!(json["members"][0]["applied_index"], 10);
        assert!(json["members"][1].get("applied_index").is_none());
    }
}
