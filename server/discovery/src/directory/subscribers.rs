//! Notifies each client stream of the services that it follows, so that a change does not wake the other streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_core::registry::{Delta, Entry, Instance, Service, ServiceName};
use tokio::sync::Notify;

use super::Directory;

/// A subscriber that has not taken the changes of this many services must check all.
const CHANGED_MAX: usize = 4096;
/// A subscriber never gives up a topic. Beyond this number, it follows the whole registry instead.
const TOPICS_MAX: usize = 1024;

/// The services that may have changed.
#[derive(Debug, Default)]
pub struct ChangedServices {
    /// Whether any service may have changed.
    pub is_all: bool,
    /// The services that are known to have changed.
    pub services: BTreeSet<ServiceName>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Service(ServiceName),
    Namespace(String),
    All,
}

impl Topic {
    fn including(name: &ServiceName) -> [Topic; 3] {
        [Topic::Service(name.clone()), Topic::Namespace(name.namespace().into()), Topic::All]
    }
}

/// What a new version of a service has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Only the reported loads of instances.
    Loads,
    /// Anything else, with or without loads.
    Other,
}

impl Change {
    /// Classifies the change from `old` to `new`, between which `delta` lies.
    pub(super) fn between(old: &Service, new: &Service, delta: &Delta) -> Change {
        let is_report = |entry: &Arc<Entry>| {
            old.entry(&entry.instance.id).is_some_and(|earlier| {
                let instance = Instance { load: entry.instance.load, ..earlier.instance.clone() };
                **entry == Entry { instance, changed: entry.changed, version: entry.version, ..**earlier }
            })
        };
        // One version can span several writes.
        let is_rest_equal =
            delta.removed.is_empty() && delta.policy.is_none() && !new.has_other_changes_since(old);
        let has_only_reports = !delta.put.is_empty() && delta.put.iter().all(is_report);
        if is_rest_equal && has_only_reports { Change::Loads } else { Change::Other }
    }
}

/// Returns whether two versions of a service differ in nothing but reported loads.
pub fn differ_only_in_loads(old: &Service, new: &Service) -> bool {
    Change::between(old, new, &new.since(old)) == Change::Loads
}

#[derive(Debug, Default)]
struct Inbox {
    ignores_loads: bool,
    changed: Mutex<ChangedServices>,
    wake: Notify,
}

impl Inbox {
    /// Records a change of one service, or with `None` of all.
    fn push(&self, name: Option<&ServiceName>) {
        let mut changed = self.changed.lock();
        match name.filter(|_| changed.services.len() < CHANGED_MAX) {
            Some(name) => _ = changed.services.insert(name.clone()),
            None => changed.is_all = true,
        }
        self.wake.notify_one();
    }
}

/// The subscribers of each topic, by their ids.
#[derive(Debug, Default)]
pub(super) struct Subscribers {
    by_topic: BTreeMap<Topic, BTreeMap<u64, Arc<Inbox>>>,
    last_id: u64,
}

impl Subscribers {
    pub(super) fn notify(&self, name: &ServiceName, change: Change) {
        for subscribers in Topic::including(name).iter().filter_map(|topic| self.by_topic.get(topic)) {
            let affected =
                subscribers.values().filter(|inbox| change == Change::Other || !inbox.ignores_loads);
            affected.for_each(|inbox| inbox.push(Some(name)));
        }
    }

    pub(super) fn notify_all(&self) {
        self.by_topic.values().flat_map(BTreeMap::values).for_each(|inbox| inbox.push(None));
    }
}

/// Receives the changes of some services. Follow a service before reading it, so that no change falls in between.
#[derive(Debug)]
pub struct Subscriber {
    subscribers: Arc<Mutex<Subscribers>>,
    id: u64,
    topics: BTreeSet<Topic>,
    inbox: Arc<Inbox>,
}

impl Directory {
    /// Returns a subscriber of no service yet.
    pub fn subscriber(&self) -> Subscriber {
        Subscriber::new(self.refreshed().subscribers.clone(), false)
    }

    /// Like [`Self::subscriber`], for an API that sends no loads. Reports are frequent, and would wake all its streams.
    pub fn subscriber_ignoring_loads(&self) -> Subscriber {
        Subscriber::new(self.refreshed().subscribers.clone(), true)
    }

    /// Returns a subscriber of the whole registry.
    pub(crate) fn follow_all(&self) -> Subscriber {
        let mut subscriber = self.subscriber();
        subscriber.add(Topic::All);
        subscriber
    }
}

impl Subscriber {
    pub(super) fn new(subscribers: Arc<Mutex<Subscribers>>, ignores_loads: bool) -> Subscriber {
        let id = {
            let mut subscribers = subscribers.lock();
            subscribers.last_id += 1;
            subscribers.last_id
        };
        let inbox = Arc::new(Inbox { ignores_loads, ..Inbox::default() });
        Subscriber { subscribers, id, topics: BTreeSet::new(), inbox }
    }

    /// Follows a service, which need not exist.
    pub fn follow(&mut self, name: &ServiceName) {
        if !Topic::including(name).iter().any(|topic| self.topics.contains(topic)) {
            self.add(Topic::Service(name.clone()));
        }
    }

    /// Follows the present and future services of a namespace.
    pub fn follow_namespace(&mut self, namespace: &str) {
        self.add(Topic::Namespace(namespace.into()));
    }

    /// Waits for a change since the last wait. Cancel safe.
    pub async fn changed(&self) {
        self.inbox.wake.notified().await;
    }

    /// Returns the changes since the last call. They end no later wait.
    pub fn take(&self) -> ChangedServices {
        self.changed().now_or_never();
        std::mem::take(&mut self.inbox.changed.lock())
    }

    fn add(&mut self, topic: Topic) {
        let topic = if self.topics.len() < TOPICS_MAX { topic } else { Topic::All };
        if self.topics.insert(topic.clone()) {
            self.subscribers.lock().by_topic.entry(topic).or_default().insert(self.id, self.inbox.clone());
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let by_topic = &mut self.subscribers.lock().by_topic;
        for topic in &self.topics {
            let Some(subscribers) = by_topic.get_mut(topic) else { continue };
            subscribers.remove(&self.id);
            if subscribers.is_empty() {
                by_topic.remove(topic);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ServiceName {
        text.parse().expect("a valid name")
    }

    fn is_notified(subscriber: &Subscriber, service: &str) -> bool {
        subscriber.subscribers.lock().notify(&name(service), Change::Other);
        let is_woken = subscriber.changed().now_or_never().is_some();
        assert_eq!(subscriber.take().services.contains(&name(service)), is_woken);
        is_woken
    }

    #[test]
    fn a_subscriber_is_woken_only_by_what_it_follows() {
        let mut subscriber = Subscriber::new(Arc::default(), false);
        subscriber.follow(&name("shop/orders"));
        subscriber.follow_namespace("pay");
        assert!(is_notified(&subscriber, "shop/orders"));
        assert!(is_notified(&subscriber, "pay/new"));
        assert!(!is_notified(&subscriber, "shop/carts"));
    }

    #[test]
    fn a_subscriber_of_many_services_misses_none_and_leaves_nothing_behind() {
        let subscribers = Arc::new(Mutex::new(Subscribers::default()));
        let mut subscriber = Subscriber::new(subscribers.clone(), false);
        for number in 0..2 * TOPICS_MAX {
            subscriber.follow(&name(&format!("service-{number}")));
            assert!(is_notified(&subscriber, &format!("service-{number}")));
        }
        assert_eq!(subscribers.lock().by_topic.len(), TOPICS_MAX + 1);
        drop(subscriber);
        assert!(subscribers.lock().by_topic.is_empty());
    }
}
