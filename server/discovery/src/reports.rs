//! Coalesces the health and load that service instances report, and writes the changes at a limited rate.
//!
//! A report that changes nothing causes no write. An instance's health is written at most once per second,
//! and its load at most once every five seconds. If several reports arrive in between, only the latest is
//! written.
//!
//! A failed write, for example while there is no leader, is retried until it succeeds, a newer report arrives
//! or the instance is deregistered. The instance may send its newer report to another member. A member
//! therefore drops a delayed report if the instance's znode shows that a newer one has been written.
//!
//! A pending report is lost if the member stops. Its sender therefore gets a [`Ticket`], with which it can wait for the
//! write, or repeat the report on another member without replacing a newer one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::instance::{LOAD_MAX, TEXT_BYTES_MAX};
use quorate_core::registry::names::{check_label, check_range, check_text};
use quorate_core::registry::{Entry, Health, Instance, ParsedEntry, ServiceName, plan};
use tokio::sync::{Notify, watch};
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

impl Report {
    fn of(instance: &Instance) -> Report {
        let health = Some((instance.health, instance.reason.clone()));
        Report { id: instance.id.clone(), health, load: instance.load }
    }
}

/// Identifies a report that a member has accepted, but not written yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The member's process.
    pub process: u64,
    /// The report's number in that process.
    pub serial: u64,
    /// The values that were reported earlier: the stored ones, and those that may still be written.
    pub replaces: Vec<Report>,
}

/// The result of accepting reports.
#[derive(Debug)]
pub struct Accepted {
    /// The number of reports that were ignored because their instance is not registered.
    pub unknown: u32,
    /// The ticket of a single report that is pending.
    pub ticket: Option<Ticket>,
}

/// The health and load reports that have not been written yet. Also tracks when each instance's health and
/// load were last written, to limit the write rate.
#[derive(Debug)]
pub struct Reports {
    waiting: Mutex<BTreeMap<(ServiceName, String), PendingReport>>,
    /// Wakes the writer task when a report arrives.
    arrived: Notify,
    writer: Writer,
    process: OnceLock<u64>,
    last_serial: AtomicU64,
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
    /// The values that were last taken for writing.
    taken: Report,
    /// The number of the latest report.
    serial: u64,
    /// The number up to which the reports are written or dropped.
    finished: watch::Sender<u64>,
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

    /// Returns the values that the instance has or may get, oldest first, given its stored record.
    fn values(&self, stored: &Instance) -> Vec<Report> {
        let mut values = vec![Report::of(stored)];
        if *self.finished.borrow() < self.serial {
            let waiting = Report { id: String::new(), health: self.health.clone(), load: self.load };
            for later in [&self.taken, &waiting] {
                let mut next = values[values.len() - 1].clone();
                next.health = later.health.clone().or(next.health);
                next.load = later.load.or(next.load);
                values.push(next);
            }
        }
        values.dedup();
        values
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
        Reports {
            waiting: Mutex::default(),
            arrived: Notify::new(),
            writer,
            process: OnceLock::new(),
            last_serial: AtomicU64::new(0),
        }
    }

    /// Returns a number that identifies this process. The ids of its writes start at a random number.
    fn process(&self) -> u64 {
        *self.process.get_or_init(|| self.writer.coordinator.writes().next_ticket())
    }

    /// Queues health and load reports from a service's instances, to be written later. With `repeats`, a value
    /// is ignored if another client has replaced it since that ticket was issued.
    ///
    /// # Errors
    /// Returns `BadArguments` or `TooLarge` if a field is invalid, and `NoAuth` if the caller may not change
    /// one of the instances. In these cases, no report is queued. Returns `Overloaded` if too many instances
    /// have pending reports.
    pub fn report(
        &self,
        service: &ServiceName,
        reports: Vec<Report>,
        repeats: Option<&Ticket>,
        identities: &[Identity],
    ) -> Result<Accepted, Error> {
        if repeats.is_some() && reports.len() != 1 {
            return Err(Error::bad_arguments("repeats: needs exactly one report"));
        }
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
        let mut ticket = None;
        for (entry, report) in known {
            ticket = self.enqueue(service, entry, report, repeats, &identities)?;
        }
        Ok(Accepted {
            unknown: u32::try_from(unknown).unwrap_or(u32::MAX),
            ticket: ticket.filter(|_| given == 1),
        })
    }

    /// Waits until a report is written or dropped. Returns false at once if this process has not accepted it.
    ///
    /// # Errors
    /// `Unavailable` if this member becomes stale first.
    pub async fn confirm(&self, service: &ServiceName, id: &str, ticket: &Ticket) -> Result<bool, Error> {
        if ticket.process != self.process() {
            return Ok(false);
        }
        let key = (service.clone(), id.to_owned());
        let finished = self.waiting.lock().get(&key).map(|pending| pending.finished.subscribe());
        // An entry is removed only after its reports are finished.
        let Some(mut finished) = finished else { return Ok(true) };
        tokio::select! {
            biased;
            _ = finished.wait_for(|finished| *finished >= ticket.serial) => Ok(true),
            reason = self.writer.coordinator.availability().until_stale() => Err(reason.into()),
        }
    }

    fn enqueue(
        &self,
        service: &ServiceName,
        entry: &Arc<Entry>,
        mut report: Report,
        repeats: Option<&Ticket>,
        identities: &Arc<[Identity]>,
    ) -> Result<Option<Ticket>, Error> {
        let key = (service.clone(), report.id.clone());
        let mut waiting = self.waiting.lock();
        let replaces = match waiting.get(&key).filter(|pending| pending.registered == entry.registered) {
            Some(pending) => pending.values(&entry.instance),
            None => vec![Report::of(&entry.instance)],
        };
        if let Some((ticket, latest)) = repeats.zip(replaces.last()) {
            // Any other value is the report itself, or a newer one.
            report.health.take_if(|_| ticket.replaces.iter().all(|old| old.health != latest.health));
            report.load.take_if(|_| ticket.replaces.iter().all(|old| old.load != latest.load));
        }
        if report.health.is_none() && report.load.is_none() {
            return Ok(None);
        }
        if !waiting.contains_key(&key) {
            if changed(&entry.instance, &report.health, report.load).is_none() {
                return Ok(None);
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
        pending.serial = self.last_serial.fetch_add(1, Ordering::Relaxed) + 1;
        self.arrived.notify_one();
        Ok(Some(Ticket { process: self.process(), serial: pending.serial, replaces }))
    }

    /// Writes a report, and then confirms it, or requeues those of its values that no newer report has replaced.
    async fn finish(&self, due: &DueReport) {
        let is_final = self.write_report(due).await;
        let mut waiting = self.waiting.lock();
        // Only `take_due` removes entries, and it does not run during a write.
        let Some(pending) = waiting.get_mut(&(due.service.clone(), due.id.clone())) else { return };
        pending.taken = Report::default();
        if is_final {
            pending.finished.send_replace(due.serial);
        } else if pending.registered == due.registered {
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
                join_all(some.iter().map(|due| self.finish(due))).await;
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
                let serial = waiting.serial;
                waiting.taken = Report { id: String::new(), health: health.clone(), load };
                due.push(DueReport {
                    service,
                    id,
                    registered,
                    health,
                    load,
                    identities,
                    base,
                    since,
                    serial,
                });
            }
            !waiting.is_idle(now)
        });
        due
    }

    /// Returns false if the write must be tried again.
    async fn write_report(&self, due: &DueReport) -> bool {
        let updated = |entry: &Entry| {
            let is_same = entry.registered == due.registered;
            is_same.then(|| changed(&entry.instance, &due.health, due.load)).flatten()
        };
        let current = self.writer.directory.service(&due.service);
        if current.entry(&due.id).and_then(|entry| updated(entry)).is_none() {
            return true;
        }
        let change = |entry: &ParsedEntry| {
            let instance = updated(entry).filter(|instance| self.may_propose(due, entry, instance));
            instance.map(|instance| plan::update(&due.service, entry, &instance)).transpose()
        };
        let Err(error) = self.writer.change_entry(&due.service, &due.id, &due.identities, change).await
        else {
            return true;
        };
        let (service, instance) = (&due.service, &due.id);
        if may_be_written_later(error.kind) {
            tracing::debug!(%service, instance, %error, "failed to write an instance report; will retry");
            return false;
        }
        if error.kind != ErrorKind::NoNode {
            tracing::warn!(%service, instance, %error, "instance report was rejected; dropping it");
        }
        true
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
    serial: u64,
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
