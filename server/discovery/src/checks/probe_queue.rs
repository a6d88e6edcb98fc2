//! Shares the leader's limit on concurrent health probes fairly between namespaces and services.
//!
//! A probe of a hung instance keeps its concurrency slot until it times out, so round-robin scheduling alone
//! would let one service fill all slots. The queue therefore limits one service to about a third of the
//! slots, and one namespace to about half. These shares shrink when others use slots too. The exact rule is
//! that a probe may start only if `running in its service + running in its namespace < free slots`.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::registry::ServiceName;
use quorate_runtime::log_throttle::LogThrottle;
use tokio::time::Instant;

use super::scheduler::{DueProbe, milliseconds};

/// The probes that are due, at most one per check, and the number in flight.
#[derive(Debug, Default)]
pub(super) struct ProbeQueue {
    free: usize,
    in_flight_by_namespace: BTreeMap<String, usize>,
    /// The services with probes that are waiting or in flight.
    services: BTreeMap<ServiceName, ServiceQueue>,
    /// The services with waiting probes, in round-robin order.
    turns: VecDeque<ServiceName>,
    log: LogThrottle,
}

/// An instance id and a check id.
type CheckKey = (String, String);

#[derive(Debug, Default)]
struct ServiceQueue {
    in_flight: usize,
    /// The keys of `waiting`, oldest first, each with the time at which it became due.
    order: VecDeque<(CheckKey, Instant)>,
    waiting: BTreeMap<CheckKey, DueProbe>,
}

impl ProbeQueue {
    /// Creates a queue that lets at most `slots` probes run at once.
    pub(super) fn new(slots: usize) -> ProbeQueue {
        ProbeQueue { free: slots, ..ProbeQueue::default() }
    }

    /// Queues a probe. If one of the same check is still waiting, the new one takes its place.
    pub(super) fn push(&mut self, probe: DueProbe, now: Instant) {
        let (name, key) = (probe.key.0.clone(), (probe.key.1.clone(), probe.check.id.clone()));
        let service = self.services.entry(name.clone()).or_default();
        if service.order.is_empty() {
            self.turns.push_back(name);
        }
        if service.waiting.insert(key.clone(), probe).is_none() {
            service.order.push_back((key, now));
        }
    }

    /// Takes the next probe that may start. The caller reports its end with [`ProbeQueue::finish`].
    pub(super) fn start(&mut self, now: Instant) -> Option<DueProbe> {
        for _ in 0..self.turns.len() {
            let name = self.turns.pop_front()?;
            let service = self.services.get_mut(&name)?;
            let of_namespace = self.in_flight_by_namespace.get(name.namespace()).copied().unwrap_or(0);
            if service.in_flight + of_namespace >= self.free {
                self.turns.push_back(name);
                continue;
            }
            let (key, due) = service.order.pop_front()?;
            let probe = service.waiting.remove(&key)?;
            service.in_flight += 1;
            self.free -= 1;
            self.in_flight_by_namespace.insert(name.namespace().to_owned(), of_namespace + 1);
            let delay = now.saturating_duration_since(due);
            if delay > milliseconds(probe.check.interval_ms.max(1000)) && self.log.admit() {
                tracing::warn!(service = %name, ?delay, waiting = service.order.len(), "health checks are late, because too many probes are in flight; shorten their timeouts or raise the limit on open files");
            }
            if !service.order.is_empty() {
                self.turns.push_back(name);
            }
            return Some(probe);
        }
        None
    }

    /// Frees the slot of a probe of the service `name`.
    pub(super) fn finish(&mut self, name: &ServiceName) {
        self.free += 1;
        if let Some(in_flight) = self.in_flight_by_namespace.get_mut(name.namespace()) {
            *in_flight -= 1;
            if *in_flight == 0 {
                self.in_flight_by_namespace.remove(name.namespace());
            }
        }
        if let Some(service) = self.services.get_mut(name) {
            service.in_flight -= 1;
            if service.in_flight == 0 && service.order.is_empty() {
                self.services.remove(name);
            }
        }
    }
}
