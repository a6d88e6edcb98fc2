//! Wakes the blocking queries of the KV store. All share one watch, so a write costs nothing for the queries on
//! other keys. A query may be woken needlessly, and must check its index.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_coordination::Coordinator;
use quorate_coordination::outbox::Outgoing;
use quorate_coordination::watcher::Watcher;
use quorate_core::access::acl::Identity;
use quorate_core::kv::layout;
use quorate_core::operations::request::{ReadRequest, WatchId, WatchKind};
use quorate_runtime::backoff::Backoff;
use tokio::sync::{Notify, watch};

const EVENT_BATCH_MAX: usize = 256;

/// The waiters for whole keys, and those for prefixes.
type Tables = [BTreeMap<Vec<u8>, watch::Sender<()>>; 2];

#[derive(Default)]
pub struct KvWaiters {
    tables: Mutex<Tables>,
    subscribed: Notify,
}

/// One query's subscription, which ends when it is dropped.
pub struct Waiter<'a> {
    waiters: &'a KvWaiters,
    key: &'a [u8],
    table: usize,
    receiver: Option<watch::Receiver<()>>,
}

impl KvWaiters {
    pub fn subscribe<'a>(&'a self, key: &'a [u8], is_prefix: bool) -> Waiter<'a> {
        let table = usize::from(is_prefix);
        let receiver = self.tables.lock()[table].entry(key.into()).or_default().subscribe();
        self.subscribed.notify_one();
        Waiter { waiters: self, key, table, receiver: Some(receiver) }
    }

    /// Waits for the first query. Until then, the member needs no watch.
    pub async fn first_use(&self) {
        self.subscribed.notified().await;
    }

    /// Watches the store until the future is dropped.
    pub async fn run(&self, coordinator: &Coordinator) {
        let watch = ReadRequest::AddWatch {
            id: WatchId(0),
            path: layout::ROOT.into(),
            kind: WatchKind::Recursive,
            since: None,
            with_value: false,
        };
        let mut backoff = Backoff::default();
        loop {
            let mut watcher = Watcher::new(coordinator, vec![Identity::superuser()]);
            let is_watching = watcher.add(&watch).is_ok();
            // Changes may have been missed: a snapshot or an overflow closes the watch.
            self.tables.lock().iter().flat_map(BTreeMap::values).for_each(|sender| sender.send_replace(()));
            while is_watching
                && let Ok(messages) = watcher.take(EVENT_BATCH_MAX).await
                && !messages.is_empty()
            {
                backoff.reset();
                for message in messages {
                    if let Outgoing::Event(event) = message
                        && let Some(key) = layout::key_of(&event.body.path)
                    {
                        self.wake(&key);
                    }
                }
            }
            backoff.wait().await;
        }
    }

    fn wake(&self, key: &[u8]) {
        let [keys, prefixes] = &*self.tables.lock();
        let covering = (0..=key.len()).filter_map(|end| prefixes.get(&key[..end]));
        covering.chain(keys.get(key)).for_each(|sender| sender.send_replace(()));
    }
}

impl Waiter<'_> {
    /// Waits until the key or prefix may have changed since the last call.
    pub async fn woken(&mut self) {
        if let Some(receiver) = &mut self.receiver {
            receiver.changed().await.expect("a sender stays while it has receivers");
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.receiver = None;
        let table = &mut self.waiters.tables.lock()[self.table];
        if table.get(self.key).is_some_and(watch::Sender::is_closed) {
            table.remove(self.key);
        }
    }
}
