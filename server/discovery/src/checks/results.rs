//! Reads the last results of checks, which only the leader keeps. Works on any member.

use std::collections::BTreeMap;
use std::ops::Bound;

use quorate_core::registry::{Health, HealthCheck, ParsedEntry, ServiceName};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::leader::SharedScheduler;
use super::peers::{PEER_TIMEOUT, PeerRequest, Peers};

/// Maximum number of concurrent requests that fetch the latest health check results from the leader. Further
/// requests wait.
const RESULT_REQUESTS_MAX: usize = 8;

/// A check with its stored state, and its last result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResult {
    /// The check and its stored state.
    pub check: HealthCheck,
    /// The last result. `None` if the current leader has none yet, or is unreachable.
    pub last: Option<LastResult>,
}

/// The last probe result, heartbeat or expiry of a check. Only the leader keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastResult {
    /// The health that this result alone implies.
    pub health: Health,
    /// The instance's response or output, or the reason for the failure.
    pub output: String,
    /// The time since the result, in milliseconds.
    pub age_ms: u64,
    /// Whether the leader is postponing the removal of the instance for failing this check, because most
    /// instances are failing at once.
    pub is_removal_suspended: bool,
}

/// Last results by instance id and check id.
type LastResults = BTreeMap<String, BTreeMap<String, LastResult>>;

/// Fetches the last results from the leader.
#[derive(Debug)]
pub struct Results {
    requests: Semaphore,
    scheduler: SharedScheduler,
    peers: Peers,
}

impl Results {
    pub(super) fn new(scheduler: SharedScheduler, peers: Peers) -> Results {
        Results { requests: Semaphore::new(RESULT_REQUESTS_MAX), scheduler, peers }
    }

    /// Returns the health checks of each instance in `entries`, with their latest results, which are fetched
    /// from the leader. The caller must have [checked](crate::Directory::visible) that the client may read these
    /// instances. To get only the stored states, without a request to the leader, use [`ParsedEntry::checks`].
    pub async fn of(&self, service: &ServiceName, entries: &[&ParsedEntry]) -> Vec<Vec<CheckResult>> {
        let checked: Vec<_> = entries.iter().filter(|entry| entry.instance.has_checks()).collect();
        let mut last = match checked[..] {
            [] => LastResults::new(),
            [only] => self.fetch_last_results(service, Some(&only.instance.id)).await,
            _ => self.fetch_last_results(service, None).await,
        };
        let results = |entry: &&ParsedEntry| {
            let mut last = last.remove(&entry.instance.id).unwrap_or_default();
            let checks = entry.checks().iter().cloned();
            checks.map(|check| CheckResult { last: last.remove(&check.id), check }).collect()
        };
        entries.iter().map(results).collect()
    }

    async fn fetch_last_results(&self, service: &ServiceName, instance: Option<&str>) -> LastResults {
        let Some(leader) = self.peers.remote_leader() else {
            return self.last_results(service, instance).unwrap_or_default();
        };
        let request =
            PeerRequest::Results { service: service.to_string(), instance: instance.map(Into::into) };
        let Ok(_permit) = timeout(PEER_TIMEOUT, self.requests.acquire()).await else {
            return LastResults::new();
        };
        self.peers.call(leader, &request, PEER_TIMEOUT).await.unwrap_or_default()
    }

    /// Returns the last results of a service or one of its instances, or `None` if this member does not run the
    /// checks.
    pub(super) fn last_results(&self, service: &ServiceName, only: Option<&str>) -> Option<LastResults> {
        self.scheduler.with(|scheduler| {
            let mut results = LastResults::new();
            let Some((instances, is_suspended)) = scheduler.instances(service) else { return results };
            let bound = only.map_or(Bound::Unbounded, Bound::Included);
            for (id, instance) in instances.range::<str, _>((bound, bound)) {
                for check in &instance.checks {
                    let Some((state, at)) = &check.last else { continue };
                    let last = LastResult {
                        health: state.health,
                        output: state.reason.clone(),
                        age_ms: u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX),
                        is_removal_suspended: is_suspended
                            && check.is_failing()
                            && check.stored.remove_after_ms > 0,
                    };
                    results.entry(id.clone()).or_default().insert(check.stored.id.clone(), last);
                }
            }
            results
        })
    }
}
