//! Adds and removes the checks of a registered instance, and reads their results. Works on any member.

use std::collections::BTreeMap;
use std::ops::Bound;

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::{
    CheckState, Health, HealthCheck, Instance, ParsedEntry, ServiceName, registration,
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::peers::{PEER_TIMEOUT, PeerRequest};
use crate::Discovery;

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

impl Discovery {
    /// Adds a check to a registered instance. A check with the same id, ignoring case, is replaced but keeps its
    /// state.
    ///
    /// # Errors
    /// `NoNode` if the instance is not registered; `BadArguments` and `TooLarge`, which name the field.
    pub async fn put_check(
        &self,
        service: &ServiceName,
        id: &str,
        mut check: HealthCheck,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        check.state = CheckState::initial(check.initial_health);
        self.change_checks(service, id, identities, |checks| {
            let mut check = check.clone();
            match find_check(checks, id, &check.id) {
                Ok(index) => {
                    check.state = checks[index].state.clone();
                    checks[index] = check;
                }
                Err(_) => checks.push(check),
            }
            Ok(())
        })
        .await
    }

    /// Removes a health check from the instance `id`. `check` is the check's id, which is case-insensitive.
    ///
    /// # Errors
    /// Returns `NoNode` if the instance or the check does not exist.
    pub async fn remove_check(
        &self,
        service: &ServiceName,
        id: &str,
        check: &str,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        self.change_checks(service, id, identities, |checks| {
            checks.remove(find_check(checks, id, check)?);
            Ok(())
        })
        .await
    }

    async fn change_checks(
        &self,
        service: &ServiceName,
        id: &str,
        identities: &[Identity],
        edit: impl Fn(&mut Vec<HealthCheck>) -> Result<(), Error>,
    ) -> Result<Zxid, Error> {
        self.check_readable(service, identities)?;
        let change = |entry: &ParsedEntry| {
            self.check_changeable(service, entry, identities)?;
            let (mut instance, mut checks): (Instance, _) = (entry.instance.clone(), entry.checks().to_vec());
            edit(&mut checks)?;
            instance.set_checks(&checks);
            self.check_acceptable(&instance)?;
            registration::change(service, entry, &instance).map(Some)
        };
        self.change_entry(service, id, identities, change).await
    }

    /// Returns the health checks of each instance in `entries`, with their latest results, which are fetched
    /// from the leader. The caller must have [checked](Discovery::visible) that the client may read these
    /// instances. To get only the stored states, without a request to the leader, use [`ParsedEntry::checks`].
    pub async fn check_results(
        &self,
        service: &ServiceName,
        entries: &[&ParsedEntry],
    ) -> Vec<Vec<CheckResult>> {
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
        let Some(leader) = self.remote_leader() else {
            return self.last_results(service, instance).unwrap_or_default();
        };
        let request =
            PeerRequest::Results { service: service.to_string(), instance: instance.map(Into::into) };
        let Ok(_permit) = timeout(PEER_TIMEOUT, self.shared.checks.result_requests.acquire()).await else {
            return LastResults::new();
        };
        self.call_peer(leader, &request, PEER_TIMEOUT).await.ok().flatten().unwrap_or_default()
    }

    /// Returns the last results of a service or one of its instances, or `None` if this member does not run the
    /// checks.
    pub(super) fn last_results(&self, service: &ServiceName, only: Option<&str>) -> Option<LastResults> {
        self.shared.checks.with_scheduler(|scheduler| {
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

/// Returns the index of the check `id`, ignoring case.
pub(super) fn find_check(checks: &[HealthCheck], instance: &str, id: &str) -> Result<usize, Error> {
    checks.iter().position(|check| check.id.eq_ignore_ascii_case(id)).ok_or_else(|| {
        let id = &id[..id.floor_char_boundary(quorate_core::registry::instance::TEXT_BYTES_MAX)];
        Error::new(ErrorKind::NoNode, format!("instance {instance} has no check {id:?}"))
    })
}
