//! Coalesces the health and load that service instances report, and writes the changes at a limited rate.
//!
//! A report that changes nothing causes no write. An instance's health is written at most once per second,
//! and its load at most once every five seconds. If several reports arrive in between, only the latest is
//! written.
//!
//! A failed write, for example while there is no leader, is retried until it succeeds, a newer report arrives
//! or the instance is deregistered. The instance may send its newer report to another member. A member
//! therefore drops a delayed report if the instance's znode shows that a newer one has been written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::instance::{LOAD_MAX, TEXT_BYTES_MAX};
use quorate_core::registry::names::{check_label, check_range, check_text};
use quorate_core::registry::{Entry, Health, Instance, ParsedEntry, ServiceName, plan};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::writer::Writer;

/// Minimum interval between two writes of an instance's health.
const HEALTH_WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two writes of an instance's load.
const LOAD_WRITE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a health or load report may be overdue for writing before it counts as delayed. A delayed report
/// is dropped if another member may have written a newer report for the same instance.
const DELAYED_AFTER: Duration = Duration::from_secs(1);
/// How often the pending health and load reports are scanned for those that the rate limits allow to be
/// written.
const TICK: Duration = Duration::from_millis(100);
/// Maximum number of instances with pending reports. Reports for further instances are rejected.
const REPORTED_MAX: usize = 65_536;
/// Maximum number of concurrent writes.
const WRITES_MAX: usize = 64;

/// An instance's report of its own health and load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The instance's id.
    pub id: String,
    /// The health and its reason, if reported.
    pub health: Option<(Health, String)>,
    /// The load in thousandths, if reported.
    pub load: Option<u32>,
}

/// The health and load reports that have not been written yet. Also tracks when each instance's health and
/// load were last written, to limit the write rate.
#[derive(Debug)]
pub struct Reports {
    waiting: Mutex<BTreeMap<(ServiceName, String), PendingReport>>,
    /// Wakes the writer task when a report arrives.
    arrived: Notify,
    writer: Writer,
}

#[derive(Debug, Default)]
struct PendingReport {
    /// The zxid of the registration that the report belongs to.
    registered: Zxid,
    health: Option<(Health, String)>,
    load: Option<u32>,
    identities: Arc<[Identity]>,
    health_written: Option<Instant>,
    load_written: Option<Instant>,
    /// The instance's record as it was when the latest report arrived.
    base: Option<Arc<Entry>>,
    /// When the rate limit first allowed the latest report to be written. Failed write attempts do not reset
    /// it.
    due_since: Option<Instant>,
    /// The record that this member last tried to write. The outcome of that write may be unknown.
    proposed: Option<Instance>,
}

impl PendingReport {
    fn is_due(&self, now: Instant) -> bool {
        let is_past =
            |written: Option<Instant>, interval| written.is_none_or(|at| now.duration_since(at) >= interval);
        self.health.is_some() && is_past(self.health_written, HEALTH_WRITE_INTERVAL)
            || self.load.is_some() && is_past(self.load_written, LOAD_WRITE_INTERVAL)
    }

    /// Sets the zxid of the instance's current registration. If the instance has registered again, its
    /// unwritten health and load are discarded, but the write rate limits are not reset.
    fn set_registration(&mut self, registered: Zxid) {
        if self.registered != registered {
            (self.registered, self.health, self.load) = (registered, None, None);
        }
    }

    fn is_idle(&self, now: Instant) -> bool {
        let last = self.health_written.max(self.load_written);
        self.health.is_none()
            && self.load.is_none()
            && last.is_none_or(|at| now.duration_since(at) >= LOAD_WRITE_INTERVAL)
    }
}

impl Reports {
    pub(crate) fn new(writer: Writer) -> Reports {
        Reports { waiting: Mutex::default(), arrived: Notify::new(), writer }
    }

    /// Queues health and load reports from a service's instances, to be written later. Returns the number of
    /// reports that were ignored because their instance is not registered.
    ///
    /// # Errors
    /// Returns `BadArguments` or `TooLarge` if a field is invalid, and `NoAuth` if the caller may not change
    /// one of the instances. In these cases, no report is queued. Returns `Overloaded` if too many instances
    /// have pending reports.
    pub fn report(
        &self,
        service: &ServiceName,
        reports: Vec<Report>,
        identities: &[Identity],
    ) -> Result<u32, Error> {
        for report in &reports {
            check_label("reports.instance_id", &report.id)?;
            check_range("reports.load", report.load.unwrap_or(0).into(), 0, LOAD_MAX.into())?;
            if let Some((_, reason)) = &report.health {
                check_text("reports.reason", reason, TEXT_BYTES_MAX)?;
            }
        }
        let current = self.writer.directory.service(service);
        let given = reports.len();
        let known = reports.into_iter().filter_map(|report| Some((current.entry(&report.id)?, report)));
        let known: Vec<(&Arc<Entry>, Report)> = known.collect();
        for (entry, report) in &known {
            if report.health.is_some() && entry.instance.has_checks() {
                let detail = format!(
                    "reports.health: instance {} is checked by the cluster, so it cannot report its own health",
                    report.id
                );
                return Err(Error::bad_arguments(detail));
            }
        }
        // Check permissions now, although the write checks them again. Otherwise an unauthorized report could
        // replace a pending, authorized one.
        known
            .iter()
            .try_for_each(|(entry, _)| self.writer.directory.check_changeable(service, entry, identities))?;
        let unknown = given - known.len();
        let identities: Arc<[Identity]> = identities.into();
        for (entry, report) in known {
            self.enqueue(service, entry, report, &identities)?;
        }
        Ok(u32::try_from(unknown).unwrap_or(u32::MAX))
    }

    fn enqueue(
        &self,
        service: &ServiceName,
        entry: &Arc<Entry>,
        report: Report,
        identities: &Arc<[Identity]>,
    ) -> Result<(), Error> {
        let key = (service.clone(), report.id.clone());
        let mut waiting = self.waiting.lock();
        let is_change = changed(&entry.instance, &report.health, report.load).is_some();
        if !waiting.contains_key(&key) {
            if !is_change {
                return Ok(());
            }
            if waiting.len() >= REPORTED_MAX {
                let detail = format!(
                    "too many instances have pending reports (limit {REPORTED_MAX}); try again later"
                );
                return Err(Error::new(ErrorKind::Overloaded, detail));
            }
        }
        let pending = waiting.entry(key).or_default();
        pending.set_registration(entry.registered);
        pending.health = report.health.or(pending.health.take());
        pending.load = report.load.or(pending.load);
        pending.identities = identities.clone();
        (pending.base, pending.due_since) = (Some(entry.clone()), None);
        self.arrived.notify_one();
        Ok(())
    }

    /// Requeues a report that could not be written, unless a newer one has arrived. Drops it if the queue is
    /// full.
    fn requeue(&self, due: &DueReport) {
        let key = (due.service.clone(), due.id.clone());
        let mut waiting = self.waiting.lock();
        if !waiting.contains_key(&key) && waiting.len() >= REPORTED_MAX {
            return;
        }
        let pending = waiting.entry(key).or_insert_with(|| PendingReport {
            registered: due.registered,
            identities: due.identities.clone(),
            base: due.base.clone(),
            due_since: Some(due.since),
            ..PendingReport::default()
        });
        if pending.registered == due.registered {
            pending.health = pending.health.take().or_else(|| due.health.clone());
            pending.load = pending.load.or(due.load);
        }
    }

    /// Writes the instances' queued health and load reports as the rate limits allow. Runs until the future
    /// is dropped.
    pub(crate) async fn run(&self) {
        loop {
            if self.waiting.lock().is_empty() {
                self.arrived.notified().await;
            }
            sleep(TICK).await;
            let due = self.take_due();
            for some in due.chunks(WRITES_MAX) {
                join_all(some.iter().map(|due| self.write_report(due))).await;
            }
        }
    }

    /// Returns whether a pending health or load report (`due`) may overwrite the instance's stored record
    /// (`current`). Returns false if the report has been delayed and another member may have written a newer
    /// one meanwhile.
    ///
    /// If the write is allowed, this also saves `proposal`, the record about to be written. A retry can then
    /// recognize that record as this member's own write.
    fn may_propose(&self, due: &DueReport, current: &Entry, proposal: &Instance) -> bool {
        let mut waiting = self.waiting.lock();
        let pending = waiting.get_mut(&(due.service.clone(), due.id.clone()));
        let is_own =
            pending.as_ref().is_some_and(|pending| pending.proposed.as_ref() == Some(&current.instance));
        let has_reported = due.base.as_ref().is_some_and(|base| may_have_reported(base, current));
        if due.since.elapsed() > DELAYED_AFTER && has_reported && !is_own {
            tracing::debug!(service = %due.service, instance = due.id, "dropping an outdated instance report");
            return false;
        }
        if let Some(pending) = pending {
            pending.proposed = Some(proposal.clone());
        }
        true
    }

    fn take_due(&self) -> Vec<DueReport> {
        let now = Instant::now();
        let mut waiting = self.waiting.lock();
        let mut due = Vec::new();
        waiting.retain(|(service, id), waiting| {
            if waiting.is_due(now) {
                let (health, load) = (waiting.health.take(), waiting.load.take());
                if health.is_some() {
                    waiting.health_written = Some(now);
                }
                if load.is_some() {
                    waiting.load_written = Some(now);
                }
                let (registered, identities) = (waiting.registered, waiting.identities.clone());
                let (service, id) = (service.clone(), id.clone());
                let (base, since) = (waiting.base.clone(), *waiting.due_since.get_or_insert(now));
                due.push(DueReport { service, id, registered, health, load, identities, base, since });
            }
            !waiting.is_idle(now)
        });
        due
    }

    async fn write_report(&self, due: &DueReport) {
        let updated = |entry: &Entry| {
            let is_same = entry.registered == due.registered;
            is_same.then(|| changed(&entry.instance, &due.health, due.load)).flatten()
        };
        let current = self.writer.directory.service(&due.service);
        if current.entry(&due.id).and_then(|entry| updated(entry)).is_none() {
            return;
        }
        let change = |entry: &ParsedEntry| {
            let instance = updated(entry).filter(|instance| self.may_propose(due, entry, instance));
            instance.map(|instance| plan::update(&due.service, entry, &instance)).transpose()
        };
        let Err(error) = self.writer.change_entry(&due.service, &due.id, &due.identities, change).await
        else {
            return;
        };
        let (service, instance) = (&due.service, &due.id);
        if may_be_written_later(error.kind) {
            tracing::debug!(%service, instance, %error, "failed to write an instance report; will retry");
            self.requeue(due);
        } else if error.kind != ErrorKind::NoNode {
            tracing::warn!(%service, instance, %error, "instance report was rejected; dropping it");
        }
    }
}

/// Returns whether writing a health or load report should be retried after an error of this kind. Version
/// conflicts and unknown outcomes are safe to retry, because each attempt first rereads the instance's
/// record.
fn may_be_written_later(kind: ErrorKind) -> bool {
    kind.recovery().is_transient() || matches!(kind, ErrorKind::BadVersion | ErrorKind::GuardFailed)
}

struct DueReport {
    service: ServiceName,
    id: String,
    registered: Zxid,
    health: Option<(Health, String)>,
    load: Option<u32>,
    identities: Arc<[Identity]>,
    base: Option<Arc<Entry>>,
    since: Instant,
}

/// Compares two versions of an instance's record, and returns whether a health or load report may have been
/// written in between. Returns false if only other fields differ, such as a weight set by an operator.
fn may_have_reported(before: &Entry, after: &Entry) -> bool {
    let (old, new) = (&before.instance, &after.instance);
    let is_report_equal = (old.health, &old.reason, old.load) == (new.health, &new.reason, new.load);
    before.changed != after.changed && (!is_report_equal || old == new)
}

/// Returns the record with the report applied, or `None` if the report changes nothing.
fn changed(instance: &Instance, health: &Option<(Health, String)>, load: Option<u32>) -> Option<Instance> {
    let mut new = instance.clone();
    if let Some((health, reason)) = health {
        (new.health, new.reason) = (*health, reason.clone());
    }
    new.load = load.or(new.load);
    (new != *instance).then_some(new)
}
