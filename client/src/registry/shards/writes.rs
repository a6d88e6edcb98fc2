//! The writes of an instance that takes shards.

use std::num::NonZeroU32;

use futures_util::future::join_all;
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::operations::command::{CONTENDER, Operation};
use quorate_core::registry::routes;
use quorate_core::registry::shards::{Queue, check_same_count, check_unsplit, decode_count, encode_count};

use crate::error::{Error, Result};
use crate::failover::Backoff;
use crate::registry::{
    Balancing, KeyOptions, PointsPerWeight, Policy, Registry, ServiceFollower, ServiceName, follower,
};
use crate::{AclEntry, CreateMode, Created, WriteResult};

/// Writes on behalf of one registration, in its session.
pub(super) struct Writer {
    pub(super) registry: Registry,
    pub(super) service: ServiceName,
    pub(super) id: String,
    pub(super) registered: Zxid,
    pub(super) count: NonZeroU32,
}

impl Writer {
    /// Checks or stores the number of shards, and follows the service.
    pub(super) async fn prepare(&self) -> Result<ServiceFollower> {
        let client = &self.registry.client;
        self.declare().await?;
        // A restore drops all locks, while their holders may still trust their sessions.
        tokio::time::sleep(self.registry.restore_grace().await?.min(client.session_timeout())).await;
        ServiceFollower::start(client.clone(), self.service.clone()).await
    }

    pub(super) fn check_count(&self, stored: Option<NonZeroU32>) -> Result<()> {
        check_same_count(&self.service, stored, Some(self.count))
            .map_err(|error| self.registry.rejected(error))
    }

    /// Checks or stores the number of shards, and returns the transaction that stored it.
    async fn declare(&self) -> Result<Zxid> {
        let (client, path) = (&self.registry.client, self.service.shards_path());
        loop {
            match client.get(&path).await {
                Ok(node) => {
                    return self
                        .check_count(node.data.as_deref().and_then(decode_count))
                        .map(|()| node.stat.mzxid);
                }
                Err(error) if error.kind() == ErrorKind::NoNode => self.prepare_policy().await?,
                Err(error) => return Err(error),
            }
            match client.create(&path, encode_count(self.count)).await {
                Err(error) if error.kind() == ErrorKind::NodeExists => {}
                created => return created.map(|created| created.stat.mzxid),
            }
        }
    }

    /// Rejects a policy with a split. If there is no policy, stores one under which xDS clients follow the ring.
    async fn prepare_policy(&self) -> Result<()> {
        let service = follower::read_once(self.registry.client.clone(), self.service.clone()).await?;
        if let Some(entry) = service.policy_entry() {
            let is_split = !entry.policy.split.is_empty() || !service.routes().is_empty();
            return check_unsplit(&self.service, is_split).map_err(|error| self.registry.rejected(error));
        }
        let policy = Policy { balancing: Balancing::RingHash, ..Policy::default() };
        let keys = KeyOptions::default().with_points_per_weight(PointsPerWeight::Current);
        let creation =
            routes::creation(&self.service, policy.encode(), &[(self.service.keys_path(), keys.encode())]);
        match self.registry.write(Operation::Multi(creation)).await {
            Err(error) if error.kind() != ErrorKind::NodeExists => Err(error),
            _ => Ok(()),
        }
    }

    /// Joins `queues` in one transaction, provided that the registration and the number of shards are unchanged.
    pub(super) async fn claim(
        &self,
        queues: Vec<Queue>,
        declared: Option<Zxid>,
    ) -> Result<Vec<(Queue, Created)>> {
        let client = &self.registry.client;
        let declared = match declared {
            Some(declared) => declared,
            None => self.declare().await?,
        };
        let parents: Vec<String> = queues.iter().map(|queue| queue.path(&self.service)).collect();
        let mut transaction = client
            .transaction()
            .guard_created(&self.service.instance_path(&self.id), self.registered)
            .guard_modified(&self.service.shards_path(), declared);
        for parent in &parents {
            transaction = transaction.create_with(
                &format!("{parent}/{CONTENDER}"),
                self.id.clone(),
                CreateMode::EphemeralSequential,
                AclEntry::open(),
            );
        }
        let committed = match transaction.clone().await {
            Err(error) if error.kind() == ErrorKind::NoNode => {
                self.create_missing(&parents).await?;
                transaction.await?
            }
            committed => committed?,
        };
        let created = committed.results.into_iter().filter_map(|result| match result {
            WriteResult::Created { path, stat } => Some(Created { path, stat }),
            _ => None,
        });
        Ok(queues.into_iter().zip(created).collect())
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

    /// Deletes claims, and returns their queues. Retries until it succeeds, so drop the future when the session ends.
    pub(super) async fn delete(&self, claims: Vec<(Queue, Created)>) -> Vec<Queue> {
        let mut transaction = self.registry.client.transaction();
        for (_, claim) in &claims {
            transaction = transaction.guard_created(&claim.path, claim.stat.czxid).delete(&claim.path);
        }
        // One missing node or a limit fails the whole transaction.
        if transaction.await.is_err() {
            join_all(claims.iter().map(|(_, claim)| self.delete_one(claim))).await;
        }
        claims.into_iter().map(|(queue, _)| queue).collect()
    }

    async fn delete_one(&self, claim: &Created) {
        let (client, mut backoff) = (&self.registry.client, Backoff::default());
        while let Err(error) = client.delete_own(&claim.path, claim.stat.czxid).await {
            if error.kind() == ErrorKind::NoAuth {
                // A denied cleanup closes the session, which frees the shard.
                client.queue_delete_own(&claim.path, claim.stat.czxid);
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
