//! Runs probes. The leader counts a failure only after other members have repeated the probe and failed too, so
//! that a leader that cannot reach the instances does not take them out of service.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use quorate_core::id::MemberId;
use quorate_core::registry::{CheckState, Health, HealthCheck};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::mailbox::Mailbox;
use super::peers::{PEER_TIMEOUT, PeerRequest, Peers};
use super::scheduler::{DueProbe, milliseconds};

/// The maximum timeout of a probe that another member repeats to confirm a failure. It is capped because such
/// probes are batched, and a batch takes as long as its slowest probe.
const CONFIRMATION_TIMEOUT_MS: u32 = 5_000;
/// When probes fail, the leader sends them in batches to other members, which repeat them. This is the
/// maximum number of such batches in flight. Further probes wait for the next batch.
const BATCHES_MAX: usize = 16;
/// How many other members repeat a probe that failed on the leader, to confirm the failure. Two are asked
/// because one of them may be down, or may have the same network problem as the leader.
const CONFIRMING_MEMBERS: usize = 2;

/// The result of one probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeResult {
    /// The instance is healthy. The text describes its response.
    Healthy(String),
    /// The instance responded but is degraded, for the given reason.
    Degraded(String),
    /// The instance responded that it is not healthy, with the given response.
    Unhealthy(String),
    /// The probe got no valid response, for the given reason.
    Failed(String),
    /// This member lacked a local resource to run the probe. The result does not affect the instance's
    /// health.
    Skipped,
}

/// Probes the health of a service instance.
///
/// An implementation opens a new connection for each probe. It needs no timeout of its own, because the
/// caller cancels the probe when the check's timeout expires. If the implementation has to wait for a local
/// resource, it must give up before that timeout and return [`ProbeResult::Skipped`].
pub trait Prober: Send + Sync + Debug + 'static {
    /// Probes `address` (host:port) as `check` describes.
    fn probe<'a>(&'a self, address: &'a str, check: &'a HealthCheck) -> BoxFuture<'a, ProbeResult>;
}

/// A prober that limits the number of concurrent probes, because each probe holds a file descriptor. Probes
/// beyond the limit are skipped. The limit covers both this member's own probes and those that it repeats for
/// the leader.
#[derive(Debug)]
pub(super) struct LimitedProber {
    inner: Arc<dyn Prober>,
    slots: Semaphore,
}

impl LimitedProber {
    pub(super) fn new(inner: Arc<dyn Prober>, probes_max: usize) -> LimitedProber {
        LimitedProber { inner, slots: Semaphore::new(probes_max) }
    }
}

impl Prober for LimitedProber {
    fn probe<'a>(&'a self, address: &'a str, check: &'a HealthCheck) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move {
            let Ok(_slot) = self.slots.try_acquire() else { return ProbeResult::Skipped };
            self.inner.probe(address, check).await
        })
    }
}

/// A check, and the address to probe.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Target {
    address: String,
    check: HealthCheck,
}

impl ProbeResult {
    /// Returns the health that this result implies, and its reason.
    pub(super) fn state(&self) -> Option<CheckState> {
        match self {
            ProbeResult::Healthy(response) => Some(CheckState::new(Health::Passing, response)),
            ProbeResult::Degraded(why) => Some(CheckState::new(Health::Warning, why)),
            ProbeResult::Unhealthy(why) | ProbeResult::Failed(why) => {
                Some(CheckState::new(Health::Critical, why))
            }
            ProbeResult::Skipped => None,
        }
    }
}

impl Target {
    /// Runs the probe on this member.
    pub(super) async fn probe(&self, prober: &dyn Prober) -> ProbeResult {
        let timeout_ms = self.check.timeout_ms;
        let result = timeout(milliseconds(timeout_ms), prober.probe(&self.address, &self.check)).await;
        result.unwrap_or_else(|_| ProbeResult::Failed(format!("timed out after {timeout_ms} ms")))
    }
}

/// Has other members repeat the probes that fail on the leader.
#[derive(Debug)]
pub(super) struct Confirmations {
    failed: Mailbox<Target, Option<ProbeResult>>,
    peers: Peers,
}

impl Confirmations {
    pub(super) fn new(peers: Peers) -> Confirmations {
        Confirmations { failed: Mailbox::default(), peers }
    }

    /// Runs a probe on the leader. If it fails, asks other members to repeat it to confirm the failure.
    pub(super) async fn run_probe(&self, prober: &dyn Prober, probe: DueProbe) -> (DueProbe, ProbeResult) {
        let mut target =
            Target { address: probe.check.endpoint(&probe.entry.instance), check: probe.check.clone() };
        let result = target.probe(prober).await;
        let needs_confirmation = match result {
            ProbeResult::Failed(_) => true,
            // The leader has reached the instance, and the result changes nothing.
            ProbeResult::Unhealthy(_) => probe.check.state.health != Health::Critical,
            _ => false,
        };
        if !needs_confirmation {
            return (probe, result);
        }
        target.check.timeout_ms = target.check.timeout_ms.min(CONFIRMATION_TIMEOUT_MS);
        let overruling = self.failed.call(target).await.unwrap_or(Some(ProbeResult::Skipped));
        (probe, overruling.unwrap_or(result))
    }

    /// Runs the background task that asks other members to repeat the probes that failed on the leader. The
    /// task takes the probes from the `failed` queue. It responds to each with `None` if the failure
    /// is confirmed, or else with the result to use instead.
    pub(super) async fn run(&self, probes_max: usize) {
        // Each batch occupies one of the calls to a peer. Their limit also follows from the limit on open files,
        // and this leaves half of them to others.
        let batches_max = (probes_max / 32).clamp(2, BATCHES_MAX);
        self.failed.serve(batches_max, |targets| self.confirm(targets)).await;
    }

    async fn confirm(&self, targets: Vec<Target>) -> Vec<Option<ProbeResult>> {
        let mut others = self.peers.coordinator.replica().members();
        others.retain(|member| member.id != self.peers.coordinator.member());
        let healthy = self.peers.coordinator.replica().healthy_followers();
        others.sort_by_key(|member| (!healthy.contains(&member.id), !member.is_voter));
        // Waiting for a member that is down would delay every result.
        let count = others.iter().filter(|member| healthy.contains(&member.id)).count();
        others.truncate(if count == 0 { CONFIRMING_MEMBERS } else { count.min(CONFIRMING_MEMBERS) });
        let is_required = others.iter().any(|member| member.is_voter);
        let slowest = targets.iter().map(|target| target.check.timeout_ms).max().unwrap_or(0);
        let limit: Duration = milliseconds(slowest) + PEER_TIMEOUT;
        let (count, request) = (targets.len(), PeerRequest::Probe(targets));
        let calls =
            others.iter().map(|member| self.peers.call::<Vec<ProbeResult>>(member.id, &request, limit));
        let responses = join_all(calls).await;
        let results =
            others.iter().zip(responses).filter_map(|(member, response)| Some((member.id, response.ok()?)));
        let results: Vec<_> = results.collect();
        let of_target = |index: usize| {
            let results = results.iter().filter_map(|(member, results)| Some((*member, results.get(index)?)));
            overrule(results, is_required)
        };
        (0..count).map(of_target).collect()
    }
}

/// Decides the outcome of a probe that failed on the leader, given the `results` of the members that repeated
/// it. Returns `None` if the failure is confirmed, or else the result to use instead.
///
/// A healthy or degraded result from any member overrules the failure. `is_required` says whether another
/// member must confirm the failure. If so, and none does, the result is `Skipped`.
fn overrule<'a>(
    results: impl Iterator<Item = (MemberId, &'a ProbeResult)>,
    is_required: bool,
) -> Option<ProbeResult> {
    let mut is_confirmed = !is_required;
    for (member, result) in results {
        let noted = |response: &str| {
            format!("{response} (probed from member {member}, because the probe from the leader failed)")
        };
        match result {
            ProbeResult::Healthy(response) => return Some(ProbeResult::Healthy(noted(response))),
            ProbeResult::Degraded(response) => return Some(ProbeResult::Degraded(noted(response))),
            ProbeResult::Unhealthy(_) | ProbeResult::Failed(_) => is_confirmed = true,
            ProbeResult::Skipped => {}
        }
    }
    (!is_confirmed).then_some(ProbeResult::Skipped)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[derive(Debug)]
    struct Hung;

    impl Prober for Hung {
        fn probe<'a>(&'a self, _: &'a str, _: &'a HealthCheck) -> BoxFuture<'a, ProbeResult> {
            Box::pin(std::future::pending())
        }
    }

    #[test]
    fn a_probe_beyond_the_limit_is_skipped() {
        let (prober, check) = (LimitedProber::new(Arc::new(Hung), 1), HealthCheck::default());
        let mut first = prober.probe("a:1", &check);
        assert_eq!((&mut first).now_or_never(), None);
        assert_eq!(prober.probe("a:1", &check).now_or_never(), Some(ProbeResult::Skipped));
        drop(first);
        assert_eq!(prober.probe("a:1", &check).now_or_never(), None);
    }

    #[test]
    fn a_failure_counts_only_if_it_is_confirmed_and_no_member_succeeds() {
        let outcome = |results: &[ProbeResult], is_required| {
            overrule(results.iter().map(|result| (MemberId(2), result)), is_required)
        };
        let failed = || ProbeResult::Failed("refused".into());
        assert_eq!(outcome(&[failed(), ProbeResult::Skipped], true), None);
        assert!(matches!(
            outcome(&[failed(), ProbeResult::Healthy("ok".into())], true),
            Some(ProbeResult::Healthy(_))
        ));
        assert_eq!(outcome(&[], true), Some(ProbeResult::Skipped));
        assert_eq!(outcome(&[], false), None, "a single member decides alone");
    }
}
