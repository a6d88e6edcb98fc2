//! Compares the members' digests at one place of the log.
//!
//! A mark goes through the log, and each member notes its digest when it applies the mark. Equal logs must
//! give equal digests, so a member that differs from the majority has a damaged state.

use std::time::Duration;

use prometheus::{IntCounterVec, IntGauge, Opts};
use quorate_core::command::Operation;
use quorate_core::error::Error;
use quorate_core::id::{MemberId, Timestamp, Zxid};
use tokio::time::sleep;

use crate::ClusterAdmin;
pub use quorate_consensus::MemberDigest;
use quorate_runtime::metrics::Metrics;

/// All members' digests at one mark.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// Where, as this member applied it.
    pub applied_index: u64,
    /// The last transaction at the mark.
    pub zxid: Zxid,
    /// The ticket of the call that set the mark.
    pub mark: u64,
    /// In id order; why there is none for those that did not answer.
    pub members: Vec<(MemberId, Result<MemberDigest, String>)>,
}

/// The outcomes of comparisons, the operators' too.
#[derive(Debug)]
pub(super) struct Meters {
    outcomes: IntCounterVec,
    last: IntGauge,
}

impl Meters {
    pub fn new(metrics: &Metrics) -> Meters {
        let outcomes = Opts::new(
            "quorate_digest_comparisons_total",
            "Comparisons of all members' data that this member has made: equal, different, or incomplete.",
        );
        let outcomes = metrics.add(IntCounterVec::new(outcomes, &["outcome"]));
        for outcome in ["equal", "different", "incomplete"] {
            // From 0, or Prometheus would see no increase when the first one comes.
            outcomes.with_label_values(&[outcome]).inc_by(0);
        }
        Meters {
            outcomes,
            last: metrics.add(IntGauge::new(
                "quorate_digest_comparison_timestamp_seconds",
                "When this member last found the data of all members equal.",
            )),
        }
    }

    fn note(&self, compared: &Comparison, now: Timestamp) {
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
    /// Whether some of those that answered have other data than the others.
    pub fn differ(&self) -> bool {
        let mut digests = self.members.iter().filter_map(|(_, digest)| Some(digest.as_ref().ok()?.digest));
        let first = digests.next();
        digests.any(|digest| Some(digest) != first)
    }

    /// Whether all answered and agree.
    pub fn agree(&self) -> bool {
        let Some((_, Ok(first))) = self.members.first() else { return false };
        self.members.iter().all(|(_, digest)| {
            digest.as_ref().is_ok_and(|member| {
                member.digest == first.digest && member.recomputed.is_none_or(|again| again == member.digest)
            })
        })
    }
}

impl Comparison {
    /// The digest that more than half of all members have, and the members that have another one.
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
}

/// How often the leader compares.
const COMPARE: Duration = Duration::from_secs(60);
/// How long a member may take that computes its digest again, or lags.
pub const THOROUGH: Duration = Duration::from_secs(60);
/// How long one may take to tell the digest that it has, while somebody waits.
pub const QUICK: Duration = Duration::from_secs(5);

impl ClusterAdmin {
    /// Compares digests while this member leads, and stops members whose state differs from the majority's.
    pub async fn run_comparisons(self) {
        loop {
            sleep(COMPARE).await;
            if let Some(leader) = self.coordinator.as_leader()
                && let Err(error) = self.fenced(leader).stop_damaged().await
            {
                tracing::debug!(%error, "digests could not be compared; trying again");
            }
        }
    }

    /// Compares digests once, and stops the members whose state is not the majority's.
    ///
    /// # Errors
    /// Nothing could be compared.
    pub async fn stop_damaged(&self) -> Result<(), Error> {
        let compared = self.compare_digests(false, THOROUGH).await?;
        if let Some((majority, others)) = compared.minority()
            && !others.is_empty()
        {
            self.coordinator.replica().stop_different(compared.mark, majority, &others).await;
        }
        Ok(())
    }

    /// Compares the digests of all members that answer in time.
    pub async fn compare_digests(&self, recompute: bool, patience: Duration) -> Result<Comparison, Error> {
        let ticket = self.coordinator.next_ticket();
        let reply = self.coordinator.call(ticket, Vec::new(), Operation::DigestMark, None, None).await?;
        reply.result?;
        let members = self.coordinator.replica().digests_at(ticket, recompute, patience).await;
        let applied_index = self.coordinator.local().progress_now().index;
        let compared = Comparison { applied_index, zxid: reply.zxid, mark: ticket, members };
        self.comparisons.note(&compared, self.coordinator.replica().time());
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
    fn the_minority_is_named_only_against_a_majority() {
        assert_eq!(compared(&[7, 7, 9]).minority(), Some((7, vec![MemberId(3)])));
        assert_eq!(compared(&[7, 7, 7]).minority(), Some((7, Vec::new())));
        assert_eq!(compared(&[7, 8, 9]).minority(), None, "nobody knows who is right");
        assert!(compared(&[7, 7, 7]).agree() && !compared(&[7, 7, 9]).agree());
        assert!(compared(&[7, 7, 9]).differ() && !compared(&[7, 7]).differ());
    }
}
