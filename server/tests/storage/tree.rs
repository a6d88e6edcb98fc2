//! A znode tree for checkpoint tests. It can apply random changes, supply its state to a checkpoint, and list
//! the records that the checkpoint must contain.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_core::access::acl::AclEntry;
use quorate_core::id::{MemberId, Timestamp};
use quorate_core::operations::command::{Command, Create, EntryHeader, Operation, Origin};
use quorate_core::record::{Record, RecordWrite};
use quorate_core::state::State;
use quorate_core::tree::znode::CreateMode;
use quorate_storage::checkpoint::{CheckpointMeta, CheckpointStore, DiskBudget, FrozenSource, FullSource};
use quorate_storage::files::DiskFiles;
use quorate_storage::types::StoredMembership;

use crate::support::{Rng, id};

pub struct TestTree(Mutex<Inner>);

struct Inner {
    state: State,
    applied: u64,
    nodes: u64,
    rng: Rng,
}

impl TestTree {
    pub fn new() -> TestTree {
        TestTree(Mutex::new(Inner { state: State::new(), applied: 0, nodes: 0, rng: Rng(5) }))
    }

    /// Applies `commands` random commands: creates, updates (some large) and deletes.
    pub fn change(&self, commands: u64) {
        let mut inner = self.0.lock();
        for _ in 0..commands {
            inner.step();
        }
    }

    /// Creates `nodes` znodes with `bytes` of data each.
    pub fn grow(&self, nodes: u64, bytes: usize) {
        let mut inner = self.0.lock();
        for _ in 0..nodes {
            inner.create(bytes);
        }
    }

    /// Returns the records that a full checkpoint of the current state must contain.
    pub fn records(&self) -> Vec<Record> {
        self.0.lock().state.all_records().collect()
    }

    pub fn meta(&self) -> CheckpointMeta {
        self.0.lock().meta()
    }
}

impl Inner {
    fn step(&mut self) {
        let choice = self.rng.below(10);
        let some = self.rng.below(self.nodes.max(1));
        let large = self.rng.below(40) == 0;
        let length = self.rng.below(if large { 200_000 } else { 300 }) as usize;
        let path = format!("/n{some:08}");
        match choice {
            0..5 => self.create(length),
            5..9 => {
                let data = Some(Bytes::from(vec![choice as u8; length]));
                self.apply(Operation::SetData { path, data, version: -1 });
            }
            _ => self.apply(Operation::Delete { path, version: -1 }),
        }
    }

    fn create(&mut self, length: usize) {
        let path = format!("/n{:08}", self.nodes);
        self.nodes += 1;
        let data = Some(Bytes::from(vec![self.nodes as u8; length]));
        let mode = CreateMode::Persistent;
        self.apply(Operation::Create(Create { path, data, acl: AclEntry::open(), mode }));
    }

    fn apply(&mut self, operation: Operation) {
        self.applied += 1;
        let time = Timestamp(1_700_000_000_000 + self.applied as i64);
        let header = EntryHeader { time, entropy: [self.applied as u8; 16] };
        let origin = Origin::Call { member: MemberId(1), ticket: self.applied, request: None };
        // Failed commands, such as one for a deleted node, also change the state.
        self.state.apply(&header, &Command { origin, identities: [].into(), operation });
    }

    fn meta(&self) -> CheckpointMeta {
        CheckpointMeta {
            applied: id(1, self.applied),
            membership: StoredMembership::default(),
            zxid: self.state.zxid(),
            digest: self.state.digest(),
            cluster_version: quorate_core::cluster::version::ClusterVersion::FIRST,
        }
    }
}

impl FrozenSource for TestTree {
    fn begin(&self) -> Option<CheckpointMeta> {
        let mut inner = self.0.lock();
        inner.state.freeze();
        Some(inner.meta())
    }

    fn chunk(&self, bytes_max: usize) -> Vec<RecordWrite> {
        let mut inner = self.0.lock();
        let chunk = inner.state.frozen_chunk(bytes_max);
        // Keep applying writes while the checkpoint is being written.
        if !chunk.is_empty() && inner.applied > 0 {
            inner.step();
        }
        chunk
    }

    fn abandon(&self) {
        self.0.lock().state.abandon_frozen();
    }
}

/// Supplies a tree to a compaction, and changes the tree before each chunk.
pub struct Compacting {
    tree: Arc<TestTree>,
    budget: DiskBudget,
    changes_per_chunk: u64,
}

impl Compacting {
    pub fn new(tree: &Arc<TestTree>, reserve_bytes: u64) -> Arc<Compacting> {
        Compacting::under_load(tree, reserve_bytes, 1)
    }

    pub fn under_load(tree: &Arc<TestTree>, reserve_bytes: u64, changes_per_chunk: u64) -> Arc<Compacting> {
        let budget = DiskBudget::new(Arc::new(DiskFiles), std::env::temp_dir(), reserve_bytes);
        Arc::new(Compacting { tree: tree.clone(), budget, changes_per_chunk })
    }

    fn state<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut self.tree.0.lock().state)
    }
}

impl FrozenSource for Compacting {
    fn begin(&self) -> Option<CheckpointMeta> {
        self.state(State::freeze_full_view);
        Some(self.tree.meta())
    }

    fn chunk(&self, bytes_max: usize) -> Vec<RecordWrite> {
        self.tree.chunk(bytes_max)
    }

    fn abandon(&self) {
        self.tree.abandon();
    }

    fn full(&self) -> Option<&dyn FullSource> {
        Some(self)
    }
}

impl FullSource for Compacting {
    fn budget(&self) -> &DiskBudget {
        &self.budget
    }

    fn record_bytes(&self) -> u64 {
        self.state(|state| state.record_bytes())
    }

    fn records(&self, bytes_max: usize) -> Option<Vec<Record>> {
        self.tree.change(self.changes_per_chunk);
        self.state(|state| state.full_view_chunk(bytes_max))
    }

    fn mark_clean(&self, count: usize) -> bool {
        self.tree.change(1);
        self.state(|state| state.mark_frozen_clean(count))
    }
}

/// Returns all records in a store.
pub fn stored(store: &dyn CheckpointStore) -> Vec<Record> {
    let mut records = Vec::new();
    store
        .visit(&mut |key, value| {
            let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            records.push(Record { key, value });
            Ok(())
        })
        .expect("readable");
    records
}
