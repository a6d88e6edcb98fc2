//! What a migration needs from a Quorate cluster.

use std::collections::BTreeMap;

use quorate_core::bulk::{BulkOperation, NodeImage};
use quorate_core::id::Zxid;

use crate::error::Error;

/// An administrator's connection to a cluster. Reads must be linearizable, and each request must take effect
/// at most once.
#[expect(async_fn_in_trait, reason = "a migration runs on one thread")]
pub trait Cluster {
    /// A failure of the cluster or of the migration.
    type Error: From<Error>;
    /// A position in the cluster's tree. The default is before the root.
    type Cursor: Default;

    /// Returns whether a request failed because of its [guard](Cluster::set_guard).
    fn is_guard_failure(error: &Self::Error) -> bool;

    /// Returns the subtrees that were being imported when the connection was made.
    fn imports(&self) -> &[String];

    /// Returns why the cluster cannot store a node, with its path.
    fn rejection(&self, node: &NodeImage) -> Option<String>;

    /// Discards the queued operations, and makes `guard` the first operation of each later request.
    fn set_guard(&mut self, guard: BulkOperation);

    /// Queues an operation. Sends the earlier ones first if they fill a request.
    async fn push(&mut self, operation: BulkOperation) -> Result<(), Self::Error>;

    /// Sends the queued operations in a request whose zxid is above `zxid_floor`. Returns the paths of the
    /// operations that were skipped since the previous call.
    async fn flush(&mut self, zxid_floor: Zxid) -> Result<Vec<String>, Self::Error>;

    /// Reads one node.
    async fn node(&mut self, path: &str) -> Result<Option<NodeImage>, Self::Error>;

    /// Reads the node at the cursor, and advances it.
    async fn next_node(&mut self, cursor: &mut Self::Cursor) -> Result<Option<NodeImage>, Self::Error>;

    /// Returns the timeout in milliseconds of each session.
    async fn sessions(&mut self) -> Result<BTreeMap<u64, u32>, Self::Error>;
}
