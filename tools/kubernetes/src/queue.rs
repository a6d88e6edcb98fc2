//! The services that wait to be reconciled, in the order of their changes.
//!
//! A service waits at most once, which bounds the queue. It is never reconciled twice at the same time.

use std::collections::{BTreeSet, VecDeque};

use quorate_core::registry::ServiceName;

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The services that are waiting and not running.
    order: VecDeque<ServiceName>,
    waiting: BTreeSet<ServiceName>,
    running: BTreeSet<ServiceName>,
}

impl Queue {
    pub fn add(&mut self, names: impl IntoIterator<Item = ServiceName>) {
        for name in names {
            if self.waiting.insert(name.clone()) && !self.running.contains(&name) {
                self.order.push_back(name);
            }
        }
    }

    /// Returns the next service, for which the caller must call [`Queue::finish`].
    pub fn start(&mut self) -> Option<ServiceName> {
        let name = self.order.pop_front()?;
        self.waiting.remove(&name);
        self.running.insert(name.clone());
        Some(name)
    }

    pub fn finish(&mut self, name: &ServiceName) {
        self.running.remove(name);
        if self.waiting.contains(name) {
            self.order.push_back(name.clone());
        }
    }
}
