//! Drives Quorate's session stream with its SDK, as an application would.

use bytes::Bytes;
use futures_util::StreamExt;
use quorate::recipes::{Lock, LockGuard};
use quorate::{Client, ClientBuilder, Consistency, CreateMode};

use super::{Changes, Connection, Freshness, HeldLock, ResponseFuture};
use crate::failure::{Failure, Outcome};

struct Session {
    client: Client,
}

pub(super) async fn connect(builder: ClientBuilder) -> Outcome<Box<dyn Connection>> {
    Ok(Box::new(Session { client: builder.connect().await? }))
}

impl Connection for Session {
    fn responds_in_order(&self) -> bool {
        true
    }

    fn create(&self, path: &str, value: &Bytes) -> ResponseFuture<()> {
        let pending = self.client.create(path, value.clone()).send();
        Box::pin(async move { Ok(pending.await.map(drop)?) })
    }

    fn create_many(&self, paths: &[String], value: &Bytes) -> ResponseFuture<()> {
        let mut transaction = self.client.transaction();
        for path in paths {
            transaction = transaction.create(path, value.clone());
        }
        let pending = transaction.send();
        Box::pin(async move { Ok(pending.await.map(drop)?) })
    }

    fn create_ephemeral(&self, path: &str, value: &Bytes) -> ResponseFuture<()> {
        let pending = self.client.create(path, value.clone()).mode(CreateMode::Ephemeral).send();
        Box::pin(async move { Ok(pending.await.map(drop)?) })
    }

    fn set(&self, path: &str, value: &Bytes) -> ResponseFuture<()> {
        let pending = self.client.set(path, value.clone()).send();
        Box::pin(async move { Ok(pending.await.map(drop)?) })
    }

    fn get(&self, path: &str, freshness: Freshness) -> ResponseFuture<Bytes> {
        let consistency = match freshness {
            Freshness::Local => Consistency::Session,
            Freshness::Linearizable => Consistency::Linearizable,
        };
        let pending = self.client.get(path).consistency(consistency).send();
        Box::pin(async move { Ok(pending.await?.data.unwrap_or_default()) })
    }

    fn watch(&self, path: &str) -> ResponseFuture<Changes> {
        let pending = self.client.watch(path).send();
        Box::pin(async move {
            let changes = pending.await?.map(|event| event.map(drop).map_err(Failure::from));
            Ok(changes.boxed())
        })
    }

    fn lock(&self, path: &str) -> ResponseFuture<Box<dyn HeldLock>> {
        let lock = Lock::new(&self.client, path);
        Box::pin(async move { Ok(Box::new(lock.acquire().await?) as Box<dyn HeldLock>) })
    }

    fn close(self: Box<Self>) -> ResponseFuture<()> {
        let closing = self.client.close();
        Box::pin(async move { Ok(closing.await?) })
    }
}

impl HeldLock for LockGuard {
    fn release(self: Box<Self>) -> ResponseFuture<()> {
        // Like ZooKeeper's client, this only queues the deletion of the node.
        drop(self);
        Box::pin(async { Ok(()) })
    }
}
