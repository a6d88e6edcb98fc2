//! The updates that an exporter has yet to send on one stream, in chunks, so that a large one delays no other.
//!
//! Invariants:
//! - A newer state replaces an update that has not started. One that has started is finished first, so a service
//!   that changes faster than the link can carry still arrives.
//! - Half of each message goes to the smallest updates, and the rest to the oldest, so none starves.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use prost::Message;
use quorate_core::id::Zxid;
use quorate_core::registry::{Entry, ServiceName};
use quorate_proto::v1;
use tokio::time::Instant;

use super::acceptance::Item;
use super::digest;

/// The approximate size of a message before compression: a quarter of a second at 1 Mbit/s.
const MESSAGE_BYTES: usize = 32 << 10;

/// The state of a service or a value that the importer is to get.
#[derive(Debug)]
pub(super) enum Update {
    /// An entry without its instances, and all instances, sorted by id. If the entry is marked `incremental`, only
    /// the differences are sent where possible.
    Service(v1::ExportedService, Vec<Arc<Entry>>),
    Value(v1::ExportedValue),
}

#[derive(Debug)]
enum Chunk {
    Service(v1::ExportedService),
    Value(v1::ExportedValue),
}

#[derive(Debug)]
struct Transfer {
    /// The importer's copy of the item was current at this time. `None` for a part of the initial sync.
    current_at: Option<Instant>,
    chunks: VecDeque<(Chunk, usize)>,
    /// The instances that the importer has after the last chunk.
    instances: Vec<Arc<Entry>>,
    has_started: bool,
    next: Option<(Update, Option<Instant>)>,
}

#[derive(Debug, Default)]
pub(super) struct SendQueue {
    /// The size at which an update is split.
    chunk_bytes: usize,
    transfers: BTreeMap<Item, Transfer>,
    /// The instances of each service as last sent in full.
    sent: BTreeMap<Item, Vec<Arc<Entry>>>,
    removed: Vec<Item>,
}

impl SendQueue {
    /// Creates a queue. Importers up to release 0.3.0 cannot join chunks, and need `may_split` to be false.
    pub fn new(may_split: bool) -> SendQueue {
        let chunk_bytes = if may_split { MESSAGE_BYTES / 2 } else { usize::MAX };
        SendQueue { chunk_bytes, ..SendQueue::default() }
    }

    /// Queues the state of an item that has changed after `current_at`.
    pub fn put(&mut self, item: Item, update: Update, mut current_at: Option<Instant>) {
        if let Some(transfer) = self.transfers.get_mut(&item) {
            if transfer.has_started {
                transfer.next =
                    Some((update, transfer.next.take().map_or(current_at, |(_, earlier)| earlier)));
                return;
            }
            current_at = transfer.current_at;
        }
        let (chunks, instances) = match update {
            Update::Service(header, instances) => (self.split_service(&item, header, &instances), instances),
            Update::Value(value) => (self.split_value(value), Vec::new()),
        };
        self.transfers
            .insert(item, Transfer { current_at, chunks, instances, has_started: false, next: None });
    }

    /// Queues a removal, which the next message carries.
    pub fn remove(&mut self, item: Item) {
        self.transfers.remove(&item);
        self.sent.remove(&item);
        self.removed.push(item);
    }

    pub fn is_empty(&self) -> bool {
        self.transfers.is_empty()
    }

    /// Returns the time up to which all changes have been sent, given that those up to `queued` were queued.
    /// Returns `None` during the initial sync.
    pub fn sent_until(&self, queued: Option<Instant>) -> Option<Instant> {
        self.transfers.values().map(|transfer| transfer.current_at).fold(queued, Ord::min)
    }

    /// Takes the content of the next message.
    pub fn pop(&mut self) -> v1::FollowResponse {
        let mut message = v1::FollowResponse::default();
        for item in self.removed.drain(..) {
            match item {
                Item::Service(name) => message.removed.push(service_version(&name, Zxid(0))),
                Item::Value(name) => message.removed_values.push(name),
            }
        }
        self.fill(&mut message, |transfer| transfer.chunks.iter().map(|(_, bytes)| bytes).sum::<usize>());
        self.fill(&mut message, |transfer| transfer.current_at);
        message
    }

    /// Fills half of a message with the transfers that have the lowest `rank`.
    fn fill<K: Ord>(&mut self, message: &mut v1::FollowResponse, rank: impl Fn(&Transfer) -> K) {
        let mut order: Vec<_> = self.transfers.iter_mut().collect();
        order.sort_by_cached_key(|(_, transfer)| rank(transfer));
        let (mut filled, mut finished) = (0, Vec::new());
        for (item, transfer) in order {
            while filled < MESSAGE_BYTES / 2
                && let Some((chunk, bytes)) = transfer.chunks.pop_front()
            {
                (filled, transfer.has_started) = (filled + bytes, true);
                match chunk {
                    Chunk::Service(service) => message.services.push(service),
                    Chunk::Value(value) => message.values.push(value),
                }
            }
            finished.extend(transfer.chunks.is_empty().then(|| item.clone()));
        }
        for item in finished {
            let Some(Transfer { instances, next, .. }) = self.transfers.remove(&item) else { continue };
            self.sent.insert(item.clone(), instances);
            if let Some((update, current_at)) = next {
                self.put(item, update, current_at);
            }
        }
    }

    fn split_service(
        &self,
        item: &Item,
        mut header: v1::ExportedService,
        all: &[Arc<Entry>],
    ) -> VecDeque<(Chunk, usize)> {
        let base = self.sent.get(item).filter(|_| header.incremental);
        header.incremental = base.is_some();
        header.checksum = digest::checksum(all.iter().map(|entry| (&entry.instance, entry.changed.0)));
        let mut left: BTreeMap<&String, _> =
            base.into_iter().flatten().map(|entry| (&entry.instance.id, entry)).collect();
        let changed =
            all.iter().filter(|entry| !header.unchanged && left.remove(&entry.instance.id) != Some(entry));
        let groups = self.group(changed.map(|entry| v1::Instance::from(entry.as_ref())));
        let mut removed_ids: Vec<String> = left.into_keys().cloned().collect();
        let chunk = |(instances, continued)| {
            let removed_ids = std::mem::take(&mut removed_ids);
            let service = v1::ExportedService { instances, continued, removed_ids, ..header.clone() };
            let bytes = service.encoded_len();
            (Chunk::Service(service), bytes)
        };
        groups.into_iter().map(chunk).collect()
    }

    fn split_value(&self, mut header: v1::ExportedValue) -> VecDeque<(Chunk, usize)> {
        let groups = self.group(std::mem::take(&mut header.revisions));
        let chunk = |(revisions, continued)| {
            let value = v1::ExportedValue { revisions, continued, ..header.clone() };
            let bytes = value.encoded_len();
            (Chunk::Value(value), bytes)
        };
        groups.into_iter().map(chunk).collect()
    }

    /// Divides `elements` into at least one group, each with whether another follows.
    fn group<M: Message>(&self, elements: impl IntoIterator<Item = M>) -> Vec<(Vec<M>, bool)> {
        let (mut groups, mut last, mut bytes) = (Vec::new(), Vec::new(), 0);
        for element in elements {
            if bytes >= self.chunk_bytes {
                groups.push((std::mem::take(&mut last), true));
                bytes = 0;
            }
            bytes += element.encoded_len();
            last.push(element);
        }
        groups.push((last, false));
        groups
    }
}

pub(super) fn service_version(name: &ServiceName, Zxid(version): Zxid) -> v1::ServiceVersion {
    v1::ServiceVersion {
        namespace: name.namespace().into(),
        service: name.service().into(),
        version,
        digest: None,
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use quorate_core::id::SessionId;
    use quorate_core::registry::Instance;

    use super::super::inbox::Inbox;
    use super::*;

    fn put(queue: &mut SendQueue, name: &str, ids: Range<u32>) {
        let name: ServiceName = name.parse().expect("a valid name");
        let entry = |id| {
            let (instance, zxid) = (Instance::new(format!("i-{id:04}"), "10.0.0.1", 80), Zxid(1));
            Arc::new(Entry {
                instance,
                registered: zxid,
                changed: zxid,
                version: 0,
                owner: SessionId(0),
                is_stale: false,
            })
        };
        let header = v1::ExportedService {
            service: Some(service_version(&name, Zxid(1))),
            incremental: true,
            ..Default::default()
        };
        queue.put(
            Item::Service(name),
            Update::Service(header, ids.map(entry).collect()),
            Some(Instant::now()),
        );
    }

    /// Returns the numbers of instances and of removed ids in each update that is complete after `messages` more.
    fn deliver(queue: &mut SendQueue, inbox: &mut Inbox, messages: usize) -> Vec<(usize, usize)> {
        (0..messages).for_each(|_| inbox.push(queue.pop()).expect("the message is within the limit"));
        let services = inbox.take().expect("a message has arrived").0.services;
        services.iter().map(|service| (service.instances.len(), service.removed_ids.len())).collect()
    }

    #[test]
    fn a_small_update_overtakes_a_large_one_and_later_ones_carry_only_the_newest_difference() {
        let (mut queue, mut inbox) = (SendQueue::new(true), Inbox::new());
        put(&mut queue, "large", 0..5000);
        assert_eq!(deliver(&mut queue, &mut inbox, 1), []);
        put(&mut queue, "small", 0..2);
        put(&mut queue, "large", 10..5001);
        assert_eq!(deliver(&mut queue, &mut inbox, 1), [(2, 0)]);
        assert_eq!(deliver(&mut queue, &mut inbox, 20), [(4991, 0)]);
        put(&mut queue, "large", 0..9000);
        put(&mut queue, "large", 12..5002);
        assert_eq!(deliver(&mut queue, &mut inbox, 1), [(1, 2)]);
        assert!(queue.is_empty());
    }

    #[test]
    fn a_released_importer_gets_each_service_in_one_piece() {
        let mut queue = SendQueue::new(false);
        put(&mut queue, "large", 0..5000);
        assert_eq!(queue.pop().services[0].instances.len(), 5000);
    }
}
