//! A sled database that stores the state's records, packed into sled values called *blocks*. This is the only
//! module that calls sled.
//!
//! ```text
//! key 0x00 'm'     the checkpoint's metadata
//! other keys       blocks (see blocks.rs); the core's record keys start at 0x01
//! ```
//!
//! # Workarounds for sled 0.34
//!
//! **Flush is not durable.** On Linux, sled's flush only calls `sync_file_range`, so every commit also calls
//! fdatasync on sled's file. sled does not sync its blob files (separate files for large values) either. Our
//! values are small and our segments large, so sled should never create a blob file. If one does exist, it is
//! synced too.
//!
//! **Segments are reused too early.** sled overwrites an old segment of its file once the live data has been
//! copied elsewhere and flushed. The flush is not durable, so a power loss could destroy both copies. This
//! module therefore changes durable data one batch at a time, and syncs after each batch. That is safe
//! because sled does not rely on a batch until the batch is completely written. The file is also synced
//! before opening, because sled trusts unsynced data that a killed process left in the page cache.
//!
//! **The thread pool can deadlock.** sled has a pool of seven threads. Each thread writes a buffer and then
//! locks sled's list of segments. The holder of that lock may be waiting for a file truncation, which needs a
//! thread from the same pool. With seven buffers in flight no thread is free, and sled deadlocks. Two
//! measures limit the number of buffers:
//! - sled's background flusher is disabled, because its garbage collection can fill any number of buffers.
//! - Writers flush after every [`UNDRAINED_MAX`] bytes, because ordinary writes also trigger some garbage
//!   collection.
//!
//! **The cache exceeds its capacity.** Each of its 256 shards evicts only after 64 accesses, and a page can
//! take most of a megabyte. With large values, sled therefore keeps hundreds of megabytes, which only closing
//! frees. The database is reopened whenever the bytes read and written reach [`cache_budget`].
//!
//! Smaller workarounds are explained where they are implemented: [`remove_half_written`],
//! [`open_on_new_thread`], [`guarded`], [`collect_garbage`], [`sled_error`], [`Database::block_above`] and
//! `Database::drop`.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::record::file::PieceError;
use quorate_runtime::memory;
use quorate_runtime::open_files::is_shortage;

use super::blocks::{self, BlockWrite};
use super::error::CheckpointError;
use super::meta::{CheckpointMeta, MetaError};
use super::panics;
use crate::files::descriptors::with_descriptors;
use crate::files::{self, DiskFiles, Files};

/// Size of sled's page cache in bytes. Pages are only needed while a checkpoint is written or loaded.
const CACHE: u64 = 16 << 20;
/// The typical number of values in one of sled's pages. A lookup loads the whole page.
const PAGE_VALUES: usize = 8;
/// The size in bytes of a segment of sled's log. sled keeps up to three segments in memory.
///
/// sled requires each of its pages to fit in a quarter of a segment. A page holds up to 17 values just before
/// it splits. Our largest values take about 52 KiB, so the largest page stays below 1 MiB.
const SEGMENT: usize = 4 << 20;

/// The number of bytes that may be written to sled before it is flushed. The limit is needed because sled's
/// thread pool can deadlock if too many of its write buffers are in flight.
///
/// This much data fills one or two buffers, including sled's own page rewrites and garbage collection. A
/// single sled batch can also fill two buffers, so every batch is followed by a flush.
const UNDRAINED_MAX: usize = 2 << 20;

/// The number of attempts to acquire sled's file lock. The threads of a recently closed sled instance may
/// still hold the lock briefly.
const LOCK_TRIES: u32 = 200;
const LOCK_WAIT: Duration = Duration::from_millis(25);

/// The suffix of a file that sled has not finished writing.
const HALF_WRITTEN: &str = ".generating";

/// The prefix of an OS error that sled has converted to a string.
const OS_ERROR_PREFIX: &str = "Os { code:";

const META: &[u8] = &[0, b'm'];
/// A sled key that separates metadata from blocks: every greater key belongs to a block.
const BELOW_BLOCKS: &[u8] = &[0, 0xff, 0xff];

/// An open sled database.
pub struct Database {
    path: PathBuf,
    /// `None` during drop, and after reopening has failed.
    open: Mutex<Option<Open>>,
    /// Bytes written since the last flush.
    undrained: AtomicUsize,
    /// Whether sled has panicked.
    is_broken: AtomicBool,
}

struct Open {
    tree: sled::Db,
    /// How many more bytes may enter sled's cache before the database is reopened.
    cache_left: usize,
}

impl Drop for Database {
    /// Closes sled, or leaks the database if closing could panic.
    ///
    /// sled syncs its file on drop, and panics if the sync fails. That panic would hide the member's own
    /// report of the disk failure. This method therefore flushes and syncs first, and leaks the database if
    /// the sync fails or sled has already panicked.
    ///
    /// If the flush fails, the database is closed normally, because sled then skips its sync and cannot
    /// panic. Closing is preferable, because a leaked file keeps occupying disk space even after it is
    /// removed.
    fn drop(&mut self) {
        let is_broken = self.is_broken.load(Ordering::Relaxed);
        if is_broken || (self.drain().is_ok() && self.sync_files().is_err()) {
            std::mem::forget(self.open.lock().take());
        } else if let Err(error) = panics::catch(|| *self.open.lock() = None) {
            // The disk has failed since the sync above, so nothing is lost.
            tracing::warn!(path = %self.path.display(), %error, "failed to close a checkpoint database");
        }
    }
}

/// A block's key and contents.
pub type Block = (sled::IVec, sled::IVec);

impl Database {
    /// Opens the database at `path`, creating it if necessary.
    pub fn open(path: &Path) -> Result<Database, CheckpointError> {
        Ok(Database {
            path: path.to_path_buf(),
            open: Mutex::new(Some(Database::open_sled(path)?)),
            undrained: AtomicUsize::new(0),
            is_broken: AtomicBool::new(false),
        })
    }

    fn open_sled(path: &Path) -> Result<Open, CheckpointError> {
        remove_half_written(path)?;
        let is_new = !Database::exists(path);
        if !is_new {
            sync_closed(path)?;
        }
        let config =
            sled::Config::new().path(path).cache_capacity(CACHE).segment_size(SEGMENT).flush_every_ms(None);
        for _ in 0..LOCK_TRIES {
            match open_on_new_thread(path, &config)? {
                Ok(tree) => {
                    if is_new {
                        // sled does not sync its config file, and cannot open the database if that file is
                        // lost.
                        sync_file(&path.join("conf"))?;
                    }
                    return Ok(Open { tree, cache_left: cache_budget() });
                }
                Err(error) if !is_locked(&error) => return Err(sled_error(path, error)),
                Err(_) => std::thread::sleep(LOCK_WAIT),
            }
        }
        let source = io::Error::new(io::ErrorKind::WouldBlock, "the database is locked by another process");
        Err(CheckpointError::io("open", path)(source))
    }

    /// Returns whether `path` contains sled's files. Without them, opening would create an empty database.
    pub fn exists(path: &Path) -> bool {
        let length = |name| std::fs::metadata(path.join(name)).map_or(0, |metadata| metadata.len());
        length("db") > 0 && length("conf") > 0
    }

    /// Returns the file that holds the data of the database at `path`.
    pub fn data_file(path: &Path) -> PathBuf {
        path.join("db")
    }

    /// Returns the checkpoint's metadata, or `None` if nothing has been committed.
    pub fn meta(&self) -> Result<Option<CheckpointMeta>, CheckpointError> {
        self.run(|tree| tree.get(META))?.map(|bytes| self.decode_meta(&bytes)).transpose()
    }

    /// Writes blocks and metadata atomically and durably.
    pub fn commit(&self, writes: Vec<BlockWrite>, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let mut batch = batch_of(writes);
        batch.insert(META, meta.encode());
        self.run(|tree| tree.apply_batch(batch))?;
        self.sync()
    }

    /// Writes or deletes one block (a group of consecutive records) without syncing. Used to fill a new
    /// database that is not the current checkpoint yet.
    pub fn write(&self, write: BlockWrite) -> Result<(), CheckpointError> {
        let bytes = write.value.as_ref().map_or(0, Vec::len);
        self.run(|tree| match write.value {
            Some(value) => tree.insert(write.key, value).map(drop),
            None => tree.remove(write.key).map(drop),
        })?;
        if self.undrained.fetch_add(bytes, Ordering::Relaxed) + bytes >= UNDRAINED_MAX {
            self.drain()?;
        }
        self.count_cached(bytes)
    }

    /// Returns the block that would contain `key`: the last block whose key is at most `key`.
    pub fn block_for(&self, key: &[u8]) -> Result<Option<Block>, CheckpointError> {
        // Appending a zero byte gives the smallest key that is greater than `key`.
        let mut above = key.to_vec();
        above.push(0);
        let found = self.run(|tree| tree.get_lt(&above))?;
        self.count_cached(found.as_ref().map_or(0, |(_, value)| value.len()) * PAGE_VALUES)?;
        Ok(found.filter(|(key, _)| &key[..] > BELOW_BLOCKS))
    }

    /// Returns the first block whose key is greater than `key`.
    pub fn block_above(&self, key: &[u8]) -> Result<Option<Block>, CheckpointError> {
        // Use one lookup per block instead of an iterator. sled's cache evicts pages only after a number of
        // lookups and does not count iteration, so an iterator would keep every page in memory.
        let found = self.run(|tree| tree.get_gt(key))?;
        self.count_cached(found.as_ref().map_or(0, |(_, value)| value.len()))?;
        Ok(found)
    }

    /// Returns the first block.
    pub fn first_block(&self) -> Result<Option<Block>, CheckpointError> {
        self.block_above(BELOW_BLOCKS)
    }

    /// Converts a block decoding error into a corruption error for this database.
    pub fn block_error(&self, error: PieceError) -> CheckpointError {
        match error {
            PieceError::Damaged(what) => self.damaged(what),
            PieceError::Version(version) => self.damaged(format!("a block has unknown format {version}")),
        }
    }

    /// Verifies a block and returns its records in key order.
    pub fn open_block<'a>(
        &self,
        block: &'a Block,
    ) -> Result<impl Iterator<Item = blocks::RecordResult<'a>>, CheckpointError> {
        blocks::open(&block.0, &block.1).map_err(|error| self.block_error(error))
    }

    /// Returns a corruption error that names this database's directory.
    pub fn damaged(&self, what: impl Into<String>) -> CheckpointError {
        CheckpointError::damaged(&self.path, what)
    }

    /// Flushes sled's buffers to the operating system.
    fn drain(&self) -> Result<(), CheckpointError> {
        self.undrained.store(0, Ordering::Relaxed);
        self.run(|tree| tree.flush().map(drop))
    }

    /// Makes all previous writes durable, including flushing the disk's write cache.
    pub fn sync(&self) -> Result<(), CheckpointError> {
        self.drain()?;
        self.sync_files()
    }

    fn sync_files(&self) -> Result<(), CheckpointError> {
        let synced = self.sync_blobs().and_then(|()| sync_file(&self.path.join("db")));
        synced.and_then(|()| sync_directory(&self.path)).inspect_err(|_| evict_page_cache(&self.path))
    }

    fn sync_blobs(&self) -> Result<(), CheckpointError> {
        let directory = self.path.join("blobs");
        let names = match with_descriptors(|| std::fs::read_dir(&directory)) {
            Ok(names) => names,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(CheckpointError::io("list", &directory)(error)),
        };
        let mut any = false;
        for entry in names {
            let path = entry.map_err(CheckpointError::io("list", &directory))?.path();
            match with_descriptors(|| File::open(&path)).and_then(|blob| blob.sync_all()) {
                Ok(()) => any = true,
                // A blob file may disappear at any time, because sled removes them in the background.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(CheckpointError::io("sync", &path)(error)),
            }
        }
        if any { sync_directory(&directory) } else { Ok(()) }
    }

    fn decode_meta(&self, bytes: &[u8]) -> Result<CheckpointMeta, CheckpointError> {
        CheckpointMeta::decode(bytes).map_err(|error| match error {
            MetaError::Damaged(reason) => self.damaged(format!("invalid metadata: {reason}")),
            MetaError::Newer(reason) => CheckpointError::Newer { path: self.path.clone(), reason },
        })
    }

    /// Records that `bytes` have entered sled's cache, and empties the cache if its budget is used up.
    fn count_cached(&self, bytes: usize) -> Result<(), CheckpointError> {
        if let Some(open) = &mut *self.open.lock()
            && open.cache_left > bytes
        {
            open.cache_left -= bytes;
            return Ok(());
        }
        self.reopen()
    }

    /// Closes and reopens sled, which empties its cache.
    pub fn reopen(&self) -> Result<(), CheckpointError> {
        // Sync first, so that a failing disk is an error here and not a panic in sled's drop.
        self.sync()?;
        let mut open = self.open.lock();
        guarded(&self.path, || *open = None)?;
        collect_garbage();
        *open = Some(Database::open_sled(&self.path)?);
        Ok(())
    }

    fn run<T>(&self, work: impl FnOnce(&sled::Db) -> sled::Result<T>) -> Result<T, CheckpointError> {
        let open = self.open.lock();
        let Some(Open { tree, .. }) = &*open else {
            return Err(CheckpointError::io("access", &self.path)(io::Error::other(
                "reopening it has failed",
            )));
        };
        let done = guarded(&self.path, || work(tree));
        let done = done.inspect_err(|_| self.is_broken.store(true, Ordering::Relaxed))?;
        done.map_err(|error| sled_error(&self.path, error)).inspect_err(|error| {
            if matches!(error, CheckpointError::Io { .. }) {
                evict_page_cache(&self.path);
            }
        })
    }
}

/// Returns how many bytes a newly opened database may cache. This is a small part of the free memory, because
/// a compaction has two databases open, and sled's write buffers grow with the same traffic.
fn cache_budget() -> usize {
    let budget = memory::available().and_then(|memory| usize::try_from(memory.free / 32).ok());
    budget.unwrap_or(usize::MAX).max(SEGMENT)
}

/// Frees the memory that a closed sled instance has left to crossbeam-epoch.
///
/// crossbeam-epoch frees deferred garbage only when a thread pins an epoch. Without this call, no thread
/// would do so until sled is opened again.
pub fn collect_garbage() {
    // Repeat the flush, because each one frees only part of the garbage, and none from the current epoch.
    const ROUNDS: usize = 64;
    for _ in 0..ROUNDS {
        crossbeam_epoch::pin().flush();
    }
}

fn batch_of(writes: Vec<BlockWrite>) -> sled::Batch {
    let mut batch = sled::Batch::default();
    for write in writes {
        match write.value {
            Some(value) => batch.insert(write.key, value),
            None => batch.remove(write.key),
        }
    }
    batch
}

/// Removes incomplete sled snapshot files.
///
/// On every open, sled writes a small snapshot file under a temporary name. If a crash or a full disk leaves
/// such a file incomplete, sled treats it as the newest snapshot and fails to open. Removing the file loses
/// nothing, because sled then replays its log from the previous snapshot.
fn remove_half_written(path: &Path) -> Result<(), CheckpointError> {
    let names = files::ignore_missing(DiskFiles.list(path)).map_err(CheckpointError::io("list", path))?;
    for name in names.iter().filter(|name| name.starts_with("snap.") && name.ends_with(HALF_WRITTEN)) {
        let file = path.join(name);
        DiskFiles.remove(&file).map_err(CheckpointError::io("remove", &file))?;
    }
    Ok(())
}

/// Opens sled on a new thread, which saves memory.
///
/// The first time sled is opened, it allocates 19 MB of zeroed histograms that it never uses. On a new
/// thread, the allocator takes fresh pages from the OS. These are already zero, so they are never touched and
/// never become resident.
fn open_on_new_thread(path: &Path, config: &sled::Config) -> Result<sled::Result<sled::Db>, CheckpointError> {
    let open = || guarded(path, || config.open());
    with_descriptors(|| match quorate_runtime::threads::on_new_thread("open-checkpoint", open) {
        Ok(Err(sled::Error::Io(error))) if is_shortage(&error) => Err(error),
        opened => Ok(opened),
    })
    .map_err(CheckpointError::io("open", path))?
}

/// Runs a sled operation and converts a panic into an error, because sled panics on some kinds of corruption.
fn guarded<T>(path: &Path, work: impl FnOnce() -> T) -> Result<T, CheckpointError> {
    panics::catch(work).map_err(|text| CheckpointError::damaged(path, format!("sled panicked: {text}")))
}

/// Returns whether sled failed to open because its file is locked. sled has no error kind for this case, so
/// this function matches the error message.
fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(source) if source.to_string().contains("could not acquire lock"))
}

fn sled_error(path: &Path, error: sled::Error) -> CheckpointError {
    match error {
        // sled reports corruption as an I/O error too, so treat only errors with an OS error code as real I/O
        // errors. When sled repeats an earlier OS error, the code appears only in the message text.
        sled::Error::Io(source)
            if source.raw_os_error().is_some() || source.to_string().starts_with(OS_ERROR_PREFIX) =>
        {
            CheckpointError::io("access", path)(source)
        }
        other => CheckpointError::damaged(path, other.to_string()),
    }
}

/// Makes the data of the closed database at `path` durable.
pub fn sync_closed(path: &Path) -> Result<(), CheckpointError> {
    sync_file(&Database::data_file(path)).inspect_err(|_| evict_page_cache(path))
}

/// Returns a checksum of the names and bytes of all files of the closed database at `path`, as the disk has them.
pub fn checksum_closed(path: &Path) -> io::Result<u32> {
    let mut hasher = crc32fast::Hasher::new();
    for name in DiskFiles.list(path)? {
        hasher.update(name.as_bytes());
        let path = path.join(name);
        if path.is_dir() {
            hasher.update(&checksum_closed(&path)?.to_le_bytes());
            continue;
        }
        let file = DiskFiles.open_for_reading(&path)?;
        file.evict_cache();
        for chunk in files::chunks(file.as_ref()) {
            hasher.update(&chunk?);
        }
    }
    Ok(hasher.finalize())
}

fn sync_file(path: &Path) -> Result<(), CheckpointError> {
    with_descriptors(|| File::open(path))
        .and_then(|file| file.sync_data())
        .map_err(CheckpointError::io("sync", path))
}

/// Evicts the database's files from the page cache, on a best-effort basis.
///
/// After a failed write-back, the kernel keeps the unwritten pages in its cache and marks them clean.
/// Evicting them ensures that the next startup verifies the checkpoint against the data that is really on
/// disk.
fn evict_page_cache(path: &Path) {
    let names = DiskFiles.list(path).unwrap_or_default();
    names.iter().filter_map(|name| DiskFiles.open(&path.join(name)).ok()).for_each(|file| file.evict_cache());
}

/// Syncs a directory, making its entries durable.
pub fn sync_directory(path: &Path) -> Result<(), CheckpointError> {
    with_descriptors(|| File::open(path))
        .and_then(|directory| directory.sync_all())
        .map_err(CheckpointError::io("sync", path))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::IoSliceMut;

    use rustix::io::ReadWriteFlags;

    use super::*;

    /// Returns whether the start of a file is in the page cache, or `None` if the file system does not
    /// support this check.
    fn is_cached(path: &Path) -> Option<bool> {
        let (file, mut bytes) = (File::open(path).expect("the file exists"), [0; 512]);
        match rustix::io::preadv2(&file, &mut [IoSliceMut::new(&mut bytes)], 0, ReadWriteFlags::NOWAIT) {
            Ok(_) => Some(true),
            Err(rustix::io::Errno::AGAIN) => Some(false),
            Err(_) => None,
        }
    }

    #[test]
    #[ignore = "needs a temporary directory on a disk whose file system supports RWF_NOWAIT"]
    fn a_failed_sync_evicts_the_page_cache() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("checkpoint");
        let database = Database::open(&path).expect("opens");
        database.sync().expect("the write succeeds");
        let file = path.join("db");
        // Dirty pages cannot be evicted, so sync first.
        File::open(&file).and_then(|file| file.sync_all()).expect("the write succeeds");
        std::fs::read(&file).expect("the file is readable");
        assert_eq!(is_cached(&file), Some(true), "a read fills the page cache");
        // Make the sync fail by renaming the file.
        std::fs::rename(&file, path.join("elsewhere")).expect("renamed");
        // Retry, because the kernel does not evict pages that are in use. Writes by other tests can keep
        // these pages in use for a while.
        let is_evicted = (0..1000).any(|_| {
            database.sync().expect_err("the file is missing");
            is_cached(&path.join("elsewhere")) == Some(false)
        });
        assert!(is_evicted);
        std::fs::rename(path.join("elsewhere"), &file).expect("renamed");
    }

    #[test]
    fn reopening_to_empty_the_cache_loses_no_block() {
        let directory = tempfile::tempdir().expect("a directory");
        let database = Database::open(directory.path()).expect("opens");
        let take_budget = || std::mem::take(&mut database.open.lock().as_mut().expect("open").cache_left);
        take_budget();
        for key in 1..4 {
            database.write(BlockWrite { key: vec![key], value: Some(vec![key; 40_000]) }).expect("written");
            assert!(take_budget() >= SEGMENT, "a write reopens the database");
        }
        for key in 1..4 {
            let (_, value) = database.block_above(&[key - 1]).expect("readable").expect("a block");
            assert_eq!(value, vec![key; 40_000]);
            assert!(take_budget() >= SEGMENT, "a read reopens the database");
        }
    }
}
