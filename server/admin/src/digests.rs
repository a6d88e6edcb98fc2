//! Compares the members' state digests at the same log index.
//!
//! A `DigestMark` command is replicated through the log, and each member records its digest when it applies
//! the mark. Equal logs must produce equal digests, so a member that differs from the majority has a corrupt
//! state.

use std::time::Duration;

use bytes::Bytes;
use prometheus::{IntCounterVec, IntGauge, Opts};
use quorate_coordination::Coordinator;
use quorate_core::error::Error;
use quorate_core::id::{MemberId, Timestamp, Zxid};
use quorate_core::operations::command::Operation;
use quorate_proto::v1;
use quorate_runtime::metrics::Metrics;
use tokio::time::sleep;

pub use crate::member_digests::MemberDigest;

/// The state digests that all members recorded when they applied one `DigestMark` command.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// This member's applied index when the comparison finished.
    pub applied_index: u64,
    /// The zxid of the last transaction when the digests were recorded.
    pub zxid: Zxid,
    /// The id of the `DigestMark` command at which the members recorded their digests.
    pub mark: u64,
    /// Each member's digest, or the reason why it sent none, in id order.
    pub members: Vec<(MemberId, Result<MemberDigest, String>)>,
}

/// Metrics on digest comparisons, both periodic and requested by operators.
#[derive(Clone, Debug)]
struct ComparisonMetrics {
    outcomes: IntCounterVec,
    last: IntGauge,
}

impl ComparisonMetrics {
    pub fn new(metrics: &Metrics) -> ComparisonMetrics {
        let outcomes = Opts::new(
            "quorate_digest_comparisons_total",
            "Digest comparisons run by this member, by outcome: equal, different or incomplete.",
        );
        let outcomes = metrics.add(IntCounterVec::new(outcomes, &["outcome"]));
        for outcome in ["equal", "different", "incomplete"] {
            // Export each series at 0, or Prometheus would miss its first increase.
            outcomes.with_label_values(&[outcome]).inc_by(0);
        }
        ComparisonMetrics {
            outcomes,
            last: metrics.add(IntGauge::new(
                "quorate_digest_comparison_timestamp_seconds",
                "Unix time of this member's last comparison in which all digests were equal.",
            )),
        }
    }

    fn record(&self, compared: &Comparison, now: Timestamp) {
        let outcome = match compared.agree() {
            true => "equal",
            false if compared.differ() => "different",
            false => "incomplete",
        };
        self.outcomes.with_label_values(&[outcome]).inc();
        if compared.agree() {
            self.last.set(now.0 / 1000);
        }
    }
}

impl Comparison {
    /// Returns whether the members that responded have different digests.
    pub fn differ(&self) -> bool {
        let mut digests = self.members.iter().filter_map(|(_, digest)| Some(digest.as_ref().ok()?.digest));
        let first = digests.next();
        digests.any(|digest| Some(digest) != first)
    }

    /// Returns whether all members responded with the same digest.
    pub fn agree(&self) -> bool {
        let Some((_, Ok(first))) = self.members.first() else { return false };
        self.members.iter().all(|(_, digest)| {
            digest.as_ref().is_ok_and(|member| {
                member.digest == first.digest && member.recomputed.is_none_or(|again| again == member.digest)
            })
        })
    }

    /// Returns the majority's digest and the members that differ from it, or `None` if no digest has a
    /// majority.
    pub fn minority(&self) -> Option<(u128, Vec<MemberId>)> {
        let digests = || {
            self.members.iter().filter_map(|(member, digest)| Some((*member, digest.as_ref().ok()?.digest)))
        };
        let (_, majority) = digests().find(|(_, candidate)| {
            digests().filter(|(_, digest)| digest == candidate).count() * 2 > self.members.len()
        })?;
        let others = digests().filter(|(_, digest)| *digest != majority).map(|(member, _)| member).collect();
        Some((majority, others))
    }

    /// Returns each member's digest, or the reason why it sent none, as the API reports it.
    pub fn into_messages(self) -> Vec<v1::MemberDigest> {
        let messages = self.members.into_iter().map(|(member, digest)| match digest {
            Ok(MemberDigest { digest, recomputed }) => v1::MemberDigest {
                member_id: member.0,
                digest: digest_bytes(digest),
                recomputed: recomputed.map_or(Bytes::new(), digest_bytes),
                problem: String::new(),
            },
            Err(problem) => v1::MemberDigest { member_id: member.0, problem, ..v1::MemberDigest::default() },
        });
        messages.collect()
    }
}

/// Encodes a digest for the API.
pub fn digest_bytes(digest: u128) -> Bytes {
    Bytes::copy_from_slice(&digest.to_be_bytes())
}

/// How often the leader compares digests.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);
/// A long timeout for requesting the members' state digests. It gives a member time to recompute its digest,
/// or to catch up with the log.
pub const RECOMPUTE_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of an operator's request for the members' stored digests, which need no recomputation.
pub const INTERACTIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Compares the members' digests, and counts the outcomes.
#[derive(Clone, Debug)]
pub struct Digests {
    comparisons: ComparisonMetrics,
    pub(crate) coordinator: Coordinator,
}

impl Digests {
    pub(crate) fn new(coordinator: Coordinator) -> Digests {
        Digests { comparisons: ComparisonMetrics::new(coordinator.metrics()), coordinator }
    }

    /// Compares digests while this member leads, and stops members whose state differs from the majority's.
    pub async fn run(self) {
        loop {
            sleep(COMPARE_INTERVAL).await;
            let Some(leader) = self.coordinator.system().as_leader() else { continue };
            let fenced = Digests { coordinator: leader, ..self.clone() };
            if let Err(error) = fenced.stop_diverged_members().await {
                tracing::debug!(%error, "failed to compare digests; will retry");
            }
        }
    }

    /// Compares digests once, and stops the members whose digest differs from the majority's.
    ///
    /// # Errors
    /// Fails if the `DigestMark` command that starts the comparison cannot be committed.
    pub async fn stop_diverged_members(&self) -> Result<(), Error> {
        let compared = self.compare(false, RECOMPUTE_TIMEOUT).await?;
        if let Some((majority, others)) = compared.minority()
            && !others.is_empty()
        {
            self.stop_diverged(compared.mark, majority, &others).await;
        }
        Ok(())
    }

    /// Commits a `DigestMark` command, and collects the state digest that each member recorded when it
    /// applied that command. With `recompute`, members also hash their whole state again.
    pub async fn compare(&self, recompute: bool, timeout: Duration) -> Result<Comparison, Error> {
        let ticket = self.coordinator.writes().next_ticket();
        let reply =
            self.coordinator.writes().call(ticket, Vec::new(), Operation::DigestMark, None, None).await?;
        reply.result?;
        let members = self.digests_at(ticket, recompute, timeout).await;
        let applied_index = self.coordinator.local().progress_now().index;
        let compared = Comparison { applied_index, zxid: reply.zxid, mark: ticket, members };
        self.comparisons.record(&compared, self.coordinator.view().cluster_time());
        Ok(compared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compared(digests: &[u128]) -> Comparison {
        let members = digests.iter().enumerate().map(|(index, digest)| {
            (MemberId(index as u64 + 1), Ok(MemberDigest { digest: *digest, recomputed: None }))
        });
        Comparison { applied_index: 1, zxid: Zxid(1), mark: 1, members: members.collect() }
    }

    #[test]
    fn a_minority_is_reported_only_if_there_is_a_majority() {
        assert_eq!(compared(&[7, 7, 9]).minority(), Some((7, vec![MemberId(3)])));
        assert_eq!(compared(&[7, 7, 7]).minority(), Some((7, Vec::new())));
        assert_eq!(compared(&[7, 8, 9]).minority(), None, "no digest has a majority");
        assert!(compared(&[7, 7, 7]).agree() && !compared(&[7, 7, 9]).agree());
        assert!(compared(&[7, 7, 9]).differ() && !compared(&[7, 7]).differ());
    }
}
