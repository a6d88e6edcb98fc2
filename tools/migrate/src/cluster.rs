//! The interface through which a migration reads and writes the destination Quorate cluster.

use std::collections::BTreeMap;

use quorate_core::id::Zxid;
use quorate_core::operations::bulk::{BulkOperation, NodeImage};

use crate::Error;

/// An administrator's connection to a cluster. Reads must be linearizable, and each request must take effect
/// at most once.
#[expect(async_fn_in_trait, reason = "a migration runs on one thread")]
pub trait Cluster {
    /// A cursor for scanning the cluster's nodes. The default value starts the scan at the root.
    type Cursor: Default;

    /// Returns the root paths of the subtrees that were being imported into the cluster when this connection
    /// was opened. Clients cannot access such a subtree until its import ends.
    fn imports(&self) -> &[String];

    /// Returns a message with the node's path and the reason why the cluster cannot store it, or `None` if
    /// the cluster can store it.
    fn rejection(&self, node: &NodeImage) -> Option<String>;

    /// Makes `guard` a precondition of all later write requests. The guard is sent as the first operation of
    /// each request, and if the guard fails, the whole request fails. Also discards the operations that
    /// `push` has queued but not yet sent.
    fn set_guard(&mut self, guard: BulkOperation);

    /// Adds a write operation to the batch for the next request. If that batch is already full, sends it
    /// first and starts a new one.
    async fn push(&mut self, operation: BulkOperation) -> Result<(), Error>;

    /// Sends the operations that `push` has queued, as one request. The cluster assigns this write a zxid
    /// greater than `zxid_floor`.
    ///
    /// The cluster skips an operation that conflicts with its tree, such as a create under a missing parent.
    /// Returns the paths of the operations skipped since the previous flush.
    async fn flush(&mut self, zxid_floor: Zxid) -> Result<Vec<String>, Error>;

    /// Reads one node.
    async fn node(&mut self, path: &str) -> Result<Option<NodeImage>, Error>;

    /// Reads the node at the cursor, and advances it. The order must be depth-first, with siblings in name
    /// order.
    async fn next_node(&mut self, cursor: &mut Self::Cursor) -> Result<Option<NodeImage>, Error>;

    /// Returns the cluster's client sessions, as a map from session id to timeout in milliseconds.
    async fn sessions(&mut self) -> Result<BTreeMap<u64, u32>, Error>;
}
