//! Tests that a watcher that reconnects receives every event exactly once and in order, or gets a gap error.
//!
//! The connection may drop at any point, even between two events of one transaction, and the member may
//! restart in the meantime. Each watch resumes after the last position that it has seen.

mod naive;
mod runs;
mod steps;
mod versions;

use naive::Model;
use naive::watches::{events, matches_event};
use proptest::prelude::*;
use quorate_core::access::acl::AclEntry;
use quorate_core::cluster::settings::Setting;
use quorate_core::cluster::version::{ClusterVersion, NEWEST_VERSION};
use quorate_core::error::ErrorKind;
use quorate_core::id::{Position, Zxid};
use quorate_core::operations::command::{Command, Create, MultiOperation, Operation, Origin};
use quorate_core::operations::request::{WatchId, WatchKind};
use quorate_core::state::{State, StateLoader};
use quorate_core::tree::znode::CreateMode;
use quorate_core::watches::change::{Change, EventKind, WatchEvent};
use quorate_core::watches::{WatcherId, Watches, events_by_watcher};
use runs::config;
use steps::{Step, resolve, watch_kinds};
use versions::{upgraded, versions};

/// The maximum number of steps in one test case.
const LENGTH: usize = 200;

/// One action of a test schedule.
#[derive(Clone, Debug)]
enum Action {
    /// Applies this many commands.
    Commands(usize),
    /// Registers a watch that starts at the current position, or at the beginning of the history if
    /// `from_start` is set.
    Watch {
        path: &'static str,
        kind: WatchKind,
        from_start: bool,
    },
    /// Drops the connection. The last `lost` events that were sent never reach the client.
    Disconnect {
        lost: usize,
    },
    Resume {
        restarted: bool,
    },
    /// Empties the change log.
    ClearChangeLog,
}

fn schedule() -> impl Strategy<Value = Vec<Action>> {
    const PATHS: [&str; 8] = ["/", "/", "/a", "/a", "/b", "/c", "/a/b", "/b/a"];
    let event = prop_oneof![
        30 => (1usize..8).prop_map(Action::Commands),
        6 => (proptest::sample::select(&PATHS[..]), watch_kinds(), prop::bool::weighted(0.2))
            .prop_map(|(path, kind, from_start)| Action::Watch { path, kind, from_start }),
        3 => prop_oneof![2 => Just(0usize), 3 => 1usize..6].prop_map(|lost| Action::Disconnect { lost }),
        8 => any::<bool>().prop_map(|restarted| Action::Resume { restarted }),
        1 => Just(Action::ClearChangeLog),
    ];
    proptest::collection::vec(event, LENGTH / 4)
}

/// The client-side state of a watch.
#[derive(Debug)]
struct ClientWatch {
    path: &'static str,
    kind: WatchKind,
    /// The watch must receive every matching event after this position.
    start: Position,
    /// The position to resume from: all events up to it have been received.
    position: Position,
    /// Whether this is a one-shot watch that has fired.
    has_fired: bool,
    received: Vec<ReceivedEvent>,
    /// The position ranges for which the watch got a gap error.
    gaps: Vec<(Position, Position)>,
}

/// An event that reached the client.
#[derive(Clone, Debug, PartialEq)]
struct ReceivedEvent {
    position: Position,
    kind: EventKind,
    path: String,
}

/// The test fixture: one client, its connection and one member.
struct Harness {
    state: State,
    watches: Watches,
    model: Model,
    clock: i64,
    count: u64,
    /// The complete history of changes.
    changes: Vec<Change>,
    client_watches: Vec<ClientWatch>,
    is_connected: bool,
    /// The events sent on this connection, as (index of the watch, event, the watch's resume position before
    /// the event). The position is restored if a disconnect loses the event.
    sent: Vec<(usize, ReceivedEvent, Position)>,
}

const CLIENT: WatcherId = WatcherId(1);

impl Harness {
    fn new(version: ClusterVersion) -> Harness {
        Harness {
            state: upgraded(State::new(), version),
            watches: Watches::default(),
            model: Model::new(),
            clock: 1000,
            count: 0,
            changes: Vec::new(),
            client_watches: Vec::new(),
            is_connected: true,
            sent: Vec::new(),
        }
    }

    fn command(&mut self, step: &Step) {
        self.count += 1;
        let Some((header, command)) = resolve(step, &mut self.clock, self.count, &self.model) else { return };
        self.model.apply(&header, &command);
        let applied = self.state.apply(&header, &command);
        self.copy_password(&applied.outcome);
        for change in applied.changes {
            let Harness { watches, client_watches, sent, .. } = self;
            watches.match_change(&change, &mut |body, matched, acl| {
                for (watcher, event) in events_by_watcher(&body, matched) {
                    assert_eq!(watcher, CLIENT);
                    check_event(&event, acl, &change);
                    for id in &event.watches {
                        deliver(client_watches, sent, id.0 as usize, &event);
                    }
                }
            });
            self.changes.push(change);
        }
    }

    /// If `outcome` reports a newly opened session, copies its password into the reference model. The model
    /// cannot predict passwords, and the test takes them from the model when it builds later commands.
    fn copy_password(&mut self, outcome: &quorate_core::state::CommandOutcome) {
        use quorate_core::operations::reply::{WriteReply, WriteResult};
        if let quorate_core::state::CommandOutcome::Reply(WriteReply {
            result: Ok(WriteResult::SessionOpened(attachment)),
            ..
        }) = outcome
        {
            let session = self.model.sessions.get_mut(&attachment.session.0);
            session.expect("the model has opened the same session").password = attachment.password;
        }
    }

    /// Empties the state's log of recent changes by setting its size limit to 0 and then raising it again,
    /// which takes two transactions. The reference model has no such log, so it applies two no-op
    /// transactions to keep its zxid equal to the real state's.
    fn clear_change_log(&mut self) {
        let header = quorate_core::operations::command::EntryHeader::default();
        let set = |setting| Command {
            origin: Origin::Internal,
            identities: [].into(),
            operation: Operation::Set(setting),
        };
        for bytes in [0, 1 << 20] {
            self.state.apply(&header, &set(Setting::ChangeLogBytes(bytes)));
            self.model.apply(&header, &set(Setting::RulesVersion(1)));
        }
        assert_eq!(self.state.counts().changes, 0);
    }

    fn watch(&mut self, path: &'static str, kind: WatchKind, from_start: bool) {
        if !self.is_connected {
            return;
        }
        let start = if from_start { Position::default() } else { Position::after(self.state.zxid()) };
        self.client_watches.push(ClientWatch {
            path,
            kind,
            start,
            position: start,
            has_fired: false,
            received: Vec::new(),
            gaps: Vec::new(),
        });
        self.resume_one(self.client_watches.len() - 1);
    }

    fn disconnect(&mut self, lost: usize) {
        if !self.is_connected {
            return;
        }
        self.is_connected = false;
        self.watches.remove_watcher(CLIENT);
        assert_eq!(self.watches.counts(), Default::default());
        let zxid = self.state.zxid();
        // Undo the delivery of the lost events, so that their watches resume from their previous positions.
        let arrived = self.sent.len().saturating_sub(lost);
        for (index, _, before) in self.sent.drain(..).rev().take(lost) {
            let watch = &mut self.client_watches[index];
            watch.received.pop();
            watch.position = before;
            watch.has_fired = false;
        }
        // In some cases, simulate a heartbeat response that confirmed delivery up to the current zxid.
        if arrived % 2 == 1 && lost == 0 {
            self.client_watches.iter_mut().for_each(|watch| watch.position = Position::after(zxid));
        }
    }

    fn resume(&mut self, restarted: bool) {
        if self.is_connected {
            return;
        }
        if restarted {
            let mut loader = StateLoader::new();
            for record in self.state.all_records() {
                loader.push(&record.key, &record.value).expect("load a record");
            }
            self.state = loader.finish().expect("finish loading the state");
        }
        self.is_connected = true;
        for index in 0..self.client_watches.len() {
            self.resume_one(index);
        }
    }

    /// Resumes one watch as a member does: replays the missed events, then registers the watch.
    fn resume_one(&mut self, index: usize) {
        let Harness { state, watches, client_watches, sent, changes, .. } = self;
        let watch = &client_watches[index];
        if watch.has_fired {
            return;
        }
        let (path, kind, position, id) = (watch.path, watch.kind, watch.position, WatchId(index as u64));
        match state.changes_since(position) {
            Ok(missed) => {
                for change in missed {
                    assert!(change.position > position);
                    assert!(
                        changes.contains(&change),
                        "the change log returned a change that never happened: {change:?}"
                    );
                    for (event, acl) in Watches::replay(id, path, kind, false, &change) {
                        check_event(&event, &acl, &change);
                        assert_eq!(event.watches, [id]);
                        deliver(client_watches, sent, index, &event);
                    }
                    if client_watches[index].has_fired {
                        return;
                    }
                }
            }
            Err(error) => {
                assert_eq!(error.kind, ErrorKind::WatchGap);
                let now = Position::after(state.zxid());
                let is_lost = |change: &&Change| change.position > position && change.position <= now;
                assert!(
                    changes.iter().any(|change| is_lost(&change)),
                    "got a gap error although no change was missed"
                );
                client_watches[index].gaps.push((position, now));
                client_watches[index].position = now;
            }
        }
        watches.add(CLIENT, id, path, kind, false);
    }

    /// Asserts that each watch received exactly the events that match it, except in the ranges for which it
    /// got a gap error.
    fn check(&self) {
        for watch in &self.client_watches {
            let is_in_gap =
                |position: Position| watch.gaps.iter().any(|(from, to)| *from < position && position <= *to);
            let all = self.changes.iter().filter(|change| change.position > watch.start);
            let all = all.filter(|change| !is_in_gap(change.position)).flat_map(|change| {
                let received = events(change).into_iter();
                let received =
                    received.filter(|(event, path)| matches_event(watch.kind, watch.path, *event, path));
                received.map(|(kind, path)| ReceivedEvent { position: change.position, kind, path })
            });
            let count = if watch.kind.is_one_shot() { 1 } else { usize::MAX };
            let expected: Vec<ReceivedEvent> = all.take(count).collect();
            assert_eq!(watch.received, expected, "{:?} {}", watch.kind, watch.path);
            assert_eq!(watch.has_fired, watch.kind.is_one_shot() && !expected.is_empty());
        }
    }
}

fn deliver(
    client_watches: &mut [ClientWatch],
    sent: &mut Vec<(usize, ReceivedEvent, Position)>,
    index: usize,
    event: &WatchEvent,
) {
    let watch = &mut client_watches[index];
    let arrived = ReceivedEvent {
        position: event.body.position,
        kind: event.body.kind,
        path: event.body.path.to_string(),
    };
    sent.push((index, arrived.clone(), watch.position));
    watch.position = arrived.position;
    watch.received.push(arrived);
    watch.has_fired = watch.kind.is_one_shot();
}

/// Asserts that a watch event, live or replayed, and its `acl` agree with the `change` that caused the event.
fn check_event(event: &WatchEvent, acl: &std::sync::Arc<[AclEntry]>, change: &Change) {
    let body = &event.body;
    assert_eq!(body.position, change.position);
    if body.kind == EventKind::NodeChildrenChanged {
        assert_eq!(*acl, change.parent_acl);
    } else {
        assert_eq!(
            (acl, &body.path, body.stat, &body.value),
            (&change.acl, &change.path, change.stat, &change.value)
        );
    }
}

proptest! {
    #![proptest_config(config(128))]

    #[test]
    fn every_event_is_delivered_once_or_a_gap_is_reported(
        version in versions(),
        steps in steps::steps(LENGTH),
        schedule in schedule(),
    ) {
        let mut harness = Harness::new(version);
        let mut steps = steps.iter();
        for scheduled in &schedule {
            match *scheduled {
                Action::Commands(count) => steps.by_ref().take(count).for_each(|step| harness.command(step)),
                Action::Watch { path, kind, from_start } => harness.watch(path, kind, from_start),
                Action::Disconnect { lost } => harness.disconnect(lost),
                Action::Resume { restarted } => harness.resume(restarted),
                Action::ClearChangeLog => harness.clear_change_log(),
            }
        }
        harness.resume(false);
        harness.check();
    }
}

/// Tests reading the log of recent changes, which evicts its oldest changes in blocks. A read from any
/// position must return all later changes, or `WatchGap` if some of them were evicted.
#[test]
fn the_change_log_replays_from_any_position_or_reports_a_gap() {
    let mut state = upgraded(State::new(), NEWEST_VERSION);
    let call = |operation| Command {
        origin: Origin::Call { member: quorate_core::id::MemberId(1), ticket: 1, request: None },
        identities: [].into(),
        operation,
    };
    state.apply(&Default::default(), &call(Operation::Set(Setting::ChangeLogBytes(60_000))));
    let mut all: Vec<Change> = Vec::new();
    for round in 0..400 {
        let data = Some(vec![b'x'; round * 7 % 900].into());
        let operation = match round {
            0 => create("/a"),
            _ => Operation::Multi(vec![
                MultiOperation::SetData { path: "/a".into(), data, version: -1 },
                MultiOperation::SetData { path: "/a".into(), data: None, version: -1 },
            ]),
        };
        all.extend(state.apply(&Default::default(), &call(operation)).changes);
    }
    let (mut gaps, mut replays) = (0, 0);
    for (index, change) in all.iter().enumerate() {
        match state.changes_since(change.position) {
            Ok(changes) => {
                assert!(changes.eq(all[index + 1..].iter().cloned()));
                replays += 1;
            }
            Err(_) => {
                gaps += 1;
                assert_eq!(replays, 0, "got a gap error after an earlier position could be replayed");
            }
        }
    }
    assert!(gaps > 300 && replays > 100, "{gaps} gaps, {replays} replays");
    assert_eq!(state.counts().changes, replays - 1, "every retained change can be replayed");
    let end = Position::after(state.zxid());
    assert_eq!(state.changes_since(end).expect("reading from the newest position never fails").count(), 0);
}

/// Shows why clients track a resume position per watch rather than per connection: one change triggers two
/// watches, and the connection drops between the two events.
#[test]
fn each_watch_needs_its_own_resume_position() {
    let mut state = upgraded(State::new(), NEWEST_VERSION);
    let command = Command {
        origin: Origin::Call { member: quorate_core::id::MemberId(1), ticket: 1, request: None },
        identities: [].into(),
        operation: create("/a"),
    };
    state.apply(&Default::default(), &command);
    let received = Position { zxid: Zxid(1), ordinal: 0 };
    let events_after = |position| -> Vec<EventKind> {
        let changes = state.changes_since(position).expect("no change was evicted");
        changes
            .flat_map(|change| Watches::replay(WatchId(2), "/", WatchKind::Child, false, &change))
            .map(|(event, _)| event.body.kind)
            .collect()
    };
    // The exists watch on /a received the create event; the child watch on / missed its event.
    assert_eq!(events_after(received), []);
    assert_eq!(events_after(Position::default()), [EventKind::NodeChildrenChanged]);
}

fn create(path: &str) -> Operation {
    Operation::Create(Create {
        path: path.into(),
        data: None,
        acl: AclEntry::open(),
        mode: CreateMode::Persistent,
    })
}
