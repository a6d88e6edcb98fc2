//! Remembers what a client has registered, so that it does not mistake its replacement for itself.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};

use quorate_core::id::{SessionId, Zxid};

use super::{Entry, Instance, ServiceName};

/// Beyond this many instances, the oldest registration is forgotten.
const INSTANCES_MAX: usize = 4096;

/// The zxid and generation of the latest registration of each instance, in any of a client's sessions.
#[derive(Debug, Default)]
pub(crate) struct OwnInstances(RwLock<BTreeMap<String, (Zxid, u64)>>);

impl OwnInstances {
    pub(super) fn record(&self, service: &ServiceName, instance: &Instance, registered: Zxid) {
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        known.insert(service.instance_path(&instance.id), (registered, instance.generation));
        if known.len() > INSTANCES_MAX {
            let oldest = known.values().min().copied();
            known.retain(|_, registration| Some(*registration) != oldest);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.read().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Returns whether `entry` is another process's registration of an id that this client has registered. A
    /// persistent instance belongs to no session, so only its generation identifies the process.
    pub(super) fn is_replaced_by(&self, service: &ServiceName, entry: &Entry) -> bool {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&entry.path(service)).is_some_and(|(registered, generation)| {
            *registered != entry.registered
                && (entry.owner != SessionId(0) || *generation != entry.instance.generation)
        })
    }
}
