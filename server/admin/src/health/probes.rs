//! Active probes. A hung disk or a network that drops large packets goes unnoticed without traffic, so a
//! health check generates some: one no-op log entry, and messages of increasing size to each peer.
//!
//! Concurrent health checks share one round of probes. Between checks, only a 4 KiB message is sent
//! periodically.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::access::acl::Identity;
use quorate_core::health::STALL_MS;
use quorate_core::id::MemberId;
use quorate_core::operations::command::Operation;
use quorate_proto::v1;
use tokio::time::{Instant, sleep, timeout};

use super::peers::echo;
use super::progress::Replication;
use super::{Monitor, PROBE_TIMEOUT};

/// How often the network paths to peers are probed in the background, between health checks.
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum pause between two rounds of probes. Every health check can request a round, so this limits the
/// load caused by clients that check health frequently.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The size in bytes of the probe message that detects whether the network drops large packets. The message
/// exceeds the Ethernet MTU, so it is sent in full-size packets.
const PACKETS_BYTES: usize = 4 << 10;
/// The size in bytes of the probe message that detects a slow network. The peer echoes the message, which
/// times out if the bandwidth is below about 1 Mbit/s.
const BULK_BYTES: usize = 128 << 10;
/// How long to wait for a test write. It is slightly longer than [`STALL_MS`], so that a stuck write is
/// pending long enough to be reported as stalled.
const WRITE_TIMEOUT: Duration = Duration::from_millis(STALL_MS + 200);
/// How often the progress of a test write is sampled.
const WRITE_SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Lets health checks request a round of probes and wait for its completion.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProbeRounds {
    is_requested: bool,
    completed: u64,
}

impl Monitor {
    /// Starts a round of probes or joins the running one, and waits until it finishes.
    pub(super) async fn probe(&self) {
        let rounds = &self.shared.probe_rounds;
        let mut before = 0;
        rounds.send_modify(|rounds| {
            rounds.is_requested = true;
            before = rounds.completed;
        });
        let _ = timeout(PROBE_TIMEOUT, rounds.subscribe().wait_for(|rounds| rounds.completed > before)).await;
    }

    /// Commits a `DigestMark` command, at which every member records the digest of its state, and returns
    /// those digests. Returns an empty list if that is not possible in time.
    pub(super) async fn probe_digests(&self) -> Vec<v1::MemberDigest> {
        if !self.is_writable() {
            return Vec::new();
        }
        match timeout(WRITE_TIMEOUT, self.digests.compare(false, self.timing().of_quorum().stall())).await {
            Ok(Ok(compared)) => compared.into_messages(),
            _ => Vec::new(),
        }
    }

    /// Runs requested and background probes until the member stops.
    pub(super) async fn run_probes(&self) {
        let rounds = &self.shared.probe_rounds;
        let mut requests = rounds.subscribe();
        loop {
            let background = async {
                loop {
                    self.coordinator.replica().ticker().next(BACKGROUND_INTERVAL).await;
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

    /// Executes a write that changes no data, exactly as a client's write is executed.
    pub(super) async fn test_write(&self) {
        if let Err(error) =
            self.coordinator.writes().write(vec![Identity::superuser()], Operation::DigestMark, None).await
        {
            tracing::debug!(%error, "a test write failed");
        }
    }

    /// Sends a test write and waits until it completes or stalls. If this member is the leader, also waits
    /// until the write has been replicated to every member.
    async fn probe_write(&self) {
        if !self.is_writable() {
            return;
        }
        let replicated = async {
            // The stall of a write counts from the first sample in which it is pending.
            tokio::join!(biased; self.test_write(), async { self.sample_progress() });
            let index = self.coordinator.local().progress_now().index;
            let is_pending = |member: &Replication| {
                member.matched_index < index && member.stalled < Duration::from_millis(STALL_MS)
            };
            while self.sample_progress().replication.values().any(is_pending) {
                sleep(WRITE_SAMPLE_INTERVAL).await;
            }
        };
        let _ = timeout(WRITE_TIMEOUT, replicated).await;
    }

    async fn probe_paths(&self, is_check: bool) {
        let members = self.coordinator.replica().members();
        let is_voter = members.iter().any(|member| member.id == self.coordinator.member() && member.is_voter);
        // Learners do not replicate to each other, so a learner probes only the voters.
        let peers = members
            .iter()
            .filter(|member| member.id != self.coordinator.member() && (is_voter || member.is_voter));
        join_all(peers.map(|member| self.probe_path(member.id, is_check))).await;
    }

    async fn probe_path(&self, member: MemberId, is_check: bool) {
        let is_reachable =
            echo(self.coordinator.replica(), member, 0, self.report_timeout(member)).await.is_ok();
        let limit = self.timing().of_peer(member.0).transfer();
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
            if echo(self.coordinator.replica(), member, size, limit).await.is_err() {
                if sent.elapsed() < limit / 2 {
                    // A failure long before the timeout means that the connection broke. That is unrelated to
                    // the message size, so record no fault.
                    return;
                }
                found = Some(fault);
                break;
            }
        }
        self.observed().peers.entry(member.0).or_default().transfer_fault = found;
    }
}
