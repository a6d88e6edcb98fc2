//! Commits the [plans](plan) of the registry's changes.

use quorate_coordination::Coordinator;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::command::RequestId;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::{ParsedEntry, ServiceName, plan};
use quorate_locks::{Committer, Planned};

use crate::Directory;

/// Writes to the registry through `coordinator`, given what `directory` shows. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Writer {
    pub(crate) coordinator: Coordinator,
    pub(crate) directory: Directory,
}

impl Writer {
    pub(crate) fn new(coordinator: Coordinator, directory: Directory) -> Writer {
        Writer { coordinator, directory }
    }

    /// Returns a writer whose writes go through `coordinator`, which ties them to a leader's term or to a connection.
    pub(crate) fn fenced(&self, coordinator: Coordinator) -> Writer {
        Writer::new(coordinator, self.directory.clone())
    }

    pub(crate) fn committer(&self) -> Committer<'_> {
        Committer(&self.coordinator)
    }

    /// Commits the plan that `change` makes for the latest record of a local instance.
    pub(crate) async fn change_entry(
        &self,
        service: &ServiceName,
        id: &str,
        identities: &[Identity],
        change: impl FnMut(&ParsedEntry) -> Planned,
    ) -> Result<Zxid, Error> {
        self.directory.wait_fresh(Consistency::Linearizable).await?;
        self.change_current_entry(service, id, identities, None, change).await
    }

    /// Like [`Writer::change_entry`], for a caller that has just passed a read barrier. A retry with the same
    /// `request` changes nothing.
    pub(crate) async fn change_current_entry(
        &self,
        service: &ServiceName,
        id: &str,
        identities: &[Identity],
        request: Option<&RequestId>,
        mut change: impl FnMut(&ParsedEntry) -> Planned,
    ) -> Result<Zxid, Error> {
        let plan = || {
            let current = self.directory.service(service);
            let entry = current.parsed(id).ok_or_else(|| plan::no_instance(service, id))?;
            if entry.is_imported() {
                let detail = format!(
                    "instance {id} of {service} belongs to the linked cluster {} and is read-only here; change it there",
                    entry.instance.cluster
                );
                return Err(self.directory.disclose(Error::bad_arguments(detail), service, identities));
            }
            change(entry)
        };
        self.committer().commit_once(identities, None, request, plan).await
    }
}
