//! Tests deduplication by request id: a write applies once within the window, and is rejected without side
//! effects outside the window or when the table is full.

use super::{CommandOutcome, State};
use crate::acl::AclEntry;
use crate::command::{Command, Create, EntryHeader, Operation, Origin, RequestId};
use crate::error::ErrorKind;
use crate::id::{MemberId, Timestamp};
use crate::settings::Setting;
use crate::znode::CreateMode;

const START: i64 = 10_000_000;

fn apply_internal(state: &mut State, time: i64, operation: Operation) {
    let header = EntryHeader { time: Timestamp(time), entropy: [0; 16] };
    state.apply(&header, &Command { origin: Origin::Internal, identities: vec![], operation });
}

fn call(state: &mut State, time: i64, issued: i64, nonce: u8) -> CommandOutcome {
    let create = Create {
        path: "/n-".into(),
        data: None,
        acl: AclEntry::open(),
        mode: CreateMode::PersistentSequential,
    };
    let request = Some(RequestId { issued: Timestamp(issued), nonce: [nonce; 16] });
    let origin = Origin::Call { member: MemberId(1), ticket: 1, request };
    let header = EntryHeader { time: Timestamp(time), entropy: [0; 16] };
    let operation = Operation::Create(create);
    state.apply(&header, &Command { origin, identities: vec![], operation }).outcome
}

fn rejection(outcome: CommandOutcome) -> ErrorKind {
    match outcome {
        CommandOutcome::Stale(error) => error.kind,
        other => panic!("expected a rejection, got {other:?}"),
    }
}

#[test]
fn a_retry_gets_the_cached_reply_and_takes_no_zxid() {
    let mut state = State::new();
    let CommandOutcome::Reply(first) = call(&mut state, START, START, 1) else {
        panic!("a write with a new request id must be applied")
    };
    let zxid = state.zxid();
    assert_eq!(call(&mut state, START + 5, START, 1), CommandOutcome::Repeat(first));
    assert_eq!(state.zxid(), zxid);
}

#[test]
fn an_id_older_than_the_window_is_rejected_even_if_the_window_widens() {
    let mut state = State::new();
    apply_internal(&mut state, START, Operation::Set(Setting::RequestWindowMs(1_000)));
    call(&mut state, START, START, 1);
    let zxid = state.zxid();
    assert_eq!(rejection(call(&mut state, START + 1_001, START, 1)), ErrorKind::OutcomeUnknown);
    assert_eq!(state.zxid(), zxid);
    apply_internal(&mut state, START + 1_001, Operation::Set(Setting::RequestWindowMs(1_000_000)));
    assert_eq!(rejection(call(&mut state, START + 1_001, START, 1)), ErrorKind::OutcomeUnknown);
    assert!(matches!(call(&mut state, START + 1_001, START + 1, 1), CommandOutcome::Reply(_)));
}

#[test]
fn an_id_from_the_future_is_rejected() {
    let mut state = State::new();
    apply_internal(&mut state, START, Operation::Set(Setting::RequestWindowMs(1_000)));
    assert_eq!(rejection(call(&mut state, START, START + 1_001, 1)), ErrorKind::BadArguments);
    assert!(matches!(call(&mut state, START, START + 1_000, 1), CommandOutcome::Reply(_)));
    assert_eq!(rejection(call(&mut state, START, i64::MAX, 1)), ErrorKind::BadArguments);
    assert_eq!(rejection(call(&mut state, START, i64::MIN, 1)), ErrorKind::OutcomeUnknown);
}

#[test]
fn a_retryable_error_is_not_cached() {
    let mut state = State::new();
    let reject = |state: &mut State, nonce: u8, kind: ErrorKind| {
        let request = Some(RequestId { issued: Timestamp(START), nonce: [nonce; 16] });
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request };
        let header = EntryHeader { time: Timestamp(START), entropy: [0; 16] };
        let operation = Operation::Rejected(kind.into());
        state.apply(&header, &Command { origin, identities: vec![], operation }).outcome
    };
    let zxid = state.zxid();
    assert_eq!(rejection(reject(&mut state, 1, ErrorKind::Overloaded)), ErrorKind::Overloaded);
    assert_eq!((state.zxid(), state.counts().request_ids), (zxid, 0));
    let CommandOutcome::Reply(first) = call(&mut state, START, START, 1) else {
        panic!("the retry must be applied")
    };
    // Once a write is applied, a retry gets the cached reply, even if the leader rejects the retry.
    assert_eq!(reject(&mut state, 1, ErrorKind::Overloaded), CommandOutcome::Repeat(first));
    // A non-retryable error is cached like any other reply.
    assert!(matches!(reject(&mut state, 2, ErrorKind::TooLarge), CommandOutcome::Reply(_)));
    assert!(matches!(call(&mut state, START, START, 2), CommandOutcome::Repeat(_)));
}

#[test]
fn a_full_table_rejects_new_ids_until_old_ones_leave_the_window() {
    let mut state = State::new();
    apply_internal(&mut state, START, Operation::Set(Setting::RequestWindowMs(1_000)));
    apply_internal(&mut state, START, Operation::Set(Setting::RequestTableBytes(500)));
    let mut accepted = 0;
    while let CommandOutcome::Reply(_) = call(&mut state, START, START, accepted) {
        accepted += 1;
    }
    assert!((3..10).contains(&accepted), "a table of 500 bytes accepted {accepted} request ids");
    let (zxid, counts) = (state.zxid(), state.counts());
    assert_eq!(rejection(call(&mut state, START, START, 200)), ErrorKind::Overloaded);
    assert_eq!((state.zxid(), state.counts()), (zxid, counts));
    // Ids that are already in the table still get their cached replies.
    assert!(matches!(call(&mut state, START, START, 0), CommandOutcome::Repeat(_)));
    assert!(matches!(call(&mut state, START + 1_001, START + 1_001, 200), CommandOutcome::Reply(_)));
    assert_eq!(state.counts().request_ids, 1);
}
