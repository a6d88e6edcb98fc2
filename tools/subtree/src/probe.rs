//! Asks a cluster whether it would accept a client's writes, without changing anything.
//!
//! Most clients can read neither the roles nor the limits. So the writes are sent in transactions that end with a
//! failing precondition, and never commit.

use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::{Guard, MultiOperation, Operation};
use quorate_core::tree::path::is_within;

use crate::batch::{flatten, is_conflict};
use crate::write::{Edit, Write};
use crate::{Failure, List, Outcome, Writer};

pub(crate) struct Probe<'a, E> {
    writer: &'a dyn Writer<E>,
    /// Whether the copy may delete nodes, which makes room in quotas that a trial does not see.
    may_delete: bool,
    writes: Vec<Write>,
    size: (usize, usize),
    /// The creations of the last write's node and of its ancestors, without data. A transaction starts with those
    /// that its first write needs.
    ancestors: Vec<Write>,
    /// The first rejection of each transaction.
    pub problems: List<Error>,
}

impl<'a, E: Failure> Probe<'a, E> {
    pub fn new(writer: &'a dyn Writer<E>, may_delete: bool) -> Self {
        let (writes, ancestors) = (Vec::new(), Vec::new());
        Probe { writer, may_delete, writes, size: (0, 0), ancestors, problems: List::default() }
    }

    pub async fn push(&mut self, write: Write) -> Result<(), E> {
        if !write.is_independent {
            return Ok(());
        }
        while self.ancestors.pop_if(|last| !is_within(&write.node().path, &last.node().path)).is_some() {}
        let (count, bytes) = write.size();
        if !self.writer.limits().admit((self.size.0 + count, self.size.1 + bytes)) {
            self.flush().await?;
            self.writes.clone_from(&self.ancestors);
        }
        if let Edit::Create(node) = &write.edit {
            let mut node = node.clone();
            node.data = None;
            self.ancestors.push(Write::new(Edit::Create(node)));
        }
        self.size = (self.size.0 + count, self.size.1 + bytes);
        self.writes.push(write);
        Ok(())
    }

    pub async fn flush(&mut self) -> Result<(), E> {
        let writes = std::mem::take(&mut self.writes);
        self.size = (0, 0);
        let (mut operations, owners) = flatten(&writes, Write::operations);
        let Some(first) = owners.first() else { return Ok(()) };
        // The root always exists.
        operations.push(MultiOperation::Guard(Guard::Absent { path: "/".into() }));
        let Outcome::Rejected(error) = self.writer.submit(Operation::Multi(operations)).await? else {
            return Ok(());
        };
        let owner = error.operation.map_or(Some(first), |index| owners.get(index as usize));
        let Some(path) = owner.map(|owner| &writes[*owner].node().path) else { return Ok(()) };
        let reason = match error.kind {
            kind if is_conflict(kind) => return Ok(()),
            ErrorKind::QuotaExceeded if self.may_delete => return Ok(()),
            ErrorKind::NoAuth if error.operation.is_some() => {
                "your roles and the ACLs do not permit this write"
            }
            ErrorKind::QuotaExceeded
            | ErrorKind::TooLarge
            | ErrorKind::BadArguments
            | ErrorKind::InvalidAcl => &error.detail,
            _ => return Err(Error { operation: None, ..error }.into()),
        };
        self.problems.push(Error::new(error.kind, format!("{path}: {reason}")));
        Ok(())
    }
}
