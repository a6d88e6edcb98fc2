//! A read-only tree restored from a backup.

use quorate::ErrorKind;
use quorate_backup::{Error, Result};
use quorate_core::access::acl::Identity;
use quorate_core::operations::reply::{Child, ReadResult};
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::{Caller, State};

use super::tree_handle::Node;

/// The number of children listed per read. Children are listed in pages because the size of a read result is
/// limited.
const PAGE_SIZE: u32 = 10_000;

/// A restored state, used as the source of a copy.
#[derive(Debug)]
pub(super) struct BackupTree(pub State);

impl BackupTree {
    /// Reads a node's data, ACL and children. Returns `None` if the node does not exist.
    pub fn read(&self, path: &str) -> Result<Option<Node>> {
        let data = self.query(path, ReadRequest::Get { path: path.to_owned(), watch: None })?;
        let acl = self.query(path, ReadRequest::GetAcl { path: path.to_owned() })?;
        let (Some(ReadResult::Data { data, stat }), Some(ReadResult::Acl { acl, .. })) = (data, acl) else {
            return Ok(None);
        };
        let mut children: Vec<String> = Vec::new();
        loop {
            let list = ReadRequest::List {
                path: path.to_owned(),
                after: children.last().cloned(),
                limit: PAGE_SIZE,
                with_stat: false,
                with_data: false,
                watch: None,
            };
            let Some(ReadResult::Children { children: some, .. }) = self.query(path, list)? else { break };
            let is_all = some.len() < PAGE_SIZE as usize;
            children.extend(some.into_iter().map(|Child { name, .. }| name));
            if is_all {
                break;
            }
        }
        let is_ephemeral = stat.ephemeral_owner.0 != 0;
        Ok(Some(Node { data: data.unwrap_or_default(), acl, children, is_ephemeral }))
    }

    fn query(&self, path: &str, request: ReadRequest) -> Result<Option<ReadResult>> {
        match self.0.read(&request, &Caller { identities: &[Identity::superuser()], session: None }) {
            Ok(result) => Ok(Some(result)),
            Err(error) if error.kind == ErrorKind::NoNode => Ok(None),
            Err(error) => Err(Error::from_cluster(&error, path)),
        }
    }
}

/// Returns the error for an attempt to write to a backup.
pub(super) fn read_only_error<T>() -> Result<T> {
    Err(Error::usage("cannot write to a backup: backups are read-only"))
}
