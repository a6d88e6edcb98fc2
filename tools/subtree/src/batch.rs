//! Sends planned writes to the target in transactions.

use futures_util::future::BoxFuture;
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::bulk::{BulkOperation, BulkWrite, next_version};
use quorate_core::operations::command::Operation;

use crate::write::{Edit, Write};
use crate::{Failure, Quota};

/// How a target is written.
#[derive(Clone, Debug)]
pub enum Mode {
    /// With an admin's bulk writes, which keep counters and ignore ACLs. A new node without counters gets this
    /// zxid and time.
    Bulk { zxid: Zxid, time: Timestamp },
    /// With the transactions of a client that has these identities.
    Client { identities: Vec<Identity> },
    /// With ZooKeeper's protocol, whose rights cannot be checked beforehand.
    ZooKeeper,
}

/// How much one transaction may hold. A write that is larger on its own is still sent.
#[derive(Clone, Copy, Debug)]
pub enum BatchLimits {
    /// A write that conflicts with another client's is left out, and the others are sent again.
    UpTo { operations: usize, bytes: usize },
    /// There is only one transaction, and a conflict fails it. Only a change to an ACL splits it.
    Atomic,
}

impl BatchLimits {
    pub(crate) fn admit(self, (count, size): (usize, usize)) -> bool {
        match self {
            BatchLimits::UpTo { operations, bytes } => count <= operations && size <= bytes,
            BatchLimits::Atomic => true,
        }
    }
}

/// The target's response to an operation.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The operation took effect, apart from this many parts that conflicted with the tree.
    Applied { skipped: u64 },
    /// The operation had no effect.
    Rejected(Error),
}

/// The connection through which a copy changes its target.
pub trait Writer<E: Failure>: Send + Sync {
    fn mode(&self) -> &Mode;

    fn limits(&self) -> BatchLimits;

    /// Checks that the target would accept a bulk operation. The error must name the node.
    fn validate(&self, _operation: &BulkOperation) -> Result<(), Error> {
        Ok(())
    }

    /// Returns the limits that apply within `top`, if a copy can take more than one transaction.
    fn quotas<'a>(&'a self, _top: &'a str) -> BoxFuture<'a, Result<Vec<Quota>, E>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Applies an operation at most once: `Bulk` in [that mode](Mode::Bulk), and otherwise `Multi` or `SetAcl`.
    fn submit(&self, operation: Operation) -> BoxFuture<'_, Result<Outcome, E>>;
}

/// Returns whether an error means that another client has changed the target since it was read.
pub(crate) fn is_conflict(kind: ErrorKind) -> bool {
    use ErrorKind::{BadVersion, GuardFailed, NoChildrenForEphemerals, NoNode, NodeExists, NotEmpty};
    matches!(kind, NoNode | NodeExists | BadVersion | NotEmpty | NoChildrenForEphemerals | GuardFailed)
}

/// Joins the operations of `writes`. Also returns, for each operation, the index of its write.
pub(crate) fn flatten<T>(writes: &[Write], operations: fn(&Write) -> Vec<T>) -> (Vec<T>, Vec<usize>) {
    let numbered = writes.iter().enumerate();
    numbered.flat_map(|(index, write)| operations(write).into_iter().map(move |part| (part, index))).unzip()
}

/// The writes that wait for the next transaction.
pub(crate) struct Batch<'a, E> {
    writer: &'a dyn Writer<E>,
    writes: Vec<Write>,
    size: (usize, usize),
    /// The number of writes that the target has acknowledged.
    pub done: u64,
    /// The number of writes that were left out, because the target had changed.
    pub conflicts: u64,
}

impl<'a, E: Failure> Batch<'a, E> {
    pub fn new(writer: &'a dyn Writer<E>) -> Self {
        Batch { writer, writes: Vec::new(), size: (0, 0), done: 0, conflicts: 0 }
    }

    /// Queues a write. Sends the earlier ones first if they fill a transaction.
    pub async fn push(&mut self, write: Write) -> Result<(), E> {
        if let Edit::Update { node, live } = &write.edit
            && node.acl != live.acl
            && !matches!(self.writer.mode(), Mode::Bulk { .. })
        {
            let (acl, version) = (node.acl.clone(), live.aversion);
            return self.replace_acl(write, acl, version).await;
        }
        let (count, bytes) = write.size();
        if !self.writer.limits().admit((self.size.0 + count, self.size.1 + bytes)) {
            self.flush().await?;
        }
        self.size = (self.size.0 + count, self.size.1 + bytes);
        self.writes.push(write);
        Ok(())
    }

    /// Sets a node's interim ACL, its data and its ACL, each only if the step before it has succeeded.
    async fn replace_acl(&mut self, write: Write, acl: Vec<AclEntry>, mut version: i32) -> Result<(), E> {
        self.flush().await?;
        let (path, conflicts, interim) =
            (write.node().path.clone(), self.conflicts, write.interim_acl.clone());
        if let Some(interim) = interim.clone() {
            self.set_acl(&path, interim, version).await?;
            version = next_version(version);
        }
        if self.conflicts == conflicts {
            self.writes.push(write);
            self.flush().await?;
        }
        if self.conflicts == conflicts && interim.as_ref() != Some(&acl) {
            self.set_acl(&path, acl, version).await?;
        }
        Ok(())
    }

    async fn set_acl(&mut self, path: &str, acl: Vec<AclEntry>, version: i32) -> Result<(), E> {
        match self.writer.submit(Operation::SetAcl { path: path.into(), acl, version }).await? {
            Outcome::Applied { skipped } => self.conflicts += skipped,
            Outcome::Rejected(error) => self.tolerate(error)?,
        }
        Ok(())
    }

    /// Counts a conflict, and passes on any other error.
    fn tolerate(&mut self, error: Error) -> Result<(), Error> {
        if !is_conflict(error.kind) || matches!(self.writer.limits(), BatchLimits::Atomic) {
            return Err(Error { operation: None, ..error });
        }
        self.conflicts += 1;
        Ok(())
    }

    /// Sends the queued writes, and waits until they are applied.
    pub async fn flush(&mut self) -> Result<(), E> {
        loop {
            let (operation, owners) = if matches!(self.writer.mode(), Mode::Bulk { .. }) {
                let (operations, owners) = flatten(&self.writes, Write::bulk_operations);
                (Operation::Bulk(BulkWrite { zxid_floor: Zxid(0), operations }), owners)
            } else {
                let (operations, owners) = flatten(&self.writes, Write::operations);
                (Operation::Multi(operations), owners)
            };
            if owners.is_empty() {
                break;
            }
            match self.writer.submit(operation).await? {
                Outcome::Applied { skipped } => {
                    self.conflicts += skipped;
                    break;
                }
                Outcome::Rejected(error) => {
                    let Some(owner) = error.operation.and_then(|index| owners.get(index as usize)) else {
                        return Err(error.into());
                    };
                    self.tolerate(error)?;
                    self.writes.remove(*owner);
                }
            }
        }
        self.done += self.writes.len() as u64;
        (self.writes, self.size) = (Vec::new(), (0, 0));
        Ok(())
    }
}
