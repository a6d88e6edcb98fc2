//! A cluster that commits random writes, purges its log, and can be rolled back.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::error::ErrorKind;
use quorate_core::id::Timestamp;
use quorate_core::operations::batch::BatchBuilder;
use quorate_core::operations::command::{Command, Create, EntryHeader, Operation, Origin};
use quorate_core::state::{Digest, State};
use quorate_core::tree::znode::CreateMode;
use quorate_proto::v1;

use crate::objects::{ClusterIds, Object};
use crate::{Error, Result, snapshot_file};

/// A lagging stream gets this many entries at once, and no mark.
const PART_ENTRIES: u64 = 3;

#[derive(Default)]
pub struct Cluster {
    pub state: State,
    /// The entries from index 1 on. Those of an election have no commands.
    log: Vec<Option<(EntryHeader, Command)>>,
    pub purged: u64,
    checkpoint: u64,
    /// The time in each report of a job, with the index that the log had then.
    pub reports: Vec<(u64, i64)>,
    /// The state at each time of a write, also in abandoned histories.
    pub digests: BTreeMap<i64, Digest>,
}

impl Cluster {
    pub fn new(time_ms: i64) -> Cluster {
        let mut cluster = Cluster::default();
        cluster
            .commit(time_ms, Operation::Upgrade { cluster_version: 3, release: String::new(), cluster: 7 });
        cluster
    }

    pub fn ids(&self) -> ClusterIds {
        ClusterIds::of_record(self.state.cluster()).expect("the cluster was upgraded")
    }

    pub fn applied(&self) -> u64 {
        self.log.len() as u64
    }

    /// Creates or deletes one of a few nodes, so that snapshots stay small.
    pub fn write(&mut self, time_ms: i64) {
        let path = "/node".to_owned();
        let operation = match self.state.zxid().0 % 2 {
            0 => Operation::Delete { path, version: -1 },
            _ => Operation::Create(Create {
                path,
                data: None,
                acl: AclEntry::open(),
                mode: CreateMode::Persistent,
            }),
        };
        self.commit(time_ms, operation);
    }

    fn commit(&mut self, time_ms: i64, operation: Operation) {
        let header = EntryHeader { time: Timestamp(time_ms), entropy: i128::from(time_ms).to_le_bytes() };
        let command = Command { origin: Origin::Internal, identities: [].into(), operation };
        self.state.apply(&header, &command);
        self.digests.insert(time_ms, self.state.digest());
        self.log.push(Some((header, command)));
    }

    pub fn elect(&mut self) {
        self.log.push(None);
    }

    /// Purges the log up to the previous checkpoint.
    pub fn checkpoint(&mut self) {
        self.purged = self.checkpoint;
        self.checkpoint = self.applied();
    }

    pub fn roll_back(&mut self, index: u64) {
        self.log.truncate(index as usize);
        self.reports.retain(|(reported_at, _)| *reported_at < index);
        self.state = State::new();
        for (header, command) in self.log.iter().flatten() {
            self.state.apply(header, command);
        }
        self.checkpoint = self.checkpoint.min(index);
        self.purged = self.purged.min(index / 2);
        self.elect();
    }

    pub fn status(&self) -> v1::StatusResponse {
        let ClusterIds { cluster_id, unique_id } = self.ids();
        v1::StatusResponse {
            cluster_id,
            unique_id: unique_id.unwrap_or_default(),
            applied_index: self.applied(),
            purged_index: self.purged,
            backups: Vec::from_iter(
                self.reports.last().map(|&(_, time_ms)| v1::Backup { time_ms, ..Default::default() }),
            ),
            ..Default::default()
        }
    }

    /// Returns the part of the log that begins at `first`, or `None` if that entry does not exist yet.
    pub fn part(&self, first: u64) -> Option<Result<v1::LogPart>> {
        if first <= self.purged {
            return Some(Err(Error::rejected(ErrorKind::WatchGap, "purged")));
        }
        if first > self.applied() {
            return None;
        }
        let through_index = self.applied().min(first + PART_ENTRIES - 1);
        let entries = (first..=through_index)
            .filter_map(|index| Some(v1::LogEntry { index, commands: self.payload(index)? }))
            .collect();
        let mark = (through_index == self.applied()).then(|| v1::LogMark {
            zxid: self.state.zxid().0,
            time_ms: self.state.time().0,
            digest: self.state.digest().0.to_be_bytes().to_vec().into(),
            ..Default::default()
        });
        let v1::StatusResponse { cluster_id, unique_id, .. } = self.status();
        Some(Ok(v1::LogPart { entries, through_index, mark, cluster_id, unique_id }))
    }

    fn payload(&self, index: u64) -> Option<Bytes> {
        let (header, command) = self.log[index as usize - 1].as_ref()?;
        let mut batch = BatchBuilder::new(*header);
        batch.push(&command.encoded());
        Some(batch.finish())
    }

    /// Builds a snapshot, which takes a checkpoint.
    pub fn snapshot(&mut self) -> (Object, Vec<u8>) {
        self.checkpoint();
        let index = self.applied();
        let mut bytes = Vec::new();
        snapshot_file::write(&self.state, index, &mut bytes).expect("written to memory");
        (Object::Snapshot { index, zxid: self.state.zxid().0, time_ms: self.state.time().0 }, bytes)
    }
}
