//! Nodes that hold the latest report of a client: a backup's high-water mark, a caller's demand.
//!
//! A member that is cut off forwards its queued writes when it reconnects. By then the client may have sent a newer
//! report through another member, so the write is conditional on the node's version.

use bytes::Bytes;
use quorate_core::acl::Identity;
use quorate_core::command::Operation;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::reply::ReadResult;
use quorate_core::request::ReadRequest;

use crate::Coordinator;

impl Coordinator {
    /// Sets a node's data, unless another write sets it after this call began.
    ///
    /// # Errors
    /// `NoNode` if the node does not exist; those of any write.
    pub(super) async fn set_status_node(
        &self,
        path: &str,
        data: Option<Bytes>,
        identities: &[Identity],
    ) -> Result<(), Error> {
        let received = self.shared.replica.time();
        let exists = ReadRequest::Exists { path: path.to_owned(), watch: None };
        let mut is_retry = false;
        loop {
            let ReadResult::Exists(stat) = self.peek(&exists)? else {
                return Err(Error::new(ErrorKind::NoNode, path));
            };
            if is_retry && stat.mtime > received {
                return Ok(());
            }
            let set = Operation::SetData { path: path.to_owned(), data: data.clone(), version: stat.version };
            match self.write(identities.to_vec(), set, None).await?.result {
                // The conflicting write is applied here by now.
                Err(error) if error.kind == ErrorKind::BadVersion => is_retry = true,
                result => return result.map(drop),
            }
        }
    }
}
