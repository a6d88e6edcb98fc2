//! Queues the watch events of a transaction for the connections that watch the changed nodes.
//!
//! A large transaction that matches many recursive watches can fire millions of events while the state is
//! locked. To make that cheap, consecutive events that match the same watches and need the same permissions
//! form a batch. Permissions are checked once for each batch and connection, and all connections queue the
//! same [`SharedEvents`].

use std::sync::Arc;

use quorate_core::access::acl::{self, AclEntry, Identity, Permissions};
use quorate_core::registry::check_secrets;
use quorate_core::state::{Caller, State};
use quorate_core::tree::znode::Stat;
use quorate_core::watches::change::{Change, EventBody, Value, WatchEvent};
use quorate_core::watches::{MatchedWatch, WatcherId, events_by_watcher};
use rustc_hash::FxHashMap;

use super::Inner;
use super::revocation::Withheld;
use super::wakes::{WAKE_BATCH, Wake};
use super::watches::Watcher;
use crate::load::{Load, Usage};
use crate::sessions::outbox::{Outbox, Outgoing, Pushed};
use crate::sessions::shared_events::{SharedEvents, weight_of_event};

/// The maximum number of events in a batch. A slow connection keeps a whole batch in memory until it has taken
/// the last event.
const BATCH_EVENTS_MAX: usize = 256;

/// Consecutive events with the same recipients.
struct Batch<'a> {
    /// The change that caused the first event.
    change: &'a Change,
    /// Whether `change` is the last of its transaction.
    is_last_change: bool,
    matched: Vec<MatchedWatch>,
    acl: Arc<[AclEntry]>,
    bodies: Vec<Arc<EventBody>>,
}

impl Inner {
    /// Queues the events of `changes` for the connections that may read them, in order.
    pub(super) fn fire(&mut self, state: &State, changes: &[Change]) {
        let Inner { watches, watchers, wakes, pending_wakes, load, .. } = self;
        let mut woken_count = 0;
        let mut wake = |outbox: &Outbox| {
            woken_count += 1;
            if woken_count <= WAKE_BATCH {
                wakes.push(Wake::Outbox(outbox.clone()));
            } else {
                pending_wakes.push_back(outbox.clone());
            }
        };
        let mut withheld = Withheld::default();
        let mut current: Option<Batch<'_>> = None;
        for (index, change) in changes.iter().enumerate() {
            let is_last_change = index + 1 == changes.len();
            watches.match_change(change, &mut |body, matched, acl| {
                if let Some(batch) = &mut current
                    && batch.accepts(state, change, &body, matched, acl)
                {
                    batch.bodies.push(body);
                    return;
                }
                let next = Batch {
                    change,
                    is_last_change,
                    matched: matched.to_vec(),
                    acl: acl.clone(),
                    bodies: vec![body],
                };
                if let Some(complete) = current.replace(next) {
                    complete.deliver(state, watchers, load, &mut withheld, &mut wake);
                }
            });
        }
        if let Some(last) = current {
            last.deliver(state, watchers, load, &mut withheld, &mut wake);
        }
        self.report_withheld(state, withheld);
    }
}

impl Batch<'_> {
    /// Returns whether an event may join this batch: the batch must not be full, and the event must match the
    /// same watches and need the same permissions. Events that match only one watch are not batched, because
    /// batching would save nothing.
    fn accepts(
        &self,
        state: &State,
        change: &Change,
        body: &EventBody,
        matched: &[MatchedWatch],
        acl: &Arc<[AclEntry]>,
    ) -> bool {
        self.bodies.len() < BATCH_EVENTS_MAX
            && matched.len() > 1
            && self.matched == matched
            && Arc::ptr_eq(&self.acl, acl)
            && state.has_same_readers_by_role(&self.bodies[0].path, &body.path)
            && state.has_same_readers_by_role(&self.change.path, &change.path)
            && !check_secrets::may_be_in_change(self.change)
            && !check_secrets::may_be_in_change(change)
    }

    /// Queues the events for the connections that may read them, and calls `wake` for those that were idle.
    fn deliver(
        self,
        state: &State,
        watchers: &FxHashMap<WatcherId, Watcher>,
        load: &Load,
        withheld: &mut Withheld,
        wake: &mut dyn FnMut(&Outbox),
    ) {
        let permitted = |(watcher, first): (WatcherId, WatchEvent)| {
            let Watcher { outbox, identities, session, denial } = watchers.get(&watcher)?;
            if acl::permits(&self.acl, Permissions::READ, identities)
                && state.roles_permit_read(&first.body.path, identities)
            {
                if load.is_counting() {
                    let events = self.bodies.len() as u64;
                    let usage =
                        Usage { events, bytes: events * weight_of_event(&first) as u64, ..Usage::default() };
                    load.count(Caller { identities, session: *session }, &first.body.path, usage);
                }
                let first = WatchEvent { is_last_change: self.is_last_change, ..first };
                return Some((outbox, redact(state, self.change, first, identities)));
            }
            // Remember the denial if the connection's protocol can report it.
            for id in first.watches.iter().filter(|_| denial.is_some()) {
                withheld.entry((watcher, *id)).or_insert_with(|| first.body.path.clone());
            }
            None
        };
        let recipients: Vec<(&Outbox, WatchEvent)> =
            events_by_watcher(&self.bodies[0], &self.matched).filter_map(permitted).collect();
        // Only a batch of several events is shared. It is charged to the newest connection's client, because the
        // member's own watchers are older, and have no account.
        let payer = recipients.last().filter(|_| self.bodies.len() > 1);
        let shared = payer.map(|(outbox, _)| SharedEvents::new(self.bodies.clone(), outbox.backlog()));
        for (outbox, first) in recipients {
            let pushed = match &shared {
                None => outbox.push_quietly(Outgoing::Event(first)),
                Some(shared) if Arc::ptr_eq(&first.body, &self.bodies[0]) => {
                    outbox.push_events_quietly(shared.cursor(first))
                }
                // Roles hide the children from this connection, so it gets its own copies.
                Some(_) => {
                    let pushed = outbox.push_quietly(Outgoing::Event(first.clone()));
                    for body in &self.bodies[1..] {
                        let event = WatchEvent { body: without_child(body), ..first.clone() };
                        outbox.push_quietly(Outgoing::Event(event));
                    }
                    pushed
                }
            };
            if pushed == Pushed::First {
                wake(outbox);
            }
        }
    }
}

/// Filters the event of a past `change` by the roles of the client that has `identities`. Returns `None` if the client
/// may not read the event's path.
pub(super) fn filter_by_roles(
    state: &State,
    change: &Change,
    event: WatchEvent,
    identities: &[Identity],
) -> Option<WatchEvent> {
    if !state.roles_permit_read(&event.body.path, identities) {
        return None;
    }
    let event = redact(state, change, event, identities);
    Some(if state.hides_value_of(change, identities) { without_value(event) } else { event })
}

/// Removes what the client may not see of an event that it may get: a child's stat and value, or a check's credentials.
fn redact(state: &State, change: &Change, event: WatchEvent, identities: &[Identity]) -> WatchEvent {
    if event.body.path != change.path && !state.roles_permit_read(&change.path, identities) {
        return WatchEvent { body: without_child(&event.body), ..event };
    }
    if state.hides_secrets_of(change, identities) { without_value(event) } else { event }
}

fn without_value(event: WatchEvent) -> WatchEvent {
    WatchEvent { body: Arc::new(EventBody { value: Value::NotKept, ..(*event.body).clone() }), ..event }
}

fn without_child(body: &EventBody) -> Arc<EventBody> {
    Arc::new(EventBody { stat: Stat::default(), value: Value::NotKept, ..body.clone() })
}

#[cfg(test)]
mod tests {
    use quorate_core::error::ErrorKind;
    use quorate_core::id::{MemberId, Position};
    use quorate_core::operations::command::{
        Command, Create, EntryHeader, MultiOperation, Operation, Origin,
    };
    use quorate_core::operations::request::{ReadRequest, WatchId, WatchKind};
    use quorate_core::tree::znode::CreateMode;
    use quorate_core::watches::change::EventKind;

    use super::*;
    use crate::local_state::LocalState;
    use crate::sessions::outbox::{OutboxReader, client_outbox};

    /// Returns an empty member state that limits the bytes queued for clients to 1 MiB.
    fn member() -> LocalState {
        LocalState::new(MemberId(1), State::new(), 0).with_client_memory(3 << 20)
    }

    fn apply(local: &LocalState, operation: Operation) {
        let command =
            Command { origin: Origin::Internal, identities: [Identity::superuser()].into(), operation };
        local.apply(1, &EntryHeader::default(), &[command]);
    }

    fn node(path: &str) -> Create {
        let (data, acl) = (Some("# data".into()), AclEntry::open());
        Create { path: path.into(), data, acl, mode: CreateMode::Persistent }
    }

    /// Creates nodes in one transaction.
    fn create(local: &LocalState, nodes: impl IntoIterator<Item = Create>) {
        apply(local, Operation::Multi(nodes.into_iter().map(MultiOperation::Create).collect()));
    }

    /// Adds a connection of `user` with watches on `path`. Watches with odd ids request values.
    fn watch(local: &LocalState, user: &str, path: &str, kind: WatchKind, ids: &[u64]) -> OutboxReader {
        let (outbox, reader) = client_outbox(None, local.backlog().clone());
        let identity = Identity { scheme: "digest".into(), id: format!("{user}:hash") };
        let watcher = local.add_watcher(outbox, vec![identity]);
        for id in ids {
            let (id, with_value) = (WatchId(*id), id % 2 == 1);
            let request = ReadRequest::AddWatch { id, path: path.into(), kind, since: None, with_value };
            local.watch(watcher, &request).expect("the watch is accepted");
        }
        reader
    }

    fn events(reader: &mut OutboxReader) -> Vec<WatchEvent> {
        let batches = std::iter::from_fn(|| reader.try_take(100));
        let messages = batches.flat_map(|batch| batch.expect("the connection is open"));
        let event = |message| match message {
            Outgoing::Event(event) => event,
            other => panic!("not an event: {other:?}"),
        };
        messages.map(event).collect()
    }

    fn paths(reader: &mut OutboxReader) -> Vec<String> {
        events(reader).iter().map(|event| event.body.path.to_string()).collect()
    }

    #[test]
    fn the_events_of_a_transaction_take_memory_once_for_all_watchers() {
        let local = member();
        let mut readers: Vec<_> =
            (0..20).map(|id| watch(&local, "ann", "/", WatchKind::Recursive, &[id])).collect();
        let mut one_shot = watch(&local, "ann", "/0-700", WatchKind::Exists, &[0]);
        // The events of one round take 0.3 MB, or 6 MB as copies. Together, the rounds would fill the backlog.
        for round in 0..5 {
            let created: Vec<String> = (0..2000).map(|number| format!("/{round}-{number}")).collect();
            create(&local, created.iter().map(|path| node(path)));
            assert!(!local.backlog().is_full());
            assert_eq!(local.sizes().outbox_messages, 20 * 2000 + 1);
            for (id, reader) in (0..).zip(&mut readers) {
                let events = events(reader);
                assert!(events.iter().map(|event| &*event.body.path).eq(created.iter().map(String::as_str)));
                assert!(events.iter().all(|event| event.watches == [WatchId(id)]));
                assert!(events.iter().all(|event| event.with_value == (id % 2 == 1)));
            }
        }
        assert_eq!(paths(&mut one_shot), ["/0-700"]);
    }

    #[test]
    fn permissions_are_checked_for_each_event_of_a_transaction() {
        let local = member();
        apply(&local, Operation::Upgrade { cluster_version: 2, release: "0.2.0".into(), cluster: 7 });
        let role = Create {
            data: Some("digest:ann:hash\nr /t/role\nr /p/*\nr /q/b".into()),
            ..node("/quorate/roles/web")
        };
        create(&local, ["/quorate", "/quorate/roles", "/t", "/p", "/q"].map(node));
        create(&local, [role]);
        let pair = |path, kind| ["ann", "bob"].map(|user| watch(&local, user, path, kind, &[1]));

        let [mut ann, mut bob] = pair("/t", WatchKind::Recursive);
        let entry =
            AclEntry { permissions: Permissions::READ, scheme: "digest".into(), id: "ann:hash".into() };
        let private = Create { acl: vec![entry], ..node("/t/acl") };
        create(
            &local,
            [node("/t/a"), private, node("/t/b"), node("/t/role"), node("/t/role/x"), node("/t/c")],
        );
        assert_eq!(paths(&mut ann), ["/t/a", "/t/acl", "/t/b", "/t/role", "/t/role/x", "/t/c"]);
        assert_eq!(paths(&mut bob), ["/t/a", "/t/b", "/t/c"]);

        for (parent, expected) in [("/p", [false, false]), ("/q", [true, false])] {
            let [mut ann, mut bob] = pair(parent, WatchKind::Persistent);
            create(&local, ["a", "b"].map(|name| node(&format!("{parent}/{name}"))));
            let has_stat = |reader: &mut OutboxReader| -> Vec<bool> {
                events(reader).iter().map(|event| event.body.stat != Stat::default()).collect()
            };
            assert_eq!(has_stat(&mut ann), [true, true]);
            assert_eq!(has_stat(&mut bob), expected);
        }
    }

    #[test]
    fn the_watch_ids_of_events_count_towards_the_queue_limit() {
        let (outbox, mut reader) = client_outbox(None, Default::default());
        let (position, kind, stat) = (Position::default(), EventKind::NodeCreated, Stat::default());
        let body = Arc::new(EventBody { position, kind, path: "/n".into(), stat, value: Value::NotKept });
        let events = SharedEvents::new(vec![body.clone(); 100], outbox.backlog());
        // Each event lists 800 kB of ids.
        let first =
            WatchEvent { body, with_value: false, watches: vec![WatchId(1); 100_000], is_last_change: false };
        outbox.push_events_quietly(events.cursor(first));
        let error = reader.try_take(1).expect("the queue is not idle").expect_err("the queue has overflowed");
        assert_eq!(error.kind, ErrorKind::Overloaded);
    }
}
