//! The services that wait to be reconciled, in the order of their changes.
//!
//! A service waits at most once, which bounds the queue. It is never reconciled twice at the same time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::registry::ServiceName;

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

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The services that are waiting and not running.
    order: VecDeque<ServiceName>,
    waiting: BTreeMap<ServiceName, Extent>,
    running: BTreeSet<ServiceName>,
}

impl Queue {
    pub fn add(&mut self, names: impl IntoIterator<Item = ServiceName>, extent: &Extent) {
        for name in names {
            if !self.waiting.contains_key(&name) && !self.running.contains(&name) {
                self.order.push_back(name.clone());
            }
            self.waiting.entry(name).or_insert(Extent::Only(BTreeSet::new())).widen(extent.clone());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the next service, for which the caller must call [`Queue::finish`].
    pub fn start(&mut self) -> Option<(ServiceName, Extent)> {
        let name = self.order.pop_front()?;
        let extent = self.waiting.remove(&name)?;
        self.running.insert(name.clone());
        Some((name, extent))
    }

    pub fn finish(&mut self, name: &ServiceName) {
        self.running.remove(name);
        if self.waiting.contains_key(name) {
            self.order.push_back(name.clone());
        }
    }
}
