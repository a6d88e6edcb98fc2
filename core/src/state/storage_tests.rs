//! Randomised tests of the features of the state that storage relies on: its checksum, reloading it from
//! stored records, and the point-in-time view that a checkpoint writes to disk.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Applied, CommandOutcome, State, StateLoader};
use crate::access::acl::{AclEntry, Permissions};
use crate::cluster::Boot;
use crate::cluster::settings::Setting;
use crate::id::{AttachEpoch, MemberId, Timestamp, WriteNumber, Zxid};
use crate::operations::bulk::{BulkOperation, BulkWrite};
use crate::operations::command::{
    CloseReason, Command, Create, EntryHeader, Guard, MultiOperation, Operation, Origin, RequestId,
};
use crate::tree::znode::CreateMode;

/// A small deterministic random number generator: the same seed produces the same commands.
pub(super) struct Random(pub u64);

impl Random {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % bound
    }

    fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }
}

fn path(random: &mut Random) -> String {
    if random.one_in(40) {
        return random.pick(&["/", "/zookeeper", "bad", "/a//b", "/zookeeper/config", ""]).into();
    }
    if random.one_in(15) {
        let top = random.pick(&["", "/a", "/a/b", "/b"]);
        let last = random.pick(&["", "/zookeeper_limits", "/zookeeper_stats"]);
        return format!("/zookeeper/quota{top}{last}");
    }
    let mut path = String::new();
    for _ in 0..=random.below(3) {
        path.push('/');
        path.push_str(random.pick(&["a", "b", "c", "some-longer-name", "é"]));
    }
    path
}

fn data(random: &mut Random) -> Option<Bytes> {
    let length = match random.below(40) {
        0 => return None,
        1 => 1024,
        2 => 1025,
        3 => 61_440,
        4 => 61_441,
        5 => 200_000,
        6 => return Some("count=5,bytes=99=;byteHardLimit=300000;countHardLimit=4".into()),
        _ => random.below(40),
    };
    Some(vec![random.below(256) as u8; length as usize].into())
}

fn acl(random: &mut Random) -> Vec<AclEntry> {
    match random.below(10) {
        0 | 3 | 4 => {
            let id = format!("user{}:hash", random.below(200));
            let entry = AclEntry { permissions: Permissions(31), scheme: "digest".into(), id };
            vec![
                entry,
                AclEntry { permissions: Permissions(31), scheme: "world".into(), id: "anyone".into() },
            ]
        }
        1 => vec![],
        2 => (0..200)
            .map(|number| AclEntry {
                permissions: Permissions(31),
                scheme: "digest".into(),
                id: format!("{number}:{}", "x".repeat(500)),
            })
            .chain(AclEntry::open())
            .collect(),
        _ => AclEntry::open(),
    }
}

fn create(random: &mut Random) -> Create {
    let mode = match random.below(12) {
        0 => CreateMode::PersistentSequential,
        1 | 2 => CreateMode::Ephemeral,
        3 => CreateMode::EphemeralSequential,
        4 => CreateMode::Container,
        5 => CreateMode::Ttl { ttl_ms: 1000 },
        6 => CreateMode::TtlSequential { ttl_ms: 0 },
        _ => CreateMode::Persistent,
    };
    Create { path: path(random), data: data(random), acl: acl(random), mode }
}

fn version(random: &mut Random) -> i32 {
    random.pick(&[-1, -1, -1, 0, 1])
}

fn multi(random: &mut Random) -> Operation {
    let operations = (0..random.below(8)).map(|_| match random.below(10) {
        0..4 => MultiOperation::Create(create(random)),
        4..6 => MultiOperation::Delete { path: path(random), version: version(random) },
        6..8 => MultiOperation::SetData { path: path(random), data: data(random), version: version(random) },
        8 => MultiOperation::Check { path: path(random), version: version(random) },
        _ => MultiOperation::Guard(Guard::Absent { path: path(random) }),
    });
    Operation::Multi(operations.collect())
}

/// A test fixture that applies the same random commands to two states, `state` and `twin`. Tests periodically
/// replace `twin` with a copy that is reloaded from records.
struct World {
    state: State,
    twin: State,
    random: Random,
    time: i64,
    nonce: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let random = Random(seed);
        World { state: State::new(), twin: State::with_index_seed(77), random, time: 1_000_000, nonce: 0 }
    }

    fn step(&mut self) -> Applied {
        if self.random.one_in(3) {
            self.time += self.random.below(50) as i64;
        }
        let mut entropy = [0; 16];
        entropy[0] = self.random.below(256) as u8;
        let header = EntryHeader { time: Timestamp(self.time), entropy };
        let command = self.command();
        let applied = self.state.apply(&header, &command);
        assert_eq!(applied, self.twin.apply(&header, &command), "the twin's result differs for {command:?}");
        assert_eq!(self.state.digest(), self.twin.digest(), "the digests differ after {command:?}");
        applied
    }

    fn command(&mut self) -> Command {
        let random = &mut self.random;
        let sessions: Vec<_> = self.state.sessions().collect();
        let operation = match random.below(100) {
            0..40 => Operation::Create(create(random)),
            40..55 => Operation::SetData { path: path(random), data: data(random), version: version(random) },
            55..65 => Operation::Delete { path: path(random), version: version(random) },
            65..67 => Operation::DeleteRecursive { path: path(random), version: -1, limit: 20 },
            67..72 => Operation::SetAcl { path: path(random), acl: acl(random), version: version(random) },
            72..85 => multi(random),
            85..88 => Operation::Set(match random.below(6) {
                0 => Setting::ChangeLogBytes(random.pick(&[0, 20_000, 100_000, 400_000])),
                1 => Setting::ChangeValueBytes(random.pick(&[0, 1024, 1 << 20])),
                2 => Setting::RequestTableBytes(random.pick(&[2_000, 1 << 20])),
                3 => Setting::RequestWindowMs(random.pick(&[100, 1_000])),
                4 => Setting::EnforceQuota(random.one_in(2)),
                _ => Setting::RulesVersion(random.below(4) as u32),
            }),
            88..90 => {
                let nodes: Vec<_> = self.state.expirable_nodes().collect();
                match nodes.first() {
                    Some(node) => Operation::ExpireNode {
                        path: node.path.clone(),
                        czxid: node.czxid,
                        mzxid: node.mzxid,
                        pzxid: if random.one_in(3) { Zxid(0) } else { node.pzxid },
                    },
                    None => Operation::DigestMark,
                }
            }
            90 => Operation::Upgrade {
                cluster_version: 1 + random.below(2) as u32,
                release: String::new(),
                cluster: 7,
            },
            91 => Operation::Started {
                member: MemberId(random.below(3)),
                start: Boot { number: random.below(100), mark: random.below(9) },
            },
            92 => Operation::PublishConfig { text: data(random).unwrap_or_default() },
            93..95 => match sessions.first() {
                Some(session) => {
                    let epoch = AttachEpoch(session.epoch.0 - random.below(2));
                    Operation::CloseSession {
                        session: session.session,
                        reason: random.pick(&[CloseReason::Expired { epoch }, CloseReason::ByOperator]),
                    }
                }
                None => Operation::DigestMark,
            },
            _ => Operation::OpenSession { timeout_ms: 4000, member: MemberId(random.below(3)) },
        };
        let origin = match random.below(10) {
            0..6 if !sessions.is_empty() => {
                let session = random.pick(&sessions);
                let number = match random.below(12) {
                    0 => session.last_applied.0.saturating_sub(1),
                    1 => session.last_applied.0 + 2,
                    _ => session.last_applied.0 + 1,
                };
                let acknowledged = session.last_applied.0.saturating_sub(random.below(12));
                Origin::Session {
                    session: session.session,
                    epoch: session.epoch,
                    number: WriteNumber(number),
                    acknowledged: WriteNumber(if random.one_in(3) { acknowledged } else { 0 }),
                }
            }
            6..8 => {
                if !random.one_in(4) {
                    self.nonce += 1;
                }
                let mut nonce = [0; 16];
                nonce[..8].copy_from_slice(&self.nonce.to_be_bytes());
                let issued = Timestamp(self.time - self.nonce as i64 % 150);
                let request = Some(RequestId { issued, nonce });
                Origin::Call { member: MemberId(1), ticket: 1, request }
            }
            8 => Origin::Call { member: MemberId(1), ticket: 1, request: None },
            _ => Origin::Internal,
        };
        let attach = sessions.first().filter(|_| matches!(origin, Origin::Call { .. }) && random.one_in(4));
        let operation = match attach {
            Some(session) => {
                let password = self.state.sessions[&session.session].password;
                Operation::Attach { session: session.session, password, member: MemberId(2), timeout_ms: 9 }
            }
            None => operation,
        };
        Command { origin, identities: [].into(), operation }
    }
}

type Disk = BTreeMap<Bytes, Bytes>;

fn all(state: &State) -> Disk {
    state.all_records().map(|record| (record.key, record.value)).collect()
}

fn load(disk: &Disk) -> State {
    let mut loader = StateLoader::new();
    for (key, value) in disk {
        loader.push(key, value).expect("the record is valid");
    }
    loader.finish().expect("the records are complete")
}

#[test]
fn the_digest_follows_every_change() {
    let (mut replies, mut rejections, mut repeats, mut not_executed) = (0, 0, 0, 0);
    for seed in 0..4 {
        let mut world = World::new(seed);
        for step in 0..1500 {
            match world.step().outcome {
                CommandOutcome::Reply(reply) if reply.result.is_ok() => replies += 1,
                CommandOutcome::Reply(_) => rejections += 1,
                CommandOutcome::Repeat(_) => repeats += 1,
                CommandOutcome::Forgotten | CommandOutcome::Gap { .. } | CommandOutcome::Stale(_) => {
                    not_executed += 1
                }
            }
            if step % 8 == 0 {
                assert_eq!(world.state.digest(), world.state.recompute_digest(), "seed {seed} step {step}");
            }
        }
    }
    // Check that the random commands covered every kind of outcome.
    let counts = [replies, rejections, repeats, not_executed];
    assert!(counts.iter().all(|count| *count > 100), "{counts:?}");
}

#[test]
fn a_reloaded_state_is_identical_and_behaves_identically() {
    for seed in 10..14 {
        let mut world = World::new(seed);
        for _ in 0..25 {
            for _ in 0..60 {
                world.step();
            }
            let records = all(&world.state);
            assert!(records.keys().is_sorted() && records.values().all(|value| value.len() <= 64 << 10));
            let reloaded = load(&records);
            assert_eq!(all(&reloaded), records);
            assert_eq!(reloaded.digest(), world.state.digest());
            assert_eq!(reloaded.counts(), world.state.counts());
            assert_eq!(reloaded.record_bytes(), world.state.record_bytes());
            let bytes = records.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
            assert!((bytes - bytes / 16..2 * bytes).contains(&reloaded.record_bytes()), "{bytes} bytes");
            world.twin = reloaded;
        }
    }
}

#[test]
fn a_frozen_view_is_unaffected_by_later_commands() {
    for seed in 20..32 {
        let mut world = World::new(seed);
        let mut disk = Disk::new();
        for round in 0..60 {
            for _ in 0..world.random.below(60) {
                world.step();
            }
            let expected = all(&world.state);
            let digest = world.state.digest();
            world.state.freeze();
            let mut draft = disk.clone();
            // In some rounds the checkpoint fails midway, and its partial writes are discarded.
            let chunks_max = if world.random.one_in(4) { world.random.below(5) } else { u64::MAX };
            let mut chunks = 0;
            let is_done = loop {
                for _ in 0..world.random.below(6) {
                    world.step();
                }
                if chunks == chunks_max {
                    break false;
                }
                chunks += 1;
                assert_eq!(world.state.frozen_digest(), Some(digest));
                let chunk_bytes = world.random.pick(&[1, 500, 5_000, 300_000]);
                let chunk = world.state.frozen_chunk(chunk_bytes);
                if chunk.is_empty() {
                    break true;
                }
                for write in chunk {
                    match write.value {
                        Some(value) => draft.insert(write.key, value),
                        None => draft.remove(&write.key),
                    };
                }
            };
            if is_done {
                assert_eq!(world.state.frozen_digest(), None);
                assert!(draft == expected, "seed {seed} round {round}");
                disk = draft;
            } else if world.random.one_in(2) {
                world.state.abandon_frozen();
            }
        }
        assert_eq!(world.state.digest(), world.state.recompute_digest());
    }
}

#[test]
fn a_full_view_returns_each_record_once_and_is_unaffected_by_later_commands() {
    for seed in 40..46 {
        let mut world = World::new(seed);
        for round in 0..30 {
            let (expected, mut found) = (Vec::from_iter(world.state.all_records()), Vec::new());
            // Only small chunks cause sweeps in a state of this size.
            let (mut disk, may_sweep) = (all(&world.state), round % 3 != 2);
            let sizes: &[usize] = if may_sweep { &[0, 500, 50_000] } else { &[50_000] };
            world.state.freeze_full_view();
            while let Some(chunk) = world.state.full_view_chunk(world.random.pick(sizes)) {
                found.extend(chunk);
                for _ in 0..world.random.below(8) {
                    world.step();
                }
            }
            if may_sweep {
                found.sort_by(|a, b| a.key.cmp(&b.key));
            }
            assert!(found == expected, "seed {seed} round {round}");

            // The following checkpoints add what has changed since. Marks alternate, so it takes two to use both.
            while world.state.mark_frozen_clean(3) {
                world.step();
            }
            for _ in 0..2 {
                for _ in 0..world.random.below(8) {
                    world.step();
                }
                world.state.freeze();
                for write in world.state.frozen_chunk(usize::MAX) {
                    match write.value {
                        Some(value) => disk.insert(write.key, value),
                        None => disk.remove(&write.key),
                    };
                }
                assert!(world.state.frozen_chunk(0).is_empty());
                assert!(disk == all(&world.state), "seed {seed} round {round}");
            }
        }
        let restored = world.state.into_restored(8, 7, Timestamp(0));
        assert_eq!(load(&all(&restored)).digest(), restored.digest());
    }
}

#[test]
fn a_full_view_keeps_few_old_values_and_is_mostly_sorted() {
    const NODES: usize = 400;
    let apply = |state: &mut State, operation| {
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
        state.apply(&EntryHeader::default(), &Command { origin, identities: [].into(), operation });
    };
    let mut state = State::new();
    for node in 0..NODES {
        let (path, data) = (format!("/{node}"), Some(vec![1; 100_000].into()));
        let create = Create { path, data, acl: AclEntry::open(), mode: CreateMode::Persistent };
        apply(&mut state, Operation::Create(create));
    }
    // Large values are reference-counted, so a clone shows whether the state still holds one.
    let large = state.tree.large_slots().filter_map(|slot| state.tree.large(slot));
    let values: Vec<Bytes> = large.map(|large| large.data.clone()).collect();
    let held = |values: &[Bytes]| values.iter().filter(|value| !value.is_unique()).count();
    assert_eq!(held(&values), NODES);
    state.freeze_full_view();
    let mut keys = Vec::new();
    for node in (0..NODES).rev() {
        apply(&mut state, Operation::SetData { path: format!("/{node}"), data: None, version: -1 });
        let chunk = state.full_view_chunk(30_000).into_iter().flatten();
        keys.extend(chunk.map(|record| record.key));
        assert!(held(&values[node..]) <= NODES / 8, "{} old values at node {node}", held(&values[node..]));
    }
    let descents = keys.windows(2).filter(|pair| pair[0] > pair[1]).count();
    assert!(descents <= 16, "{descents}");
}

#[test]
fn a_change_block_with_the_maximum_number_is_rejected() {
    let mut world = World::new(1);
    while all(&world.state).keys().all(|key| key[0] != 8) {
        world.step();
    }
    let mut loader = StateLoader::new();
    let rejected = all(&world.state).into_iter().find_map(|(key, value)| {
        let mut key = key.to_vec();
        if key[0] == 8 {
            key[1..9].fill(0xff);
        }
        loader.push(&key, &value).err()
    });
    let rejected = rejected.or_else(|| loader.finish().err()).expect("the block number is out of range");
    assert!(rejected.to_string().contains("more change blocks"), "{rejected}");
}

#[test]
fn a_view_after_a_reload_holds_what_changed_since() {
    let mut world = World::new(31);
    for _ in 0..500 {
        world.step();
    }
    let mut disk = all(&world.state);
    world.state = load(&disk);
    for _ in 0..200 {
        world.step();
    }
    world.state.freeze();
    let chunk = world.state.frozen_chunk(usize::MAX);
    assert!(chunk.len() < disk.len() * 2);
    for write in chunk {
        match write.value {
            Some(value) => disk.insert(write.key, value),
            None => disk.remove(&write.key),
        };
    }
    assert!(disk == all(&world.state));
}

#[test]
fn a_checkpoint_deletes_the_parts_that_the_cluster_record_no_longer_has() {
    let apply = |state: &mut State, operation| {
        let command = Command { origin: Origin::Internal, identities: [].into(), operation };
        state.apply(&EntryHeader::default(), &command);
    };
    let mark_all = |state: &mut State, mark: fn(String) -> BulkOperation| {
        let operations = (0..20).map(|number| mark(format!("/{number:04000}"))).collect();
        apply(state, Operation::Bulk(BulkWrite { operations, ..BulkWrite::default() }));
    };
    let mut state = State::new();
    apply(&mut state, Operation::Upgrade { cluster_version: 3, release: String::new(), cluster: 7 });
    mark_all(&mut state, |path| BulkOperation::BeginImport { path });
    let mut disk = all(&state);
    let records_during_import = disk.len();

    let mut state = load(&disk);
    mark_all(&mut state, |path| BulkOperation::EndImport { path });
    state.freeze();
    for write in state.frozen_chunk(usize::MAX) {
        match write.value {
            Some(value) => disk.insert(write.key, value),
            None => disk.remove(&write.key),
        };
    }
    assert!(all(&state).len() < records_during_import, "the cluster record had several parts");
    assert!(disk == all(&state));
}

#[test]
fn damaged_records_are_rejected_and_never_panic() {
    let mut world = World::new(40);
    for _ in 0..300 {
        world.step();
    }
    let records = all(&world.state);
    let digest = world.state.digest();
    let mut rejected = 0;
    for damaged in 0..records.len() {
        for kind in 0..4 {
            let mut loader = StateLoader::new();
            let mut result = Ok(());
            for (index, (key, value)) in records.iter().enumerate() {
                let (mut key, mut value) = (key.to_vec(), value.to_vec());
                if index == damaged {
                    match kind {
                        0 => continue,
                        1 => value.truncate(value.len() / 2),
                        2 => {
                            let index = world.random.below(value.len().max(1) as u64) as usize;
                            if let Some(byte) = value.get_mut(index) {
                                *byte ^= 1 << world.random.below(8);
                            }
                        }
                        _ => {
                            let index = 1.min(key.len() - 1);
                            key[index] ^= 0x80;
                        }
                    }
                }
                result = loader.push(&key, &value);
                if result.is_err() {
                    break;
                }
            }
            match result.and_then(|()| loader.finish()) {
                Err(_) => rejected += 1,
                // If the damaged records still load, the digest must reveal the difference.
                Ok(state) => {
                    let is_same = all(&state) == records;
                    assert!(
                        is_same || state.digest() != digest,
                        "damage of kind {kind} to record {damaged} was not detected"
                    );
                }
            }
        }
    }
    assert!(rejected > records.len());
}

#[test]
fn trimming_during_a_transaction_equals_trimming_at_its_end() {
    const BYTES_MAX: u64 = 100_000;
    let mut trimmed: Vec<State> = Vec::new();
    for bytes_max in [BYTES_MAX, u64::MAX] {
        let mut state = State::new();
        let create =
            Create { path: "/a".into(), data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
        let origin = Origin::Internal;
        let command = Command { origin, identities: [].into(), operation: Operation::Create(create) };
        let mut change = state.apply(&EntryHeader::default(), &command).changes.remove(0);
        let acl = state.tree.node(state.tree.lookup("/a").expect("just created")).acl;
        state.settings.change_log_bytes = bytes_max;
        for ordinal in 1..20_000 {
            change.position.ordinal = ordinal;
            state.log_change(&change, [acl, acl]);
            assert!(bytes_max > BYTES_MAX || state.changes.bytes() < BYTES_MAX + 20_000);
        }
        state.settings.change_log_bytes = BYTES_MAX;
        state.trim_change_log();
        state.rehash_settings();
        state.finish_command();
        assert_eq!(state.digest(), state.recompute_digest());
        trimmed.push(state);
    }
    let (one, other) = (&trimmed[0], &trimmed[1]);
    assert_eq!(one.changes.floor, other.changes.floor);
    assert!(one.all_records().eq(other.all_records()));
}

#[test]
fn referenced_acls_count_towards_the_change_log_limit() {
    const BYTES_MAX: u64 = 1 << 20;
    const ACL_BYTES: usize = 50_000;
    let mut state = State::new();
    state.settings.change_log_bytes = BYTES_MAX;
    let mut run = |operation| {
        let applied = state.apply(
            &EntryHeader::default(),
            &Command { origin: Origin::Internal, identities: [].into(), operation },
        );
        assert!(matches!(applied.outcome, CommandOutcome::Reply(reply) if reply.result.is_ok()));
        state.acls.ids().count()
    };
    run(Operation::Upgrade { cluster_version: 2, release: String::new(), cluster: 7 });
    let mut lists_max = 0;
    for number in 0..200 {
        let mut acl = AclEntry::open();
        acl.extend((0..50).map(|entry| AclEntry {
            permissions: Permissions::READ,
            scheme: "digest".into(),
            id: format!("{number}-{entry}:{}", "x".repeat(ACL_BYTES / 50)),
        }));
        let create = Create { path: "/a".into(), data: None, acl, mode: CreateMode::Persistent };
        run(Operation::Create(create));
        lists_max = lists_max.max(run(Operation::Delete { path: "/a".into(), version: -1 }));
    }
    assert!(lists_max <= BYTES_MAX as usize / ACL_BYTES + 2, "{lists_max} ACLs are retained");
}
