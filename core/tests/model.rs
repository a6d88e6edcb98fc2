//! Property tests that run random commands against the core, and compare it with a naive reference model and
//! with other replicas of the same state.
//!
//! `PROPTEST_CASES` sets the number of cases per property.

mod naive;
mod runs;
mod steps;
mod versions;

use std::collections::BTreeMap;

use naive::watches::{Delivery, NaiveWatches};
use naive::{Model, permits};
use proptest::prelude::*;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, WriteNumber};
use quorate_core::operations::reply::{Child, ReadResult, WriteReply, WriteResult};
use quorate_core::operations::request::{ChildFields, ReadRequest, WatchId, WatchKind};
use quorate_core::state::{Applied, Caller, CommandOutcome, State, StateLoader};
use quorate_core::watches::change::Value;
use quorate_core::watches::{WatcherId, Watches, events_by_watcher};
use runs::config;
use steps::{Step, identities, resolve, steps, watch_kinds, without_detail};
use versions::{upgraded, versions};

/// The maximum number of steps in one test case.
const LENGTH: usize = 100;

/// Strips the parts of a result that the model cannot predict: error detail texts and session passwords.
fn comparable(mut applied: Applied) -> Applied {
    match &mut applied.outcome {
        CommandOutcome::Reply(reply) | CommandOutcome::Repeat(reply) => *reply = comparable_reply(reply),
        CommandOutcome::Stale(error) => *error = without_detail(error),
        CommandOutcome::Forgotten | CommandOutcome::Gap { .. } => {}
    }
    applied
}

fn comparable_reply(reply: &WriteReply) -> WriteReply {
    let mut reply = reply.clone();
    match &mut reply.result {
        Ok(WriteResult::SessionOpened(attachment) | WriteResult::Attached(attachment)) => {
            attachment.password = [0; 16];
        }
        Err(error) => *error = without_detail(error),
        Ok(_) => {}
    }
    reply
}

/// Copies a newly opened session's password into the model.
fn copy_password(model: &mut Model, applied: &Applied) {
    if let CommandOutcome::Reply(WriteReply { result: Ok(WriteResult::SessionOpened(attachment)), .. }) =
        &applied.outcome
    {
        let session =
            model.sessions.get_mut(&attachment.session.0).expect("the model has opened the same session");
        session.password = attachment.password;
    }
}

/// A watch operation that a client performs between writes.
#[derive(Clone, Debug)]
enum WatchStep {
    Add { watcher: u64, id: u64, path: String, kind: WatchKind, with_value: bool },
    Remove { watcher: u64, id: Option<u64>, path: String, kind: Option<WatchKind> },
    RemoveWatcher { watcher: u64 },
}

fn watch_steps() -> impl Strategy<Value = Vec<WatchStep>> {
    let path = || {
        let paths = [
            Just("/"),
            Just("/a"),
            Just("/b"),
            Just("/c"),
            Just("/a/a"),
            Just("/a/b"),
            Just("/a/b/c"),
            Just("/b/a"),
        ];
        proptest::strategy::Union::new(paths).prop_map(str::to_owned)
    };
    let step = prop_oneof![
        12 => (0u64..4, 0u64..3, path(), watch_kinds(), any::<bool>())
            .prop_map(|(watcher, id, path, kind, with_value)| WatchStep::Add { watcher, id, path, kind, with_value }),
        3 => (0u64..4, proptest::option::of(0u64..3), path(), proptest::option::of(watch_kinds()))
            .prop_map(|(watcher, id, path, kind)| WatchStep::Remove { watcher, id, path, kind }),
        1 => (0u64..4).prop_map(|watcher| WatchStep::RemoveWatcher { watcher }),
    ];
    proptest::collection::vec(step, LENGTH)
}

fn watch(step: &WatchStep, watches: &mut Watches, naive: &mut NaiveWatches) {
    match step {
        WatchStep::Add { watcher, id, path, kind, with_value } => {
            let is_new = watches.add(WatcherId(*watcher), WatchId(*id), path, *kind, *with_value);
            assert_eq!(is_new, naive.add(*watcher, *id, path, *kind, *with_value), "{step:?}");
        }
        WatchStep::Remove { watcher, id, path, kind } => {
            let known = watches.contains(WatcherId(*watcher), path, *kind);
            assert_eq!(known, naive.contains(*watcher, path, *kind), "{step:?}");
            let removed = watches.remove(WatcherId(*watcher), id.map(WatchId), path, *kind);
            let expected = naive.remove(*watcher, *id, path, *kind);
            assert_eq!(removed.map_err(|error| error.kind).is_ok(), expected, "{step:?}");
        }
        WatchStep::RemoveWatcher { watcher } => {
            watches.remove_watcher(WatcherId(*watcher));
            naive.remove_watcher(*watcher);
        }
    }
    assert_eq!(watches.counts().watches, naive.watches.len());
}

fn compare_events(applied: &Applied, watches: &mut Watches, naive: &mut NaiveWatches) {
    for change in &applied.changes {
        let mut received: Vec<Delivery> = Vec::new();
        watches.match_change(change, &mut |body, matched, acl| {
            for (watcher, event) in events_by_watcher(&body, matched) {
                let body = &event.body;
                let is_own = body.path == change.path;
                assert_eq!(*acl, if is_own { change.acl.clone() } else { change.parent_acl.clone() });
                assert_eq!(body.value, if is_own { change.value.clone() } else { Value::NotKept });
                assert_eq!(body.position, change.position);
                let ids = event.watches.iter().map(|id| id.0).collect();
                received.push((watcher.0, body.kind, body.path.to_string(), ids, event.with_value));
            }
        });
        assert_eq!(received, naive.trigger(change), "{change:?}");
    }
}

/// Asserts that all state visible to a reader matches the model.
fn compare(state: &State, model: &Model) {
    let root = identities(4);
    let caller = Caller { identities: &root, session: None };
    for (path, node) in &model.nodes {
        let get = state.read(&ReadRequest::Get { path: path.clone(), watch: None }, &caller);
        assert_eq!(get, Ok(ReadResult::Data { data: node.data.clone(), stat: model.stat(path) }), "{path}");
        let acl = state.read(&ReadRequest::GetAcl { path: path.clone() }, &caller);
        assert_eq!(acl, Ok(ReadResult::Acl { acl: node.acl.clone(), stat: model.stat(path) }), "{path}");
        let count = state.read(&ReadRequest::CountDescendants { path: path.clone() }, &caller);
        assert_eq!(count, Ok(ReadResult::Count(model.descendants(path).len() as u64)), "{path}");
        let children = model.children(path).into_iter();
        let children: Vec<Child> = children.map(|name| Child { name, stat: None, data: None }).collect();
        let list = state.read(&list(path, None, 0, false), &caller);
        assert_eq!(
            list,
            Ok(ReadResult::Children { children, stat: model.stat(path), more: false }),
            "{path}"
        );
    }
    let counts = state.counts();
    let data_bytes: usize =
        model.nodes.values().map(|node| node.data.as_ref().map_or(0, |data| data.len())).sum();
    assert_eq!(counts.znodes, model.nodes.len() as u64);
    assert_eq!(counts.data_bytes, data_bytes as u64);
    assert_eq!(counts.sessions, model.sessions.len() as u64);
    assert_eq!(counts.changes, model.changes);
    assert_eq!(counts.request_ids, model.requests.len() as u64);
    assert_eq!((state.zxid().0, state.time().0), (model.zxid, model.time));
    compare_sessions(state, model);
}

fn compare_sessions(state: &State, model: &Model) {
    assert!(state.sessions().map(|session| session.session.0).eq(model.sessions.keys().copied()));
    let mut ephemerals = 0;
    for (id, session) in &model.sessions {
        let owned = model.nodes.iter().filter(|(_, node)| node.kind == naive::Kind::Ephemeral(*id));
        let owned: Vec<String> = owned.map(|(path, _)| path.clone()).collect();
        ephemerals += owned.len() as u64;
        let view = state.session(SessionId(*id)).expect("every listed session exists");
        assert_eq!(view.ephemerals as usize, owned.len());
        assert_eq!((view.epoch.0, view.last_applied.0), (session.epoch, session.last_applied));
        assert_eq!((view.member.0, view.timeout_ms), (session.member, session.timeout_ms));
        assert!(state.check_password(SessionId(*id), &session.password));
        let replies = state.replies_after(SessionId(*id), WriteNumber(0));
        let replies: BTreeMap<u64, WriteReply> =
            replies.into_iter().map(|(number, reply)| (number.0, comparable_reply(&reply))).collect();
        assert_eq!(replies, session.replies);
        let caller = Caller { identities: &[], session: Some(SessionId(*id)) };
        let list = state.read(&ReadRequest::Ephemerals { prefix: "/".into() }, &caller);
        assert_eq!(list, Ok(ReadResult::Ephemerals(owned)));
    }
    assert_eq!(state.counts().ephemerals, ephemerals);
}

fn list(path: &str, after: Option<String>, limit: u32, with_all: bool) -> ReadRequest {
    let fields = ChildFields { with_stat: with_all, with_data: with_all };
    ReadRequest::list_page(path, fields, after, limit)
}

/// Asserts that a caller with the given identities sees the same node and paginated children as in the model.
fn compare_as(state: &State, model: &Model, path: &str, who: &[Identity], limit: u32) {
    let caller = Caller { identities: who, session: None };
    let node = &model.nodes[path];
    let exists = state.read(&ReadRequest::Exists { path: path.into(), watch: None }, &caller);
    let exists = exists.map_err(|error| without_detail(&error));
    if !permits(&node.acl, 1, who) {
        assert_eq!(exists, Err(Error::from(ErrorKind::NoAuth)), "{path}");
        return;
    }
    assert_eq!(exists, Ok(ReadResult::Exists(model.stat(path))), "{path}");
    let mut seen: Vec<Child> = Vec::new();
    loop {
        let after = seen.last().map(|child| child.name.clone());
        match state.read(&list(path, after, limit, true), &caller) {
            Ok(ReadResult::Children { children, more, .. }) => {
                assert!(children.len() <= limit as usize);
                seen.extend(children);
                if !more {
                    break;
                }
            }
            other => panic!("unexpected result of listing {path}: {other:?}"),
        }
    }
    let expected = model.children(path).into_iter().map(|name| {
        let path = if path == "/" { format!("/{name}") } else { format!("{path}/{name}") };
        let child = &model.nodes[&path];
        let is_shown = permits(&child.acl, 1, who);
        Child {
            stat: is_shown.then(|| model.stat(&path)),
            data: child.data.clone().filter(|_| is_shown),
            name,
        }
    });
    assert!(seen.into_iter().eq(expected), "{path}");
}

fn reloaded(state: &State) -> State {
    let mut loader = StateLoader::new();
    for record in state.all_records() {
        loader.push(&record.key, &record.value).expect("load a record");
    }
    loader.finish().expect("finish loading the state")
}

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

fn records(state: &State) -> Records {
    let records: Vec<_> =
        state.all_records().map(|record| (record.key.to_vec(), record.value.to_vec())).collect();
    assert!(records.is_sorted_by(|one, other| one.0 < other.0), "records are in the order of their keys");
    records.into_iter().collect()
}

/// A test harness that applies each randomly generated step to both the real state machine and the reference
/// model. A step selects its session and node by index, and the harness looks these up in the model.
struct Harness {
    model: Model,
    clock: i64,
    count: u64,
}

impl Harness {
    fn new() -> Harness {
        Harness { model: Model::new(), clock: 1000, count: 0 }
    }

    /// Applies a step to the state and the model, and asserts that they agree.
    fn apply(
        &mut self,
        step: &Step,
        state: &mut State,
    ) -> Option<(Applied, quorate_core::operations::command::Command)> {
        self.count += 1;
        let (header, command) = resolve(step, &mut self.clock, self.count, &self.model)?;
        let applied = state.apply(&header, &command);
        let expected = self.model.apply(&header, &command);
        assert_eq!(comparable(applied.clone()), comparable(expected), "{command:?}");
        copy_password(&mut self.model, &applied);
        assert_eq!(state.digest(), state.recompute_digest(), "{command:?}");
        Some((applied, command))
    }
}

proptest! {
    #![proptest_config(config(96))]

    #[test]
    fn the_core_agrees_with_the_naive_model(
        version in versions(),
        steps in steps(LENGTH),
        watch_steps in watch_steps(),
        limit in 1u32..4,
    ) {
        let mut state = upgraded(State::new(), version);
        let mut harness = Harness::new();
        let (mut watches, mut naive) = (Watches::default(), NaiveWatches::default());
        for (step, watch_step) in steps.iter().zip(&watch_steps) {
            watch(watch_step, &mut watches, &mut naive);
            let Some((applied, command)) = harness.apply(step, &mut state) else { continue };
            compare_events(&applied, &mut watches, &mut naive);
            if let Some(change) = applied.changes.first()
                && harness.model.nodes.contains_key(&*change.path)
            {
                compare_as(&state, &harness.model, &change.path, &command.identities, limit);
            }
        }
        compare(&state, &harness.model);
        for path in harness.model.nodes.keys() {
            for who in 0..5 {
                compare_as(&state, &harness.model, path, &identities(who), limit);
            }
        }
    }

    #[test]
    fn same_commands_produce_the_same_state(version in versions(), steps in steps(LENGTH), seed: u64) {
        let mut one = upgraded(State::new(), version);
        let mut other = upgraded(State::with_index_seed(seed), version);
        let mut harness = Harness::new();
        for step in &steps {
            let (mut clock, count) = (harness.clock, harness.count + 1);
            let command = resolve(step, &mut clock, count, &harness.model);
            let Some((applied, _)) = harness.apply(step, &mut one) else { continue };
            let (header, command) = command.expect("the step has already produced a command for the first state");
            prop_assert_eq!(applied, other.apply(&header, &command));
            prop_assert_eq!(one.digest(), other.digest());
        }
        prop_assert_eq!(records(&one), records(&other));
    }

    #[test]
    fn a_reloaded_state_behaves_like_the_original(
        version in versions(),
        steps in steps(LENGTH),
        at in 0..LENGTH,
        again in 0..LENGTH,
    ) {
        let mut one = upgraded(State::new(), version);
        let mut other = upgraded(State::new(), version);
        let mut harness = Harness::new();
        for (index, step) in steps.iter().enumerate() {
            let (mut clock, count) = (harness.clock, harness.count + 1);
            let command = resolve(step, &mut clock, count, &harness.model);
            if index == at || index == again {
                other = reloaded(&other);
                prop_assert_eq!(one.digest(), other.digest());
            }
            let Some((applied, _)) = harness.apply(step, &mut one) else { continue };
            let (header, command) = command.expect("the step has already produced a command for the first state");
            prop_assert_eq!(applied, other.apply(&header, &command));
        }
        compare(&other, &harness.model);
        prop_assert_eq!(records(&one), records(&other));
        prop_assert_eq!(other.digest(), other.recompute_digest());
    }

    /// Simulates a checkpoint, which reads a point-in-time view of the state in small chunks while commands
    /// keep being applied. The stored result must equal the state at the moment when the view was created.
    #[test]
    fn a_frozen_view_is_the_state_when_it_was_frozen(
        version in versions(),
        steps in steps(LENGTH),
        drains in proptest::collection::vec(prop_oneof![2 => Just(None), 3 => (1usize..400).prop_map(Some)], LENGTH),
    ) {
        let mut state = upgraded(State::new(), version);
        let mut harness = Harness::new();
        let mut stored = Records::new();
        let mut frozen: Option<(Records, quorate_core::state::Digest)> = None;
        for (step, drain) in steps.iter().zip(&drains) {
            harness.apply(step, &mut state);
            match (&frozen, drain) {
                (None, Some(_)) => {
                    frozen = Some((records(&state), state.digest()));
                    state.freeze();
                    prop_assert_eq!(state.frozen_digest(), Some(state.digest()));
                }
                (Some(expected), Some(bytes)) => {
                    prop_assert_eq!(state.frozen_digest(), Some(expected.1));
                    if store(&mut state, *bytes, &mut stored) {
                        prop_assert_eq!(&stored, &expected.0);
                        frozen = None;
                    }
                }
                (_, None) => {}
            }
        }
        if let Some((expected, _)) = frozen {
            while !store(&mut state, 100, &mut stored) {}
            prop_assert_eq!(&stored, &expected);
        }
        state.freeze();
        while !store(&mut state, 1000, &mut stored) {}
        prop_assert_eq!(stored, records(&state));
    }
}

/// Copies the next chunk of records from the state's point-in-time view to `stored`, as a checkpoint does.
/// Returns true once no records remain.
fn store(state: &mut State, bytes: usize, stored: &mut Records) -> bool {
    let chunk = state.frozen_chunk(bytes);
    for write in &chunk {
        match &write.value {
            Some(value) => stored.insert(write.key.to_vec(), value.to_vec()),
            None => stored.remove(&write.key.to_vec()),
        };
    }
    chunk.is_empty()
}
