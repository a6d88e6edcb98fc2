//! Active probes. A hung disk or a network that drops large packets goes unnoticed while there is no traffic, so a
//! check causes some: one log entry that changes no data, and messages of growing size to each peer.
//!
//! Concurrent checks share one round. Between checks, only a message of a few packets is sent now and then.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_core::command::Operation;
use quorate_core::health::STALL_MS;
use quorate_core::id::MemberId;
use quorate_proto::v1;
use tokio::time::{Instant, sleep, timeout};

use super::Monitor;
use super::{PROBE_TIMEOUT, REPORT_TIMEOUT};

/// How often the paths to peers are probed between checks.
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two rounds, which limits what clients can cause.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// Fills at least two packets on Ethernet.
const PACKETS_BYTES: usize = 4 << 10;
/// Takes longer than [`TRANSFER_TIMEOUT`], there and back, below about 1 Mbit/s.
const BULK_BYTES: usize = 128 << 10;
/// How long a large message may take on a path without latency.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// TCP's slow start needs this many round trips for [`BULK_BYTES`] in both directions.
const SLOW_START_ROUND_TRIPS: u32 = 8;
/// The most that latency adds to [`TRANSFER_TIMEOUT`].
const SLOW_START_MAX: Duration = Duration::from_secs(1);
/// How long a test write is followed: long enough for a stall to count as a fault.
const WRITE_TIMEOUT: Duration = Duration::from_millis(STALL_MS + 200);
/// How often its progress is sampled.
const WRITE_SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Coordinates checks with the task that probes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProbeRounds {
    is_requested: bool,
    completed: u64,
}

impl Monitor {
    /// Starts a round of probes or joins the running one, and waits for its end.
    pub(super) async fn probe(&self) {
        let rounds = &self.shared.probe_rounds;
        let mut before = 0;
        rounds.send_modify(|rounds| {
            rounds.is_requested = true;
            before = rounds.completed;
        });
        let _ = timeout(PROBE_TIMEOUT, rounds.subscribe().wait_for(|rounds| rounds.completed > before)).await;
    }

    /// Compares the members' data. Returns nothing if that needs a write that does not commit.
    pub(super) async fn probe_digests(&self) -> Vec<v1::MemberDigest> {
        if !self.is_writable() {
            return Vec::new();
        }
        let Ok(Ok(compared)) =
            timeout(WRITE_TIMEOUT, self.admin.compare_digests(false, REPORT_TIMEOUT)).await
        else {
            return Vec::new();
        };
        let digests = compared.members.into_iter().map(|(member, digest)| v1::MemberDigest {
            member_id: member.0,
            digest: digest
                .as_ref()
                .map_or(Bytes::new(), |own| Bytes::copy_from_slice(&own.digest.to_be_bytes())),
            problem: digest.err().unwrap_or_default(),
            ..Default::default()
        });
        digests.collect()
    }

    /// Runs the probes for as long as the member does.
    pub(super) async fn run_probes(&self) {
        let rounds = &self.shared.probe_rounds;
        let mut requests = rounds.subscribe();
        loop {
            let background = async {
                loop {
                    self.coordinator.replica().beat().next(BACKGROUND_INTERVAL).await;
                    self.probe_paths(false).await;
                }
            };
            tokio::select! {
                _ = requests.wait_for(|rounds| rounds.is_requested) => {}
                () = background => {}
            }
            tokio::join!(self.probe_write(), self.probe_paths(true));
            rounds.send_modify(|rounds| {
                *rounds = ProbeRounds { is_requested: false, completed: rounds.completed + 1 }
            });
            sleep(ROUND_PAUSE).await;
        }
    }

    /// Proposes an entry that changes no data, the way a client's write is proposed.
    pub(super) fn send_test_write(&self) {
        if let Err(error) = self.coordinator.propose_for_nobody(Operation::DigestMark) {
            tracing::debug!(%error, "a test write was not queued");
        }
    }

    /// Sends a test write. Waits until it has completed and, on the leader, reached every member, or until it is
    /// clear that this has stalled.
    async fn probe_write(&self) {
        if !self.is_writable() {
            return;
        }
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let stall = Duration::from_millis(STALL_MS);
        self.send_test_write();
        self.sample_after_test_write();
        let mut target_index = None;
        while Instant::now() < deadline {
            sleep(WRITE_SAMPLE_INTERVAL).await;
            let stalls = self.sample_progress();
            if stalls.writes >= stall {
                return;
            }
            if target_index.is_some() || stalls.writes.is_zero() {
                let target =
                    *target_index.get_or_insert_with(|| self.coordinator.local().progress_now().index);
                if stalls
                    .replication
                    .values()
                    .all(|member| member.matched_index >= target || member.stalled >= stall)
                {
                    return;
                }
            }
        }
    }

    async fn probe_paths(&self, is_check: bool) {
        let members = self.coordinator.replica().members();
        let is_voter = members.iter().any(|member| member.id == self.coordinator.member() && member.is_voter);
        // Observers do not replicate to each other.
        let peers = members
            .iter()
            .filter(|member| member.id != self.coordinator.member() && (is_voter || member.is_voter));
        join_all(peers.map(|member| self.probe_path(member.id, is_check))).await;
    }

    async fn probe_path(&self, member: MemberId, is_check: bool) {
        let sent = Instant::now();
        let is_reachable = self.coordinator.replica().echo(member, 0, REPORT_TIMEOUT).await.is_ok();
        let limit = TRANSFER_TIMEOUT + (sent.elapsed() * SLOW_START_ROUND_TRIPS).min(SLOW_START_MAX);
        let had_fault = {
            let mut observed = self.observed();
            let peer = observed.peers.entry(member.0).or_default();
            peer.is_reachable = Some(is_reachable);
            peer.transfer_fault.is_some()
        };
        if !is_reachable {
            return;
        }
        let steps = [(PACKETS_BYTES, v1::PeerPath::DropsLargePackets), (BULK_BYTES, v1::PeerPath::Slow)];
        let mut found = None;
        for (size, fault) in steps.into_iter().take(if is_check || had_fault { 2 } else { 1 }) {
            let sent = Instant::now();
            if self.coordinator.replica().echo(member, size, limit).await.is_err() {
                if sent.elapsed() < TRANSFER_TIMEOUT / 2 {
                    // The connection failed, which is no evidence about the size.
                    return;
                }
                found = Some(fault);
                break;
            }
        }
        self.observed().peers.entry(member.0).or_default().transfer_fault = found;
    }
}
