//! The state of one `Registry.WatchService` stream.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::registry::{Filter, Service, ServiceName};
use quorate_discovery::Directory;
use quorate_discovery::directory::pacing::Api;
use quorate_proto::v1;
use tokio::sync::watch;

use super::large_responses::{Reply, framed_if_large};
use super::registry::policy;

/// The pacer charges each byte of a change this many times, because every stream authorizes and converts its own copy.
const CONVERSION_WEIGHT: usize = 8;

/// The latest large snapshot of a service, which all its watches share. After a member's restart, thousands of clients
/// request the same one.
pub(super) type SharedSnapshot = Mutex<Option<Snapshot>>;

/// An encoded snapshot from which no instance is withheld.
#[derive(Debug)]
pub(super) struct Snapshot {
    service: Arc<Service>,
    filter: Filter,
    has_policy: bool,
    framed: Bytes,
}

/// One client's watch on a service. The client is never notified of instances that do not match its filter or
/// that it may not read. The removal of an instance is reported only if that instance was sent to the client.
pub(super) struct ServiceWatch {
    directory: Directory,
    name: ServiceName,
    filter: Filter,
    identities: Vec<Identity>,
    updates: watch::Receiver<Arc<Service>>,
    shared: Arc<SharedSnapshot>,
    /// The version of the service that the client has, or `None` if it needs a full snapshot.
    last: Option<Arc<Service>>,
    /// Ids of the instances in `last` that were not sent, because the client may not read them.
    hidden: BTreeSet<String>,
    is_first: bool,
    /// The size of the change that the pacer has yet to charge.
    sent_bytes: usize,
    /// How long the client keeps the instances that it knew before a restore.
    grace: Option<Duration>,
}

impl ServiceWatch {
    /// Starts a watch. It resumes from version `since` if possible, and otherwise begins with a full
    /// snapshot.
    pub(super) fn new(
        directory: Directory,
        name: ServiceName,
        filter: Filter,
        identities: Vec<Identity>,
        since: Option<Zxid>,
        shared: Arc<SharedSnapshot>,
    ) -> ServiceWatch {
        let updates = directory.subscribe(&name);
        let grace = directory.restore_grace().filter(|grace| since.is_some_and(|since| since < grace.zxid));
        let mut service_watch = ServiceWatch {
            directory,
            name,
            filter,
            identities,
            updates,
            shared,
            last: None,
            hidden: BTreeSet::new(),
            is_first: true,
            sent_bytes: 0,
            grace: grace.map(|grace| grace.left),
        };
        service_watch.last = since.and_then(|since| service_watch.known_since(since));
        service_watch
    }

    /// Returns the service as it was at `version`, so that a resuming client can be sent only the changes
    /// since then.
    ///
    /// Returns `None` if the client needs a full snapshot, because it is unknown which instances the client
    /// has. This happens in three cases:
    /// - the version is no longer available;
    /// - the client may not read one of the version's instances;
    /// - one of those instances has since been removed, so its ACL cannot be checked.
    fn known_since(&self, version: Zxid) -> Option<Arc<Service>> {
        let known = self.directory.service_at(&self.name, version).ok()?;
        let now = self.directory.service(&self.name);
        if self.directory.may_read_all(&now, &self.identities) {
            return now.since(&known).removed.is_empty().then_some(known);
        }
        let visible = self.directory.visible(&self.name, known.entries(), &self.identities);
        (visible.len() == known.entries().len()).then_some(known)
    }

    /// Waits for the next update to send. Returns `None` when the member shuts down.
    ///
    /// # Errors
    /// `NoAuth` if the client may no longer read the service.
    pub(super) async fn next(&mut self) -> Option<Result<Reply<v1::WatchServiceResponse>, Error>> {
        if let Some(grace) = self.grace.take() {
            tokio::time::sleep(grace).await;
        }
        loop {
            let is_first = std::mem::take(&mut self.is_first);
            if !is_first {
                self.directory
                    .pacer()
                    .wait(Api::Watch, &self.name, std::mem::take(&mut self.sent_bytes))
                    .await;
                self.updates.changed().await.ok()?;
            }
            let now = self.updates.borrow_and_update().clone();
            if let Some(framed) = self.reuse_snapshot(&now) {
                self.last = Some(now);
                return Some(Ok(Reply::Framed(framed)));
            }
            let update = self.compare(&now);
            // Instances that have only become unreadable must not look removed.
            let may_mislead = update.snapshot || update.removed.iter().any(|id| self.hidden.contains(id));
            if may_mislead && let Err(denied) = self.directory.check_access(&now, &self.identities) {
                return Some(Err(denied));
            }
            self.last = Some(now.clone());
            if is_first || !is_empty(&update) {
                self.sent_bytes = if update.snapshot { 0 } else { CONVERSION_WEIGHT * update.encoded_len() };
                return Some(Ok(self.share_snapshot(now, update)));
            }
        }
    }

    /// Returns the shared snapshot if this client needs exactly that one. Frees it if it is outdated.
    fn reuse_snapshot(&self, now: &Arc<Service>) -> Option<Bytes> {
        let mut shared = self.shared.lock();
        shared.take_if(|snapshot| !Arc::ptr_eq(&snapshot.service, now));
        let snapshot = shared.as_ref().filter(|_| self.last.is_none())?;
        let is_same = snapshot.filter == self.filter
            && snapshot.has_policy == self.directory.visible_policy(now, &self.identities).is_some()
            && self.directory.may_read_all(now, &self.identities);
        is_same.then(|| snapshot.framed.clone())
    }

    /// Offers `update` to the other watches, if it is a large snapshot of all that matches the filter.
    fn share_snapshot(
        &self,
        now: Arc<Service>,
        update: v1::WatchServiceResponse,
    ) -> Reply<v1::WatchServiceResponse> {
        if update.snapshot
            && self.hidden.is_empty()
            && let Some(framed) = framed_if_large(&update)
        {
            *self.shared.lock() = Some(Snapshot {
                service: now,
                filter: self.filter.clone(),
                has_policy: update.policy.is_some(),
                framed: framed.clone(),
            });
            return Reply::Framed(framed);
        }
        Reply::Message(update)
    }

    fn compare(&mut self, now: &Arc<Service>) -> v1::WatchServiceResponse {
        let snapshot = self.last.is_none();
        let last = self.last.take().unwrap_or_else(|| Arc::new(Service::empty(self.name.clone(), Zxid(0))));
        // A snapshot would evict the delta that the other watchers share, and hold the directory's lock for long.
        let delta = if snapshot { Arc::new(now.since(&last)) } else { self.directory.delta(&last, now) };
        let mut visible = self
            .directory
            .visible(&self.name, now.parsed_changes(&delta), &self.identities)
            .into_iter()
            .peekable();
        let (mut put, mut removed) = (Vec::new(), Vec::new());
        for entry in now.parsed_changes(&delta) {
            let id = &entry.instance.id;
            let is_visible = visible.next_if(|next| Arc::ptr_eq(next.entry(), entry.entry())).is_some();
            let was_known = self.knew(&last, id);
            if is_visible && self.filter.matches_parsed(entry) {
                put.push(entry.into());
            } else if was_known {
                removed.push(id.clone());
            }
            if !is_visible {
                self.hidden.insert(id.clone());
            }
        }
        removed.extend(delta.removed.iter().filter(|id| self.knew(&last, id)).cloned());
        v1::WatchServiceResponse {
            snapshot,
            put,
            removed,
            policy: delta.policy.as_ref().and_then(|_| policy(&self.directory, now, &self.identities)),
            policy_removed: !snapshot && delta.policy == Some(None),
            version: now.version().0,
        }
    }

    /// Returns whether the client was sent instance `id` as part of `last`, the previous version of the
    /// service. Also removes `id` from `hidden`, the set of instances that were withheld from the client.
    fn knew(&mut self, last: &Service, id: &str) -> bool {
        let was_hidden = self.hidden.remove(id);
        !was_hidden && last.parsed(id).is_some_and(|entry| self.filter.matches_parsed(entry))
    }
}

fn is_empty(update: &v1::WatchServiceResponse) -> bool {
    update.put.is_empty() && update.removed.is_empty() && update.policy.is_none() && !update.policy_removed
}
