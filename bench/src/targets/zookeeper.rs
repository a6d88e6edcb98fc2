//! Drives ZooKeeper's protocol with the crate `zookeeper-client`.
//!
//! Some of the crate's methods return a future that borrows the client. This module wraps each such call in a
//! future that owns the client, and polls the wrapper once immediately. That poll queues the request, so
//! requests are still sent in call order.

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::StreamExt;
use zookeeper_client::{Acls, AddWatchMode, Client, CreateMode, CreateOptions, EventType, LockPrefix};

use super::{Changes, Connection, Freshness, HeldLock, ResponseFuture};
use crate::failure::{Failure, Outcome};

const PERSISTENT: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());
const EPHEMERAL: CreateOptions<'static> = CreateMode::Ephemeral.with_acls(Acls::anyone_all());

struct Session {
    client: Arc<Client>,
}

pub(super) async fn connect(endpoints: &[String]) -> Outcome<Box<dyn Connection>> {
    let client = Client::connect(&endpoints.join(",")).await?;
    Ok(Box::new(Session { client: Arc::new(client) }))
}

/// Polls `future` once with a no-op waker, which queues its request. No wakeup is lost, because the caller's
/// later poll registers the real waker.
fn queued<T: Send + 'static>(future: impl Future<Output = Outcome<T>> + Send + 'static) -> ResponseFuture<T> {
    let mut future = Box::pin(future);
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Pending => future,
        Poll::Ready(outcome) => Box::pin(std::future::ready(outcome)),
    }
}

impl Session {
    fn create_node(&self, path: &str, value: &Bytes, options: CreateOptions<'static>) -> ResponseFuture<()> {
        let (client, path, value) = (self.client.clone(), path.to_owned(), value.clone());
        queued(async move { Ok(client.create(&path, &value, &options).await.map(drop)?) })
    }
}

impl Connection for Session {
    fn responds_in_order(&self) -> bool {
        true
    }

    fn create(&self, path: &str, value: &Bytes) -> ResponseFuture<()> {
        self.create_node(path, value, PERSISTENT)
    }

    fn create_many(&self, paths: &[String], value: &Bytes) -> ResponseFuture<()> {
        let (client, paths, value) = (self.client.clone(), paths.to_vec(), value.clone());
        queued(async move {
            let mut writer = client.new_multi_writer();
            for path in &paths {
                writer.add_create(path, &value, &PERSISTENT)?;
            }
            Ok(writer.commit().await.map(drop)?)
        })
    }

    fn create_ephemeral(&self, path: &str, value: &Bytes) -> ResponseFuture<()> {
        self.create_node(path, value, EPHEMERAL)
    }

    fn set(&self, path: &str, value: &Bytes) -> ResponseFuture<()> {
        let (client, path, value) = (self.client.clone(), path.to_owned(), value.clone());
        queued(async move { Ok(client.set_data(&path, &value, None).await.map(drop)?) })
    }

    fn get(&self, path: &str, freshness: Freshness) -> ResponseFuture<Bytes> {
        let (client, path) = (self.client.clone(), path.to_owned());
        queued(async move {
            // Queue both requests at once. Session ordering guarantees that the read runs after the sync.
            let sync = (freshness == Freshness::Linearizable).then(|| client.sync(&path));
            let get = client.get_data(&path);
            if let Some(sync) = sync {
                sync.await?;
            }
            Ok(Bytes::from(get.await?.0))
        })
    }

    fn watch(&self, path: &str) -> ResponseFuture<Changes> {
        let (client, path) = (self.client.clone(), path.to_owned());
        queued(async move {
            let watcher = client.watch(&path, AddWatchMode::Persistent).await?;
            let changes = futures_util::stream::unfold(Some(watcher), |watcher| async move {
                let mut watcher = watcher?;
                let event = watcher.changed().await;
                if event.event_type != EventType::Session {
                    return Some((Ok(()), Some(watcher)));
                }
                Some((
                    Err(Failure::from(format!(
                        "watch interrupted by session state {:?}",
                        event.session_state
                    ))),
                    None,
                ))
            });
            Ok(changes.boxed())
        })
    }

    fn lock(&self, path: &str) -> ResponseFuture<Box<dyn HeldLock>> {
        let (client, path) = (self.client.clone(), path.to_owned());
        Box::pin(async move {
            let prefix = LockPrefix::new_curator(&path, "lock-")?;
            let lock = client.lock(prefix, b"", Acls::anyone_all()).await?.into_owned();
            Ok(Box::new(AcquiredLock { lock }) as Box<dyn HeldLock>)
        })
    }

    fn close(self: Box<Self>) -> ResponseFuture<()> {
        // The crate closes the session in the background when the last handle is dropped. The state watcher
        // reports when that has completed.
        let mut states = self.client.state_watcher();
        drop(self);
        Box::pin(async move {
            while !states.changed().await.is_terminated() {}
            Ok(())
        })
    }
}

struct AcquiredLock {
    lock: zookeeper_client::OwnedLockClient,
}

impl HeldLock for AcquiredLock {
    fn release(self: Box<Self>) -> ResponseFuture<()> {
        // Dropping the lock queues the deletion of its node.
        drop(self.lock);
        Box::pin(async { Ok(()) })
    }
}
