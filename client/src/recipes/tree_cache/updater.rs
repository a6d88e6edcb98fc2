//! Turns a watch's events into states that the subtree has had.
//!
//! Changes are staged, and published only when all of these hold:
//! - their last transaction is complete. No event says so, but the event of a later transaction does, and so does
//!   the response to a read, which follows all events that it reflects;
//! - the events have caught up with the last read of the load. Its pages are from different times, and the watch,
//!   which was registered before them, corrects every node that has changed since;
//! - every value that was too large for its event has been read, in exactly the version that the event names.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use quorate_core::id::Zxid;
use quorate_core::tree::znode::Stat;
use quorate_core::watches::change::{EventKind, Value};
use tokio::sync::watch;

use super::contents::{Contents, Overlay};
use super::{CachedNode, reads};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::watch::{NodeEvent, Watch, WatchEvent};

/// With more events than this waiting, the watch pauses, and the cluster replays the rest.
const EVENTS_MAX: usize = 16_384;

pub(super) struct Updater {
    client: Client,
    path: String,
    watch: Watch,
    contents: watch::Sender<Contents>,
    /// The changes that are not published yet, if there are any.
    batch: Option<Batch>,
    /// The results of the latest reads of large values.
    fetched: reads::Fetched,
}

#[derive(Default)]
struct Batch {
    /// The zxid of the latest event or load.
    zxid: Zxid,
    changes: Overlay,
    /// The nodes whose latest event has no value.
    missing: BTreeMap<String, Stat>,
    /// The nodes that have been missing in this batch. They are read again with the missing ones, because the
    /// batch would otherwise never complete while a client writes them in turns.
    large: BTreeMap<String, Stat>,
}

impl Updater {
    /// Loads the subtree, and returns once it has replaced `contents`.
    pub async fn start(client: &Client, path: &str, contents: &watch::Sender<Contents>) -> Result<Updater> {
        let mut updater = Updater {
            client: client.clone(),
            path: path.into(),
            watch: client.watch(path).recursive().with_value().capacity(EVENTS_MAX).await?,
            contents: contents.clone(),
            batch: None,
            fetched: reads::Fetched::new(),
        };
        updater.load().await?;
        while contents.borrow().session.is_none() {
            updater.step().await?;
        }
        Ok(updater)
    }

    /// Publishes changes until a request or the watch fails.
    pub async fn run(mut self) -> Error {
        loop {
            if let Err(error) = self.step().await {
                return error;
            }
        }
    }

    async fn step(&mut self) -> Result<()> {
        let Some(batch) = &mut self.batch else {
            let event = self.watch.next().await;
            self.receive(event).await?;
            return self.drain().await;
        };
        let zxid;
        (self.fetched, zxid) = reads::fetch(&self.client, &self.path, &batch.missing, &batch.large).await?;
        batch.resolve(&self.fetched, |stat, _, node| node.is_some_and(|node| node.stat.mzxid == stat.mzxid));
        let is_current = self.watch.is_current().await;
        self.drain().await?;
        if let Some(batch) = self.batch.as_mut().filter(|_| is_current) {
            // If no event explains why a read found something else, an ACL has hidden the node or its events.
            batch.resolve(&self.fetched, |stat, read_at, _| stat.mzxid <= read_at);
            self.publish_through(zxid);
        }
        self.fetched.clear();
        Ok(())
    }

    /// Stages at least the events that are waiting now.
    async fn drain(&mut self) -> Result<()> {
        for _ in 0..=EVENTS_MAX {
            let Some(event) = tokio::task::unconstrained(self.watch.next()).now_or_never() else { break };
            self.receive(event).await?;
        }
        Ok(())
    }

    async fn receive(&mut self, event: Option<Result<WatchEvent>>) -> Result<()> {
        match event.unwrap_or(Err(Error::Closed))? {
            WatchEvent::Gap(_) => self.load().await,
            WatchEvent::Node(event) => {
                self.publish_through(Zxid(event.position.zxid.0.saturating_sub(1)));
                self.batch.get_or_insert_default().stage(event, &self.fetched);
                Ok(())
            }
        }
    }

    async fn load(&mut self) -> Result<()> {
        self.mark_stale();
        let mut changes = reads::subtree(&self.client, &self.path).await?;
        for path in self.contents.borrow().nodes.keys() {
            changes.entry(path.clone()).or_insert(None);
        }
        self.batch = Some(Batch { zxid: self.client.last_zxid(), changes, ..Batch::default() });
        Ok(())
    }

    /// Publishes the batch if it is complete, given that all events up to `zxid` are staged.
    fn publish_through(&mut self, zxid: Zxid) {
        if let Some(batch) = self.batch.take_if(|batch| batch.zxid <= zxid && batch.missing.is_empty()) {
            self.contents.send_modify(|contents| {
                contents.apply(batch.changes, batch.zxid);
                contents.session.get_or_insert_with(|| self.client.state());
            });
        }
    }

    fn mark_stale(&self) {
        self.contents.send_if_modified(|contents| {
            contents.session = None;
            false
        });
    }
}

impl Drop for Updater {
    fn drop(&mut self) {
        self.mark_stale();
    }
}

impl Batch {
    fn stage(&mut self, event: NodeEvent, fetched: &reads::Fetched) {
        let NodeEvent { position, kind, path, stat, value } = event;
        self.zxid = self.zxid.max(position.zxid);
        let node = match (kind, value) {
            (EventKind::NodeChildrenChanged, _) => return,
            (EventKind::NodeDeleted, _) => None,
            (_, Some(Value::Kept(data))) => Some(CachedNode { data, stat }),
            (_, Some(Value::NotKept) | None) => {
                self.large.insert(path.clone(), stat);
                match fetched.get(&path) {
                    Some((_, Some(node))) if node.stat.mzxid == stat.mzxid => Some(node.clone()),
                    _ => {
                        self.missing.insert(path, stat);
                        return;
                    }
                }
            }
        };
        self.missing.remove(&path);
        self.changes.insert(path, node);
    }

    /// Fills in each missing node for which `accepts` holds, given its event's Stat and its read's zxid and result.
    fn resolve(&mut self, fetched: &reads::Fetched, accepts: fn(&Stat, Zxid, Option<&CachedNode>) -> bool) {
        for (path, (zxid, node)) in fetched {
            if self.missing.get(path).is_some_and(|stat| accepts(stat, *zxid, node.as_ref())) {
                self.missing.remove(path);
                self.changes.insert(path.clone(), node.clone());
            }
        }
    }
}
