//! Commits the [plans](plan) of the registry's changes.
//!
//! A member has applied a failed write when it learns of the failure. So the next plan sees whatever caused the
//! conflict, without a read barrier.

use quorate_coordination::Coordinator;
use quorate_coordination::connection::Connection;
use quorate_core::access::acl::Identity;
use quorate_core::cluster::version::ClusterVersion;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Operation, RequestId};
use quorate_core::operations::reply::{WriteReply, WriteResult};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::plan::{self, ATTEMPTS_MAX, Plan};
use quorate_core::registry::{ParsedEntry, ServiceName};
use quorate_state::sessions::inbox::Incoming;
use quorate_state::sessions::outbox::Outgoing;

use crate::Directory;

/// A plan, or `None` if there is nothing to change.
type Planned = Result<Option<Plan>, Error>;

/// A successful write.
#[derive(Debug)]
pub(crate) struct Written {
    pub zxid: Zxid,
    result: WriteResult,
}

impl Written {
    /// Returns the path of the node that the write's last operation has created.
    pub fn created_path(self) -> Result<String, Error> {
        let last = match self.result {
            WriteResult::Multi(mut results) => results.pop(),
            result => Some(result),
        };
        match last {
            Some(WriteResult::Created { path, .. }) => Ok(path),
            other => {
                Err(Error::new(ErrorKind::Internal, format!("unexpected result of a create: {other:?}")))
            }
        }
    }
}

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

    pub(crate) fn cluster_version(&self) -> ClusterVersion {
        self.coordinator.view().cluster_version()
    }

    /// Commits the result of `plan`, in the session of `lease` if there is one, and plans again after a conflict with
    /// another client. Returns the zxid, or 0 if there was nothing to change.
    pub(crate) async fn commit(
        &self,
        identities: &[Identity],
        lease: Option<&mut Connection>,
        plan: impl FnMut() -> Planned,
    ) -> Result<Zxid, Error> {
        self.commit_once(identities, lease, None, plan).await
    }

    /// Like [`Writer::commit`]. Without a lease, a retry with the same `request` gets the first call's outcome.
    pub(crate) async fn commit_once(
        &self,
        identities: &[Identity],
        lease: Option<&mut Connection>,
        request: Option<&RequestId>,
        plan: impl FnMut() -> Planned,
    ) -> Result<Zxid, Error> {
        Ok(self.commit_with_result(identities, lease, request, plan).await?.zxid)
    }

    /// Like [`Writer::commit_once`], for a caller that needs the write's result.
    pub(crate) async fn commit_with_result(
        &self,
        identities: &[Identity],
        mut lease: Option<&mut Connection>,
        request: Option<&RequestId>,
        mut plan: impl FnMut() -> Planned,
    ) -> Result<Written, Error> {
        let mut last = Error::from(ErrorKind::Overloaded);
        for attempt in 0..ATTEMPTS_MAX {
            // A conflict is remembered too, so each attempt needs its own id. A retry replays them in order.
            let request = request.cloned().map(|mut request| {
                request.nonce.iter_mut().for_each(|byte| *byte ^= attempt as u8);
                request
            });
            let Some(current) = plan()? else {
                return Ok(Written { zxid: Zxid(0), result: WriteResult::Done });
            };
            let mut outcome =
                self.write(identities, lease.as_deref_mut(), current.operation(), request).await;
            if let Some(fallback) =
                outcome.as_ref().err().and_then(|error| current.fallback_after(error.kind))
            {
                outcome = self.write(identities, lease.as_deref_mut(), fallback, None).await;
            }
            let Err(error) = outcome else { return outcome };
            // Creating a node can be denied although it exists, so a denial is final only if the plan is still right.
            let is_outdated = match error.kind {
                ErrorKind::NoAuth => matches!(plan(), Ok(Some(next)) if next != current),
                kind => current.is_conflict(kind),
            };
            if !is_outdated {
                return Err(error);
            }
            self.coordinator
                .writes()
                .create_missing_nodes(current.parents_after(error.kind), identities)
                .await?;
            last = error;
        }
        Err(last)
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
        self.commit_once(identities, None, request, plan).await
    }

    /// Commits one operation, without a retry.
    pub(crate) async fn write(
        &self,
        identities: &[Identity],
        lease: Option<&mut Connection>,
        operation: &Operation,
        request: Option<RequestId>,
    ) -> Result<Written, Error> {
        let reply = match lease {
            Some(lease) => self.write_in_lease(lease, operation.clone()).await?,
            None => self.coordinator.writes().write(identities.to_vec(), operation.clone(), request).await?,
        };
        // The caller did not send a multi, so the index of the failed operation would mean nothing to it.
        reply
            .result
            .map(|result| Written { zxid: reply.zxid, result })
            .map_err(|error| Error { operation: None, ..error })
    }

    /// Executes one write in a lease's session and waits for its reply.
    async fn write_in_lease(
        &self,
        lease: &mut Connection,
        operation: Operation,
    ) -> Result<WriteReply, Error> {
        self.coordinator.limits().check(&operation)?;
        let acknowledged = lease.attachment.last_applied;
        let number = acknowledged.next();
        lease.attachment.last_applied = number;
        let write = Incoming::Write { number, acknowledged, operation };
        if lease.inbox.send(write).await.is_err() {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "the lease's session was disconnected from this member; retry",
            ));
        }
        loop {
            for outgoing in lease.outbox.take(16).await? {
                if let Outgoing::Write { number: reply_number, reply } = outgoing
                    && reply_number == number
                {
                    return Ok(reply);
                }
            }
        }
    }
}
