//! Gathers what instances report of themselves, and writes it when it matters.
//!
//! A report alone causes no write. An instance's record changes when its health does, at most once in
//! [`HEALTH_PACE`], and for its load at most once in [`LOAD_PACE`]. The last report in between counts, so an
//! instance whose health changes a hundred times a second is written once a second.
//!
//! A report that could not be written, for want of a leader perhaps, waits until it is written, a newer one
//! arrives, or the registration has gone. The newer one may arrive at another member: a delayed report is dropped if
//! the record shows that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::acl::{Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::instance::{LOAD_MAX, TEXT_BYTES_MAX};
use quorate_core::registry::names::{check_label, check_range, check_text};
use quorate_core::registry::{Entry, Health, Instance, ServiceName, registration};
use quorate_core::state::State;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::Discovery;

/// From one written health of an instance to the next.
const HEALTH_PACE: Duration = Duration::from_secs(1);
/// From one written load of an instance to the next.
const LOAD_PACE: Duration = Duration::from_secs(5);
/// A report that is written this long after it was due was held up by an outage.
const DELAYED_AFTER: Duration = Duration::from_secs(1);
/// How often due reports are written.
const TICK: Duration = Duration::from_millis(100);
/// Instances with reports; beyond this, reports of others are refused.
const REPORTED_MAX: usize = 65_536;
/// Writes under way at once.
const WRITES: usize = 64;

/// One report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Which instance.
    pub id: String,
    /// Its health and why, if told.
    pub health: Option<(Health, String)>,
    /// Its load in thousandths, if told.
    pub load: Option<u32>,
}

/// What waits to be written, and when each instance last was.
#[derive(Debug, Default)]
pub(super) struct Reports {
    waiting: Mutex<BTreeMap<(ServiceName, String), Waiting>>,
    /// There is a first one again.
    arrived: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    /// The registration of which it is said.
    registered: Zxid,
    health: Option<(Health, String)>,
    load: Option<u32>,
    identities: Arc<[Identity]>,
    health_written: Option<Instant>,
    load_written: Option<Instant>,
    /// The record when the latest report arrived.
    base: Option<Arc<Entry>>,
    /// When the latest report was first due.
    due_since: Option<Instant>,
    /// What this member last tried to write. The outcome may be unknown.
    proposed: Option<Instance>,
}

impl Reports {
    fn is_empty(&self) -> bool {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Returns whether a report may replace `current`, and if so records the proposal. A delayed report must not
    /// overwrite one that another member has written meanwhile.
    fn may_propose(&self, due: &Due, current: &Entry, proposal: &Instance) -> bool {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let waits = waiting.get_mut(&(due.service.clone(), due.id.clone()));
        let is_own = waits.as_ref().is_some_and(|waits| waits.proposed.as_ref() == Some(&current.instance));
        let has_reported = due.base.as_ref().is_some_and(|base| may_have_reported(base, current));
        if due.since.elapsed() > DELAYED_AFTER && has_reported && !is_own {
            return false;
        }
        if let Some(waits) = waits {
            waits.proposed = Some(proposal.clone());
        }
        true
    }
}

impl Waiting {
    fn is_due(&self, now: Instant) -> bool {
        let is_past =
            |written: Option<Instant>, pace| written.is_none_or(|at| now.duration_since(at) >= pace);
        self.health.is_some() && is_past(self.health_written, HEALTH_PACE)
            || self.load.is_some() && is_past(self.load_written, LOAD_PACE)
    }

    /// Another registration in its place begins without news; the pace is the instance's.
    fn begin(&mut self, registered: Zxid) {
        if self.registered != registered {
            (self.registered, self.health, self.load) = (registered, None, None);
        }
    }

    fn is_idle(&self, now: Instant) -> bool {
        let last = self.health_written.max(self.load_written);
        self.health.is_none()
            && self.load.is_none()
            && last.is_none_or(|at| now.duration_since(at) >= LOAD_PACE)
    }
}

impl Discovery {
    /// Takes reports of a service's instances in; how many name none that is registered.
    ///
    /// # Errors
    /// `BadArguments` and `TooLarge` by field, and `NoAuth` for an instance that the caller may not
    /// change: nothing is taken in then. `Overloaded` if too many instances report.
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
        let current = self.service(service);
        let given = reports.len();
        let known = reports.into_iter().filter_map(|report| Some((current.entry(&report.id)?, report)));
        let known: Vec<(&Arc<Entry>, Report)> = known.collect();
        for (entry, report) in &known {
            if report.health.is_some() && entry.instance.check.is_some() {
                let detail = format!("reports.health: instance {} is checked by the cluster", report.id);
                return Err(Error::new(ErrorKind::BadArguments, detail));
            }
        }
        // Judged again when it is written; but what waits is not anybody's to displace.
        self.coordinator.local().with_state(|state| {
            known.iter().try_for_each(|(_, report)| {
                let path = service.instance_path(&report.id);
                match may_change(state, &path, identities) {
                    true => Ok(()),
                    false => Err(Error::new(ErrorKind::NoAuth, path)),
                }
            })
        })?;
        let unknown = given - known.len();
        let identities: Arc<[Identity]> = identities.into();
        for (entry, report) in known {
            self.gather(service, entry, report, &identities)?;
        }
        Ok(u32::try_from(unknown).unwrap_or(u32::MAX))
    }

    fn gather(
        &self,
        service: &ServiceName,
        entry: &Arc<Entry>,
        report: Report,
        identities: &Arc<[Identity]>,
    ) -> Result<(), Error> {
        let key = (service.clone(), report.id.clone());
        let mut waiting = self.shared.reports.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let is_news = changed(&entry.instance, &report.health, report.load).is_some();
        if !waiting.contains_key(&key) {
            if !is_news {
                return Ok(());
            }
            if waiting.len() >= REPORTED_MAX {
                let detail = format!("{REPORTED_MAX} instances have reports that wait");
                return Err(Error::new(ErrorKind::Overloaded, detail));
            }
        }
        let waits = waiting.entry(key).or_default();
        waits.begin(entry.registered);
        waits.health = report.health.or(waits.health.take());
        waits.load = report.load.or(waits.load);
        waits.identities = identities.clone();
        (waits.base, waits.due_since) = (Some(entry.clone()), None);
        self.shared.reports.arrived.notify_one();
        Ok(())
    }

    /// Puts reports back that could not be written. Newer ones replace them. If there is no room, they are
    /// lost.
    fn put_back(&self, due: &Due) {
        let key = (due.service.clone(), due.id.clone());
        let mut waiting = self.shared.reports.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if !waiting.contains_key(&key) && waiting.len() >= REPORTED_MAX {
            return;
        }
        let waits = waiting.entry(key).or_insert_with(|| Waiting {
            registered: due.registered,
            identities: due.identities.clone(),
            base: due.base.clone(),
            due_since: Some(due.since),
            ..Waiting::default()
        });
        if waits.registered == due.registered {
            waits.health = waits.health.take().or_else(|| due.health.clone());
            waits.load = waits.load.or(due.load);
        }
    }

    /// Writes due reports while the member runs.
    pub async fn run_reports(self) {
        loop {
            if self.shared.reports.is_empty() {
                self.shared.reports.arrived.notified().await;
            }
            sleep(TICK).await;
            let due = self.take_due();
            for some in due.chunks(WRITES) {
                join_all(some.iter().map(|due| self.write_report(due))).await;
            }
        }
    }

    fn take_due(&self) -> Vec<Due> {
        let now = Instant::now();
        let mut waiting = self.shared.reports.waiting.lock().unwrap_or_else(PoisonError::into_inner);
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
                due.push(Due { service, id, registered, health, load, identities, base, since });
            }
            !waiting.is_idle(now)
        });
        due
    }

    async fn write_report(&self, due: &Due) {
        let news = |entry: &Entry| {
            let is_same = entry.registered == due.registered;
            is_same.then(|| changed(&entry.instance, &due.health, due.load)).flatten()
        };
        let current = self.service(&due.service);
        if current.entry(&due.id).and_then(|entry| news(entry)).is_none() {
            return;
        }
        let change = |entry: &Entry| {
            let instance =
                news(entry).filter(|instance| self.shared.reports.may_propose(due, entry, instance));
            instance.map(|instance| registration::change(&due.service, entry, &instance)).transpose()
        };
        let Err(error) = self.change_entry(&due.service, &due.id, &due.identities, change).await else {
            return;
        };
        let (service, instance) = (&due.service, &due.id);
        if may_be_written_later(error.kind) {
            tracing::debug!(%service, instance, %error, "a report could not be written yet");
            self.put_back(due);
        } else if error.kind != ErrorKind::NoNode {
            tracing::warn!(%service, instance, %error, "a report was refused and is dropped");
        }
    }
}

/// Returns whether the same report may succeed later: after repeated races with other changes of the
/// record, or after an unknown outcome, when the record is read first.
fn may_be_written_later(kind: ErrorKind) -> bool {
    use ErrorKind::{BadVersion, GuardFailed, OutcomeUnknown};
    kind.is_retryable() || matches!(kind, OutcomeUnknown | BadVersion | GuardFailed)
}

/// Whether an instance's record may be changed by these: WRITE, and READ for what the write names. True
/// for one that is gone meanwhile.
fn may_change(state: &State, path: &str, identities: &[Identity]) -> bool {
    let may = |wanted| state.permits_path(path, wanted, identities).unwrap_or(true);
    may(Permissions::READ) && may(Permissions::WRITE)
}

struct Due {
    service: ServiceName,
    id: String,
    registered: Zxid,
    health: Option<(Health, String)>,
    load: Option<u32>,
    identities: Arc<[Identity]>,
    base: Option<Arc<Entry>>,
    since: Instant,
}

/// Returns whether the instance may have reported between two versions of its record. Only a change of other fields,
/// such as an operator's new weight, shows that it has not.
fn may_have_reported(before: &Entry, after: &Entry) -> bool {
    let (old, new) = (&before.instance, &after.instance);
    let is_report_equal = (old.health, &old.reason, old.load) == (new.health, &new.reason, new.load);
    before.changed != after.changed && (!is_report_equal || old == new)
}

/// The record with what was reported, if that says anything new.
fn changed(instance: &Instance, health: &Option<(Health, String)>, load: Option<u32>) -> Option<Instance> {
    let mut new = instance.clone();
    if let Some((health, reason)) = health {
        (new.health, new.reason) = (*health, reason.clone());
    }
    new.load = load.or(new.load);
    (new != *instance).then_some(new)
}
