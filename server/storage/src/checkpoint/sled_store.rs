//! The checkpoint store on sled. [`super::layout`] names its files.
//!
//! A *block* is a sled value that holds consecutive records. Each checkpoint writes only the records that
//! have changed since the previous one.
//!
//! A small checkpoint is committed as one sled batch of blocks and metadata. A large checkpoint would rewrite
//! nearly every block, so its changes are written to sorted files called *runs* instead. It is committed by
//! replacing the manifest, the file that lists the runs. A change in a run overrides the blocks and all older
//! runs.
//!
//! As in a log-structured merge tree (O'Neil et al. 1996), two operations keep the runs from piling up:
//! - *Merging* combines the runs into one run when there are many.
//! - *Compaction* rewrites the runs and blocks as new blocks when the runs have outgrown the blocks. Writing
//!   to sled costs ten times as much as merging files, so merging is tried first.
//!
//! A compaction interrupted by a crash is repeated. Compactions and snapshots from peers both build a new
//! sled database next to the current one. Replacing the CURRENT file then activates the new database.
//!
//! An open sled database keeps about 80 MB of buffers and pages for a large tree, yet is used for only a few
//! seconds per minute. It is therefore closed while idle.

use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};

use quorate_core::record::RecordWrite;

use super::apply::{Overlay, cost, plan, sort};
use super::blocks::BlockBuilder;
use super::database::{Database, collect_garbage, sync_directory};
use super::error::CheckpointError;
use super::layout::{
    CURRENT, begin_first, checkpoints_in, is_ours, make_directory, name_of, read_current, remove_others,
    remove_unfinished, write_current,
};
use super::manifest::Manifest;
use super::runs;
use super::{CheckpointMeta, CheckpointStore, RecordVisitor, Replacement, Ticket, try_visit};
use crate::files::{DiskFiles, Files};

/// Staged changes are buffered in memory up to this many bytes, then spilled to a run file.
const BUFFER_BYTES: usize = 8 << 20;
/// The maximum number of bytes that a checkpoint writes as one sled batch. A larger checkpoint is written to
/// sorted run files instead, because its batch would fill too many of sled's buffers at once (see
/// [`super::database`]).
const BATCH_BYTES: usize = 2 << 20;
/// The maximum number of sorted run files. Beyond this, they are merged into one, because startup must read
/// every run file.
const RUNS_MAX: usize = 12;
/// The limit on the total size of the sorted run files, as a multiple of the size of the data in sled. Above
/// this limit, the run files are compacted into sled immediately, without first being merged into one file.
const RUNS_SHARE: u64 = 2;
/// During a scan, the thread that reads from sled may be this many blocks ahead of the thread that processes
/// the records.
const BLOCKS_AHEAD: usize = 64;

/// A [`CheckpointStore`] in a directory on disk. Clones share the store.
#[derive(Clone)]
pub struct SledCheckpoints(Arc<Shared>);

struct Shared {
    directory: PathBuf,
    /// The current checkpoint's database, or `None` while idle. Lock order: `open` before `current`.
    open: Mutex<Option<Arc<Database>>>,
    current: Mutex<Current>,
    buffer_bytes: usize,
    batch_bytes: usize,
}

struct Current {
    number: u64,
    /// The metadata of the last committed checkpoint.
    meta: Option<CheckpointMeta>,
    /// The numbers of the sorted run files, whose changes override the records in sled.
    runs: Range<u32>,
    /// Total size of the blocks in bytes. Measured by the last full scan and adjusted on each write.
    blocks_bytes: u64,
    /// The [`Ticket`] that identifies the checkpoint being written. It is incremented whenever a checkpoint
    /// begins or the whole checkpoint is replaced, which invalidates all earlier tickets.
    ticket: u64,
    staged: Staged,
}

impl Current {
    fn grow(&mut self, bytes: i64) {
        self.blocks_bytes = self.blocks_bytes.saturating_add_signed(bytes);
    }
}

#[derive(Default)]
struct Staged {
    changes: Vec<RecordWrite>,
    bytes: usize,
    /// The number of the next run file to write. Numbering continues from the runs of earlier checkpoints.
    next_run: u32,
}

impl SledCheckpoints {
    /// Opens or creates the store in `directory`, and cleans up after any operation that a crash interrupted.
    pub fn open(directory: &Path) -> Result<SledCheckpoints, CheckpointError> {
        SledCheckpoints::open_sized(directory, BUFFER_BYTES, BATCH_BYTES)
    }

    /// Like [`SledCheckpoints::open`] with custom size limits, so that tests can exercise large checkpoints.
    pub fn open_sized(
        directory: &Path,
        buffer_bytes: usize,
        batch_bytes: usize,
    ) -> Result<SledCheckpoints, CheckpointError> {
        make_directory(directory)?;
        let number = match read_current(directory)? {
            Some(number) => number,
            None => begin_first(directory)?,
        };
        let path = directory.join(name_of(number));
        if !Database::exists(&path) {
            let what = format!(
                "the {CURRENT} file points to this checkpoint directory, but the database files in it are \
                 missing"
            );
            return Err(CheckpointError::damaged(&path, what));
        }
        let database = Database::open(&path)?;
        let (runs, meta) = match Manifest::read(directory)? {
            Some(manifest) if manifest.checkpoint == number => (manifest.runs, Some(manifest.meta)),
            _ => {
                Manifest::remove(directory)?;
                (0..0, database.meta()?)
            }
        };
        runs::remove_all_but(directory, &runs)?;
        remove_others(directory, number)?;
        let current = Current { number, meta, runs, blocks_bytes: 0, ticket: 0, staged: Staged::default() };
        let shared = Shared {
            directory: directory.to_path_buf(),
            open: Mutex::new(Some(Arc::new(database))),
            current: Mutex::new(current),
            buffer_bytes,
            batch_bytes,
        };
        Ok(SledCheckpoints(Arc::new(shared)))
    }

    /// Moves the store's files to a new `damaged-<n>` subdirectory and returns its path. The store is then
    /// empty, so use this only if the state can be rebuilt. The subdirectory is never deleted automatically.
    /// The store must not be open.
    pub fn set_aside(directory: &Path) -> Result<PathBuf, CheckpointError> {
        let free = (1_u32..).map(|number| directory.join(format!("damaged-{number}")));
        let aside = free.into_iter().find(|path| !path.exists()).expect("an unused directory name exists");
        DiskFiles.create_directory(&aside).map_err(CheckpointError::io("create", &aside))?;
        let names = DiskFiles.list(directory).map_err(CheckpointError::io("list", directory))?;
        for name in names.iter().filter(|name| is_ours(name)) {
            let path = directory.join(name);
            DiskFiles.rename(&path, &aside.join(name)).map_err(CheckpointError::io("move aside", &path))?;
        }
        sync_directory(&aside)?;
        sync_directory(directory)?;
        Ok(aside)
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.0.current()
    }

    fn write(&self, mut staged: Staged, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let shared = &self.0;
        let before = self.current().runs.clone();
        if before.is_empty() && staged.next_run == before.end {
            sort(&mut staged.changes);
            let database = shared.database()?;
            if let Some(plan) = plan(&database, &staged.changes, shared.batch_bytes)? {
                database.commit(plan.writes, meta)?;
                let mut current = self.current();
                current.meta = Some(meta.clone());
                current.grow(plan.growth);
                return Ok(());
            }
        }
        shared.spill(&mut staged)?;
        sync_directory(&shared.directory)?;
        shared.commit_runs(before.start..staged.next_run, meta)?;
        self.compact(meta)
    }

    /// Merges the sorted run files into one if there are too many, and compacts them into sled once they have
    /// outgrown the data in sled. Both steps are skipped if disk space is low, which is safe because the
    /// checkpoint is already durable.
    fn compact(&self, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let directory = &self.0.directory;
        let (runs, blocks_bytes) = {
            let current = self.current();
            // Treat the blocks as having a minimum size, so that a small tree is not compacted constantly.
            // Its runs mostly hold change log records that will soon be deleted.
            let blocks_min = (RUNS_MAX * self.0.buffer_bytes) as u64;
            (current.runs.clone(), current.blocks_bytes.max(blocks_min))
        };
        let bytes = runs::bytes(directory, &runs)?;
        if bytes > blocks_bytes.saturating_mul(RUNS_SHARE) && self.apply_runs(bytes, meta)? {
            return Ok(());
        }
        if runs.len() <= RUNS_MAX {
            return Ok(());
        }
        let merged = runs.end..runs.end + 1;
        if self.0.if_space_available(bytes, || runs::merge(directory, &runs, merged.start))?.is_none() {
            return Ok(());
        }
        self.0.commit_runs(merged.clone(), meta)?;
        runs::remove_all_but(directory, &merged)?;
        let bytes = runs::bytes(directory, &merged)?;
        if bytes > blocks_bytes {
            self.apply_runs(bytes, meta)?;
        }
        Ok(())
    }

    /// Compacts the sled database and the sorted run files into a new sled database, which becomes the
    /// current checkpoint. `runs_bytes` is the total size of the run files. Returns true on success, and
    /// false if disk space is too low. The existing files are never overwritten, so a power loss or a full
    /// disk cannot damage them.
    fn apply_runs(&self, runs_bytes: u64, meta: &CheckpointMeta) -> Result<bool, CheckpointError> {
        let bytes = runs_bytes.saturating_add(self.current().blocks_bytes);
        let Some(applied) = self.0.if_space_available(bytes, || self.applied(meta))? else {
            return Ok(false);
        };
        applied.finish()?;
        Ok(true)
    }

    /// Copies the current checkpoint into a new sled database, with the changes from its run files applied.
    /// The returned copy is durable, but is not yet the current checkpoint.
    fn applied(&self, meta: &CheckpointMeta) -> Result<Box<dyn Replacement>, CheckpointError> {
        let mut replacement = self.begin_replacement()?;
        try_visit(self, |key, value| replacement.add(key, value))?;
        replacement.seal(meta)?;
        Ok(replacement)
    }
}

impl Shared {
    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().expect("no code panics while it holds the checkpoint lock")
    }

    fn open(&self) -> MutexGuard<'_, Option<Arc<Database>>> {
        self.open.lock().expect("no code panics while it holds the checkpoint lock")
    }

    /// Returns the current checkpoint's database, reopening it if it was closed while idle.
    fn database(&self) -> Result<Arc<Database>, CheckpointError> {
        let mut open = self.open();
        if let Some(database) = &*open {
            return Ok(database.clone());
        }
        let (number, meta, runs) = {
            let current = self.current();
            (current.number, current.meta.clone(), current.runs.clone())
        };
        let path = self.directory.join(name_of(number));
        let database = Database::open(&path)?;
        if runs.is_empty() && database.meta()? != meta {
            return Err(CheckpointError::damaged(
                &path,
                "the checkpoint's metadata changed while the database was closed",
            ));
        }
        Ok(open.insert(Arc::new(database)).clone())
    }

    /// Removes and returns the uncommitted changes of the checkpoint that `ticket` identifies. Fails with
    /// `Superseded` if that checkpoint is no longer the one being written.
    fn take(&self, ticket: Ticket) -> Result<Staged, CheckpointError> {
        let mut current = self.current();
        if current.ticket != ticket.0 {
            return Err(CheckpointError::Superseded);
        }
        Ok(std::mem::take(&mut current.staged))
    }

    fn put_back(&self, ticket: Ticket, staged: Staged) -> Result<(), CheckpointError> {
        let mut current = self.current();
        if current.ticket != ticket.0 {
            return Err(CheckpointError::Superseded);
        }
        current.staged = staged;
        Ok(())
    }

    /// Commits a checkpoint by recording `meta` and the run file numbers `runs` in the MANIFEST file, which
    /// is replaced atomically and durably.
    fn commit_runs(&self, runs: Range<u32>, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let checkpoint = self.current().number;
        Manifest { checkpoint, runs: runs.clone(), meta: meta.clone() }.write(&self.directory)?;
        let mut current = self.current();
        current.meta = Some(meta.clone());
        current.runs = runs;
        Ok(())
    }

    /// Runs optional `work` that needs up to `bytes` of disk space, or returns `None` if disk space is low.
    /// The work starts only if twice `bytes` is free, so that space remains for the log.
    fn if_space_available<T>(
        &self,
        bytes: u64,
        work: impl FnOnce() -> Result<T, CheckpointError>,
    ) -> Result<Option<T>, CheckpointError> {
        let free = DiskFiles.free_bytes(&self.directory);
        let waits = |reason: &dyn std::fmt::Display| {
            tracing::warn!(
                needed_mb = bytes >> 20,
                free_mb = free >> 20,
                "checkpoint compaction was postponed: {reason}. No data is at risk, but checkpoints use more disk space \
                 and startup takes longer. Free some disk space"
            );
        };
        if free / 2 < bytes {
            waits(&"not enough free disk space");
            return Ok(None);
        }
        match work() {
            Err(error) if error.is_out_of_space() => {
                waits(&error);
                Ok(None)
            }
            done => done.map(Some),
        }
    }

    fn spill(&self, staged: &mut Staged) -> Result<(), CheckpointError> {
        sort(&mut staged.changes);
        runs::write(&self.directory, staged.next_run, &staged.changes)?;
        staged.next_run += 1;
        staged.changes = Vec::new();
        staged.bytes = 0;
        Ok(())
    }
}

impl CheckpointStore for SledCheckpoints {
    fn meta(&self) -> Result<Option<CheckpointMeta>, CheckpointError> {
        Ok(self.current().meta.clone())
    }

    fn begin(&self) -> Result<Ticket, CheckpointError> {
        let mut current = self.current();
        current.ticket += 1;
        current.staged = Staged { next_run: current.runs.end, ..Staged::default() };
        Ok(Ticket(current.ticket))
    }

    fn stage(&self, ticket: Ticket, writes: Vec<RecordWrite>) -> Result<(), CheckpointError> {
        let mut staged = self.0.take(ticket)?;
        staged.bytes += writes.iter().map(cost).sum::<usize>();
        staged.changes.extend(writes);
        if staged.bytes >= self.0.buffer_bytes {
            self.0.spill(&mut staged)?;
        }
        self.0.put_back(ticket, staged)
    }

    fn commit(&self, ticket: Ticket, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let staged = self.0.take(ticket)?;
        self.write(staged, meta)
    }

    fn visit(&self, visitor: RecordVisitor<'_>) -> Result<(), CheckpointError> {
        let database = self.0.database()?;
        let runs = self.0.current().runs.clone();
        // Reading blocks from sled takes about as long as visiting their records, so do the two on separate
        // threads.
        std::thread::scope(|scope| {
            let (sender, blocks) = mpsc::sync_channel(BLOCKS_AHEAD);
            let reading = &database;
            scope.spawn(move || {
                let mut block = reading.first_block().transpose();
                while let Some(found) = block {
                    block = match &found {
                        Ok((key, _)) => reading.block_above(key).transpose(),
                        Err(_) => None,
                    };
                    if sender.send(found).is_err() {
                        break;
                    }
                }
            });
            let mut overlay = Overlay::open(&self.0.directory, &runs)?;
            let mut bytes = 0;
            for block in blocks {
                let block = block?;
                bytes += block.1.len() as u64;
                for record in database.open_block(&block)? {
                    let (key, value) = record.map_err(|error| database.block_error(error))?;
                    if overlay.visit(key, value, visitor)? == ControlFlow::Break(()) {
                        return Ok(());
                    }
                }
            }
            self.0.current().blocks_bytes = bytes;
            overlay.visit_rest(visitor)
        })
    }

    fn release_resources(&self) {
        // Drop the database outside the lock: closing sled writes to disk and waits for its threads.
        let database = self.0.open().take();
        drop(database);
        collect_garbage();
    }

    fn begin_replacement(&self) -> Result<Box<dyn Replacement>, CheckpointError> {
        let directory = &self.0.directory;
        let newest = checkpoints_in(directory)?.into_keys().max().unwrap_or(0);
        let number = newest + 1;
        let path = directory.join(name_of(number));
        let database = Database::open(&path).inspect_err(|_| remove_unfinished(&path))?;
        Ok(Box::new(SledReplacement {
            shared: self.0.clone(),
            number,
            path,
            database: Some(database),
            builder: BlockBuilder::default(),
            bytes: 0,
            sealed: None,
        }))
    }
}

struct SledReplacement {
    shared: Arc<Shared>,
    number: u64,
    path: PathBuf,
    /// `None` once the replacement has become the current checkpoint.
    database: Option<Database>,
    builder: BlockBuilder,
    bytes: u64,
    /// The metadata, set once the replacement is complete and durable.
    sealed: Option<CheckpointMeta>,
}

impl Replacement for SledReplacement {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), CheckpointError> {
        let (Some(block), Some(database)) = (self.builder.push(key, value), &self.database) else {
            return Ok(());
        };
        self.bytes += block.value.as_ref().map_or(0, Vec::len) as u64;
        database.write(block)
    }

    fn seal(&mut self, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let last = self.builder.finish();
        self.bytes += last.as_ref().and_then(|block| block.value.as_ref()).map_or(0, Vec::len) as u64;
        let Some(database) = &self.database else { return Err(CheckpointError::Superseded) };
        database.commit(last.into_iter().collect(), meta)?;
        sync_directory(&self.shared.directory)?;
        self.sealed = Some(meta.clone());
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<(), CheckpointError> {
        let (Some(database), Some(meta)) = (self.database.take(), self.sealed.take()) else {
            return Err(CheckpointError::Superseded);
        };
        let directory = &self.shared.directory;
        write_current(directory, self.number)?;
        let (old, number) = {
            let mut open = self.shared.open();
            let mut current = self.shared.current();
            current.ticket += 1;
            current.staged = Staged::default();
            let number = std::mem::replace(&mut current.number, self.number);
            current.meta = Some(meta);
            (current.runs, current.blocks_bytes) = (0..0, self.bytes);
            (open.replace(Arc::new(database)), number)
        };
        // Close the old database before its files are removed. sled stops its threads when its last handle is
        // dropped.
        drop(old);
        // Remove the manifest and the runs, which belong to the old checkpoint.
        Manifest::remove(directory)?;
        runs::remove_all_but(directory, &(0..0))?;
        // Remove only the old checkpoint's directory. Any other directory may belong to a replacement in
        // progress.
        let old = directory.join(name_of(number));
        DiskFiles.remove_directory(&old).map_err(CheckpointError::io("remove", &old))
    }
}

impl Drop for SledReplacement {
    fn drop(&mut self) {
        if self.database.take().is_some() {
            remove_unfinished(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io;

    use openraft::vote::RaftLeaderId;
    use quorate_core::id::Zxid;
    use quorate_core::state::Digest;

    use super::*;
    use crate::checkpoint::manifest;
    use crate::types::{LeaderId, LogId, StoredMembership};

    fn meta(index: u64) -> CheckpointMeta {
        let applied = LogId { leader_id: LeaderId::new(1, 1).to_committed(), index };
        CheckpointMeta {
            applied,
            membership: StoredMembership::default(),
            zxid: Zxid(index),
            digest: Digest(index.into()),
            cluster_version: quorate_core::cluster::version::ClusterVersion::FIRST,
        }
    }

    fn change(key: u8, value: Option<u8>) -> RecordWrite {
        RecordWrite { key: vec![1, key].into(), value: value.map(|value| vec![value; 100].into()) }
    }

    fn contents(store: &SledCheckpoints) -> BTreeMap<u8, u8> {
        let mut all = BTreeMap::new();
        let visited = store.visit(&mut |key, value| {
            assert!(all.insert(key[1], value[0]).is_none(), "each record is visited once");
            ControlFlow::Continue(())
        });
        visited.expect("the data is valid");
        all
    }

    /// Returns test changes for every `step`th key from `first` on. Each change sets its key's value to the
    /// number `round`. If `round` is odd, the changes to even keys are deletions instead.
    fn changes(round: u8, first: u8, step: usize) -> Vec<RecordWrite> {
        let keys = (first..=250).step_by(step);
        keys.map(|key| change(key, (round.is_multiple_of(2) || !key.is_multiple_of(2)).then_some(round)))
            .collect()
    }

    fn note(model: &mut BTreeMap<u8, u8>, changes: &[RecordWrite]) {
        for change in changes {
            match &change.value {
                Some(value) => model.insert(change.key[1], value[0]),
                None => model.remove(&change.key[1]),
            };
        }
    }

    fn checkpoint(store: &SledCheckpoints, writes: Vec<RecordWrite>, index: u64) {
        let ticket = store.begin().expect("the checkpoint begins");
        store.stage(ticket, writes).expect("staged");
        store.commit(ticket, &meta(index)).expect("the write succeeds");
    }

    #[test]
    fn runs_are_readable_before_and_after_merging_and_compaction() {
        let directory = tempfile::tempdir().expect("a directory");
        let open = || SledCheckpoints::open_sized(directory.path(), 1000, 1000).expect("opens");
        let mut model = BTreeMap::new();
        let (mut runs_max, mut times_merged, mut times_applied) = (0, 0, 0);
        let mut store = open();
        for round in 1..=120_u8 {
            let before = store.current().runs.clone();
            let changes = changes(round, round % 7, 3 + usize::from(round) % 60);
            note(&mut model, &changes);
            checkpoint(&store, changes, round.into());
            let runs = store.current().runs.clone();
            runs_max = runs_max.max(runs.len());
            times_merged += usize::from(runs.len() == 1 && before.len() > 1);
            times_applied += usize::from(runs.is_empty() && !before.is_empty());
            if round.is_multiple_of(8) {
                drop(store);
                store = open();
            }
            if round.is_multiple_of(15) {
                store.release_resources();
            }
            assert_eq!(store.meta().expect("readable"), Some(meta(round.into())));
            assert_eq!(contents(&store), model, "round {round}");
        }
        assert!(
            runs_max > RUNS_MAX / 2 && times_merged > 1 && times_applied > 1,
            "too little coverage: at most {runs_max} runs, {times_merged} merges, {times_applied} compactions"
        );
    }

    #[test]
    fn runs_of_a_small_busy_tree_are_merged_but_not_compacted() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = SledCheckpoints::open_sized(directory.path(), 30_000, 1000).expect("opens");
        let mut model = BTreeMap::new();
        for round in 1..=40_u8 {
            let changes = changes(round, 0, 1);
            note(&mut model, &changes);
            checkpoint(&store, changes, round.into());
            assert_eq!(contents(&store), model, "round {round}");
            assert!((1..=RUNS_MAX).contains(&store.current().runs.len()), "round {round}");
        }
        assert_eq!(store.current().number, 1);
    }

    #[test]
    fn a_compaction_interrupted_by_a_crash_is_repeated() {
        let directory = tempfile::tempdir().expect("a directory");
        let open = || SledCheckpoints::open_sized(directory.path(), 1000, 1000).expect("opens");
        let mut model = BTreeMap::new();
        {
            let store = open();
            let writes: Vec<RecordWrite> = (0..250).map(|key| change(key, Some(1))).collect();
            note(&mut model, &writes);
            checkpoint(&store, writes, 1);
            assert_eq!(contents(&store), model);
            let few = changes(3, 0, 10);
            note(&mut model, &few);
            checkpoint(&store, few, 2);
            assert!(!store.current().runs.is_empty(), "the runs are not compacted yet");
            // Compact the runs, then simulate a crash before the new blocks become current.
            std::mem::forget(store.applied(&meta(2)).expect("applied"));
            store.release_resources();
        }
        for _ in 0..2 {
            let store = open();
            assert_eq!((store.meta().expect("readable"), contents(&store)), (Some(meta(2)), model.clone()));
            store.release_resources();
            assert_eq!(contents(&store), model);
        }
        let store = open();
        assert_eq!(contents(&store), model);
        let all = |round| (0..250).map(|key| change(key, Some(round))).collect::<Vec<_>>();
        for round in 9..13 {
            note(&mut model, &all(round));
            checkpoint(&store, all(round), round.into());
            assert_eq!(contents(&store), model);
        }
        assert!(store.current().runs.len() <= 2, "runs of twice the blocks' size are compacted");
    }

    /// Checks that compaction writes a new database and leaves the old one unchanged. If it overwrote records
    /// in place, a power loss could destroy their only copy.
    #[test]
    fn compaction_does_not_overwrite_the_old_blocks() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = SledCheckpoints::open_sized(directory.path(), 1000, 50_000).expect("opens");
        let all = |value| (0..250).map(|key| change(key, Some(value))).collect::<Vec<_>>();
        checkpoint(&store, all(1)[..2].to_vec(), 1);
        store.release_resources();
        let (before, kept) = (directory.path().join(name_of(1)), directory.path().join("kept"));
        std::fs::create_dir(&kept).expect("the directory is created");
        std::fs::hard_link(before.join("db"), kept.join("db")).expect("linked");
        std::fs::copy(before.join("conf"), kept.join("conf")).expect("copied");
        checkpoint(&store, all(2), 2);
        assert!(store.current().runs.is_empty(), "the runs were compacted");
        assert_eq!((contents(&store).len(), before.exists()), (250, false));
        let below = Database::open(&kept).expect("the old database is intact");
        assert_eq!(below.meta().expect("readable"), Some(meta(1)));
        let block = below.first_block().expect("readable").expect("a block");
        assert_eq!(below.open_block(&block).expect("the data is valid").count(), 2);
        assert_eq!(below.block_above(&block.0).expect("readable"), None);
    }

    #[test]
    fn optional_work_is_skipped_when_the_disk_is_full() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = SledCheckpoints::open(directory.path()).expect("opens");
        let rejected = |kind: io::ErrorKind| {
            let error = CheckpointError::io("write", directory.path())(kind.into());
            store.0.if_space_available(1, || Err::<(), _>(error))
        };
        assert!(matches!(rejected(io::ErrorKind::StorageFull), Ok(None)));
        assert!(rejected(io::ErrorKind::Other).is_err(), "other I/O errors are returned");
        let asked =
            store.0.if_space_available(u64::MAX, || -> Result<(), _> { panic!("the work must not start") });
        assert!(matches!(asked, Ok(None)));
        assert!(matches!(store.0.if_space_available(1, || Ok(7)), Ok(Some(7))));
    }

    #[test]
    fn the_manifest_of_a_replaced_checkpoint_is_ignored() {
        let directory = tempfile::tempdir().expect("a directory");
        let open = || SledCheckpoints::open_sized(directory.path(), 1000, 1000).expect("opens");
        let store = open();
        checkpoint(&store, (0..250).map(|key| change(key, Some(1))).collect(), 1);
        assert_eq!(contents(&store).len(), 250);
        checkpoint(&store, changes(2, 0, 10), 2);
        let left_behind = std::fs::read(directory.path().join(manifest::NAME)).expect("a manifest exists");
        let run = std::fs::read(directory.path().join(runs::file_name(0))).expect("a run");
        let mut replacement = store.begin_replacement().expect("the checkpoint begins");
        replacement.add(&[1, 7], &[7; 100]).expect("added");
        replacement.seal(&meta(9)).expect("the write succeeds");
        replacement.finish().expect("the checkpoint is installed");
        drop(store);
        // Simulate a crash after the new checkpoint became current, but before the old manifest and run were
        // removed.
        std::fs::write(directory.path().join(manifest::NAME), left_behind).expect("written");
        std::fs::write(directory.path().join(runs::file_name(0)), run).expect("written");
        let store = open();
        assert_eq!(store.meta().expect("readable"), Some(meta(9)));
        assert_eq!(contents(&store), BTreeMap::from([(7, 7)]));
        assert!(!directory.path().join(manifest::NAME).exists());
    }
}
