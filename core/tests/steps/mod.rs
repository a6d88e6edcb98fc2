//! Generates random test steps: actions of clients and the leader, and the effects of faults.
//!
//! A step refers to sessions and nodes by index, and [`resolve`] maps each index to a session or node that
//! exists. With purely random ids and paths, most commands would simply fail.

// Each test binary uses only part of this module.
#![allow(dead_code)]

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use quorate_core::access::acl::{AclEntry, Identity, Permissions};
use quorate_core::cluster::settings::Setting;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, MemberId, SessionId, Timestamp, WriteNumber, Zxid};
use quorate_core::operations::command::{
    CloseReason, Command, Create, EntryHeader, Guard, MultiOperation, Operation, Origin, RequestId,
};
use quorate_core::operations::request::WatchKind;
use quorate_core::tree::znode::CreateMode;

use crate::naive::{Kind, Model};

/// One random step of a test case.
#[derive(Clone, Debug)]
pub struct Step {
    /// The change of the leader's clock since the previous step, in milliseconds. May be negative.
    pub tick: i64,
    pub caller: u8,
    pub action: Action,
}

/// The action of a step. A session or node index is taken modulo the number of existing sessions or nodes.
#[derive(Clone, Debug)]
pub enum Action {
    Open { member: u64, timeout_ms: u32 },
    Attach { session: u8, member: u64, knows_password: bool },
    Write { session: u8, number: Numbering, is_late: bool, acknowledges: u8, operation: Operation },
    CloseOwn { session: u8, number: Numbering },
    Call { request: Option<(u8, i64)>, operation: Operation },
    CloseByPassword { session: u8, knows_password: bool },
    CloseByOperator { session: u8 },
    Expire { session: u8, is_late: bool },
    ExpireNode { node: u16, is_late: bool },
    Set(Setting),
    Publish(u8),
    Mark,
}

/// Selects the sequence number of a generated write. A session numbers its writes consecutively, so that the
/// server can detect duplicates and gaps.
#[derive(Clone, Copy, Debug)]
pub enum Numbering {
    Next,
    /// Reuses the sequence number of an earlier write: the next expected number minus this offset.
    Repeat(u8),
    /// Skips sequence numbers: the write gets the next expected number plus this offset.
    Gap(u8),
}

/// Returns a strategy for sequences of at most `count` random steps.
pub fn steps(count: usize) -> impl Strategy<Value = Vec<Step>> {
    let tick = prop_oneof![4 => Just(0i64), 3 => 0i64..2000, 1 => -3000i64..0];
    let caller = prop_oneof![1 => 0u8..4, 1 => Just(4u8)];
    let step = (tick, caller, action()).prop_map(|(tick, caller, action)| Step { tick, caller, action });
    // Start with two open sessions, because most steps need one.
    let open = |member| Step { tick: 0, caller: 0, action: Action::Open { member, timeout_ms: 5000 } };
    vec(step, 1..count - 1).prop_map(move |mut steps| {
        steps.splice(0..0, [open(1), open(2)]);
        steps
    })
}

fn action() -> impl Strategy<Value = Action> {
    let numbering = || {
        prop_oneof![
            8 => Just(Numbering::Next),
            2 => (1u8..5).prop_map(Numbering::Repeat),
            1 => (1u8..3).prop_map(Numbering::Gap)
        ]
    };
    let late = || prop::bool::weighted(0.04);
    prop_oneof![
        4 => (1u64..4, 1000u32..9000).prop_map(|(member, timeout_ms)| Action::Open { member, timeout_ms }),
        2 => (any::<u8>(), 1u64..4, prop::bool::weighted(0.8))
            .prop_map(|(session, member, knows_password)| Action::Attach { session, member, knows_password }),
        40 => (any::<u8>(), numbering(), late(), 0u8..8, operation()).prop_map(
            |(session, number, is_late, acknowledges, operation)| Action::Write {
                session, number, is_late, acknowledges, operation
            }
        ),
        1 => (any::<u8>(), numbering()).prop_map(|(session, number)| Action::CloseOwn { session, number }),
        12 => (proptest::option::weighted(0.5, (0u8..6, -3000i64..3000)), operation())
            .prop_map(|(request, operation)| Action::Call { request, operation }),
        1 => (any::<u8>(), any::<bool>())
            .prop_map(|(session, knows_password)| Action::CloseByPassword { session, knows_password }),
        1 => any::<u8>().prop_map(|session| Action::CloseByOperator { session }),
        1 => (any::<u8>(), any::<bool>()).prop_map(|(session, is_late)| Action::Expire { session, is_late }),
        6 => (any::<u16>(), late()).prop_map(|(node, is_late)| Action::ExpireNode { node, is_late }),
        1 => prop_oneof![
            (0u32..40).prop_map(Setting::ChangeValueBytes),
            (500i64..5000).prop_map(Setting::RequestWindowMs),
            (0u32..4).prop_map(Setting::RulesVersion)
        ]
        .prop_map(Action::Set),
        1 => (0u8..3).prop_map(Action::Publish),
        1 => Just(Action::Mark),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        10 => create().prop_map(Operation::Create),
        4 => (path(), version()).prop_map(|(path, version)| Operation::Delete { path, version }),
        2 => (path(), version(), 0u32..12)
            .prop_map(|(path, version, limit)| Operation::DeleteRecursive { path, version, limit }),
        5 => (path(), data(), version())
            .prop_map(|(path, data, version)| Operation::SetData { path, data, version }),
        2 => (path(), acl(), version()).prop_map(|(path, acl, version)| Operation::SetAcl { path, acl, version }),
        5 => vec(multi_operation(), 0..6).prop_map(Operation::Multi),
        1 => prop_oneof![Just(ErrorKind::TooLarge), Just(ErrorKind::Overloaded)]
            .prop_map(|kind| Operation::Rejected(kind.into())),
    ]
}

fn multi_operation() -> impl Strategy<Value = MultiOperation> {
    prop_oneof![
        4 => create().prop_map(MultiOperation::Create),
        2 => (path(), version()).prop_map(|(path, version)| MultiOperation::Delete { path, version }),
        3 => (path(), data(), version())
            .prop_map(|(path, data, version)| MultiOperation::SetData { path, data, version }),
        1 => (path(), version()).prop_map(|(path, version)| MultiOperation::Check { path, version }),
        1 => (path(), 0u64..8, 0u8..4).prop_map(|(path, zxid, guard)| {
            let zxid = Zxid(zxid);
            MultiOperation::Guard(match guard {
                0 => Guard::Lock { path, token: zxid },
                1 => Guard::Modified { path, zxid },
                2 => Guard::Created { path, zxid },
                _ => Guard::Absent { path },
            })
        }),
    ]
}

fn create() -> impl Strategy<Value = Create> {
    let mode = prop_oneof![
        5 => Just(CreateMode::Persistent),
        2 => Just(CreateMode::PersistentSequential),
        3 => Just(CreateMode::Ephemeral),
        2 => Just(CreateMode::EphemeralSequential),
        2 => Just(CreateMode::Container),
        2 => prop_oneof![9 => 1i64..5000, 1 => Just(0i64)].prop_map(|ttl_ms| CreateMode::Ttl { ttl_ms }),
        1 => Just(CreateMode::TtlSequential { ttl_ms: 100 }),
    ];
    (new_path(), data(), acl(), mode).prop_map(|(path, data, acl, mode)| Create { path, data, acl, mode })
}

/// Returns a strategy for paths to create. The placeholder `?7/b` means child `b` of the existing node that
/// index 7 selects.
fn new_path() -> impl Strategy<Value = String> {
    let name = || prop_oneof![4 => Just("a"), 4 => Just("b"), 4 => Just("c"), 2 => Just("n-"), 2 => Just("lock-"), 1 => Just("")];
    prop_oneof![
        12 => (any::<u16>(), name()).prop_map(|(node, name)| format!("?{node}/{name}")),
        6 => prop_oneof![Just("/a"), Just("/b"), Just("/a/b"), Just("/a/b/c")].prop_map(str::to_owned),
        1 => any_path(),
    ]
}

/// Returns a strategy for the target path of an operation: usually a placeholder such as `?7` for an existing
/// node.
fn path() -> impl Strategy<Value = String> {
    prop_oneof![
        16 => (any::<u16>()).prop_map(|node| format!("?{node}")),
        1 => new_path(),
        1 => any_path(),
    ]
}

fn any_path() -> impl Strategy<Value = String> {
    const PATHS: [&str; 15] = [
        "/",
        "",
        "a",
        "/a/",
        "//",
        "//a",
        "//zookeeper",
        "//zookeeper/config",
        "/a/./b",
        "/a\0",
        "/\u{1}",
        "/zookeeper",
        "/zookeeper/config",
        "/zookeeper/x",
        "/missing/b",
    ];
    proptest::sample::select(&PATHS[..]).prop_map(str::to_owned)
}

fn data() -> impl Strategy<Value = Option<Bytes>> {
    prop_oneof![
        10 => Just(None),
        40 => vec(b'a'..=b'z', 0..24).prop_map(|data| Some(data.into())),
        // Data too large for a single stored record.
        1 => (60_000usize..200_000).prop_map(|size| Some(vec![b'x'; size].into()))
    ]
}

fn version() -> impl Strategy<Value = i32> {
    prop_oneof![3 => Just(-1), 2 => 0i32..3]
}

fn acl() -> impl Strategy<Value = Vec<AclEntry>> {
    let entry = |permissions: u8, scheme: &str, id: &str| AclEntry {
        permissions: Permissions(permissions),
        scheme: scheme.into(),
        id: id.into(),
    };
    prop_oneof![
        20 => Just(AclEntry::open()),
        1 => Just(vec![entry(31, "digest", "bob:hash")]),
        1 => Just(vec![entry(1, "world", "anyone"), entry(31, "digest", "bob:hash"), entry(1, "world", "anyone")]),
        1 => Just(vec![entry(31, "auth", ""), entry(5, "ip", "10.0.0.0/8")]),
        1 => (0u8..32).prop_map(move |permissions| vec![entry(permissions, "world", "anyone")]),
        1 => prop_oneof![
            Just(vec![]),
            Just(vec![AclEntry { permissions: Permissions::ALL, scheme: "nobody".into(), id: "x".into() }])
        ],
    ]
}

/// Returns the ACL identities of test caller number `caller`. Caller 1 has an IP address, 2 has that address
/// and the user bob, 3 has the users bob and eve, and 4 is the superuser. Any other caller is anonymous.
pub fn identities(caller: u8) -> Vec<Identity> {
    let is = |scheme: &str, id: &str| Identity { scheme: scheme.into(), id: id.into() };
    match caller {
        1 => vec![is("ip", "10.0.0.1")],
        2 => vec![is("ip", "10.0.0.1"), is("digest", "bob:hash")],
        3 => vec![is("digest", "bob:hash"), is("digest", "eve:hash")],
        4 => vec![is("super", "")],
        _ => vec![],
    }
}

/// Converts a randomly generated test step into a state machine command and its log entry header, and
/// advances `clock`. `count` must differ for each step, because it substitutes for the header's random bytes.
///
/// A step refers to sessions and nodes by index, and these are looked up in the reference model `model`.
/// Returns `None` if the model has no suitable session or node.
pub fn resolve(step: &Step, clock: &mut i64, count: u64, model: &Model) -> Option<(EntryHeader, Command)> {
    *clock = (*clock + step.tick).max(1);
    let mut entropy = [0; 16];
    entropy[..8].copy_from_slice(&count.to_le_bytes());
    let header = EntryHeader { time: Timestamp(*clock), entropy };
    let call = |request| Origin::Call { member: MemberId(1), ticket: count, request };
    let (origin, operation) = match &step.action {
        Action::Open { member, timeout_ms } => {
            (call(None), Operation::OpenSession { timeout_ms: *timeout_ms, member: MemberId(*member) })
        }
        Action::Attach { session, member, knows_password } => {
            let id = pick_session(model, *session)?;
            let password = if *knows_password { model.sessions.get(&id)?.password } else { [7; 16] };
            let (session, member) = (SessionId(id), MemberId(*member));
            (call(None), Operation::Attach { session, password, member, timeout_ms: 5000 })
        }
        Action::Write { session, number, is_late, acknowledges, operation } => {
            let id = pick_session(model, *session)?;
            (origin(model, id, *number, *is_late, *acknowledges), operation.clone())
        }
        Action::CloseOwn { session, number } => {
            let id = pick_session(model, *session)?;
            let close = Operation::CloseSession { session: SessionId(id), reason: CloseReason::ByOwner };
            (origin(model, id, *number, false, 0), close)
        }
        Action::Call { request, operation } => {
            let request = request.map(|(name, issued)| {
                // Round the issue time to 4 s, so that the same request id recurs and exercises
                // deduplication.
                let issued = Timestamp((*clock + issued) / 4000 * 4000);
                RequestId { issued, nonce: [name; 16] }
            });
            (call(request), operation.clone())
        }
        Action::CloseByPassword { session, knows_password } => {
            let id = pick_session(model, *session)?;
            let password = if *knows_password { model.sessions.get(&id)?.password } else { [7; 16] };
            let reason = CloseReason::ByPassword(password);
            (call(None), Operation::CloseSession { session: SessionId(id), reason })
        }
        Action::CloseByOperator { session } => {
            let session = SessionId(pick_session(model, *session)?);
            (call(None), Operation::CloseSession { session, reason: CloseReason::ByOperator })
        }
        Action::Expire { session, is_late } => {
            let id = pick_session(model, *session)?;
            let epoch = model.sessions.get(&id).map_or(1, |session| session.epoch) - u64::from(*is_late);
            let reason = CloseReason::Expired { epoch: AttachEpoch(epoch) };
            (Origin::Internal, Operation::CloseSession { session: SessionId(id), reason })
        }
        Action::ExpireNode { node, is_late } => {
            let path = pick_expirable(model, *node)?;
            let node = &model.nodes[&path];
            let (czxid, mzxid) = (Zxid(node.czxid), Zxid(node.mzxid));
            let pzxid = Zxid(node.pzxid + u64::from(*is_late));
            (Origin::Internal, Operation::ExpireNode { path, czxid, mzxid, pzxid })
        }
        Action::Set(setting) => (Origin::Internal, Operation::Set(setting.clone())),
        Action::Publish(text) => (Origin::Internal, Operation::PublishConfig { text: vec![*text; 3].into() }),
        Action::Mark => (Origin::Internal, Operation::DigestMark),
    };
    let operation = resolve_operation(operation, model);
    Some((header, Command { origin, identities: identities(step.caller).into(), operation }))
}

fn origin(model: &Model, id: u64, number: Numbering, is_late: bool, acknowledges: u8) -> Origin {
    let (last, epoch) =
        model.sessions.get(&id).map_or((0, 1), |session| (session.last_applied, session.epoch));
    let number = match number {
        Numbering::Next => last + 1,
        Numbering::Repeat(back) => (last + 1).saturating_sub(back.into()).max(1),
        Numbering::Gap(ahead) => last + 1 + u64::from(ahead),
    };
    Origin::Session {
        session: SessionId(id),
        epoch: AttachEpoch(epoch - u64::from(is_late)),
        number: WriteNumber(number),
        acknowledged: WriteNumber(last.saturating_sub(acknowledges.into())),
    }
}

/// Picks a session id: usually of an open session, sometimes of a closed or future one.
fn pick_session(model: &Model, session: u8) -> Option<u64> {
    let ids: Vec<u64> = model.sessions.keys().copied().collect();
    match ids.len() {
        0 if model.last_session == 0 => None,
        0 => Some(u64::from(session) % (model.last_session + 1) + 1),
        _ if session >= 250 => Some(u64::from(session) % (model.last_session + 1) + 1),
        count => Some(ids[usize::from(session) % count]),
    }
}

/// Picks the path of an existing node. Reserved nodes, such as `/zookeeper`, are picked only occasionally.
fn pick_node(model: &Model, node: u16) -> String {
    let index = usize::from(node);
    let created: Vec<&String> = model.nodes.keys().filter(|path| model.nodes[*path].czxid > 0).collect();
    if created.is_empty() || index % 16 == 15 {
        model.nodes.keys().nth(index / 16 % model.nodes.len()).expect("the index is in range").clone()
    } else {
        created[index / 16 % created.len()].clone()
    }
}

fn pick_expirable(model: &Model, node: u16) -> Option<String> {
    let is_expirable = |kind: Kind| matches!(kind, Kind::Ttl | Kind::Container);
    let all: Vec<_> = model.nodes.iter().filter(|(_, node)| is_expirable(node.kind)).collect();
    match all.len() {
        0 => None,
        _ if node.is_multiple_of(8) => Some(pick_node(model, node)),
        count => Some(all[usize::from(node) % count].0.clone()),
    }
}

fn resolve_operation(mut operation: Operation, model: &Model) -> Operation {
    match &mut operation {
        Operation::Create(create) => resolve_path(&mut create.path, model),
        Operation::Delete { path, .. }
        | Operation::DeleteRecursive { path, .. }
        | Operation::SetData { path, .. }
        | Operation::SetAcl { path, .. } => resolve_path(path, model),
        Operation::Multi(operations) => {
            for operation in operations {
                match operation {
                    MultiOperation::Create(create) => resolve_path(&mut create.path, model),
                    MultiOperation::Delete { path, .. }
                    | MultiOperation::SetData { path, .. }
                    | MultiOperation::Check { path, .. } => resolve_path(path, model),
                    MultiOperation::Guard(guard) => resolve_guard(guard, model),
                }
            }
        }
        _ => {}
    }
    operation
}

fn resolve_path(path: &mut String, model: &Model) {
    let Some(rest) = path.strip_prefix('?') else { return };
    let (node, name) = rest.split_once('/').map_or((rest, None), |(node, name)| (node, Some(name)));
    let node = pick_node(model, node.parse().expect("the placeholder contains a number"));
    *path = match name {
        None => node,
        // Limit the depth: five levels are enough to expose bugs that depend on nesting.
        Some(name) if node == "/" || node.matches('/').count() > 4 => format!("/{name}"),
        Some(name) => format!("{node}/{name}"),
    };
}

/// Adapts a randomly generated guard (a write's precondition on a node) to the current tree. A placeholder
/// path such as `?7` is replaced with the path of an existing node. The zxid that the guard expects is
/// usually replaced with the actual zxid, so that some guards succeed.
fn resolve_guard(guard: &mut Guard, model: &Model) {
    let (Guard::Lock { path, .. }
    | Guard::Modified { path, .. }
    | Guard::Created { path, .. }
    | Guard::Absent { path }) = guard;
    resolve_path(path, model);
    let path = path.clone();
    let node = model.nodes.get(&path);
    match guard {
        Guard::Lock { token, .. } if token.0 > 2 => *token = Zxid(model.holder(&path).unwrap_or(0)),
        Guard::Modified { zxid, .. } if zxid.0 > 2 => *zxid = Zxid(node.map_or(0, |node| node.mzxid)),
        Guard::Created { zxid, .. } if zxid.0 > 2 => *zxid = Zxid(node.map_or(0, |node| node.czxid)),
        _ => {}
    }
}

/// Returns `error` without its human-readable detail.
pub fn without_detail(error: &Error) -> Error {
    Error { detail: String::new(), ..error.clone() }
}

pub fn watch_kinds() -> impl Strategy<Value = WatchKind> {
    use WatchKind::{Child, Data, Exists, Persistent, Recursive};
    proptest::sample::select(vec![Data, Exists, Child, Persistent, Recursive])
}
