//! An in-memory checkpoint store. Committed checkpoints survive a simulated crash; staged changes do not.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_core::record::RecordWrite;
use quorate_storage::checkpoint::{
    CheckpointBackend, CheckpointError, CheckpointMeta, CheckpointStore, RecordVisitor, Replacement, Ticket,
};

/// An in-memory [`CheckpointStore`]. Clones share the data, so the data survives the restart of a simulated
/// member.
#[derive(Clone, Default)]
pub struct MemoryCheckpoints(Arc<Mutex<Stored>>);

/// A copy of a committed checkpoint. The default is an empty store.
#[derive(Clone, Default, PartialEq)]
pub struct CheckpointCopy {
    records: BTreeMap<Bytes, Bytes>,
    meta: Option<CheckpointMeta>,
}

#[derive(Default)]
struct Stored {
    committed: CheckpointCopy,
    ticket: u64,
    generation: u64,
    staged: Vec<RecordWrite>,
    failures: u32,
    is_damaged: bool,
    has_quota: bool,
    quota_failures: u64,
    /// The number of commits since all records were replaced.
    commits: u64,
}

impl MemoryCheckpoints {
    /// Creates an empty store.
    pub fn new() -> MemoryCheckpoints {
        MemoryCheckpoints::default()
    }

    /// Simulates a crash: discards uncommitted changes. Any checkpoint write or snapshot installation that
    /// began before the crash can no longer complete.
    pub fn crash(&self) {
        let mut stored = self.0.lock();
        stored.ticket += 1;
        stored.generation += 1;
        stored.staged.clear();
    }

    /// Makes reads and commits fail until all records are replaced.
    pub fn damage(&self) {
        self.0.lock().is_damaged = true;
    }

    /// Returns a copy of the committed checkpoint.
    pub fn copy(&self) -> CheckpointCopy {
        self.0.lock().committed.clone()
    }

    /// Replaces the checkpoint of a closed store.
    pub fn put_back(&self, copy: CheckpointCopy) {
        self.0.lock().committed = copy;
    }

    /// Makes every full checkpoint fail, as if it exceeded a disk quota.
    pub fn limit_by_quota(&self) {
        self.0.lock().has_quota = true;
    }

    /// Removes the quota, and returns how many full checkpoints have exceeded it.
    pub fn remove_quota(&self) -> u64 {
        let mut store = self.0.lock();
        store.has_quota = false;
        store.quota_failures
    }

    /// Returns the number of commits since all records were replaced.
    pub fn commits(&self) -> u64 {
        self.0.lock().commits
    }

    /// Makes the next commit fail and leave the old checkpoint in place.
    pub fn fail_next_commit(&self) {
        self.0.lock().failures += 1;
    }
}

impl Stored {
    fn check(&self, ticket: Ticket) -> Result<(), CheckpointError> {
        if self.ticket == ticket.0 { Ok(()) } else { Err(CheckpointError::Superseded) }
    }

    fn check_intact(&self) -> Result<(), CheckpointError> {
        let damaged =
            || CheckpointError::Damaged { directory: "memory".into(), what: "injected damage".into() };
        if self.is_damaged { Err(damaged()) } else { Ok(()) }
    }

    fn inject_failure(&mut self) -> Result<(), CheckpointError> {
        if self.failures == 0 {
            return Ok(());
        }
        self.failures -= 1;
        Err(CheckpointError::Io {
            action: "sync",
            path: PathBuf::from("memory"),
            source: io::Error::other("injected commit failure"),
        })
    }
}

impl CheckpointBackend for MemoryCheckpoints {
    fn open(&self, _directory: &Path) -> Result<Arc<dyn CheckpointStore>, CheckpointError> {
        self.0.lock().check_intact()?;
        Ok(Arc::new(self.clone()))
    }

    fn set_aside(&self, directory: &Path) -> Result<PathBuf, CheckpointError> {
        let mut stored = self.0.lock();
        *stored = Stored { ticket: stored.ticket, generation: stored.generation, ..Stored::default() };
        Ok(directory.into())
    }
}

impl CheckpointStore for MemoryCheckpoints {
    fn meta(&self) -> Result<Option<CheckpointMeta>, CheckpointError> {
        Ok(self.0.lock().committed.meta.clone())
    }

    fn begin(&self) -> Result<Ticket, CheckpointError> {
        let mut stored = self.0.lock();
        stored.ticket += 1;
        stored.staged.clear();
        Ok(Ticket(stored.ticket))
    }

    fn stage(&self, ticket: Ticket, writes: Vec<RecordWrite>) -> Result<(), CheckpointError> {
        let mut stored = self.0.lock();
        stored.check(ticket)?;
        stored.staged.extend(writes);
        Ok(())
    }

    fn commit(&self, ticket: Ticket, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let mut stored = self.0.lock();
        stored.check(ticket)?;
        stored.inject_failure()?;
        stored.check_intact()?;
        stored.commits += 1;
        for write in std::mem::take(&mut stored.staged) {
            match write.value {
                Some(value) => stored.committed.records.insert(write.key, value),
                None => stored.committed.records.remove(&write.key),
            };
        }
        stored.committed.meta = Some(meta.clone());
        Ok(())
    }

    fn visit(&self, visitor: RecordVisitor<'_>) -> Result<(), CheckpointError> {
        self.0.lock().check_intact()?;
        let records = self.0.lock().committed.records.clone();
        for (key, value) in &records {
            visitor(key, value)?;
        }
        Ok(())
    }

    fn begin_replacement(&self) -> Result<Box<dyn Replacement>, CheckpointError> {
        let generation = self.0.lock().generation;
        Ok(Box::new(MemoryReplacement {
            store: self.clone(),
            generation,
            records: BTreeMap::new(),
            meta: None,
        }))
    }
}

struct MemoryReplacement {
    store: MemoryCheckpoints,
    generation: u64,
    records: BTreeMap<Bytes, Bytes>,
    /// The checkpoint's metadata, or `None` until [`Replacement::seal`] is called.
    meta: Option<CheckpointMeta>,
}

impl Replacement for MemoryReplacement {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), CheckpointError> {
        self.records.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        Ok(())
    }

    fn seal(&mut self, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        if self.store.0.lock().has_quota {
            self.store.0.lock().quota_failures += 1;
            let source = io::ErrorKind::QuotaExceeded.into();
            return Err(CheckpointError::Io { action: "write", path: "memory".into(), source });
        }
        self.meta = Some(meta.clone());
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<(), CheckpointError> {
        let mut stored = self.store.0.lock();
        // A task from before a simulated crash must not write to the restarted member's store.
        if stored.generation != self.generation || self.meta.is_none() {
            return Err(CheckpointError::Superseded);
        }
        stored.inject_failure()?;
        stored.ticket += 1;
        stored.staged.clear();
        (stored.is_damaged, stored.commits) = (false, 0);
        stored.committed.records = self.records;
        stored.committed.meta = self.meta;
        Ok(())
    }
}
