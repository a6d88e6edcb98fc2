//! Call builders: one type for each operation on the tree, with its options.
//!
//! `.await` a call to wait for its result. `.send()` queues it immediately and returns a [`Pending`], so that
//! calls can be pipelined. Call `.and_watch()` on a read to register a one-shot watch.

use std::future::IntoFuture;

use bytes::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Create, Operation};
use quorate_core::operations::reply::{Child, ReadResult, WriteResult};
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest, WatchKind};
use quorate_core::tree::znode::{CreateMode, Stat};

use crate::chroot::Chroot;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::pending::Pending;
use crate::session::{Outcome, ReadOrder, Response};
use crate::watch::AndWatch;

/// The session task's response to a request, or the error.
pub(crate) type ResponseResult = Result<Response>;

/// A node that was created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Created {
    /// The node's path, including the sequence number of a sequential node.
    pub path: String,
    /// The new node's Stat. `stat.czxid` is the zxid of this create.
    pub stat: Stat,
}

/// A node that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node's data. `None` is null data, which differs from empty data.
    pub data: Option<Bytes>,
    /// The node's metadata.
    pub stat: Stat,
    /// The last zxid that the responding member had applied when it served the read. A watch that starts
    /// after this zxid reports every change since the read.
    pub zxid: Zxid,
}

/// The result of listing a node's children.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Children {
    /// The children, sorted by name.
    pub children: Vec<Child>,
    /// The parent node's Stat.
    pub stat: Stat,
    /// Whether the node has more children than were returned, because the call's limit was reached.
    pub more: bool,
    /// The last zxid that the responding member had applied when it served the read.
    pub zxid: Zxid,
}

impl Children {
    /// Returns the children's names.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.children.iter().map(|child| child.name.as_str())
    }
}

/// Implements `IntoFuture` for a write call.
macro_rules! write_call {
    ($call:ident -> $output:ty) => {
        impl IntoFuture for $call<'_> {
            type Output = Result<$output>;
            type IntoFuture = Pending<$output>;

            fn into_future(self) -> Pending<$output> {
                self.send()
            }
        }
    };
}

/// Implements `send` and `IntoFuture` for the builder of a read request.
///
/// The two differ in ordering. A read queued with `send` never sees writes that were queued after it. A
/// directly awaited read may see such writes if the read is retried after a reconnect.
macro_rules! read_call {
    ($call:ident -> $output:ty) => {
        impl $call<'_> {
            /// Queues the read immediately, and returns a future for its result. The read does not see writes
            /// that this session sends later.
            ///
            /// # Errors
            /// In addition to the read's usual errors, fails with [`Error::Overtaken`] if the connection was
            /// lost and a retry would see such later writes.
            pub fn send(self) -> Pending<$output> {
                self.queue(ReadOrder::Strict)
            }
        }

        impl IntoFuture for $call<'_> {
            type Output = Result<$output>;
            type IntoFuture = Pending<$output>;

            fn into_future(self) -> Pending<$output> {
                self.queue(ReadOrder::Relaxed)
            }
        }
    };
}

/// Generates the `consistency` setter of a read call.
macro_rules! consistency {
    () => {
        /// Sets the consistency level of this read. Defaults to the client's setting.
        pub fn consistency(mut self, consistency: Consistency) -> Self {
            self.consistency = consistency;
            self
        }
    };
}

/// Generates the `version` setter of a conditional write.
macro_rules! version {
    ($what:literal) => {
        #[doc = concat!("Makes the write conditional: it fails with `BadVersion` unless ", $what, " is at this version.")]
        pub fn version(mut self, version: i32) -> Self {
            self.version = version;
            self
        }
    };
}

/// A call that creates a node. Returned by [`Client::create`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct CreateCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) create: Create,
}
write_call!(CreateCall -> Created);

impl CreateCall<'_> {
    /// Sets the create mode, such as ephemeral or sequential. Defaults to persistent.
    pub fn mode(mut self, mode: CreateMode) -> Self {
        self.create.mode = mode;
        self
    }

    /// Sets the ACL. The default grants all permissions to everyone.
    pub fn acl(mut self, acl: Vec<AclEntry>) -> Self {
        self.create.acl = acl;
        self
    }

    /// Gives the node null data, which is not the same as empty data.
    pub fn without_data(mut self) -> Self {
        self.create.data = None;
        self
    }

    /// Queues the request immediately, and returns a future for its result.
    pub fn send(self) -> Pending<Created> {
        self.client.write(Operation::Create(self.create), |response, chroot| match write_result(response)? {
            (WriteResult::Created { path, stat }, _) => {
                Ok(Created { path: chroot.to_client_path(path), stat })
            }
            other => Err(unexpected(&other)),
        })
    }
}

/// A call that sets a node's data. Returned by [`Client::set`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct SetCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) path: String,
    pub(crate) data: Option<Bytes>,
    pub(crate) version: i32,
}
write_call!(SetCall -> Stat);

impl SetCall<'_> {
    version!("the node's data");

    /// Gives the node null data, which is not the same as empty data.
    pub fn without_data(mut self) -> Self {
        self.data = None;
        self
    }

    /// Queues the request immediately, and returns a future for its result.
    pub fn send(self) -> Pending<Stat> {
        let SetCall { client, path, data, version } = self;
        client.write(Operation::SetData { path, data, version }, |response, _| {
            match write_result(response)? {
                (WriteResult::DataSet(stat), _) => Ok(stat),
                other => Err(unexpected(&other)),
            }
        })
    }
}

/// A call that sets a node's ACL. Returned by [`Client::set_acl`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct SetAclCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) path: String,
    pub(crate) acl: Vec<AclEntry>,
    pub(crate) version: i32,
}
write_call!(SetAclCall -> Stat);

impl SetAclCall<'_> {
    version!("the node's ACL (`Stat::aversion`)");

    /// Queues the request immediately, and returns a future for its result.
    pub fn send(self) -> Pending<Stat> {
        let SetAclCall { client, path, acl, version } = self;
        client.write(Operation::SetAcl { path, acl, version }, |response, _| match write_result(response)? {
            (WriteResult::AclSet(stat), _) => Ok(stat),
            other => Err(unexpected(&other)),
        })
    }
}

/// A call that deletes a node and yields the zxid of the deletion. Returned by [`Client::delete`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct DeleteCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) path: String,
    pub(crate) version: i32,
}
write_call!(DeleteCall -> Zxid);

impl DeleteCall<'_> {
    version!("the node's data");

    /// Queues the request immediately, and returns a future for its result.
    pub fn send(self) -> Pending<Zxid> {
        let DeleteCall { client, path, version } = self;
        client.write(Operation::Delete { path, version }, |response, _| match write_result(response)? {
            (WriteResult::Deleted, zxid) => Ok(zxid),
            other => Err(unexpected(&other)),
        })
    }
}

/// A call that deletes a subtree and yields the number of deleted nodes. Returned by
/// [`Client::delete_recursive`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct DeleteRecursiveCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) path: String,
    pub(crate) version: i32,
    pub(crate) limit: u32,
}
write_call!(DeleteRecursiveCall -> u32);

impl DeleteRecursiveCall<'_> {
    version!("the data of the subtree's root");

    /// Sets the maximum number of nodes to delete: 10,000 by default. For a larger subtree the call fails
    /// with `TooLarge`.
    pub fn limit(mut self, limit: u32) -> Self {
        self.limit = limit.max(1);
        self
    }

    /// Queues the request immediately, and returns a future for its result.
    pub fn send(self) -> Pending<u32> {
        let DeleteRecursiveCall { client, path, version, limit } = self;
        let operation = Operation::DeleteRecursive { path, version, limit };
        client.write(operation, |response, _| match write_result(response)? {
            (WriteResult::DeletedRecursive { count }, _) => Ok(count),
            other => Err(unexpected(&other)),
        })
    }
}

/// A call that reads a node's data and Stat. Returned by [`Client::get`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct GetCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) path: String,
    pub(crate) consistency: Consistency,
}
read_call!(GetCall -> Node);

impl<'a> GetCall<'a> {
    consistency!();

    fn queue(self, order: ReadOrder) -> Pending<Node> {
        let request = ReadRequest::Get { path: self.path, watch: None };
        self.client.read(request, self.consistency, order, |response, _| node(response))
    }

    /// Also registers a one-shot watch, if the read succeeds. It fires when the data changes or the node is
    /// deleted.
    pub fn and_watch(self) -> AndWatch<'a, Node> {
        let request = ReadRequest::Get { path: self.path.clone(), watch: None };
        let Self { client, path, consistency } = self;
        AndWatch { client, request, path, kind: WatchKind::Data, consistency, finish: node }
    }
}

fn node(response: ResponseResult) -> Result<Node> {
    let response = response?;
    let zxid = response.zxid;
    node_in(read_result(Ok(response))?, zxid)
}

fn node_in(result: ReadResult, zxid: Zxid) -> Result<Node> {
    match result {
        ReadResult::Data { data, stat } => Ok(Node { data, stat, zxid }),
        other => Err(unexpected(&other)),
    }
}

/// A call that checks whether a node exists. Returned by [`Client::exists`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct ExistsCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) path: String,
    pub(crate) consistency: Consistency,
}
read_call!(ExistsCall -> Option<Stat>);

impl<'a> ExistsCall<'a> {
    consistency!();

    fn queue(self, order: ReadOrder) -> Pending<Option<Stat>> {
        let request = ReadRequest::Exists { path: self.path, watch: None };
        self.client.read(request, self.consistency, order, |response, _| existing(response))
    }

    /// Also registers a one-shot watch. It fires when the node is created or deleted, or when its data
    /// changes.
    pub fn and_watch(self) -> AndWatch<'a, Option<Stat>> {
        let request = ReadRequest::Exists { path: self.path.clone(), watch: None };
        let Self { client, path, consistency } = self;
        AndWatch { client, request, path, kind: WatchKind::Exists, consistency, finish: existing }
    }
}

fn existing(response: ResponseResult) -> Result<Option<Stat>> {
    match read_result(response) {
        Ok(ReadResult::Exists(stat)) => Ok(Some(stat)),
        Ok(other) => Err(unexpected(&other)),
        Err(error) if error.kind() == ErrorKind::NoNode => Ok(None),
        Err(error) => Err(error),
    }
}

/// A call that lists a node's children. Returned by [`Client::list`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct ListCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) path: String,
    pub(crate) after: Option<String>,
    pub(crate) limit: u32,
    pub(crate) fields: ChildFields,
    pub(crate) consistency: Consistency,
}
read_call!(ListCall -> Children);

impl<'a> ListCall<'a> {
    consistency!();

    /// Lists only the children whose names sort after `name`, for pagination.
    pub fn after(mut self, name: impl Into<String>) -> Self {
        self.after = Some(name.into());
        self
    }

    /// Sets the maximum number of children to return. The default, 0, means no limit.
    pub fn limit(mut self, limit: u32) -> Self {
        self.limit = limit;
        self
    }

    /// Includes each child's Stat in the result.
    pub fn with_stat(mut self) -> Self {
        self.fields.with_stat = true;
        self
    }

    /// Includes the data of each child that this client has permission to read.
    pub fn with_data(mut self) -> Self {
        self.fields.with_data = true;
        self
    }

    fn request(&self) -> ReadRequest {
        ReadRequest::list_page(&self.path, self.fields, self.after.clone(), self.limit)
    }

    fn queue(self, order: ReadOrder) -> Pending<Children> {
        self.client.read(self.request(), self.consistency, order, |response, _| children(response))
    }

    /// Also registers a one-shot watch, if the read succeeds. It fires when a child is created or deleted,
    /// or when the node itself is deleted.
    pub fn and_watch(self) -> AndWatch<'a, Children> {
        let request = self.request();
        let Self { client, path, consistency, .. } = self;
        AndWatch { client, request, path, kind: WatchKind::Child, consistency, finish: children }
    }
}

fn children(response: ResponseResult) -> Result<Children> {
    let response = response?;
    let zxid = response.zxid;
    children_in(read_result(Ok(response))?, zxid)
}

fn children_in(result: ReadResult, zxid: Zxid) -> Result<Children> {
    match result {
        ReadResult::Children { children, stat, more } => Ok(Children { children, stat, more, zxid }),
        other => Err(unexpected(&other)),
    }
}

/// Queues several list calls as one atomic multi-read, which sees this session's earlier writes.
pub(crate) fn lists(client: &Client, calls: &[ListCall<'_>]) -> Pending<Vec<Children>> {
    multi_read(client, calls.iter().map(ListCall::request).collect(), |results, zxid| {
        results.into_iter().map(|result| children_in(result?, zxid)).collect()
    })
}

/// Queues a list of the children with their data, which sees this session's earlier writes. Members may omit the
/// children that have exactly `data`.
pub(crate) fn list_except(client: &Client, path: &str, data: &'static [u8]) -> Pending<Children> {
    let request = ReadRequest::ListExcept { path: client.chroot.to_server_path(path), data: data.into() };
    client.session_read(request, children)
}

/// Queues an atomic read of several nodes. It yields the result for each path, and the zxid of the read.
pub(crate) fn nodes(client: &Client, paths: &[String]) -> Pending<(Vec<Result<Node>>, Zxid)> {
    let get = |path: &String| ReadRequest::Get { path: client.chroot.to_server_path(path), watch: None };
    multi_read(client, paths.iter().map(get).collect(), |results, zxid| {
        Ok((results.into_iter().map(|result| node_in(result?, zxid)).collect(), zxid))
    })
}

fn multi_read<T: 'static>(
    client: &Client,
    reads: Vec<ReadRequest>,
    finish: fn(Vec<Result<ReadResult>>, Zxid) -> Result<T>,
) -> Pending<T> {
    client.session_read(ReadRequest::Multi(reads), move |response| {
        let response = response?;
        let zxid = response.zxid;
        let results = match read_result(Ok(response))? {
            ReadResult::Multi(results) => results.into_iter(),
            other => return Err(unexpected(&other)),
        };
        finish(results.map(|result| result.map_err(|error| Error::Refused { error, zxid })).collect(), zxid)
    })
}

/// A call that reads a node's ACL. Returned by [`Client::acl`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct AclCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) path: String,
    pub(crate) consistency: Consistency,
}
read_call!(AclCall -> (Vec<AclEntry>, Stat));

impl AclCall<'_> {
    consistency!();

    fn queue(self, order: ReadOrder) -> Pending<(Vec<AclEntry>, Stat)> {
        let request = ReadRequest::GetAcl { path: self.path };
        self.client.read(request, self.consistency, order, |response, _| match read_result(response)? {
            ReadResult::Acl { acl, stat } => Ok((acl, stat)),
            other => Err(unexpected(&other)),
        })
    }
}

/// A call that lists the session's ephemeral nodes. Returned by [`Client::ephemerals`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct EphemeralsCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) prefix: String,
    pub(crate) consistency: Consistency,
}
read_call!(EphemeralsCall -> Vec<String>);

impl EphemeralsCall<'_> {
    consistency!();

    /// Lists only paths that start with this prefix.
    pub fn prefix(mut self, prefix: &str) -> Self {
        self.prefix = self.client.chroot.to_server_path(prefix);
        self
    }

    fn queue(self, order: ReadOrder) -> Pending<Vec<String>> {
        let request = ReadRequest::Ephemerals { prefix: self.prefix };
        self.client.read(request, self.consistency, order, |response, chroot| match read_result(response)? {
            ReadResult::Ephemerals(paths) => {
                let inside = paths.into_iter().filter(|path| chroot.contains(path));
                Ok(inside.map(|path| chroot.to_client_path(path)).collect())
            }
            other => Err(unexpected(&other)),
        })
    }
}

/// A call that counts a node's descendants. Returned by [`Client::count_descendants`].
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is sent or awaited"]
pub struct CountCall<'a> {
    pub(crate) client: &'a Client,
    pub(crate) path: String,
    pub(crate) consistency: Consistency,
}
read_call!(CountCall -> u64);

impl CountCall<'_> {
    consistency!();

    fn queue(self, order: ReadOrder) -> Pending<u64> {
        let request = ReadRequest::CountDescendants { path: self.path };
        self.client.read(request, self.consistency, order, |response, _| match read_result(response)? {
            ReadResult::Count(count) => Ok(count),
            other => Err(unexpected(&other)),
        })
    }
}

/// Extracts a write's result and zxid from its response.
pub(crate) fn write_result(response: ResponseResult) -> Result<(WriteResult, Zxid)> {
    let Response { zxid, outcome } = response?;
    match outcome {
        Outcome::Write(result) => Ok((result, zxid)),
        Outcome::Read(result) => Err(unexpected(&result)),
    }
}

/// Extracts a read's result from its response.
pub(crate) fn read_result(response: ResponseResult) -> Result<ReadResult> {
    match response?.outcome {
        Outcome::Read(result) => Ok(result),
        Outcome::Write(result) => Err(unexpected(&result)),
    }
}

/// Returns the protocol error for a result whose type does not match the request.
pub(crate) fn unexpected(result: &dyn std::fmt::Debug) -> Error {
    Error::Protocol(format!("{result:?}"))
}

/// Strips the chroot prefix from all paths in a write's result.
pub(crate) fn to_client_path(result: WriteResult, chroot: &Chroot) -> WriteResult {
    match result {
        WriteResult::Created { path, stat } => {
            WriteResult::Created { path: chroot.to_client_path(path), stat }
        }
        WriteResult::Multi(results) => {
            WriteResult::Multi(results.into_iter().map(|result| to_client_path(result, chroot)).collect())
        }
        other => other,
    }
}
