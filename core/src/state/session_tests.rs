//! Tests that are too large for scenario scripts: the limit on a session's ephemeral nodes, and the expiry of
//! a session that owns many.

use super::{Applied, CommandOutcome, EPHEMERALS_MAX, State};
use crate::access::acl::AclEntry;
use crate::error::{Error, ErrorKind};
use crate::id::{AttachEpoch, MemberId, SessionId, WriteNumber};
use crate::operations::command::{
    CloseReason, Command, Create, EntryHeader, MultiOperation, Operation, Origin,
};
use crate::tree::znode::CreateMode;

fn apply(state: &mut State, origin: Origin, operation: Operation) -> Applied {
    state.apply(&EntryHeader::default(), &Command { origin, identities: [].into(), operation })
}

fn write(state: &mut State, number: u64, operation: Operation) -> Applied {
    let origin = Origin::Session {
        session: SessionId(1),
        epoch: AttachEpoch(1),
        number: WriteNumber(number),
        acknowledged: WriteNumber(number - 1),
    };
    apply(state, origin, operation)
}

fn ephemeral(number: usize) -> Create {
    let mode = CreateMode::Ephemeral;
    Create { path: format!("/e{number}"), data: None, acl: AclEntry::open(), mode }
}

#[test]
fn ephemerals_are_limited_per_session_and_deleted_in_one_transaction() {
    let mut state = State::new();
    let origin = Origin::Call { member: MemberId(1), ticket: 0, request: None };
    apply(&mut state, origin, Operation::OpenSession { timeout_ms: 4000, member: MemberId(1) });
    let nodes_before = state.tree.count();
    for round in 0..10 {
        let start = round * EPHEMERALS_MAX / 10;
        let creates = (start..start + EPHEMERALS_MAX / 10).map(|n| MultiOperation::Create(ephemeral(n)));
        let applied = write(&mut state, round as u64 + 1, Operation::Multi(creates.collect()));
        assert!(matches!(applied.outcome, CommandOutcome::Reply(reply) if reply.result.is_ok()));
    }
    let applied = write(&mut state, 11, Operation::Create(ephemeral(EPHEMERALS_MAX)));
    let CommandOutcome::Reply(reply) = applied.outcome else {
        panic!("a rejected write must still get a reply")
    };
    let released = Error::new(ErrorKind::TooLarge, "the session has 100000 ephemerals, the most it can");
    assert_eq!(reply.result, Err(released));
    assert_eq!(state.counts().ephemerals, EPHEMERALS_MAX as u64);

    let zxid = state.zxid();
    let reason = CloseReason::Expired { epoch: AttachEpoch(1) };
    let end = Operation::CloseSession { session: SessionId(1), reason };
    let applied = apply(&mut state, Origin::Internal, end);
    assert_eq!(applied.ended_session, Some(SessionId(1)));
    assert_eq!(applied.zxid.0, zxid.0 + 1);
    assert_eq!(applied.changes.len(), EPHEMERALS_MAX);
    assert!(applied.changes.iter().zip(0..).all(|(change, ordinal)| change.position.ordinal == ordinal));
    assert_eq!((state.counts().ephemerals, state.tree.count()), (0, nodes_before));
    assert_eq!(state.digest(), state.recompute_digest());
}
