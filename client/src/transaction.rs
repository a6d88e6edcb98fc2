//! Transactions: several operations, with optional preconditions, that are applied atomically.

use std::future::IntoFuture;

use bytes::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::codec::released::pack;
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Create, Guard, MultiOperation, Operation};
use quorate_core::operations::reply::WriteResult;
use quorate_core::tree::znode::CreateMode;

use crate::calls::{to_client_path, unexpected, write_result};
use crate::client::Client;
use crate::error::Result;
use crate::pending::Pending;

/// Several operations that are applied atomically. Each operation sees the effects of those before it.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// client.transaction().create("/a", "100").create("/b", "0").await?;
///
/// // The second operation fails, so the first has no effect.
/// assert!(client.transaction().set("/a", "60").set("/missing", "40").await.is_err());
/// assert_eq!(client.get("/a").await?.data, Some("100".into()));
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is sent or awaited"]
pub struct Transaction<'a> {
    pub(crate) client: &'a Client,
    pub(crate) operations: Vec<MultiOperation>,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The transaction's zxid.
    pub zxid: Zxid,
    /// The results of the operations, in order.
    pub results: Vec<crate::WriteResult>,
}

impl Transaction<'_> {
    /// Creates a persistent node with an open ACL.
    pub fn create(self, path: &str, data: impl Into<Bytes>) -> Self {
        self.create_with(path, data, CreateMode::Persistent, AclEntry::open())
    }

    /// Creates a node with the given mode and ACL.
    pub fn create_with(
        self,
        path: &str,
        data: impl Into<Bytes>,
        mode: CreateMode,
        acl: Vec<AclEntry>,
    ) -> Self {
        let path = self.client.chroot.to_server_path(path);
        self.and(MultiOperation::Create(Create { path, data: Some(data.into()), acl, mode }))
    }

    /// Sets a node's data.
    pub fn set(self, path: &str, data: impl Into<Bytes>) -> Self {
        self.set_version(path, data, -1)
    }

    /// Sets a node's data if it has this version.
    pub fn set_version(self, path: &str, data: impl Into<Bytes>, version: i32) -> Self {
        let path = self.client.chroot.to_server_path(path);
        self.and(MultiOperation::SetData { path, data: Some(data.into()), version })
    }

    /// Makes the preceding create or set store null, which differs from empty data. Has no effect after any other
    /// operation.
    pub fn without_data(mut self) -> Self {
        if let Some(MultiOperation::Create(Create { data, .. }) | MultiOperation::SetData { data, .. }) =
            self.operations.last_mut()
        {
            *data = None;
        }
        self
    }

    /// Deletes a childless node.
    pub fn delete(self, path: &str) -> Self {
        self.delete_version(path, -1)
    }

    /// Deletes a childless node if it has this version.
    pub fn delete_version(self, path: &str, version: i32) -> Self {
        let path = self.client.chroot.to_server_path(path);
        self.and(MultiOperation::Delete { path, version })
    }

    /// Requires that the node exists and has this version. A version of −1 matches any version.
    pub fn check(self, path: &str, version: i32) -> Self {
        let path = self.client.chroot.to_server_path(path);
        self.and(MultiOperation::Check { path, version })
    }

    /// Requires that the lock at `path` is held with exactly this fencing token.
    pub fn guard_lock(self, path: &str, token: Zxid) -> Self {
        let path = self.client.chroot.to_server_path(path);
        self.and(MultiOperation::Guard(Guard::Lock { path, token }))
    }

    /// Requires that the node's data was last modified at `zxid` (its mzxid).
    pub fn guard_modified(self, path: &str, zxid: Zxid) -> Self {
        let path = self.client.chroot.to_server_path(path);
        self.and(MultiOperation::Guard(Guard::Modified { path, zxid }))
    }

    /// Requires that the node was created at `zxid` (its czxid).
    pub fn guard_created(self, path: &str, zxid: Zxid) -> Self {
        let path = self.client.chroot.to_server_path(path);
        self.and(MultiOperation::Guard(Guard::Created { path, zxid }))
    }

    /// Requires that the node does not exist.
    pub fn guard_absent(self, path: &str) -> Self {
        let path = self.client.chroot.to_server_path(path);
        self.and(MultiOperation::Guard(Guard::Absent { path }))
    }

    /// Queues the transaction for sending, and returns a future for its result.
    ///
    /// # Errors
    /// Fails with the error of the first operation that failed, and stores that operation's index in
    /// [`quorate_core::error::Error::operation`]. The error is `GuardFailed` if a `guard_*` precondition does
    /// not hold, and `TooLarge` if the transaction exceeds a size limit.
    pub fn send(self) -> Pending<Committed> {
        let client = self.client;
        client.write(self.into_operation(), |response, chroot| match write_result(response)? {
            (WriteResult::Multi(results), zxid) => {
                let results = results.into_iter().map(|result| pack(to_client_path(result, chroot)));
                let results = results
                    .collect::<Result<_, _>>()
                    .map_err(|error| crate::Error::Refused { error, zxid })?;
                Ok(Committed { zxid, results })
            }
            other => Err(unexpected(&other)),
        })
    }

    pub(crate) fn into_operation(self) -> Operation {
        Operation::Multi(self.operations)
    }

    pub(crate) fn and(mut self, operation: MultiOperation) -> Self {
        self.operations.push(operation);
        self
    }
}

impl IntoFuture for Transaction<'_> {
    type Output = Result<Committed>;
    type IntoFuture = Pending<Committed>;

    fn into_future(self) -> Pending<Committed> {
        self.send()
    }
}
