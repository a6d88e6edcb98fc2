//! Decides whether a caller may read a whole service, at a cost that does not grow with the service.
//!
//! Nearly all instances of a service have the same ACL and the same rules. One of each kind is found once for each
//! version, and each subscriber is checked only against those. The next version examines only those and its changes.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_core::access::Access;
use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::registry::Service;
use quorate_core::state::State;

use super::Directory;

/// With more kinds of instance than this, callers check each instance.
const SAMPLES_MAX: usize = 16;

/// What decides who may read all instances of one service.
#[derive(Debug, Default)]
pub struct Readers {
    samples: Mutex<Option<Samples>>,
}

#[derive(Debug)]
struct Samples {
    /// The version whose instances `paths` represent.
    version: Weak<Service>,
    /// A copy of that version, which keeps none of its rings in memory.
    service: Service,
    access: Arc<Access>,
    acl_changes: u64,
    paths: Option<Vec<String>>,
}

impl Directory {
    /// Like [`Readers::include`], with the readers that a service's subscribers share.
    pub fn may_read_all(&self, service: &Arc<Service>, identities: &[Identity]) -> bool {
        let readers = self
            .shared
            .inner
            .lock()
            .subscriptions
            .get_mut(service.name())
            .map(|subscription| subscription.readers.clone());
        readers.is_some_and(|readers| readers.include(self, service, identities))
    }
}

impl Readers {
    /// Returns `true` only if the caller may read all instances, and `service` is the current version. Otherwise, use
    /// [`Directory::visible`].
    pub fn include(&self, directory: &Directory, service: &Arc<Service>, identities: &[Identity]) -> bool {
        let name = service.name();
        let mut known = self.samples.lock();
        let (fresh, is_included) = directory.coordinator.view().with_state(|state| {
            known.take_if(|known| {
                !Arc::ptr_eq(&known.access, state.access()) || known.acl_changes != state.acl_changes()
            });
            let is_known = known.as_ref().is_some_and(|known| known.version.as_ptr() == Arc::as_ptr(service));
            let fresh = (!is_known).then(|| Samples::take(service, state, known.as_ref()));
            let paths = fresh.as_ref().or(known.as_ref()).and_then(|samples| samples.paths.as_ref());
            let may_read =
                |path: &String| state.permits_path(path, Permissions::READ, identities) == Some(true);
            let is_included = paths.is_some_and(|paths| !paths.is_empty() && paths.iter().all(may_read));
            (fresh, is_included)
        });
        // A sample that has been replaced under its name no longer represents the other instances.
        if !Arc::ptr_eq(&directory.service(name), service) {
            return false;
        }
        *known = fresh.or(known.take());
        drop(known);
        if is_included {
            directory.coordinator.authorizer().audit_registry_read(|| name.path(), identities);
        }
        is_included
    }
}

impl Samples {
    /// Finds the samples of `service`, given those of an `earlier` version under the same ACLs and rules.
    fn take(service: &Arc<Service>, state: &State, earlier: Option<&Samples>) -> Samples {
        let name = service.name();
        let paths = match earlier.and_then(|earlier| earlier.candidates(service)) {
            Some(candidates) => state.access_samples(candidates.into_iter(), SAMPLES_MAX),
            None => state.access_samples(service.entries().iter().map(|entry| entry.path(name)), SAMPLES_MAX),
        };
        Samples {
            version: Arc::downgrade(service),
            service: service.without_rings(),
            access: state.access().clone(),
            acl_changes: state.acl_changes(),
            paths,
        }
    }

    /// Returns paths that include every kind of instance in `service`, or `None` if all must be examined.
    fn candidates(&self, service: &Service) -> Option<Vec<String>> {
        let name = service.name();
        let paths = self.paths.as_ref()?;
        let delta = service.since(&self.service);
        let touched = delta.put.iter().map(|entry| &entry.instance.id).chain(&delta.removed);
        for earlier in touched.filter_map(|id| self.service.entry(id)) {
            let now = service.entry(&earlier.instance.id);
            let is_same_node =
                !earlier.is_imported() && now.is_some_and(|now| now.registered == earlier.registered);
            // The instances that this sample stood for are not known.
            if !is_same_node && paths.contains(&earlier.path(name)) {
                return None;
            }
        }
        // Changed instances come first and so become the samples, because a deploy removes the oldest.
        Some(delta.put.iter().map(|entry| entry.path(name)).chain(paths.iter().cloned()).collect())
    }
}
