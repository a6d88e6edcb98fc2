//! The workloads, and the [`Load`] that they have put on a cluster so far.
//!
//! [`closed_loop`] repeats an [`operation`] and times it. The other modules prepare a situation for that, or one
//! that the runner measures from outside.

pub mod closed_loop;
pub mod failover;
pub mod large_writes;
pub mod operation;
pub mod recipes;
pub mod restart;
pub mod subscribers;
pub mod tree;
pub mod watches;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use crate::failure::Outcome;
use crate::targets::{Connection, Freshness, ResponseFuture, Target};

/// The value of every node, unless a workload is about large ones.
const VALUE: Bytes = Bytes::from_static(&[b'x'; 100]);
/// Number of nodes that each session reads and writes in turn.
const NODES_PER_SESSION: usize = 100;
/// Maximum number of concurrent connection attempts.
const CONNECTS_MAX: usize = 32;

/// The clients that commands have opened.
pub struct Load {
    /// The cluster.
    pub target: Target,
    /// Background work that is yet to be spawned. A task ends only if it has failed.
    pub tasks: Vec<ResponseFuture<()>>,
    /// What the operation `set` writes.
    pub value: Bytes,
    sessions: Vec<Box<dyn Connection>>,
    /// The sessions that write during a failover.
    writers: Vec<Arc<dyn Connection>>,
    /// Number of watchers or subscribers.
    receivers: usize,
    /// Gets a permit whenever one of those receives a change.
    deliveries: Arc<Semaphore>,
}

impl Load {
    /// Creates a load that has no clients yet.
    pub fn new(target: Target) -> Load {
        let deliveries = Arc::new(Semaphore::new(0));
        Load {
            target,
            tasks: Vec::new(),
            value: VALUE,
            sessions: Vec::new(),
            writers: Vec::new(),
            receivers: 0,
            deliveries,
        }
    }

    /// Opens sessions at the members in turn.
    pub async fn open(&mut self, count: usize) -> Outcome<()> {
        let connecting = stream::iter(0..count).map(|index| self.target.connect(index));
        let sessions: Vec<_> = connecting.buffered(CONNECTS_MAX).try_collect().await?;
        self.sessions.extend(sessions);
        Ok(())
    }

    /// Creates each session's nodes.
    pub async fn populate(&self) -> Outcome<()> {
        for (index, session) in self.sessions.iter().enumerate() {
            ensure(&**session, &format!("/bench/{index}")).await;
            let paths = node_paths(index);
            // An earlier client may have created them.
            join_all(paths.iter().map(|path| session.create(path, &VALUE))).await;
            // This also makes the session's member catch up with the last creation.
            session.get(&paths[NODES_PER_SESSION - 1], Freshness::Linearizable).await?;
        }
        Ok(())
    }

    /// Reads through each session.
    pub async fn ping(&self) -> Outcome<()> {
        try_join_all(self.sessions.iter().map(|session| session.get("/", Freshness::Local))).await?;
        Ok(())
    }

    /// Closes the sessions, so that their expiry does not fall into a later measurement.
    pub async fn close(self) -> Outcome<()> {
        try_join_all(self.sessions.into_iter().map(|session| session.close())).await?;
        Ok(())
    }
}

/// Creates a node and its missing ancestors.
async fn ensure(connection: &dyn Connection, path: &str) {
    let ends = path.match_indices('/').map(|(end, _)| end).skip(1).chain([path.len()]);
    for end in ends {
        // The node may exist already. If it could not be created, the workload's own requests will fail.
        let _ = connection.create(&path[..end], &Bytes::new()).await;
    }
}

/// Returns the paths of a session's nodes.
fn node_paths(session: usize) -> Vec<String> {
    (0..NODES_PER_SESSION).map(|node| format!("/bench/{session}/{node}")).collect()
}
