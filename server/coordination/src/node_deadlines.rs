//! An index of the deadlines of TTL and container nodes. Its cost depends only on the nodes that change or are due.
//!
//! Times are durations since an origin that the caller chooses. A node's age counts from when this member first
//! saw its current version. It ignores the node's mtime and the log's time, which come from wall clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::id::Zxid;
use quorate_core::state::{Expirable, ExpirableId, ExpirableNode, State};

/// A container that never had a child is removed after this time.
const CONTAINER_UNUSED: Duration = Duration::from_secs(300);
/// A lock's node is removed this long after its last contender, so that a lock in regular use keeps it.
const LOCK_UNUSED: Duration = Duration::from_secs(30);

/// The kinds of nodes, which the leader removes on separate schedules.
#[derive(Clone, Copy, Debug)]
pub(super) enum Queue {
    Ttl,
    Containers,
}

/// The timers of all TTL and container nodes. The queues have one element for each timer with a deadline.
#[derive(Debug, Default)]
pub(super) struct NodeDeadlines {
    timers: BTreeMap<ExpirableId, Timer>,
    ttl: BTreeSet<(Duration, ExpirableId)>,
    containers: BTreeSet<(Duration, ExpirableId)>,
}

#[derive(Debug)]
struct Timer {
    /// The node's czxid, and the zxid of the change from which it ages.
    version: (Zxid, Zxid),
    since: Duration,
    /// `None` while the node has children.
    deadline: Option<(Queue, Duration)>,
}

impl NodeDeadlines {
    /// Updates the timers of up to `limit` nodes that have changed.
    pub fn take_changes(&mut self, state: &mut State, limit: usize, now: Duration) {
        for _ in 0..limit {
            let Some(id) = state.take_expirable_change() else { return };
            self.update(id, state.expirable_node(id).as_ref(), now);
        }
    }

    /// Returns whether a deadline has passed.
    pub fn any_due(&mut self, queue: Queue, now: Duration) -> bool {
        self.queue(queue).first().is_some_and(|(deadline, _)| *deadline < now)
    }

    /// Returns up to `limit` nodes whose deadlines have passed. They stay due until they change or are deleted.
    pub fn due(&mut self, state: &State, queue: Queue, limit: usize, now: Duration) -> Vec<ExpirableNode> {
        let passed = self.queue(queue).iter().take_while(|(deadline, _)| *deadline < now);
        let passed: Vec<_> = passed.take(limit).map(|(_, id)| *id).collect();
        // The node may have a change that was not taken yet, or be missing from a snapshot that was installed.
        let if_still_due = |id| {
            let node = state.expirable_node(id);
            let deadline = self.update(id, node.as_ref(), now)?;
            node.filter(|_| deadline < now)
        };
        passed.into_iter().filter_map(if_still_due).collect()
    }

    /// Replaces a node's timer, and returns its deadline.
    fn update(&mut self, id: ExpirableId, node: Option<&ExpirableNode>, now: Duration) -> Option<Duration> {
        let earlier = self.timers.remove(&id);
        if let Some(Timer { deadline: Some((queue, at)), .. }) = earlier {
            self.queue(queue).remove(&(at, id));
        }
        let node = node?;
        // A lock's node ages from the last change of its queue, and other nodes from their last write.
        let version = (node.czxid, if node.kind == Expirable::Lock { node.pzxid } else { node.mzxid });
        let since = earlier.filter(|timer| timer.version == version).map_or(now, |timer| timer.since);
        let deadline = node.childless.then(|| match node.kind {
            Expirable::Ttl { ttl_ms } => (Queue::Ttl, since + Duration::from_millis(ttl_ms.max(0) as u64)),
            Expirable::Lock => (Queue::Ttl, since + LOCK_UNUSED),
            Expirable::Container { ever_used: false } => (Queue::Containers, since + CONTAINER_UNUSED),
            // A container that has lost its last child is due at once.
            Expirable::Container { ever_used: true } => (Queue::Containers, Duration::ZERO),
        });
        self.timers.insert(id, Timer { version, since, deadline });
        let (queue, at) = deadline?;
        self.queue(queue).insert((at, id));
        Some(at)
    }

    fn queue(&mut self, queue: Queue) -> &mut BTreeSet<(Duration, ExpirableId)> {
        match queue {
            Queue::Ttl => &mut self.ttl,
            Queue::Containers => &mut self.containers,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::access::acl::AclEntry;
    use quorate_core::id::MemberId;
    use quorate_core::operations::command::{
        Command, Create, EntryHeader, MultiOperation, Operation, Origin,
    };
    use quorate_core::tree::znode::CreateMode;

    use super::*;

    const TEN_SECONDS: CreateMode = CreateMode::Ttl { ttl_ms: 10_000 };

    #[derive(Default)]
    struct Fixture {
        state: State,
        deadlines: NodeDeadlines,
    }

    impl Fixture {
        fn write(&mut self, operation: MultiOperation) {
            let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
            let operation = Operation::Multi(vec![operation]);
            self.state.apply(&EntryHeader::default(), &Command { origin, identities: [].into(), operation });
        }

        fn create(&mut self, path: &str, mode: CreateMode) {
            self.write(MultiOperation::Create(Create {
                path: path.into(),
                data: None,
                acl: AclEntry::open(),
                mode,
            }));
        }

        fn set(&mut self, path: &str) {
            self.write(MultiOperation::SetData { path: path.into(), data: None, version: -1 });
        }

        fn delete(&mut self, path: &str) {
            self.write(MultiOperation::Delete { path: path.into(), version: -1 });
        }

        /// Returns the concatenated paths of the nodes that are due at `seconds`.
        fn due(&mut self, seconds: u64) -> String {
            let now = Duration::from_secs(seconds);
            self.deadlines.take_changes(&mut self.state, usize::MAX, now);
            let due =
                [Queue::Ttl, Queue::Containers].map(|queue| self.deadlines.due(&self.state, queue, 9, now));
            due.into_iter().flatten().map(|node| node.path).collect()
        }
    }

    #[test]
    fn a_ttl_node_ages_from_when_its_last_change_was_first_seen() {
        let mut fixture = Fixture::default();
        fixture.create("/a", TEN_SECONDS);
        assert_eq!([0, 10, 11, 12].map(|at| fixture.due(at)), ["", "", "/a", "/a"]);
        fixture.set("/a");
        assert_eq!([20, 30, 31].map(|at| fixture.due(at)), ["", "", "/a"]);
        fixture.delete("/a");
        fixture.create("/a", TEN_SECONDS);
        assert_eq!([40, 51].map(|at| fixture.due(at)), ["", "/a"]);
    }

    #[test]
    fn a_lock_node_ages_from_its_last_contender() {
        let mut fixture = Fixture::default();
        let operation = Operation::Upgrade { cluster_version: 5, release: String::new(), cluster: 7 };
        let upgrade = Command { origin: Origin::Internal, identities: [].into(), operation };
        fixture.state.apply(&EntryHeader::default(), &upgrade);
        fixture.create("/lock", CreateMode::LOCK);
        fixture.create("/lock/holder", CreateMode::Persistent);
        assert_eq!([0, 100].map(|at| fixture.due(at)), ["", ""]);
        fixture.delete("/lock/holder");
        assert_eq!([100, 130, 131].map(|at| fixture.due(at)), ["", "", "/lock"]);
    }

    #[test]
    fn an_empty_container_expires_after_use_or_a_grace_period() {
        let mut fixture = Fixture::default();
        fixture.create("/unused", CreateMode::Container);
        fixture.create("/used", CreateMode::Container);
        fixture.create("/used/child", CreateMode::Persistent);
        assert_eq!([0, 1].map(|at| fixture.due(at)), ["", ""]);
        fixture.delete("/used/child");
        assert_eq!([2, 300, 301].map(|at| fixture.due(at)), ["/used", "/used", "/used/unused"]);
    }

    #[test]
    fn only_changed_nodes_are_examined() {
        let mut fixture = Fixture::default();
        (0..100).for_each(|number| fixture.create(&format!("/{number}"), TEN_SECONDS));
        fixture.due(0);
        fixture.create("/plain", CreateMode::Persistent);
        fixture.set("/7");
        fixture.delete("/8");
        assert_eq!(fixture.state.expirable_changes(), 2);
        fixture.due(1);
        assert_eq!((fixture.deadlines.timers.len(), fixture.deadlines.ttl.len()), (99, 99));
    }

    #[test]
    fn an_outdated_deadline_expires_nothing() {
        let mut fixture = Fixture::default();
        fixture.create("/a", TEN_SECONDS);
        fixture.due(0);
        fixture.set("/a");
        assert_eq!(fixture.deadlines.due(&fixture.state, Queue::Ttl, 9, Duration::from_secs(11)), []);
        fixture.state = State::new();
        assert_eq!((fixture.due(30).as_str(), fixture.deadlines.timers.len()), ("", 0));
    }
}
