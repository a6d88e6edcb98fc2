//! Builds this member's status: the response to the `Status` RPC, and its health report to other members.

use std::time::Duration;

use quorate_consensus::peers::messages::MemberStatus;
use quorate_consensus::reads::serving::{Serving, StaleReason};
use quorate_core::cluster::version as cluster_version;
use quorate_core::id::MemberId;
use quorate_proto::quorate::peer::v1::ReportRequest;
use quorate_proto::v1;
use quorate_transport::security::certificates::Certificates;
use tokio::time::Instant;

use super::Monitor;
use super::Peer;
use crate::membership::other_members;

/// Maximum number of members that are tracked and reported as removed from the cluster but still running.
const REMOVED_RUNNING_MAX: usize = 16;
/// Maximum number of nodes that a status lists as running out of sequence numbers.
const LOW_SEQUENCES_MAX: usize = 10;
/// Maximum number of nearly exhausted limits in a report to a peer, which should fit in one packet.
const NEAR_LIMITS_MAX: usize = 8;

impl Monitor {
    /// Returns this member's status.
    pub fn status(&self) -> v1::StatusResponse {
        let own_id = self.backups.cluster_ids().id;
        let backups = self.backups.list().into_iter().map(|(name, backup)| v1::Backup {
            is_inherited: !backup.cluster_id.is_empty() && backup.cluster_id != own_id,
            name,
            time_ms: backup.time_ms,
            zxid: backup.zxid,
            place: backup.place,
        });
        v1::StatusResponse { backups: backups.collect(), ..self.status_without_backups() }
    }

    /// Returns the members, in id order.
    pub fn member_list(&self) -> Vec<v1::Member> {
        let replica = self.coordinator.replica();
        let (matched, ahead) = (replica.matched_indexes(), replica.clocks_ahead());
        let members = replica.members().into_iter().map(|member| v1::Member {
            id: member.id.0,
            role: match member.is_voter {
                true => v1::MemberRole::Voter.into(),
                false => v1::MemberRole::Learner.into(),
            },
            peer_address: member.address.peer,
            client_address: member.address.client,
            matched_index: matched.get(&member.id).copied(),
            clock_ahead_ms: ahead.get(&member.id.0).copied(),
        });
        members.collect()
    }

    /// Returns whether this member serves current data.
    pub(super) fn is_serving(&self) -> bool {
        self.coordinator.availability().serving() == Serving::Current
    }

    fn status_without_backups(&self) -> v1::StatusResponse {
        let (replica, monitor, gauges) =
            (self.coordinator.replica(), &self.shared, &self.coordinator.metrics().gauges);
        let sizes = self.coordinator.local().sizes();
        let certificates = monitor.certificates.get();
        let cluster = self.backups.cluster_ids();
        let mut problems = replica.problems();
        problems.extend(self.migration_problem().map(String::from));
        problems.extend(self.configuration_conflict());
        problems.extend(self.observed().initial_access_differences.clone());
        problems.extend(certificates.into_iter().flat_map(Certificates::problems));
        let [disk_free_bytes, disk_reserve_bytes] =
            gauges.disk.each_ref().map(|gauge| gauge.get().unsigned_abs());
        let [memory_headroom_bytes, memory_usable_bytes] =
            gauges.memory.each_ref().map(|gauge| gauge.get().unsigned_abs());
        let [open_files, open_files_max] =
            gauges.open_files.each_ref().map(|gauge| gauge.get().unsigned_abs());
        v1::StatusResponse {
            cluster_id: cluster.id,
            unique_id: cluster.unique_id,
            is_id_shared: !replica.has_own_id(),
            ancestor_ids: self
                .coordinator
                .local()
                .cluster()
                .ancestors
                .iter()
                .map(|id| format!("{id:032x}"))
                .collect(),
            members: self.member_list(),
            committed_index: replica.committed_index(),
            problems,
            certificate_end_ms: certificates.map(|own| own.active().ends * 1000),
            administration_is_open: !self.coordinator.authorizer().requires_roles()
                && replica.repair_wait().borrow().is_none(),
            rules_version: self.coordinator.view().with_state(|state| state.cluster_version().0),
            rules_version_known: cluster_version::NEWEST_VERSION.0,
            counts: Some(v1::StateCounts {
                znodes: sizes.state.znodes,
                data_bytes: sizes.state.data_bytes,
                sessions: sizes.state.sessions,
                ephemerals: sizes.state.ephemerals,
                watches: sizes.watches.watches as u64,
                connections: sizes.attached as u64,
                change_log_bytes: sizes.state.change_log_bytes,
                request_ids: sizes.state.request_ids,
            }),
            uptime_ms: millis(monitor.started.elapsed()),
            resources: Some(v1::Resources {
                disk_free_bytes,
                disk_reserve_bytes,
                open_files,
                open_files_max,
                memory_headroom_bytes,
                memory_usable_bytes,
            }),
            reaches_leader: Some(self.is_serving()),
            diagnostics: Some(self.diagnostics(certificates)),
            ..from_partial(replica.own_status())
        }
    }

    /// Returns why a migration keeps this member from serving clients, although Raft works.
    fn migration_problem(&self) -> Option<&'static str> {
        let cluster = self.coordinator.local().cluster();
        if cluster.is_retired() {
            return Some(
                "it serves no clients, because the cluster is retired; complete `quorate migrate back` on every host, \
                 stop the members, and start ZooKeeper",
            );
        }
        cluster.imports.contains("/").then_some("it serves no clients until the import of / is complete")
    }

    fn diagnostics(&self, certificates: Option<&Certificates>) -> v1::Diagnostics {
        let stalls = self.sample_progress();
        let (members, membership_index) = self.coordinator.replica().committed_members();
        let others = other_members(&self.coordinator);
        let low_sequences = self.coordinator.view().with_state(|state| {
            state
                .low_sequences(LOW_SEQUENCES_MAX)
                .map(|(path, remaining)| v1::LowSequence { path, remaining })
                .collect()
        });
        let is_retired = self.coordinator.local().cluster().is_retired();
        let near_limits = self.coordinator.local().near_limits();
        let observed = self.observed();
        let peers = others.into_iter().map(|MemberId(id)| {
            let replication = stalls.replication.get(&id).copied().unwrap_or_default();
            v1::PeerDiagnostics {
                id,
                path: observed.peers.get(&id).map_or(v1::PeerPath::Unspecified, Peer::path).into(),
                replication_stalled_ms: millis(replication.stalled),
                replication_lag_ms: millis(replication.lag),
                round_trip_us: self.timing().round_trip(id).map(micros),
            }
        });
        let mut security_settings = observed.security_settings.clone();
        security_settings
            .push(format!("jwt_issuers_file = {}", self.coordinator.authorizer().issuers().rules()));
        // A revoked client would get in through the member that lacks the newest list.
        let revoked = certificates.and_then(|own| own.active().revoked_checksum.clone());
        security_settings.extend(revoked.map(|checksum| format!("tls_crl = {checksum}")));
        v1::Diagnostics {
            stale_reason: match self.coordinator.availability().serving() {
                Serving::Stale(reason) => reason.to_string(),
                Serving::Current => String::new(),
            },
            is_removed: self.coordinator.availability().serving() == Serving::Stale(StaleReason::Removed),
            disk_stalled_ms: self.timing().disk_stall().map_or(0, millis),
            pause_ms: millis(self.timing().own_pause()),
            certificate_lifetime_ms: certificates
                .map(Certificates::active)
                .map(|own| (own.ends - own.begins) * 1000),
            sync_us: self.timing().own_sync().map(micros),
            commit_stalled_ms: millis(stalls.commit),
            writes_stalled_ms: millis(stalls.writes),
            has_backlog: stalls.has_backlog,
            membership_index,
            member_ids: members.iter().map(|member| member.id.0).collect(),
            peers: peers.collect(),
            removed_running: observed.removed_running.keys().copied().collect(),
            low_sequences,
            security_settings,
            recent_elections: observed.elections.increase(),
            recently_lost_audit_records: observed.audit_losses.increase(),
            issuer_problems: self.coordinator.authorizer().issuers().problems(),
            near_limits: near_limits.into_iter().map(Into::into).collect(),
            snapshot_received_bytes: self.coordinator.replica().snapshot_received_bytes(),
            has_unfinished_move: observed.has_unfinished_move && !is_retired,
            repairs: Some(self.repairs()).filter(|repairs| *repairs != v1::Repairs::default()),
        }
    }

    fn repairs(&self) -> v1::Repairs {
        let replica = self.coordinator.replica();
        let (count, last) = replica.repairs().summary().unwrap_or_default();
        let waits_for = replica.repair_wait().borrow().map(|wait| wait.to_string()).unwrap_or_default();
        v1::Repairs { count: count as u32, last, waits_for }
    }

    /// Records member `sender` as removed but still running, if it is no longer in the cluster. Call this
    /// when `sender` requests this member's health report. `sender_membership_index` is the log index of the
    /// membership that `sender` knows.
    fn record_if_removed(&self, sender: u64, sender_membership_index: u64) {
        // A sender whose membership is newer than this member's may have just been added, so it does not
        // count as removed.
        let is_removed = (1..=self.coordinator.replica().committed_members().1)
            .contains(&sender_membership_index)
            && !other_members(&self.coordinator).contains(&MemberId(sender));
        let removed_running = &mut self.observed().removed_running;
        if is_removed && removed_running.len() < REMOVED_RUNNING_MAX {
            removed_running.insert(sender, Instant::now());
        }
    }

    /// Returns the report that member `from` has requested. Completes within a few seconds under any fault.
    pub(super) async fn report(&self, from: u64, request: ReportRequest) -> v1::StatusResponse {
        self.record_if_removed(from, request.membership_index);
        if request.probe {
            self.refresh_file_gauges();
            self.probe().await;
        }
        let mut report = into_report(self.status_without_backups());
        if let Some(v1::Diagnostics { near_limits, .. }) = &mut report.diagnostics {
            // The peer counts what is replicated itself.
            near_limits.retain(|near| !matches!(&*near.kind, "nodes" | "bytes" | "sessions"));
            near_limits.truncate(NEAR_LIMITS_MAX);
        }
        report
    }
}

impl Peer {
    fn path(&self) -> v1::PeerPath {
        match self.is_reachable {
            None => v1::PeerPath::Unspecified,
            Some(false) => v1::PeerPath::Unreachable,
            Some(true) => self.transfer_fault.unwrap_or(v1::PeerPath::Ok),
        }
    }
}

/// Shrinks a status response into a health report for other members by clearing what they already know: the
/// list of backups, the cluster's other ids and the members' addresses. The report then fits in one packet,
/// so it arrives even if the network drops large packets.
pub(super) fn into_report(mut status: v1::StatusResponse) -> v1::StatusResponse {
    status.backups.clear();
    status.unique_id.clear();
    status.ancestor_ids.clear();
    for member in &mut status.members {
        member.peer_address.clear();
        member.client_address.clear();
    }
    status
}

/// Converts a peer's `MemberStatus` to a status response, in which the remaining fields are unset. A peer
/// sends this short status instead of a full health report if it runs an old release or is still starting.
pub(super) fn from_partial(status: MemberStatus) -> v1::StatusResponse {
    v1::StatusResponse {
        member_id: status.member,
        leader_id: status.leader,
        term: status.term,
        last_log_index: status.last_log_index,
        applied_index: status.applied_index,
        checkpoint_index: status.checkpoint_index,
        purged_index: status.purged_index,
        log_bytes: status.log_bytes,
        zxid: status.zxid,
        digest: crate::digests::digest_bytes(status.digest),
        version: status.version,
        counts: Some(v1::StateCounts {
            znodes: status.znodes,
            connections: status.sessions,
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
