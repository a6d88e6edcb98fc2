//! The operations that [`closed_loop`](super::closed_loop) repeats.

use std::sync::Arc;

use clap::ValueEnum;
use futures_util::future::try_join_all;
use futures_util::{FutureExt, TryFutureExt};
use quorate_proto::v1::CreateRequest;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::znodes_client::ZnodesClient;

use super::{Load, NODES_PER_SESSION, VALUE, ensure, node_paths, subscribers, tree, watches};
use crate::failure::Outcome;
use crate::targets::{Connection, Freshness, ResponseFuture};

/// Starts an operation, given a session, its index, and the number of operations that it has started so far.
pub type Start = Arc<dyn Fn(&dyn Connection, usize, usize) -> ResponseFuture<()> + Send + Sync>;

/// What a caller repeats.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Operation {
    /// Sets one of the session's nodes.
    Set,
    /// Reads one of them linearizably.
    Get,
    /// Reads one of them from the member's own state.
    GetLocal,
    /// Nine local reads to one set.
    Mixed,
    /// Creates a persistent node.
    Create,
    /// Creates one with a unary call, outside the session. Only for Quorate.
    Unary,
    /// Connects, creates an ephemeral node and disconnects.
    Churn,
    /// Acquires and releases a lock for which all callers contend.
    Lock,
    /// Lists the first parent of the large tree. Only for Quorate.
    List,
    /// Sets a node, and waits until all watchers have the event. Needs a single caller.
    Notify,
    /// Registers an instance, and waits until all subscribers have it. Needs a single caller.
    Register,
}

impl Operation {
    /// Returns whether the operation is one request in the caller's session.
    pub fn is_one_request(self) -> bool {
        use Operation::{Create, Get, GetLocal, Mixed, Set};
        matches!(self, Set | Get | GetLocal | Mixed | Create)
    }

    /// Creates what the operation needs, and returns the function that starts it.
    pub async fn prepare(self, load: &Load) -> Outcome<Start> {
        let first = load.sessions.first().ok_or("no session is open")?;
        // Each run has a parent of its own for the nodes that it creates.
        let parent = format!("/bench/{:016x}", fastrand::u64(..));
        if matches!(self, Operation::Create | Operation::Unary | Operation::Churn | Operation::Lock) {
            ensure(&**first, &parent).await;
        }
        let target = load.target.clone();
        Ok(match self {
            Operation::Set | Operation::Get | Operation::GetLocal | Operation::Mixed => {
                self.on_own_nodes(load)
            }
            Operation::Create => Arc::new(move |session, index, count| {
                session.create(&format!("{parent}/{index}-{count}"), &VALUE)
            }),
            Operation::Unary => {
                let channels =
                    try_join_all((0..load.sessions.len()).map(|index| target.channel(index))).await?;
                Arc::new(move |_, index, count| {
                    let mut znodes = ZnodesClient::new(channels[index].clone());
                    let path = format!("{parent}/{index}-{count}");
                    let request = CreateRequest { path, data: Some(VALUE), ..CreateRequest::default() };
                    Box::pin(async move { Ok(znodes.create(request).await.map(drop)?) })
                })
            }
            Operation::Churn => Arc::new(move |_, index, count| {
                let target = target.clone();
                let path = format!("{parent}/{index}-{count}");
                Box::pin(async move {
                    let session = target.connect(index + count).await?;
                    session.create_ephemeral(&path, &VALUE).await?;
                    session.close().await
                })
            }),
            Operation::Lock => {
                Arc::new(move |session, _, _| session.lock(&parent).and_then(|held| held.release()).boxed())
            }
            Operation::List => {
                let client = target.sdk(&target.endpoints).connect().await?;
                Arc::new(move |_, _, _| {
                    let client = client.clone();
                    Box::pin(async move { Ok(client.list(&tree::parent(0)).await.map(drop)?) })
                })
            }
            Operation::Notify => {
                until_delivered(load, Arc::new(|session, _, _| session.set(watches::WATCHED, &VALUE)))?
            }
            Operation::Register => {
                let registry = RegistryClient::new(target.channel(0).await?);
                until_delivered(
                    load,
                    Arc::new(move |_, _, _| subscribers::register(registry.clone(), 0).boxed()),
                )?
            }
        })
    }

    fn on_own_nodes(self, load: &Load) -> Start {
        let paths: Vec<Vec<String>> = (0..load.sessions.len()).map(node_paths).collect();
        let value = load.value.clone();
        let freshness = if self == Operation::Get { Freshness::Linearizable } else { Freshness::Local };
        Arc::new(move |session, index, count| {
            let path = &paths[index][count % NODES_PER_SESSION];
            // The index keeps the sessions of a mix from all writing at the same time.
            if self == Operation::Set || self == Operation::Mixed && (count + index).is_multiple_of(10) {
                return session.set(path, &value);
            }
            session.get(path, freshness).map_ok(drop).boxed()
        })
    }
}

/// Extends a change so that it lasts until every watcher or subscriber has received it.
fn until_delivered(load: &Load, change: Start) -> Outcome<Start> {
    let receivers = u32::try_from(load.receivers)?;
    let deliveries = load.deliveries.clone();
    Ok(Arc::new(move |session, index, count| {
        let changed = change(session, index, count);
        let delivered = deliveries.clone().acquire_many_owned(receivers);
        Box::pin(async move {
            changed.await?;
            delivered.await?.forget();
            Ok(())
        })
    }))
}
