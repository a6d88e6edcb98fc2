//! Helpers to read and write the znodes that the server itself maintains, such as those of the service
//! registry, of links to other clusters, and of status reports.

use bytes::Bytes;
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::{Create, Operation};
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_core::tree::znode::CreateMode;

use crate::{System, Writes};

impl System<'_> {
    /// Reads the local state as the superuser, without waiting for freshness.
    pub fn read_as_superuser(self, request: &ReadRequest) -> Result<ReadResult, Error> {
        self.0.view().read_as_superuser(request)
    }

    /// Writes `data` to the znode at `path`, which holds the latest status that a client has reported. Skips
    /// the write if another write has set the znode since this call began.
    ///
    /// This keeps an old status from overwriting a newer one: a partitioned member forwards its queued writes
    /// when it reconnects, and by then the client may have reported again through another member.
    ///
    /// # Errors
    /// Returns `NoNode` if the znode does not exist. The other errors are those of [`Writes::write`](crate::Writes::write).
    pub async fn set_status_node(
        self,
        path: &str,
        data: Option<Bytes>,
        identities: &[Identity],
    ) -> Result<(), Error> {
        let received = self.0.replica().time();
        let exists = ReadRequest::Exists { path: path.to_owned(), watch: None };
        let mut is_retry = false;
        loop {
            let ReadResult::Exists(stat) = self.read_as_superuser(&exists)? else {
                return Err(Error::new(ErrorKind::NoNode, path));
            };
            if is_retry && stat.mtime > received {
                return Ok(());
            }
            let set = Operation::SetData { path: path.to_owned(), data: data.clone(), version: stat.version };
            match self.0.writes().write(identities.to_vec(), set, None).await?.result {
                // The conflicting write has been applied locally by now, so the retry sees it.
                Err(error) if error.kind == ErrorKind::BadVersion => is_retry = true,
                result => return result.map(drop),
            }
        }
    }
}

impl Writes {
    /// Executes `operation` as the superuser. A rejection by the state machine is an error too.
    pub async fn write_as_superuser(&self, operation: Operation) -> Result<(), Error> {
        self.write(vec![Identity::superuser()], operation, None).await?.result.map(drop)
    }

    /// Creates a chain of nodes, each a child of the previous one. Existing nodes are left unchanged.
    pub async fn create_missing_nodes(
        &self,
        nodes: impl IntoIterator<Item = (String, CreateMode)>,
        identities: &[Identity],
    ) -> Result<(), Error> {
        let mut nodes = nodes.into_iter().peekable();
        // A claimant gets here after a write of its own, so this member has caught up already.
        if nodes.peek().is_some() && self.claimant.is_none() {
            self.reads.wait_fresh(Consistency::Linearizable).await?;
        }
        let mut forbidden = None;
        for (path, mode) in nodes {
            // A create that fails would still count against the caller's limit on writes.
            if self.local.with_state(|state| state.peek(&path).is_some()) {
                forbidden = None;
                continue;
            }
            let create = Create { path: path.clone(), data: None, acl: AclEntry::open(), mode };
            match self.write(identities.to_vec(), Operation::Create(create), None).await?.result {
                Ok(_) => forbidden = None,
                Err(error) => match error.kind {
                    ErrorKind::NodeExists => forbidden = None,
                    // If the parent is not writable, `NoAuth` is returned even for a node that already
                    // exists. Continue, and report the error only if the node turns out to be missing.
                    ErrorKind::NoAuth => forbidden = Some((path, error)),
                    ErrorKind::NoNode => return Err(forbidden.map_or(error, |(_, forbidden)| forbidden)),
                    _ => return Err(error),
                },
            }
        }
        let Some((path, forbidden)) = forbidden else { return Ok(()) };
        let exists = ReadRequest::Exists { path, watch: None };
        match self.reads.read(identities, &exists, Consistency::Linearizable).await?.result {
            Err(error) if error.kind == ErrorKind::NoNode => Err(forbidden),
            _ => Ok(()),
        }
    }
}
