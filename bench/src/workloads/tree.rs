//! Fills a cluster with a large tree. Each parent gets 1,000 children, and each transaction creates 100
//! nodes.

use std::collections::VecDeque;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{Params, ensure};
use crate::cluster::{Cluster, MEMBERS};
use crate::failure::Outcome;
use crate::targets::Connection;

/// Number of children per parent.
const CHILDREN: u64 = 1000;
/// Nodes per transaction, within etcd's default limit of 128 operations.
const BATCH: u64 = 100;
/// Transactions that each session keeps in flight.
const IN_FLIGHT: usize = 4;

/// Returns the path of node `index`.
pub fn path(index: u64) -> String {
    format!("/tree/{}/{}", index / CHILDREN, index % CHILDREN)
}

/// Creates the nodes `from..to`.
pub async fn fill(cluster: &Cluster, params: &Params, from: u64, to: u64) -> Outcome<()> {
    let first = cluster.connect(0).await?;
    ensure(&*first, "/tree").await;
    let parents: Vec<String> =
        (from / CHILDREN..to.div_ceil(CHILDREN)).map(|parent| format!("/tree/{parent}")).collect();
    for some in parents.chunks(BATCH as usize) {
        let creations = some.iter().map(|path| first.create(path, &bytes::Bytes::new()));
        // Ignore errors: an earlier call of `fill` may already have created the first parent.
        let _ = futures_util::future::join_all(creations).await;
    }
    first.close().await?;

    let batches: VecDeque<u64> = (from..to).step_by(BATCH as usize).collect();
    let batches = std::cell::RefCell::new(batches);
    let sessions = FuturesUnordered::new();
    for index in 0..MEMBERS {
        let connection = cluster.connect(index).await?;
        sessions.push(fill_some(connection, params, &batches, to));
    }
    sessions.collect::<Vec<_>>().await.into_iter().collect()
}

async fn fill_some(
    connection: Box<dyn Connection>,
    params: &Params,
    batches: &std::cell::RefCell<VecDeque<u64>>,
    to: u64,
) -> Outcome<()> {
    let value = params.value();
    let mut pending = FuturesUnordered::new();
    loop {
        while pending.len() < IN_FLIGHT {
            let Some(start) = batches.borrow_mut().pop_front() else { break };
            let paths: Vec<String> = (start..to.min(start + BATCH)).map(path).collect();
            pending.push(connection.create_many(&paths, &value));
        }
        match pending.next().await {
            Some(response) => response?,
            None => return connection.close().await,
        }
    }
}
