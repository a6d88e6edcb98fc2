//! The services that wait to be read or reconciled, and those that are running.
//!
//! A service waits at most once, which bounds the queue, and never runs twice at the same time. Each [`Priority`] has
//! its own order and its own limit on running services, so a backlog of one delays no other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::registry::ServiceName;

/// The number of services of one priority that run at once.
const CONCURRENCY: usize = 32;
/// More changed instances than this are quicker to read by listing their service.
const INSTANCES_MAX: usize = 100;

/// The part of a service that may differ between the source and the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extent {
    All,
    /// The instances with these ids.
    Only(BTreeSet<String>),
}

impl Extent {
    pub fn includes(&self, id: &str) -> bool {
        match self {
            Extent::All => true,
            Extent::Only(ids) => ids.contains(id),
        }
    }

    fn widen(&mut self, other: Extent) {
        match (&mut *self, other) {
            (Extent::Only(ids), Extent::Only(more)) if ids.len() + more.len() <= INSTANCES_MAX => {
                ids.extend(more)
            }
            _ => *self = Extent::All,
        }
    }
}

/// Why a service is queued, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// An instance may have to leave the traffic. Calls fail until it has.
    Removal,
    Change,
    /// Nothing is known to have changed.
    Scan,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    classes: BTreeMap<Priority, Class>,
    waiting: BTreeMap<ServiceName, (Priority, Extent)>,
    running: BTreeMap<ServiceName, Priority>,
}

/// The services of one priority.
#[derive(Debug, Default)]
struct Class {
    /// Those that are waiting and not running.
    order: VecDeque<ServiceName>,
    running: usize,
}

impl Queue {
    /// Queues services. One that is already waiting keeps the more urgent priority.
    pub fn add(&mut self, names: impl IntoIterator<Item = ServiceName>, extent: &Extent, priority: Priority) {
        for name in names {
            let earlier = self.waiting.get(&name).map(|(earlier, _)| *earlier);
            if !self.running.contains_key(&name) && earlier.is_none_or(|earlier| priority < earlier) {
                if let Some(earlier) = earlier {
                    self.class(earlier).order.retain(|other| *other != name);
                }
                self.class(priority).order.push_back(name.clone());
            }
            let waiting = self.waiting.entry(name).or_insert((priority, Extent::Only(BTreeSet::new())));
            waiting.0 = waiting.0.min(priority);
            waiting.1.widen(extent.clone());
        }
    }

    /// Returns the next service that may run now, for which the caller must call [`Queue::finish`].
    pub fn start(&mut self) -> Option<(ServiceName, Extent)> {
        let mut open = self.classes.values_mut().filter(|class| class.running < CONCURRENCY);
        let name = open.find_map(|class| class.order.pop_front())?;
        let (priority, extent) = self.waiting.remove(&name)?;
        self.class(priority).running += 1;
        self.running.insert(name.clone(), priority);
        Some((name, extent))
    }

    pub fn finish(&mut self, name: &ServiceName) {
        let Some(priority) = self.running.remove(name) else { return };
        self.class(priority).running -= 1;
        if let Some(&(next, _)) = self.waiting.get(name) {
            self.class(next).order.push_back(name.clone());
        }
    }

    fn class(&mut self, priority: Priority) -> &mut Class {
        self.classes.entry(priority).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: usize) -> ServiceName {
        ServiceName::new("shop", &format!("s{number}")).expect("a valid name")
    }

    fn start_all(queue: &mut Queue) -> Vec<ServiceName> {
        std::iter::from_fn(|| queue.start()).map(|(name, _)| name).collect()
    }

    #[test]
    fn a_removal_passes_a_backlog_but_not_its_own_running_service() {
        let mut queue = Queue::default();
        queue.add((0..100).map(name), &Extent::All, Priority::Change);
        assert_eq!(start_all(&mut queue).len(), CONCURRENCY);

        queue.add([0, 99].map(name), &Extent::All, Priority::Removal);
        queue.add([0, 99].map(name), &Extent::All, Priority::Scan);
        assert_eq!(start_all(&mut queue), [name(99)]);
        queue.finish(&name(0));
        assert_eq!(start_all(&mut queue), [name(0), name(CONCURRENCY)]);
    }
}
