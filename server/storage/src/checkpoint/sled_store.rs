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
//! When there are many runs, the newest ones are merged, as in a size-tiered log-structured merge tree. The
//! space of overwritten and deleted records is reclaimed by [`super::compaction`].
//!
//! Compactions and snapshots from peers both build a new sled directory next to the current one. Replacing the
//! CURRENT file then activates it.
//!
//! An open sled database keeps about 80 MB of buffers and pages for a large tree, yet is used for only a few
//! seconds per minute. It is therefore closed while idle.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use parking_lot::{Mutex, MutexGuard};
use quorate_core::record::RecordWrite;

use super::apply::{Overlay, cost, plan, sort};
use super::database::{Database, checksum_closed, collect_garbage, sync_closed, sync_directory};
use super::error::CheckpointError;
use super::full_writer::FullWriter;
use super::layout::{
    CURRENT, begin_first, checkpoints_in, make_directory, name_of, publish_runs, read_current, remove_others,
    remove_unfinished, write_current,
};
use super::manifest::{self, Manifest};
use super::runs::{self, RUNS_MAX, RunSeries};
use super::{CheckpointMeta, CheckpointStore, RecordVisitor, Replacement, Ticket};
use crate::files::{DiskFiles, Files};

/// Staged changes are buffered in memory up to this many bytes, then spilled to a run file.
const BUFFER_BYTES: usize = 8 << 20;
/// The maximum number of bytes that a checkpoint writes as one sled batch. A larger checkpoint is written to
/// sorted run files instead, because its batch would fill too many of sled's buffers at once (see
/// [`super::database`]).
const BATCH_BYTES: usize = 2 << 20;
/// A merge of runs may use the free disk space divided by this number.
const MERGE_SPACE_DIVISOR: u64 = 4;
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
    /// The checksum that sled's files had after their records were last verified.
    verified_checksum: Mutex<Option<u32>>,
    buffer_bytes: usize,
    batch_bytes: usize,
}

struct Current {
    number: u64,
    /// The metadata of the last committed checkpoint.
    meta: Option<CheckpointMeta>,
    /// The metadata in sled, which is older if there are runs. sled hides some damage by reverting to an earlier
    /// state, which changes this.
    sled_meta: Option<CheckpointMeta>,
    /// The numbers of the sorted run files, whose changes override the records in sled.
    runs: Range<u32>,
    /// The total size of the database and the runs.
    disk_bytes: u64,
    /// The [`Ticket`] that identifies the checkpoint being written. It is incremented whenever a checkpoint
    /// begins or the whole checkpoint is replaced, which invalidates all earlier tickets.
    ticket: u64,
    staged: Staged,
}

#[derive(Default)]
struct Staged {
    changes: Vec<RecordWrite>,
    bytes: usize,
    /// The changes that have been spilled. Their numbering continues from the runs of earlier checkpoints.
    runs: RunSeries,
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
        SledCheckpoints::open_with(directory, buffer_bytes, batch_bytes, |path| {
            let database = Database::open(path)?;
            Ok((database.meta()?, Some(Arc::new(database))))
        })
    }

    /// Like [`SledCheckpoints::open`], for a store in whose database an [inspection](super::inspection) has found
    /// `sled_meta`. sled stays closed until it is needed.
    pub(super) fn open_inspected(
        directory: &Path,
        sled_meta: Option<CheckpointMeta>,
    ) -> Result<SledCheckpoints, CheckpointError> {
        SledCheckpoints::open_with(directory, BUFFER_BYTES, BATCH_BYTES, |path| {
            // What a killed process has written may be only in the page cache.
            sync_closed(path)?;
            Ok((sled_meta, None))
        })
    }

    /// Returns the metadata in sled.
    pub(super) fn sled_meta(&self) -> Option<CheckpointMeta> {
        self.current().sled_meta.clone()
    }

    fn open_with(
        directory: &Path,
        buffer_bytes: usize,
        batch_bytes: usize,
        open_sled: impl FnOnce(&Path) -> Result<(Option<CheckpointMeta>, Option<Arc<Database>>), CheckpointError>,
    ) -> Result<SledCheckpoints, CheckpointError> {
        make_directory(directory)?;
        let number = match read_current(&DiskFiles, directory)? {
            Some(number) => number,
            None => begin_first(directory)?,
        };
        let path = directory.join(name_of(number));
        if !Database::exists(&path) {
            let what = format!(
                "the {CURRENT} file points to this checkpoint directory, but the database files in it are \
                 missing"
            );
            return Err(CheckpointError::missing(&path, what));
        }
        publish_runs(directory, number)?;
        let manifest = Manifest::read(directory)?.filter(|manifest| manifest.checkpoint == number);
        if manifest.is_none() {
            Manifest::remove(directory)?;
        }
        // Remove leftovers first: they may have filled the disk, and opening sled writes to it.
        let runs = manifest.as_ref().map_or(0..0, |manifest| manifest.runs.clone());
        runs::remove_all_but(directory, &runs)?;
        remove_others(directory, number)?;
        let (sled_meta, database) = open_sled(&path)?;
        let meta = manifest.map(|manifest| manifest.meta).or_else(|| sled_meta.clone());
        let current =
            Current { number, meta, sled_meta, runs, disk_bytes: 0, ticket: 0, staged: Staged::default() };
        let shared = Shared {
            directory: directory.to_path_buf(),
            open: Mutex::new(database),
            current: Mutex::new(current),
            verified_checksum: Mutex::new(None),
            buffer_bytes,
            batch_bytes,
        };
        shared.measure()?;
        Ok(SledCheckpoints(Arc::new(shared)))
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.0.current.lock()
    }

    fn write(&self, mut staged: Staged, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let shared = &self.0;
        let before = self.current().runs.clone();
        if before.is_empty() && staged.runs.is_empty() {
            sort(&mut staged.changes);
            let database = shared.database()?;
            if let Some(writes) = plan(&database, &staged.changes, shared.batch_bytes)? {
                database.commit(writes, meta)?;
                let mut current = self.current();
                (current.meta, current.sled_meta) = (Some(meta.clone()), Some(meta.clone()));
                return Ok(());
            }
        }
        shared.spill(&mut staged)?;
        let added = staged.runs.finish()?;
        sync_directory(&shared.directory)?;
        shared.commit_runs(before.start..added.end, meta)?;
        self.merge_runs(meta)
    }

    /// Merges the newest runs if there are too many. Without enough disk space this is left to a later
    /// checkpoint, which is safe because this one is already durable.
    fn merge_runs(&self, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let (directory, all) = (&self.0.directory, self.current().runs.clone());
        if all.len() <= RUNS_MAX {
            return Ok(());
        }
        let bytes_max = DiskFiles.free_bytes(directory).unwrap_or(0) / MERGE_SPACE_DIVISOR;
        let newest =
            all.end - runs::count_to_merge(&runs::sizes(directory, &all)?, bytes_max) as u32..all.end;
        if newest.is_empty() {
            return Ok(());
        }
        match runs::merge(directory, &newest) {
            Err(error) if error.is_out_of_space() => {
                tracing::warn!(%error, "merging the checkpoint's files was postponed; free up disk space");
                return Ok(());
            }
            merged => merged?,
        }
        let kept = all.start..newest.start + 1;
        self.0.commit_runs(kept.clone(), meta)?;
        runs::remove_all_but(directory, &kept)
    }
}

impl Shared {
    /// Returns the current checkpoint's database, reopening it if it was closed while idle.
    fn database(&self) -> Result<Arc<Database>, CheckpointError> {
        let mut open = self.open.lock();
        if let Some(database) = &*open {
            return Ok(database.clone());
        }
        let (number, meta) = {
            let current = self.current.lock();
            (current.number, current.sled_meta.clone())
        };
        let path = self.directory.join(name_of(number));
        let database = Database::open(&path)?;
        if database.meta()? != meta {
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
        let mut current = self.current.lock();
        if current.ticket != ticket.0 {
            return Err(CheckpointError::Superseded);
        }
        Ok(std::mem::take(&mut current.staged))
    }

    fn put_back(&self, ticket: Ticket, staged: Staged) -> Result<(), CheckpointError> {
        let mut current = self.current.lock();
        if current.ticket != ticket.0 {
            return Err(CheckpointError::Superseded);
        }
        current.staged = staged;
        Ok(())
    }

    /// Commits a checkpoint by recording `meta` and the run file numbers `runs` in the MANIFEST file, which
    /// is replaced atomically and durably.
    fn commit_runs(&self, runs: Range<u32>, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let checkpoint = self.current.lock().number;
        Manifest { checkpoint, runs: runs.clone(), meta: meta.clone() }.write(&self.directory)?;
        let mut current = self.current.lock();
        current.meta = Some(meta.clone());
        current.runs = runs;
        Ok(())
    }

    fn paths(&self) -> Vec<PathBuf> {
        let (directory, current) = (&self.directory, self.current.lock());
        let mut paths =
            vec![directory.join(CURRENT), Database::data_file(&directory.join(name_of(current.number)))];
        paths.extend((!current.runs.is_empty()).then(|| directory.join(manifest::NAME)));
        paths.extend(current.runs.clone().map(|number| runs::path(directory, number)));
        paths
    }

    /// Updates the size that [`CheckpointStore::disk_bytes`] reports.
    fn measure(&self) -> Result<(), CheckpointError> {
        let mut bytes = 0;
        for path in self.paths() {
            bytes += path.metadata().map_err(CheckpointError::io("open", &path))?.len();
        }
        self.current.lock().disk_bytes = bytes;
        Ok(())
    }

    /// Writes the buffered changes to a run. Changes arrive mostly in key order, so they usually extend the
    /// unfinished run.
    fn spill(&self, staged: &mut Staged) -> Result<(), CheckpointError> {
        let mut changes = std::mem::take(&mut staged.changes);
        staged.bytes = 0;
        sort(&mut changes);
        changes
            .iter()
            .try_for_each(|change| staged.runs.push(&self.directory, &change.key, change.value.as_deref()))
    }
}

impl CheckpointStore for SledCheckpoints {
    fn meta(&self) -> Result<Option<CheckpointMeta>, CheckpointError> {
        Ok(self.current().meta.clone())
    }

    fn begin(&self) -> Result<Ticket, CheckpointError> {
        let mut current = self.current();
        current.ticket += 1;
        current.staged = Staged { runs: RunSeries::starting_at(current.runs.end), ..Staged::default() };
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
        self.write(staged, meta)?;
        self.0.measure()
    }

    fn disk_bytes(&self) -> u64 {
        self.current().disk_bytes
    }

    fn paths(&self) -> Vec<PathBuf> {
        self.0.paths()
    }

    fn visit(&self, visitor: RecordVisitor<'_>) -> Result<(), CheckpointError> {
        let database = self.0.database()?;
        let runs = self.0.current.lock().runs.clone();
        // Reading blocks from sled takes about as long as visiting their records, so do the two on separate
        // threads.
        std::thread::scope(|scope| {
            let (sender, read_ahead) = mpsc::sync_channel(BLOCKS_AHEAD);
            let reading = &database;
            let read = move || {
                std::iter::successors(reading.first_block().transpose(), move |block| {
                    let (key, _) = block.as_ref().ok()?;
                    reading.block_above(key).transpose()
                })
            };
            let reader = std::thread::Builder::new()
                .spawn_scoped(scope, move || read().all(|block| sender.send(block).is_ok()));
            let blocks: Box<dyn Iterator<Item = _>> = match reader {
                Ok(_) => Box::new(read_ahead.into_iter()),
                // The host has no free thread.
                Err(_) => Box::new(read()),
            };
            let mut overlay = Overlay::open(&self.0.directory, &runs)?;
            for block in blocks {
                let block = block?;
                for record in database.open_block(&block)? {
                    let (key, value) = record.map_err(|error| database.block_error(error))?;
                    overlay.visit(key, value, visitor)?;
                }
            }
            overlay.visit_rest(visitor)
        })
    }

    fn verify(&self) -> Result<(), CheckpointError> {
        self.release_resources();
        for path in self.paths() {
            DiskFiles.open(&path).map_err(CheckpointError::io("open", &path))?.evict_cache();
        }
        let directory = &self.0.directory;
        let (number, manifest) = (read_current(&DiskFiles, directory)?, Manifest::read(directory)?);
        let current = self.current();
        if number != Some(current.number) || manifest.is_some_and(|stored| stored.runs != current.runs) {
            return Err(CheckpointError::damaged(directory, "its list of files is outdated"));
        }
        let path = directory.join(name_of(current.number));
        let runs = current.runs.clone();
        drop(current);
        let mut ignore = |_: &[u8], _: &[u8]| Ok(());
        // Opening sled rewrites up to a whole segment, so it stays closed while its files are unchanged.
        let verified = *self.0.verified_checksum.lock();
        if verified.is_some() && verified == checksum_closed(&path).ok() {
            return Overlay::open(directory, &runs)?.visit_rest(&mut ignore);
        }
        self.visit(&mut ignore)?;
        self.release_resources();
        *self.0.verified_checksum.lock() = checksum_closed(&path).ok();
        Ok(())
    }

    fn release_resources(&self) {
        // Drop the database outside the lock: closing sled writes to disk and waits for its threads.
        let database = self.0.open.lock().take();
        drop(database);
        collect_garbage();
    }

    fn begin_replacement(&self) -> Result<Box<dyn Replacement>, CheckpointError> {
        let directory = &self.0.directory;
        let newest = checkpoints_in(directory)?.into_keys().max().unwrap_or(0);
        let number = newest.max(self.current().number) + 1;
        let path = directory.join(name_of(number));
        let writer = Some(FullWriter::create(&path).inspect_err(|_| remove_unfinished(&path))?);
        Ok(Box::new(SledReplacement { shared: self.0.clone(), number, writer, sealed: None, is_kept: false }))
    }
}

struct SledReplacement {
    shared: Arc<Shared>,
    number: u64,
    writer: Option<FullWriter>,
    /// Set once the replacement is complete and durable.
    sealed: Option<Manifest>,
    /// Whether the CURRENT file may name this checkpoint.
    is_kept: bool,
}

impl Replacement for SledReplacement {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), CheckpointError> {
        self.writer.as_mut().ok_or(CheckpointError::Superseded)?.add(key, value)
    }

    fn seal(&mut self, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let manifest = self.writer.take().ok_or(CheckpointError::Superseded)?.seal(self.number, meta)?;
        sync_directory(&self.shared.directory)?;
        self.sealed = Some(manifest);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<(), CheckpointError> {
        let Manifest { runs, meta, .. } = self.sealed.take().ok_or(CheckpointError::Superseded)?;
        self.is_kept = true;
        let directory = &self.shared.directory;
        // Close the old checkpoint's files before they are replaced or removed.
        let database = self.shared.open.lock().take();
        let staged = std::mem::take(&mut self.shared.current.lock().staged);
        drop((database, staged));
        write_current(directory, self.number)?;
        publish_runs(directory, self.number)?;
        let old = {
            let mut current = self.shared.current.lock();
            current.ticket += 1;
            (current.sled_meta, current.meta, current.runs) = (Some(meta.clone()), Some(meta), runs.clone());
            std::mem::replace(&mut current.number, self.number)
        };
        if runs.is_empty() {
            Manifest::remove(directory)?;
        }
        runs::remove_all_but(directory, &runs)?;
        // Remove only the old checkpoint's directory. Any other directory may belong to a replacement in
        // progress.
        let old = directory.join(name_of(old));
        DiskFiles.remove_directory(&old).map_err(CheckpointError::io("remove", &old))?;
        self.shared.measure()
    }
}

impl Drop for SledReplacement {
    fn drop(&mut self) {
        self.writer = None;
        if !self.is_kept {
            remove_unfinished(&self.shared.directory.join(name_of(self.number)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft::vote::RaftLeaderId;
    use quorate_core::id::Zxid;
    use quorate_core::state::Digest;

    use super::*;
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
            Ok(())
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
    fn runs_are_readable_before_and_after_merging() {
        let directory = tempfile::tempdir().expect("a directory");
        let open = || SledCheckpoints::open_sized(directory.path(), 1000, 1000).expect("opens");
        let mut model = BTreeMap::new();
        let (mut runs_max, mut times_merged) = (0, 0);
        let mut store = open();
        for round in 1..=120_u8 {
            let before = store.current().runs.clone();
            let changes = changes(round, round % 7, 3 + usize::from(round) % 60);
            note(&mut model, &changes);
            checkpoint(&store, changes, round.into());
            let runs = store.current().runs.clone();
            runs_max = runs_max.max(runs.len());
            times_merged += usize::from(runs.len() < before.len());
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
        assert!(runs_max <= RUNS_MAX && times_merged > 1, "at most {runs_max} runs, {times_merged} merges");
    }

    /// Returns an unsealed replacement that is too large for sled alone, and has two runs.
    fn large_replacement(store: &SledCheckpoints) -> Box<dyn Replacement> {
        let mut replacement = store.begin_replacement().expect("the checkpoint begins");
        (50..200).chain(0..50).for_each(|key| replacement.add(&[1, key], &[9; 30_000]).expect("added"));
        replacement
    }

    #[test]
    fn a_replacement_with_runs_is_atomic_across_crashes() {
        for steps in 0..5 {
            let directory = tempfile::tempdir().expect("a directory");
            let directory = directory.path();
            let store = SledCheckpoints::open_sized(directory, 1000, 1000).expect("opens");
            (1..3).for_each(|round| checkpoint(&store, changes(round, 0, 1), round.into()));
            let mut expected = (Some(meta(2)), contents(&store));
            let mut replacement = large_replacement(&store);
            replacement.seal(&meta(9)).expect("the write succeeds");
            std::mem::forget(replacement);
            store.release_resources();
            if steps > 0 {
                write_current(directory, 2).expect("written");
                expected = (Some(meta(9)), (0..200).map(|key| (key, 9)).collect());
                for name in &[&runs::file_name(0), &runs::file_name(1), manifest::NAME][..steps - 1] {
                    std::fs::rename(directory.join(name_of(2)).join(name), directory.join(name))
                        .expect("moved");
                }
            }
            let store = SledCheckpoints::open(directory).expect("opens");
            assert_eq!((store.meta().expect("readable"), contents(&store)), expected, "after {steps} steps");
            assert_eq!(DiskFiles.list(directory).expect("a directory").len(), store.paths().len());
        }
    }

    #[test]
    fn a_replacement_that_cannot_be_read_back_is_rejected() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = SledCheckpoints::open(directory.path()).expect("opens");
        let mut replacement = large_replacement(&store);
        let run = DiskFiles.open(&runs::path(&directory.path().join(name_of(2)), 0)).expect("a run");
        run.write_at(1000, &[0]).expect("written");
        replacement.seal(&meta(9)).expect_err("the run is corrupt");
        replacement.finish().expect_err("it is not sealed");
        assert!(!directory.path().join(name_of(2)).exists());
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
