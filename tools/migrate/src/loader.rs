//! A client of the `Bulk` service, which reads and writes nodes together with their metadata.
//!
//! [`Loader`] batches operations into requests that fit the member's limits. It is used to restore a subtree
//! from a backup and to import data from ZooKeeper.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate::admin::Admin;
use quorate_core::access::roles;
use quorate_core::cluster::version::ClusterVersion;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::bulk::{BulkOperation, NodeImage};
use quorate_proto::v1;

use crate::record::RECORD_PATH;
use crate::{Error, Result};

/// The maximum number of operations in one request. Other writes wait while a request is applied.
const BATCH_OPERATIONS_MAX: usize = 1_000;
/// The maximum total size in bytes of the operations that are batched into one request. An operation that is
/// larger on its own is still sent.
const BATCH_BYTES: usize = 512 << 10;
/// An upper bound in bytes on the encoded size of an operation, without its path, data and ACL.
const OPERATION_BYTES: usize = 128;
/// The number of bytes reserved in each request for the caller's identities and the request id.
const ENVELOPE_BYTES: usize = 2 << 10;
/// The minimum timeout of a bulk request. It is long enough that a leader election does not abort a restore
/// or import.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// The RPCs that a [`Loader`] needs. Each must fail over between members, and reads must be linearizable.
#[expect(async_fn_in_trait, reason = "a copy runs on one thread")]
pub trait BulkApi {
    /// Prepares for the other calls, and returns the cluster's limits and imports.
    async fn open(&mut self) -> Result<v1::DescribeBulkResponse>;
    async fn read(&mut self, request: &v1::BulkReadRequest) -> Result<v1::BulkReadResponse>;
    /// Must add a request id, so that retries take effect once.
    async fn write(&mut self, request: v1::BulkWriteRequest) -> Result<v1::BulkWriteResponse>;
    /// Returns the timeout in milliseconds of each session.
    async fn session_timeouts(&mut self) -> Result<BTreeMap<u64, u32>>;
}

impl BulkApi for Admin {
    async fn open(&mut self) -> Result<v1::DescribeBulkResponse> {
        let cluster = self.describe_bulk().await?;
        self.extend_timeout(TIMEOUT_MIN);
        Ok(cluster)
    }

    async fn read(&mut self, request: &v1::BulkReadRequest) -> Result<v1::BulkReadResponse> {
        Ok(self.bulk_read(request.clone()).await?)
    }

    async fn write(&mut self, request: v1::BulkWriteRequest) -> Result<v1::BulkWriteResponse> {
        Ok(self.bulk_write(request).await?)
    }

    async fn session_timeouts(&mut self) -> Result<BTreeMap<u64, u32>> {
        let sessions = self.list_sessions().await?.sessions;
        Ok(sessions.iter().map(|session| (session.session_id, session.timeout_ms)).collect())
    }
}

/// Reads nodes with their metadata, and writes them in batches, in the order in which they were pushed.
#[derive(Debug)]
pub struct Loader<A> {
    api: A,
    cluster: v1::DescribeBulkResponse,
    batch: Vec<BulkOperation>,
    batch_bytes: usize,
    /// The operations of [`Loader::flush_with`] that have not reached a batch yet.
    unsent: VecDeque<BulkOperation>,
    zxid_floor: Zxid,
    skipped: Vec<String>,
    /// An optional precondition that is sent as the first operation of every request.
    guard: Option<BulkOperation>,
}

/// A cursor for reading the nodes of a subtree from the cluster. See [`Loader::next_node`].
#[derive(Debug)]
pub struct Scan {
    request: v1::BulkReadRequest,
    page: VecDeque<v1::NodeImage>,
    has_more: bool,
}

impl Scan {
    /// Starts at the node `top`.
    pub fn new(top: &str) -> Scan {
        let request = v1::BulkReadRequest { path: top.to_owned(), after: None, limit: 0 };
        Scan { request, page: VecDeque::new(), has_more: true }
    }

    /// Returns the next node, if it needs no request.
    pub fn next_in_memory(&mut self) -> Result<Option<NodeImage>> {
        let node = self.page.pop_front().map(NodeImage::try_from).transpose();
        node.map_err(|error| Error::other(format!("the member sent an invalid node: {error}")))
    }
}

impl<A: BulkApi> Loader<A> {
    /// Connects to the cluster. Fails with `Unimplemented` if the cluster does not support bulk writes, and
    /// with `NoAuth` if the caller may not make them. Also fails while a migration from ZooKeeper is in
    /// progress, because other bulk writes would corrupt the migrated data.
    pub async fn connect(api: A) -> Result<Self> {
        let mut loader = Loader::connect_for_migration(api).await?;
        let is_closed = loader.imports().iter().any(|root| root == "/");
        if is_closed && loader.node(RECORD_PATH).await?.is_some() {
            let failure = Error::conflict("a migration from ZooKeeper is in progress");
            return Err(failure.with_hint("complete the migration, or run `quorate migrate abort`"));
        }
        Ok(loader)
    }

    /// Like [`Loader::connect`], but also succeeds during a migration.
    pub async fn connect_for_migration(mut api: A) -> Result<Self> {
        let cluster = api.open().await?;
        Ok(Loader {
            api,
            cluster,
            batch: Vec::new(),
            batch_bytes: 0,
            unsent: VecDeque::new(),
            zxid_floor: Zxid(0),
            skipped: Vec::new(),
            guard: None,
        })
    }

    /// Returns the root paths of the subtrees into which an import from ZooKeeper was in progress when the
    /// loader connected. Clients cannot use such a subtree until its import finishes.
    pub fn imports(&self) -> &[String] {
        &self.cluster.imports
    }

    /// Returns the member's limits, and the last zxid that the loader has seen.
    pub(crate) fn description(&self) -> &v1::DescribeBulkResponse {
        &self.cluster
    }

    /// Makes `guard` a precondition of all later write requests. The guard is sent as the first operation of
    /// each request, and if the guard fails, the whole request fails. Also discards the operations that
    /// `push` has queued but not yet sent.
    pub(crate) fn set_guard(&mut self, guard: BulkOperation) {
        (self.guard, self.batch, self.batch_bytes) = (Some(guard), Vec::new(), 0);
    }

    /// Queues an operation. Sends the earlier operations first if they fill a request.
    pub async fn push(&mut self, operation: BulkOperation) -> Result {
        let bytes = match &operation {
            BulkOperation::Put { node, .. } | BulkOperation::Replace { node } => node_bytes(node),
            other => OPERATION_BYTES + other.path().len(),
        };
        let (operations_max, bytes_max) = batch_limits(&self.cluster);
        if self.batch_bytes + bytes > bytes_max || self.batch.len() >= operations_max {
            self.flush().await?;
        }
        if self.batch.is_empty() {
            self.batch.extend(self.guard.clone());
        }
        self.batch.push(operation);
        self.batch_bytes += bytes;
        Ok(())
    }

    /// Queues `operations`, and sends everything. After an error, what was not sent stays queued.
    pub(crate) async fn flush_with(&mut self, operations: Vec<BulkOperation>) -> Result {
        self.unsent.extend(operations);
        while let Some(operation) = self.unsent.front() {
            self.push(operation.clone()).await?;
            self.unsent.pop_front();
        }
        self.flush().await
    }

    /// Makes the next request advance the cluster's zxid counter past `zxid`. An import uses this to keep the
    /// cluster's zxids above those of the source ZooKeeper.
    pub fn raise_zxid(&mut self, zxid: Zxid) {
        self.zxid_floor = self.zxid_floor.max(zxid);
    }

    /// Sends the queued operations, and waits until they are applied. After an error they stay queued.
    pub async fn flush(&mut self) -> Result {
        if self.batch.is_empty() && self.zxid_floor.0 <= self.cluster.zxid {
            return Ok(());
        }
        let request = v1::BulkWriteRequest {
            operations: self.batch.iter().cloned().map(Into::into).collect(),
            zxid_floor: self.zxid_floor.0,
            request_id: None,
        };
        let response = self.api.write(request).await?;
        let skipped = response.skipped.iter().filter_map(|index| self.batch.get(*index as usize));
        self.skipped.extend(skipped.map(|operation| operation.path().to_owned()));
        self.cluster.zxid = response.zxid;
        self.batch.clear();
        self.batch_bytes = 0;
        Ok(())
    }

    /// Sends the queued operations, and then `operations` as one request, which must be within the
    /// [limits](batch_limits). Returns how many of those the cluster has skipped.
    pub(crate) async fn write(&mut self, operations: Vec<BulkOperation>) -> Result<usize> {
        self.flush().await?;
        let operations = operations.into_iter().map(Into::into).collect();
        let response = self.api.write(v1::BulkWriteRequest { operations, ..Default::default() }).await?;
        self.cluster.zxid = response.zxid;
        Ok(response.skipped.len())
    }

    /// Returns the paths of the operations that the cluster has skipped since the previous call. The cluster
    /// skips an operation that conflicts with the tree, such as writing a node whose parent is missing.
    pub fn take_skipped(&mut self) -> Vec<String> {
        std::mem::take(&mut self.skipped)
    }

    /// Returns the cluster's client sessions, as a map from session id to timeout in milliseconds.
    pub(crate) async fn sessions(&mut self) -> Result<BTreeMap<u64, u32>> {
        self.api.session_timeouts().await
    }

    /// Reads one node.
    pub async fn node(&mut self, path: &str) -> Result<Option<NodeImage>> {
        let mut scan = Scan::new(path);
        scan.request.limit = 1;
        self.next_node(&mut scan).await
    }

    /// Reads the next node of a subtree: parents before their children, and siblings in name order.
    pub async fn next_node(&mut self, scan: &mut Scan) -> Result<Option<NodeImage>> {
        if scan.page.is_empty() && scan.has_more {
            let page = self.api.read(&scan.request).await?;
            scan.request.after = page.nodes.last().map(|node| node.path.clone());
            (scan.page, scan.has_more) = (page.nodes.into(), page.more);
        }
        scan.next_in_memory()
    }
}

impl Loader<Admin> {
    /// Lists the node deletions in the subtree at `top` after the transaction `since`, newest first. The
    /// returned flag is true if the list may be incomplete, because the cluster no longer retains all
    /// deletion records.
    pub async fn deletions(&mut self, top: &str, since: Zxid) -> Result<(Vec<v1::Deletion>, bool)> {
        let mut request = v1::ListDeletionsRequest { path: top.to_owned(), since: since.0, before: None };
        let mut deletions = Vec::new();
        loop {
            let page = self.api.list_deletions(request.clone()).await?;
            deletions.extend(page.deletions);
            if page.next.is_none() {
                return Ok((deletions, page.incomplete));
            }
            request.before = page.next;
        }
    }
}

/// Returns the maximum number of operations in one request, and their maximum size in bytes.
pub(crate) fn batch_limits(cluster: &v1::DescribeBulkResponse) -> (usize, usize) {
    let bytes = BATCH_BYTES.min((cluster.request_bytes as usize).saturating_sub(ENVELOPE_BYTES));
    (BATCH_OPERATIONS_MAX.min(cluster.operations as usize), bytes)
}

/// Checks that the cluster would accept `node` from this caller. The error names the path.
pub(crate) fn check_node(cluster: &v1::DescribeBulkResponse, node: &NodeImage) -> Result<(), Rejection> {
    check_sizes(cluster, node)?;
    check_access(cluster, &node.path)?;
    node.validate(ClusterVersion(cluster.cluster_version))
}

/// Checks that this caller may write or delete the node at `path`.
pub(crate) fn check_access(cluster: &v1::DescribeBulkResponse, path: &str) -> Result<(), Rejection> {
    if roles::is_admin_only(path) && !cluster.may_write_roles {
        return Err(Rejection::new(
            ErrorKind::NoAuth,
            format!("{path}: only the role admin may write this node"),
        ));
    }
    Ok(())
}

/// Checks `node` against a member's limits. The error names the path.
pub(crate) fn check_sizes(limits: &v1::DescribeBulkResponse, node: &NodeImage) -> Result<(), Rejection> {
    for (field, found, limit) in [
        ("path length in bytes", node.path.len(), limits.path_bytes),
        ("number of path components", node.path.matches('/').count(), limits.path_depth),
        ("data size in bytes", node.data.as_ref().map_or(0, |data| data.len()), limits.znode_bytes),
        ("number of ACL entries", node.acl.len(), limits.acl_entries),
        ("request size in bytes", ENVELOPE_BYTES + node_bytes(node), limits.request_bytes),
    ] {
        if found as u64 > limit {
            let detail = format!("{}: the {field} is {found}, but the limit is {limit}", node.path);
            return Err(Rejection::new(ErrorKind::TooLarge, detail));
        }
    }
    Ok(())
}

/// Returns an upper bound on the encoded size of the operation that writes `node`.
fn node_bytes(node: &NodeImage) -> usize {
    let acl_bytes: usize = node.acl.iter().map(|entry| 16 + entry.scheme.len() + entry.id.len()).sum();
    OPERATION_BYTES + node.path.len() + node.data.as_ref().map_or(0, |data| data.len()) + acl_bytes
}
