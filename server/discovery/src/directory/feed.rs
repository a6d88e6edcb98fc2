//! Lists the changed services for a periodic task, so that its work does not grow with the others.

use std::sync::Arc;

use quorate_core::registry::Service;

use super::Directory;
use super::subscribers::Subscriber;

/// One task's position in the registry's changes.
#[derive(Default)]
pub(crate) struct ChangeFeed(Option<Subscriber>);

/// The current versions of services, sorted by name.
pub(crate) enum Changed {
    /// Every service that exists. It is not known which have changed.
    All(Vec<Arc<Service>>),
    /// Those that have changed. A deleted service is empty.
    Only(Vec<Arc<Service>>),
}

impl ChangeFeed {
    /// Returns what has changed since the last call.
    pub(crate) fn poll(&mut self, directory: &Directory) -> Changed {
        // A cluster that does not use the registry must not start to watch it.
        if !directory.refresh_if_watching() {
            return Changed::Only(Vec::new());
        }
        if let Some(changed) = self.0.as_ref().map(Subscriber::take).filter(|changed| !changed.is_all) {
            return Changed::Only(changed.services.iter().map(|name| directory.service(name)).collect());
        }
        self.0.get_or_insert_with(|| directory.follow_all());
        Changed::All(directory.services())
    }
}
