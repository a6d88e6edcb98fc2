//! The file system interface: the few operations on which durability depends.
//!
//! The Raft log, the snapshots, the bootstrap file and the boot counter access the disk only through
//! [`Files`]. A real member uses [`DiskFiles`]. The simulator runs the same production code on
//! `quorate_testing::MemoryFiles`, which loses unsynced data and injects faults. sled does not use this
//! interface, so the simulator replaces the whole [`CheckpointStore`](crate::checkpoint::CheckpointStore)
//! instead.

pub(crate) mod descriptors;
mod disk;
mod read_only;
mod window;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use disk::DiskFiles;
pub use read_only::{FileRange, ReadOnlyFiles};
pub(crate) use window::Window;

/// The file system operations needed for durable storage.
///
/// # Implementation requirements
///
/// - Data survives a machine crash once [`File::sync`] has returned `Ok`.
/// - A created, renamed or removed name survives a crash once [`Files::sync_directory`] returned.
/// - [`Files::rename`] replaces its target atomically: a crash leaves the old file or the new one.
/// - An error is returned, never swallowed and never retried: the caller stops the member.
pub trait Files: Send + Sync + 'static {
    /// Creates the directory and its missing parents. Succeeds if it already exists.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted names in a directory. Fails with `NotFound` if the directory does not exist.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    /// Creates a file for reading and writing. Fails with `AlreadyExists` if it exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file, which may be read-only.
    fn open_for_reading(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path)
    }
    /// Renames a file, replacing any existing file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and its contents. Succeeds if it does not exist.
    fn remove_directory(&self, path: &Path) -> io::Result<()>;
    /// Syncs a directory, making its entries durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
    /// Returns the free bytes on the directory's file system. The default is a disk without a limit.
    fn free_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

/// An open file. Every read and write specifies its offset, so threads share no file position.
pub trait File: Send + Sync {
    /// Returns the file's length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Reads at `offset` until `buffer` is full or the file ends. Returns the number of bytes read.
    /// Fails with `InvalidData` if a sector is unreadable.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`, growing the file as needed.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes everything written so far durable.
    fn sync(&self) -> io::Result<()>;
    /// Drops the file from the page cache if possible, so that the next read shows what the disk holds.
    fn evict_cache(&self) {}
    /// Returns whether `path`, from which this file was opened, now names another file.
    fn is_replaced_at(&self, _path: &Path) -> bool {
        false
    }
}

/// Returns whether `error` means that stored data cannot be read now: its file is missing, too short or unreadable.
/// That may pass, as when a volume is mounted late.
pub fn is_unavailable(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), NotFound | UnexpectedEof | InvalidData)
}

/// Treats `NotFound` as success: a missing directory has no entries, and a missing file needs no removal.
pub fn ignore_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

/// Reads exactly `length` bytes at `offset`, or fails with `UnexpectedEof`.
pub fn read_exactly(file: &dyn File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; length];
    let read = file.read_at(offset, &mut buffer)?;
    if read < length {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            format!("the file is too short: {length} bytes expected at offset {offset}, {read} found"),
        ));
    }
    Ok(buffer)
}

/// Reads a file from its start to its end, in chunks of bounded size.
pub fn chunks(file: &dyn File) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    const CHUNK: usize = 256 << 10;
    let mut offset = 0;
    std::iter::from_fn(move || {
        let mut chunk = vec![0; CHUNK];
        let count = match file.read_at(offset, &mut chunk) {
            Ok(0) => return None,
            Ok(count) => count,
            Err(error) => return Some(Err(error)),
        };
        offset += count as u64;
        chunk.truncate(count);
        Some(Ok(chunk))
    })
}

/// Reads a small file written by [`replace_whole`].
///
/// Syncs the directory first, because the writing process may have been killed before its rename was durable.
/// Otherwise the caller could act on a version of the file that a later power loss reverts. The same applies
/// to a `NotFound` result.
pub fn read_whole(files: &dyn Files, path: &Path) -> io::Result<Vec<u8>> {
    files.sync_directory(&parent(path)?)?;
    let read = || {
        let file = files.open_for_reading(path)?;
        let length =
            usize::try_from(file.length()?).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        read_exactly(file.as_ref(), 0, length)
    };
    match read() {
        // A single failed read does not show that a file is damaged.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => read(),
        result => result,
    }
}

/// Creates a directory unless it exists, and makes its name durable. The parent of a bare name is `.`.
pub fn create_durable_directory(files: &dyn Files, directory: &Path) -> io::Result<()> {
    files.create_directory(directory)?;
    let Some(parent) = directory.parent() else { return Ok(()) };
    files.sync_directory(&Path::new(".").join(parent))
}

/// Replaces a small file atomically and durably: writes and syncs a temporary file, renames it over `path`,
/// and syncs the directory.
pub fn replace_whole(files: &dyn Files, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = parent(path)?;
    let temporary = temporary_name(path);
    ignore_missing(files.remove(&temporary))?;
    let file = files.create(&temporary)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    files.rename(&temporary, path)?;
    files.sync_directory(&directory)
}

/// Returns the temporary name that is used while `path` is being written. Temporary files left by a crash are
/// removed later.
pub fn temporary_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMPORARY_ENDING);
    PathBuf::from(name)
}

/// The suffix of temporary files.
pub const TEMPORARY_ENDING: &str = ".tmp";

fn parent(path: &Path) -> io::Result<PathBuf> {
    path.parent()
        .map(Path::to_path_buf)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the path has no parent directory"))
}
