//! Evaluates the cluster's health from protobuf messages. It converts the members' health reports into the
//! input of `quorate_core::health`, and converts the result back into protobuf messages.

use quorate_core::health::view::{
    Backup, Diagnostics, Link, MemberView, NearLimit, Path, Peer, Repairs, Report, Source,
};
use quorate_core::health::{self, ClusterView, Evaluation, Finding, MemberState, Severity};
use quorate_core::id::Timestamp;

use crate::v1;

/// Evaluates the cluster's health from the member reports in `response`. Stores the result in `response`, and
/// also returns it.
pub fn evaluate(response: &mut v1::HealthResponse) -> Evaluation {
    let evaluation = health::evaluate(&view(response));
    response.is_healthy = evaluation.is_healthy();
    response.findings = evaluation.findings.iter().cloned().map(Into::into).collect();
    response.has_quorum = evaluation.leader.is_some();
    response.leader_id = evaluation.leader;
    response.spare_voters = evaluation.spare_voters;
    for member in &mut response.members {
        member.set_state(
            evaluation.states.get(&member.id).map_or(v1::MemberState::Unspecified, |state| (*state).into()),
        );
    }
    evaluation
}

/// A member's configuration, together with the result of polling the member for its health.
#[derive(Clone, Copy, Debug)]
pub struct MemberSummary<'a> {
    /// The member's id, role and addresses.
    pub member: &'a v1::Member,
    /// The result of the poll, including the member's own report.
    pub polled: &'a v1::MemberHealth,
    /// The evaluated state, or `None` if the member has not been polled yet.
    pub state: Option<MemberState>,
    /// How many milliseconds the member's wall clock is ahead of the cluster time, if known. The cluster time
    /// is the clock that the leader uses to timestamp log entries.
    pub clock_ahead_ms: Option<i64>,
}

/// Returns a summary of each member in a response that [`evaluate`] has processed.
pub fn members(response: &v1::HealthResponse) -> impl Iterator<Item = MemberSummary<'_>> {
    let members = response.status.iter().flat_map(|status| &status.members);
    members.zip(&response.members).map(|(member, polled)| MemberSummary {
        member,
        polled,
        state: member_state(polled.state()),
        clock_ahead_ms: clock_ahead_ms(response, member.id),
    })
}

/// Returns how far the wall clock of member `id` is ahead of the cluster time, which the leader uses to
/// timestamp log entries. Prefers the member's own report, and falls back to the other members' reports.
fn clock_ahead_ms(response: &v1::HealthResponse, id: u64) -> Option<i64> {
    let own = statuses(response).filter(|status| status.member_id == id);
    let known =
        |status: &v1::StatusResponse| status.members.iter().find(|member| member.id == id)?.clock_ahead_ms;
    own.chain(statuses(response)).find_map(known)
}

/// Returns whether the member that sent `status` was removed from the cluster, according to its own report or
/// to the newest membership in `response`.
pub fn is_removed(response: &v1::HealthResponse, status: &v1::StatusResponse) -> bool {
    let Some(own) = &status.diagnostics else { return false };
    let others = statuses(response).filter(|other| other.member_id != status.member_id);
    let newest =
        others.filter_map(|other| other.diagnostics.as_ref()).max_by_key(|other| other.membership_index);
    let is_dropped = |newest: &v1::Diagnostics| {
        // A member that is still joining has not received a membership yet (index 0), and must not be
        // mistaken for a removed member.
        own.membership_index > 0
            && newest.membership_index >= own.membership_index
            && !newest.member_ids.contains(&status.member_id)
    };
    own.is_removed || newest.is_some_and(is_dropped)
}

fn statuses(response: &v1::HealthResponse) -> impl Iterator<Item = &v1::StatusResponse> {
    response.members.iter().filter_map(|member| member.status.as_ref())
}

fn view(response: &v1::HealthResponse) -> ClusterView {
    let Some(status) = &response.status else { return ClusterView::default() };
    let member = |member: &v1::Member| {
        let health = response.members.iter().find(|health| health.id == member.id);
        MemberView {
            id: member.id,
            is_voter: member.role() == v1::MemberRole::Voter,
            peer: member.peer_address.clone(),
            client: member.client_address.clone(),
            clock_ahead_ms: clock_ahead_ms(response, member.id),
            responds: health.and_then(|health| health.responds),
            timed_out: health.is_some_and(|health| health.timed_out),
            last_problems: health.map(|health| health.last_problems.clone()).unwrap_or_default(),
            report: health.and_then(|health| Some(report(health.status.as_ref()?, health.is_partial))),
        }
    };
    let backup = |backup: &v1::Backup| Backup {
        name: backup.name.clone(),
        location: backup.place.clone(),
        time: Timestamp(backup.time_ms),
        is_inherited: backup.is_inherited,
    };
    let link = |link: &v1::LinkHealth| Link {
        name: link.name.clone(),
        problem: link.problem.clone(),
        is_stale: link.is_stale,
    };
    let source = |source: &v1::SourceHealth| Source {
        name: source.name.clone(),
        has_syncer: source.has_syncer,
        is_stale: source.is_stale,
        problem: source.problem.clone(),
    };
    let digest = |of: &v1::MemberDigest| (of.member_id, (!of.digest.is_empty()).then(|| of.digest.to_vec()));
    let low_sequences = status.diagnostics.iter().flat_map(|own| &own.low_sequences);
    ClusterView {
        now: Timestamp(response.time_ms),
        reporter: status.member_id,
        reporter_is_removed: is_removed(response, status),
        members: status.members.iter().map(member).collect(),
        cluster_version: status.rules_version,
        backups: status.backups.iter().map(backup).collect(),
        links: response.links.iter().map(link).collect(),
        crash_loops: response.crash_loops.clone().into_iter().collect(),
        sources: response.sources.iter().map(source).collect(),
        low_sequences: low_sequences.map(|low| (low.path.clone(), low.remaining)).collect(),
        shared_identity_paths: response.shared_identity_paths.clone(),
        digests: response.digests.iter().map(digest).collect(),
    }
}

fn report(status: &v1::StatusResponse, is_partial: bool) -> Report {
    Report {
        release: status.version.clone(),
        term: status.term,
        leader: status.leader_id,
        applied_index: status.applied_index,
        is_partial,
        uptime_ms: status.uptime_ms,
        cluster_version_max: status.rules_version_known,
        reaches_leader: status.reaches_leader,
        is_open: status.administration_is_open,
        problems: status.problems.clone(),
        certificate_expiry: status.certificate_end_ms.map(Timestamp),
        memory: status.resources.map(|left| [left.memory_headroom_bytes, left.memory_usable_bytes]),
        disk: status.resources.map(|left| [left.disk_free_bytes, left.disk_reserve_bytes]),
        files: status.resources.map(|left| [left.open_files, left.open_files_max]),
        diagnostics: status.diagnostics.as_ref().map(diagnostics),
    }
}

fn diagnostics(wire: &v1::Diagnostics) -> Diagnostics {
    let peer = |peer: &v1::PeerDiagnostics| Peer {
        path: match peer.path() {
            v1::PeerPath::Unspecified => None,
            v1::PeerPath::Ok => Some(Path::Ok),
            v1::PeerPath::Unreachable => Some(Path::Unreachable),
            v1::PeerPath::DropsLargePackets => Some(Path::DropsLargePackets),
            v1::PeerPath::Slow => Some(Path::Slow),
        },
        replication_stalled_ms: peer.replication_stalled_ms,
        replication_lag_ms: peer.replication_lag_ms,
    };
    let v1::Repairs { count, last, waits_for } = wire.repairs.clone().unwrap_or_default();
    Diagnostics {
        repairs: Repairs { count, last, waits_for },
        has_unfinished_move: wire.has_unfinished_move,
        issuer_problems: wire.issuer_problems.clone(),
        recent_elections: wire.recent_elections,
        recently_lost_audit_records: wire.recently_lost_audit_records,
        security_settings: wire.security_settings.clone(),
        snapshot_received_bytes: wire.snapshot_received_bytes,
        near_limits: wire.near_limits.iter().cloned().map(near_limit).collect(),
        stale_reason: wire.stale_reason.clone(),
        disk_stalled_ms: wire.disk_stalled_ms,
        certificate_lifetime_ms: wire.certificate_lifetime_ms,
        pause_ms: wire.pause_ms,
        sync_ms: wire.sync_us.unwrap_or(0) / 1000,
        commit_stalled_ms: wire.commit_stalled_ms,
        writes_stalled_ms: wire.writes_stalled_ms,
        has_backlog: wire.has_backlog,
        peers: wire.peers.iter().map(|wire| (wire.id, peer(wire))).collect(),
        removed_running: wire.removed_running.clone(),
    }
}

fn near_limit(v1::NearLimit { team, kind, used, limit, largest }: v1::NearLimit) -> NearLimit {
    NearLimit { team, kind, used, limit, largest }
}

impl From<NearLimit> for v1::NearLimit {
    fn from(NearLimit { team, kind, used, limit, largest }: NearLimit) -> v1::NearLimit {
        v1::NearLimit { team, kind, used, limit, largest }
    }
}

impl From<Finding> for v1::Finding {
    fn from(finding: Finding) -> v1::Finding {
        let severity = match finding.severity {
            Severity::Critical => v1::Severity::Critical,
            Severity::Warning => v1::Severity::Warning,
            Severity::Note => v1::Severity::Note,
        };
        v1::Finding {
            severity: severity.into(),
            cause: finding.cause.name().into(),
            member_id: finding.member,
            what: finding.what,
            remedy: finding.remedy,
        }
    }
}

fn member_state(state: v1::MemberState) -> Option<MemberState> {
    match state {
        v1::MemberState::Unspecified => None,
        v1::MemberState::Up => Some(MemberState::Up),
        v1::MemberState::Impaired => Some(MemberState::Impaired),
        v1::MemberState::Stale => Some(MemberState::Stale),
        v1::MemberState::Unreachable => Some(MemberState::Unreachable),
        v1::MemberState::Removed => Some(MemberState::Removed),
    }
}

impl From<MemberState> for v1::MemberState {
    fn from(state: MemberState) -> v1::MemberState {
        match state {
            MemberState::Up => v1::MemberState::Up,
            MemberState::Impaired => v1::MemberState::Impaired,
            MemberState::Stale => v1::MemberState::Stale,
            MemberState::Unreachable => v1::MemberState::Unreachable,
            MemberState::Removed => v1::MemberState::Removed,
        }
    }
}
