//! Fills a cluster with a large tree.

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{VALUE, ensure};
use crate::failure::Outcome;
use crate::targets::Target;

/// Nodes per transaction, within etcd's default limit of 128 operations.
const BATCH: usize = 100;
const TRANSACTIONS_IN_FLIGHT: usize = 12;

/// Returns the path of a parent in the tree.
pub fn parent(index: usize) -> String {
    format!("/tree/{index}")
}

/// Creates the nodes through all members, with `children` under each parent.
pub async fn fill(target: &Target, nodes: usize, children: usize) -> Outcome<()> {
    let sessions = try_join_all((0..target.endpoints.len()).map(|index| target.connect(index))).await?;
    ensure(&*sessions[0], "/tree").await;
    let parents: Vec<String> = (0..nodes.div_ceil(children)).map(parent).collect();
    for batch in parents.chunks(BATCH) {
        sessions[0].create_many(batch, &VALUE).await?;
    }
    let path = |node: usize| format!("{}/{}", parents[node / children], node % children);
    let transactions = (0..nodes).step_by(BATCH).zip(sessions.iter().cycle()).map(|(first, session)| {
        let paths: Vec<String> = (first..nodes).take(BATCH).map(path).collect();
        session.create_many(&paths, &VALUE)
    });
    stream::iter(transactions).buffer_unordered(TRANSACTIONS_IN_FLIGHT).try_collect::<()>().await?;
    try_join_all(sessions.into_iter().map(|session| session.close())).await?;
    Ok(())
}
