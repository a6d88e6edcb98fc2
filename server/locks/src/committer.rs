//! Commits [plans](Plan), and plans again after a conflict.
//!
//! A member has applied a failed write when it learns of the failure. So the next plan sees whatever caused the
//! conflict, without a read barrier.

use quorate_coordination::Coordinator;
use quorate_coordination::connection::Connection;
use quorate_coordination::inbox::Incoming;
use quorate_coordination::outbox::Outgoing;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Operation, RequestId};
use quorate_core::operations::reply::{WriteReply, WriteResult};
use quorate_core::registry::plan::{ATTEMPTS_MAX, Plan};

/// A plan, or `None` if there is nothing to change.
pub type Planned = Result<Option<Plan>, Error>;

/// A successful write.
#[derive(Debug)]
pub struct Written {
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

/// Writes through a coordinator, which may tie the writes to a leader's term or to a connection.
#[derive(Clone, Copy, Debug)]
pub struct Committer<'a>(pub &'a Coordinator);

impl Committer<'_> {
    /// Commits the result of `plan`, in the session of `lease` if there is one, and plans again after a conflict with
    /// another client. Returns the zxid, or 0 if there was nothing to change.
    pub async fn commit(
        self,
        identities: &[Identity],
        lease: Option<&mut Connection>,
        plan: impl FnMut() -> Planned,
    ) -> Result<Zxid, Error> {
        self.commit_once(identities, lease, None, plan).await
    }

    /// Like [`Committer::commit`]. Without a lease, a retry with the same `request` gets the first call's outcome.
    pub async fn commit_once(
        self,
        identities: &[Identity],
        lease: Option<&mut Connection>,
        request: Option<&RequestId>,
        plan: impl FnMut() -> Planned,
    ) -> Result<Zxid, Error> {
        Ok(self.commit_with_result(identities, lease, request, plan).await?.zxid)
    }

    /// Like [`Committer::commit_once`], for a caller that needs the write's result.
    pub async fn commit_with_result(
        self,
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
            self.0.writes().create_missing_nodes(current.parents_after(error.kind), identities).await?;
            last = error;
        }
        Err(last)
    }

    /// Commits one operation, without a retry.
    pub async fn write(
        self,
        identities: &[Identity],
        lease: Option<&mut Connection>,
        operation: &Operation,
        request: Option<RequestId>,
    ) -> Result<Written, Error> {
        let reply = match lease {
            Some(lease) => self.write_in_lease(lease, operation.clone()).await?,
            None => self.0.writes().write(identities.to_vec(), operation.clone(), request).await?,
        };
        // The caller did not send a multi, so the index of the failed operation would mean nothing to it.
        reply
            .result
            .map(|result| Written { zxid: reply.zxid, result })
            .map_err(|error| Error { operation: None, ..error })
    }

    /// Executes one write in a lease's session and waits for its reply.
    async fn write_in_lease(self, lease: &mut Connection, operation: Operation) -> Result<WriteReply, Error> {
        self.0.limits().check(&operation)?;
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
