//! Tests of what a comparison with Consul cannot see: the nodes, the stored state and exact times.

use super::*;
use crate::id::{AttachEpoch, MemberId, Timestamp};
use crate::kv::session::{KvSessionId, KvSessionOptions};
use crate::kv::{LockChange, Put};
use crate::operations::command::{CloseReason, Command, EntryHeader, Operation, Origin};
use crate::state::{CommandOutcome, StateLoader};

/// Applies an operation, and then reloads the state from its records.
fn apply(state: &mut State, time: i64, operation: Operation) -> Result<WriteResult, Error> {
    let header = EntryHeader { time: Timestamp(time), entropy: [7; 16] };
    let applied =
        state.apply(&header, &Command { origin: Origin::Internal, identities: [].into(), operation });
    let (mut loader, digest) = (StateLoader::new(), state.digest());
    state.all_records().for_each(|record| loader.push(&record.key, &record.value).expect("a valid record"));
    *state = loader.finish().expect("a valid state");
    assert_eq!(state.digest(), digest);
    let CommandOutcome::Reply(reply) = applied.outcome else { panic!("not executed: {applied:?}") };
    reply.result
}

fn at_version(cluster_version: u32) -> State {
    let mut state = State::new();
    apply(&mut state, 0, Operation::Upgrade { cluster_version, release: String::new(), cluster: 7 })
        .expect("upgraded");
    state
}

fn write(state: &mut State, time: i64, key: &[u8], action: Action) -> Result<KvOutcome, Error> {
    let operations = vec![KvOperation { path: layout::path_of(key), condition: Condition::None, action }];
    match apply(state, time, Operation::Kv(KvTransaction { operations, returns_entries: false }))? {
        WriteResult::Kv(outcome) => Ok(outcome),
        other => panic!("not a KV result: {other:?}"),
    }
}

fn put(lock: LockChange) -> Action {
    Action::Put(Put { value: "v".into(), flags: u64::MAX, lock })
}

fn open(state: &mut State) -> KvSessionId {
    let options = Box::new(KvSessionOptions {
        ttl_ms: Some(10_000),
        lock_delay_ns: 5_000_000_000,
        ..Default::default()
    });
    match apply(state, 0, Operation::OpenKvSession { member: MemberId(1), options }) {
        Ok(WriteResult::SessionOpened(opened)) => KvSessionId::new(opened.session, &opened.password),
        other => panic!("not opened: {other:?}"),
    }
}

const DONE: Result<KvOutcome, Error> = Ok(Ok(Vec::new()));

#[test]
fn the_store_needs_cluster_version_4() {
    let rejected = write(&mut at_version(3), 0, b"a", put(LockChange::Keep));
    assert_eq!(rejected.map_err(|error| error.kind), Err(ErrorKind::Unimplemented));
}

#[test]
fn every_prefix_finds_its_keys_and_deletion_leaves_no_nodes() {
    let mut state = at_version(4);
    let texts =
        ["a", "a/", "a/%meta", "a//b", "a-b", "/t", ".", "..", "%", "5%", "aé", "é", "a😀/x", "p/q/r"];
    let mut keys: Vec<&[u8]> = texts.iter().map(|key| key.as_bytes()).chain([&b"a\xff"[..]]).collect();
    keys.sort_unstable();
    for key in &keys {
        assert_eq!(write(&mut state, 0, key, put(LockChange::Keep)), DONE);
    }
    for prefix in keys.iter().flat_map(|key| (0..=key.len()).map(|end| &key[..end])) {
        let listed = state.kv_list(prefix, None, &[], |_| Ok(())).expect("readable").entries;
        let expected = keys.iter().copied().filter(|key| key.starts_with(prefix));
        assert!(listed.iter().map(|entry| &entry.key[..]).eq(expected), "{prefix:?}: {listed:?}");
    }
    assert_eq!(write(&mut state, 0, b"", Action::DeleteTree), DONE);
    assert_eq!(state.tree.children_count(state.nearest(layout::ROOT)), 0);
}

#[test]
fn a_listing_visits_only_what_its_result_needs() {
    let mut state = at_version(4);
    for key in (0..30).flat_map(|number| [format!("deep/{number}"), format!("k{number}")]) {
        assert_eq!(write(&mut state, 0, key.as_bytes(), put(LockChange::Keep)), DONE);
    }
    for (prefix, expected) in [("k17", 1), ("d", 2)] {
        let mut visited = 0;
        let count = |_| {
            visited += 1;
            Ok(())
        };
        state.kv_list(prefix.as_bytes(), Some(b"/"), &[], count).expect("readable");
        assert_eq!(visited, expected, "{prefix}");
    }
}

#[test]
fn one_transaction_expires_a_session_releases_its_key_and_starts_the_delay() {
    let mut state = at_version(4);
    let (first, second) = (open(&mut state), open(&mut state));
    assert_eq!(state.session(first.session).map(|session| session.timeout_ms), Some(20_000));
    assert_eq!(write(&mut state, 0, b"k", put(LockChange::Acquire(first))), DONE);
    let reason = CloseReason::Expired { epoch: AttachEpoch(1) };
    apply(&mut state, 1000, Operation::CloseSession { session: first.session, reason }).expect("closed");
    let entry = state.kv_get(b"k", &[]).expect("readable").expect("kept");
    assert_eq!((entry.holder, entry.modified), (None, state.zxid()));
    let mut acquire = |time| write(&mut state, time, b"k", put(LockChange::Acquire(second)));
    assert_eq!(acquire(5999), Ok(Err(vec![(0, Conflict::LockDelay)])));
    assert_eq!(acquire(6000), DONE);
}

#[test]
fn from_version_9_a_step_of_the_clock_does_not_end_a_lock_delay() {
    const DAY_MS: i64 = 24 * 3_600_000;
    for (version, expected) in [(8, DONE), (9, Ok(Err(vec![(0, Conflict::LockDelay)])))] {
        let mut state = at_version(version);
        let (first, second) = (open(&mut state), open(&mut state));
        assert_eq!(write(&mut state, 0, b"k", put(LockChange::Acquire(first))), DONE);
        let reason = CloseReason::Expired { epoch: AttachEpoch(1) };
        apply(&mut state, 1000, Operation::CloseSession { session: first.session, reason }).expect("closed");
        assert_eq!(write(&mut state, DAY_MS, b"k", put(LockChange::Acquire(second))), expected, "{version}");
    }
}

#[test]
fn a_restore_frees_locks_and_raises_every_index() {
    let mut state = at_version(4);
    let session = open(&mut state);
    assert_eq!(write(&mut state, 0, b"k", put(LockChange::Acquire(session))), DONE);
    let restored = state.into_restored(8, 7, Timestamp(1 << 40));
    let entry = restored.kv_get(b"k", &[]).expect("readable").expect("kept");
    assert_eq!((entry.holder, entry.flags), (None, u64::MAX));
    assert_eq!([restored.kv_key_changed(b"k"), restored.kv_prefix_changed(b"k")], [restored.zxid(); 2]);
}

#[test]
fn a_session_belongs_to_its_credential_or_else_to_its_clients_address() {
    use crate::kv::session::{client_address, creator_of};
    let parse = |text: &str| {
        let pairs = text.split(' ').filter_map(|identity| identity.split_once(':'));
        Vec::from_iter(pairs.map(|(scheme, id)| Identity { scheme: scheme.into(), id: id.into() }))
    };
    for (version, caller, owner) in [
        (5, "ip:proxy x509:proxy client:a digest:proxy token:ann credential:1", "token:ann"),
        (5, "ip:a x509:a user:ann", "user:ann"),
        (5, "ip:proxy x509:proxy client:a", "client:a"),
        (5, "ip:a x509:a super:", "x509:a"),
        (5, "ip:a", "client:a"),
        (4, "ip:a x509:a token:ann credential:1", "x509:a token:ann"),
        (4, "ip:a", "ip:a"),
    ] {
        assert_eq!(
            creator_of(&parse(caller), at_version(version).cluster_version()),
            parse(owner),
            "{caller}"
        );
    }
    assert_eq!(client_address(&parse("ip:proxy client:a")), client_address(&parse("ip:a")));
}
