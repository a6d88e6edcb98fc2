//! Heartbeats of TTL checks.
//!
//! Any member accepts a heartbeat and forwards it to the leader, which keeps the deadlines in memory. The member
//! then writes the check's state only if its health has changed. A new leader grants every check a full TTL.

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::{CheckState, Health, HealthCheck, ParsedEntry, ServiceName, plan};
use quorate_runtime::backoff::Backoff;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::leader::SharedScheduler;
use super::mailbox::Mailbox;
use super::peers::{PEER_TIMEOUT, PeerRequest, Peers};
use crate::writer::Writer;

/// Maximum number of batches of heartbeats in flight. Further heartbeats join the next batch.
const BATCHES_MAX: usize = 2;

/// A heartbeat on its way to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Heartbeat {
    service: String,
    instance: String,
    check: String,
    state: CheckState,
}

/// Accepts heartbeats, and passes them to the leader.
#[derive(Debug)]
pub struct Heartbeats {
    /// The response is whether the leader has recorded the heartbeat.
    outgoing: Mailbox<Heartbeat, bool>,
    scheduler: SharedScheduler,
    peers: Peers,
    writer: Writer,
}

impl Heartbeats {
    pub(super) fn new(scheduler: SharedScheduler, peers: Peers, writer: Writer) -> Heartbeats {
        Heartbeats { outgoing: Mailbox::default(), scheduler, peers, writer }
    }

    /// Records a heartbeat of a TTL check, with the health and output that the instance reports. Long output
    /// is truncated. Returns the zxid of the change of health, or 0 if nothing was written.
    ///
    /// `id` is the instance's id, and `check` is the check's case-insensitive id. `check` may be empty if the
    /// instance has only one TTL check.
    ///
    /// # Errors
    /// Returns `NoNode` if the instance or check does not exist, and `BadArguments` if the check is not a TTL
    /// check. Returns `NoAuth` if the caller lacks READ or WRITE on the instance, and `Unavailable` if there
    /// is no leader.
    pub async fn report(
        &self,
        service: &ServiceName,
        id: &str,
        check: &str,
        health: Health,
        output: &str,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        self.writer.directory.check_readable(service, identities)?;
        let find = || {
            let entry = self
                .writer
                .directory
                .service(service)
                .parsed(id)
                .cloned()
                .ok_or_else(|| plan::no_instance(service, id))?;
            self.writer.directory.check_changeable(service, &entry, identities)?;
            Ok::<_, Error>(find_ttl_check(&entry, check)?.id.clone())
        };
        let check = match find() {
            Ok(check) => check,
            // The instance may have just registered through another member.
            Err(_) => {
                self.writer.directory.wait_fresh(Consistency::Linearizable).await.and_then(|_| find())?
            }
        };
        let state = CheckState::new(health, output);
        let heartbeat = Heartbeat {
            service: service.to_string(),
            instance: id.into(),
            check: check.clone(),
            state: state.clone(),
        };
        let limit = self.writer.coordinator.replica().timing().of_quorum().new_leader();
        timeout(limit, self.deliver(heartbeat)).await.map_err(|_| {
            Error::new(
                ErrorKind::Unavailable,
                "timed out waiting for a leader to record the TTL check's heartbeat; retry",
            )
        })?;
        let change = |entry: &ParsedEntry| {
            let stored = find_ttl_check(entry, &check)?;
            if !plan::is_state_change(stored, &state) {
                return Ok(None);
            }
            let mut result = stored.clone();
            result.state = state.clone();
            plan::update(service, entry, &plan::with_check_states(entry, &[result])).map(Some)
        };
        self.writer.change_current_entry(service, id, identities, None, change).await
    }

    /// Sends a TTL check's heartbeat to the leader. Retries until the leader has recorded the heartbeat and a
    /// quorum has then confirmed that the same member is still the leader.
    async fn deliver(&self, heartbeat: Heartbeat) {
        let leadership = self.writer.coordinator.replica().leadership();
        let mut backoff = Backoff::default();
        loop {
            let before = *leadership.borrow();
            let is_recorded = self.outgoing.call(heartbeat.clone()).await == Some(true);
            let is_confirmed =
                is_recorded && self.writer.directory.wait_fresh(Consistency::Linearizable).await.is_ok();
            if is_confirmed && before == *leadership.borrow() {
                return;
            }
            backoff.wait().await;
        }
    }

    /// Passes this member's heartbeats to the leader.
    pub(super) async fn run(&self) {
        self.outgoing.serve(BATCHES_MAX, |heartbeats| self.forward(heartbeats)).await;
    }

    async fn forward(&self, heartbeats: Vec<Heartbeat>) -> Vec<bool> {
        let count = heartbeats.len();
        let mut leadership = self.writer.coordinator.replica().leadership();
        leadership.mark_unchanged();
        let Some(leader) = self.peers.remote_leader() else {
            return vec![self.record(heartbeats).is_some(); count];
        };
        let request = PeerRequest::Heartbeats(heartbeats);
        let is_recorded = tokio::select! {
            // A deposed leader may never respond.
            _ = leadership.changed() => false,
            response = self.peers.call::<()>(leader, &request, PEER_TIMEOUT) => response.is_ok(),
        };
        vec![is_recorded; count]
    }

    /// Restarts the deadlines of TTL checks. Returns `None` if this member does not run the checks.
    pub(super) fn record(&self, heartbeats: Vec<Heartbeat>) -> Option<()> {
        heartbeats.into_iter().try_for_each(|Heartbeat { service, instance, check, state }| {
            let service = service.parse().ok()?;
            self.scheduler.with(|scheduler| {
                let service = self.writer.directory.service(&service);
                let (key, now) = ((service.name().clone(), instance), Instant::now());
                scheduler.sync_service(&service, now);
                scheduler.record_heartbeat(&key, &check, state, now);
            })
        })
    }
}

/// Returns the TTL check `id`, or the only TTL check if `id` is empty.
fn find_ttl_check<'a>(entry: &'a ParsedEntry, id: &str) -> Result<&'a HealthCheck, Error> {
    let instance = &entry.instance.id;
    let rejected = |detail: String| Err(Error::new(ErrorKind::BadArguments, detail));
    if id.is_empty() {
        let found: Vec<_> = entry.checks().iter().filter(|check| check.ttl_ms().is_some()).collect();
        return match found[..] {
            [only] => Ok(only),
            [] => rejected(format!("instance {instance} has no TTL check")),
            _ => {
                rejected(format!("check_id is required, because instance {instance} has several TTL checks"))
            }
        };
    }
    let check = &entry.checks()[plan::find_check(entry, id)?];
    match check.ttl_ms() {
        Some(_) => Ok(check),
        None => rejected(format!("check {id:?} of instance {instance} is not a TTL check")),
    }
}
