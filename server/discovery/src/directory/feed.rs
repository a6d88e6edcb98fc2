//! Tells a periodic task which services have changed, so that its work does not grow with the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::registry::Service;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;

use super::{Directory, RegistryChange};

/// One task's position in the registry's changes.
#[derive(Default)]
pub(crate) struct ChangeFeed(Option<Receiver<RegistryChange>>);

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
        if directory.changes().is_none() {
            return Changed::Only(Vec::new());
        }
        let mut names = BTreeSet::new();
        while let Some(notifications) = &mut self.0 {
            match notifications.try_recv() {
                Ok(RegistryChange::Service(name)) => _ = names.insert(name),
                Err(TryRecvError::Empty) => {
                    return Changed::Only(names.iter().map(|name| directory.service(name)).collect());
                }
                Ok(RegistryChange::All) | Err(_) => break,
            }
        }
        self.0 = Some(directory.subscribe_all());
        Changed::All(directory.services())
    }
}
