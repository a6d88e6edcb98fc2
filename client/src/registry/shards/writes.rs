//! The writes of an instance that takes shards.

use std::num::NonZeroU32;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_core::error::ErrorKind;
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::MultiOperation;
use quorate_core::registry::shards::planner::BATCH_MAX;
use quorate_core::registry::shards::{Queue, check_placement, check_same_count, declaration, decode_count};

use super::ShardOptions;
use crate::error::{Error, Result, if_exists};
use crate::failover::Backoff;
use crate::registry::{Registry, ServiceFollower, ServiceName, View, follower};
use crate::transaction::Transaction;
use crate::{AclEntry, CreateMode, WriteResult};

/// The instance's node in a [`Queue`].
#[derive(Clone)]
pub(super) struct QueueNode {
    pub(super) queue: Queue,
    pub(super) token: Zxid,
    path: String,
}

/// A committed transaction, and the queue nodes that it has created.
pub(super) struct Written {
    pub(super) zxid: Zxid,
    pub(super) nodes: Vec<QueueNode>,
}

/// Writes on behalf of one registration, in its session.
pub(super) struct Writer {
    pub(super) registry: Registry,
    pub(super) service: ServiceName,
    pub(super) id: String,
    pub(super) registered: Zxid,
    pub(super) count: NonZeroU32,
    pub(super) options: ShardOptions,
    /// The latest sessions in which this process took shards before. All their leases have ended.
    pub(super) earlier_sessions: Vec<SessionId>,
}

impl Writer {
    /// Checks or stores the number of shards, and follows the service.
    pub(super) async fn prepare(&self) -> Result<ServiceFollower> {
        let client = &self.registry.client;
        self.declare().await?;
        // A restore drops all locks, while their holders may still trust their sessions.
        tokio::time::sleep(self.registry.restore_grace().await?.min(client.session_timeout())).await;
        let subscriber = ServiceFollower::start(client.clone(), self.service.clone()).await?;
        // A running instance falls back on the ring if the policy was changed during an outage.
        if self.earlier_sessions.is_empty() {
            check_placement(&self.service, &subscriber.current().policy(), self.options.placement)
                .map_err(|error| self.registry.rejected(error))?;
        }
        Ok(subscriber)
    }

    pub(super) fn check_count(&self, stored: Option<NonZeroU32>) -> Result<()> {
        check_same_count(&self.service, stored, Some(self.count))
            .map_err(|error| self.registry.rejected(error))
    }

    /// Checks or stores the number of shards, and returns the transaction that stored it.
    pub(super) async fn declare(&self) -> Result<Written> {
        let client = &self.registry.client;
        let mut has_conflicted = false;
        loop {
            if let Some(node) = if_exists(client.get(&self.service.shards_path()).await)? {
                self.check_count(node.data.as_deref().and_then(decode_count))?;
                return Ok(Written { zxid: node.stat.mzxid, nodes: Vec::new() });
            }
            let service = follower::read_once(client.clone(), self.service.clone()).await?;
            let mut operations = declaration(&service, self.count, self.options.placement)
                .map_err(|error| self.registry.rejected(error))?;
            if has_conflicted {
                // The policy's node exists, even if this client cannot read it.
                operations.drain(..operations.len() - 1);
            }
            match self.commit(operations, Vec::new()).await {
                Err(error) if error.kind() == ErrorKind::NodeExists => has_conflicted = true,
                written => return written,
            }
        }
    }

    /// Commits a transaction whose last operations join `queues`.
    pub(super) async fn commit(
        &self,
        operations: Vec<MultiOperation>,
        queues: Vec<Queue>,
    ) -> Result<Written> {
        let transaction = operations.into_iter().fold(self.registry.client.transaction(), Transaction::and);
        let committed = match transaction.clone().await {
            Err(error) if error.kind() == ErrorKind::NoNode && !queues.is_empty() => {
                let parents: Vec<String> = queues.iter().map(|queue| queue.path(&self.service)).collect();
                self.create_missing(&parents).await?;
                transaction.await?
            }
            committed => committed?,
        };
        let results = queues.into_iter().rev().zip(committed.results.into_iter().rev());
        let nodes = results.filter_map(|(queue, result)| match result {
            WriteResult::Created { path, stat } => Some(QueueNode { queue, token: stat.czxid, path }),
            _ => None,
        });
        Ok(Written { zxid: committed.zxid, nodes: nodes.collect() })
    }

    /// Deletes and returns the queue nodes of this instance's earlier sessions. After an outage, the cluster would
    /// keep them for another session timeout.
    pub(super) async fn delete_abandoned(&self, view: Arc<View>) -> Vec<QueueNode> {
        let mut abandoned = Vec::new();
        for (queue, node) in view.table.all_claims() {
            if self.earlier_sessions.contains(&node.session) && *node.id == self.id {
                abandoned.push(QueueNode { queue, token: node.token, path: node.path(&self.service, queue) });
            }
        }
        for batch in abandoned.chunks(BATCH_MAX) {
            self.delete(batch.to_vec()).await;
        }
        abandoned
    }

    async fn create_missing(&self, parents: &[String]) -> Result<()> {
        let client = &self.registry.client;
        let found = join_all(parents.iter().map(|parent| client.exists(parent).into_future())).await;
        let mut transaction = client.transaction();
        for (parent, stat) in parents.iter().zip(found) {
            if stat?.is_none() {
                transaction = transaction.create_with(parent, "", CreateMode::Container, AclEntry::open());
            }
        }
        transaction.await.map(drop)
    }

    /// Deletes queue nodes, and returns them. Retries until it succeeds, so drop the future when the session ends.
    pub(super) async fn delete(&self, nodes: Vec<QueueNode>) -> Vec<QueueNode> {
        let mut transaction = self.registry.client.transaction();
        for node in &nodes {
            transaction = transaction.guard_created(&node.path, node.token).delete(&node.path);
        }
        // One missing node or a limit fails the whole transaction.
        if transaction.await.is_err() {
            join_all(nodes.iter().map(|node| self.delete_one(node))).await;
        }
        nodes
    }

    async fn delete_one(&self, node: &QueueNode) {
        let (client, mut backoff) = (&self.registry.client, Backoff::default());
        while let Err(error) = client.delete_own(&node.path, node.token).await {
            if error.kind() == ErrorKind::NoAuth {
                // A denied cleanup closes the session, which frees the shard.
                client.queue_delete_own(&node.path, node.token);
            }
            backoff.wait().await;
        }
    }
}

/// Returns whether a write failed because another client changed a node meanwhile.
pub(super) fn is_conflict(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::NoNode | ErrorKind::NodeExists | ErrorKind::GuardFailed)
}

/// Returns whether a request may succeed later in the same session.
pub(super) fn is_transient(error: &Error) -> bool {
    is_conflict(error) || error.is_retryable() || error.kind() == ErrorKind::QuotaExceeded
}
