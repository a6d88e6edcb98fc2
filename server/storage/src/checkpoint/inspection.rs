//! Loads and validates a checkpoint in sled without changing its files.
//!
//! sled has no read-only mode. Opening it writes, and it cuts off whatever it cannot read. So the store is opened on a
//! stand-in for its directory, which has copies of sled's files and links to the runs.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::state::State;

use super::layout::{self, CURRENT};
use super::{
    CheckpointBackend, CheckpointError, CheckpointMeta, CheckpointStore, SledCheckpoints, load_state,
    manifest, runs,
};
use crate::files::{self, DiskFiles, Files, ReadOnlyFiles};
use crate::scratch::Scratch;

/// A larger database is not copied to the system's temporary directory, which is often in memory.
const TEMPORARY_BYTES_MAX: u64 = 64 << 20;

/// Cleans up a store's directory, and opens it for writing.
pub type OpenStore = Box<dyn FnOnce() -> Result<Arc<dyn CheckpointStore>, CheckpointError> + Send>;

/// A valid checkpoint whose files have only been read.
pub struct InspectedCheckpoint {
    /// The state and its metadata, or `None` if no checkpoint has been written.
    pub loaded: Option<(State, CheckpointMeta)>,
    /// Whether the store does not exist, although every member creates it at its first start.
    pub is_missing: bool,
    /// Opens the store.
    pub open: OpenStore,
}

/// Inspects the store in `directory` for a member's start, wherever there is room for a copy of sled's files.
pub(super) fn inspect_at_start(
    directory: &Path,
    index_seed: u64,
) -> Result<InspectedCheckpoint, CheckpointError> {
    let sled_bytes = sled_directories(&DiskFiles, directory)?
        .iter()
        .map(|name| size_of_database(&directory.join(name)))
        .sum::<u64>();
    let temporary = (sled_bytes <= TEMPORARY_BYTES_MAX).then(std::env::temp_dir);
    let parents: Vec<PathBuf> = temporary.into_iter().chain([directory.into()]).collect();
    match inspect_with_any_scratch(&DiskFiles, directory, &parents, index_seed) {
        Err(error @ CheckpointError::NoScratch { .. }) => tracing::debug!(%error),
        inspected => return inspected,
    }
    // What a crash has left may fill the disk, and only opening the store removes that.
    tracing::warn!("there is no room for a temporary copy of the checkpoint, so it is validated in place");
    InspectedCheckpoint::of_open_store(Arc::new(SledCheckpoints::open(directory)?), directory, index_seed)
}

/// The checkpoint of a stopped member, for the tools that must not write to its directory.
pub struct ReadOnlySled {
    /// Reads sled's files.
    pub files: ReadOnlyFiles,
    /// The directory for the copy of sled's files if the system's temporary directory has no room.
    pub spare_scratch: Option<PathBuf>,
}

impl CheckpointBackend for ReadOnlySled {
    fn inspect(&self, directory: &Path, index_seed: u64) -> Result<InspectedCheckpoint, CheckpointError> {
        let parents: Vec<PathBuf> =
            [std::env::temp_dir()].into_iter().chain(self.spare_scratch.clone()).collect();
        inspect_with_any_scratch(&self.files, directory, &parents, index_seed)
    }

    fn open(&self, directory: &Path) -> Result<Arc<dyn CheckpointStore>, CheckpointError> {
        Err(CheckpointError::io("open", directory)(io::ErrorKind::ReadOnlyFilesystem.into()))
    }

    fn set_aside(&self, directory: &Path) -> Result<PathBuf, CheckpointError> {
        Err(CheckpointError::io("move", directory)(io::ErrorKind::ReadOnlyFilesystem.into()))
    }
}

/// Loads the store in `directory`, with its stand-in in the first of `parents` that has room.
fn inspect_with_any_scratch(
    files: &dyn Files,
    directory: &Path,
    parents: &[PathBuf],
    index_seed: u64,
) -> Result<InspectedCheckpoint, CheckpointError> {
    let (last, earlier) = parents.split_last().expect("each caller names a directory");
    for parent in earlier {
        match inspect(files, directory, parent, index_seed) {
            Err(error @ CheckpointError::NoScratch { .. }) => tracing::debug!(%error),
            inspected => return inspected,
        }
    }
    inspect(files, directory, last, index_seed)
}

/// Loads the store in `directory`. Meanwhile, `scratch_parent` holds a copy of sled's files, which are read
/// through `files`.
///
/// # Errors
/// The checkpoint is damaged or unreadable, or [`CheckpointError::NoScratch`].
fn inspect(
    files: &dyn Files,
    directory: &Path,
    scratch_parent: &Path,
    index_seed: u64,
) -> Result<InspectedCheckpoint, CheckpointError> {
    let is_missing = layout::read_current(files, directory)?.is_none();
    let (loaded, sled_meta) = match sled_directories(files, directory)? {
        names if names.is_empty() => (None, None),
        names => load_stand_in(files, directory, &names, scratch_parent, index_seed)?,
    };
    let directory = directory.to_path_buf();
    let open: OpenStore = Box::new(move || {
        Scratch::remove_abandoned(&directory);
        Ok(Arc::new(SledCheckpoints::open_inspected(&directory, sled_meta)?))
    });
    Ok(InspectedCheckpoint { loaded, is_missing, open })
}

impl InspectedCheckpoint {
    pub(super) fn of_open_store(
        store: Arc<dyn CheckpointStore>,
        directory: &Path,
        index_seed: u64,
    ) -> Result<InspectedCheckpoint, CheckpointError> {
        let loaded = load_state(store.as_ref(), directory, index_seed)?;
        Ok(InspectedCheckpoint { loaded, is_missing: false, open: Box::new(move || Ok(store)) })
    }
}

/// The state with its metadata, and the metadata in sled.
type Loaded = (Option<(State, CheckpointMeta)>, Option<CheckpointMeta>);

fn load_stand_in(
    files: &dyn Files,
    directory: &Path,
    sled_directories: &[String],
    scratch_parent: &Path,
    index_seed: u64,
) -> Result<Loaded, CheckpointError> {
    let scratch = Scratch::create(scratch_parent).map_err(no_scratch(scratch_parent))?;
    let stand_in = scratch.path();
    let is_needed = |name: &String| {
        [CURRENT, manifest::NAME].contains(&name.as_str())
            || name.ends_with(runs::ENDING)
            || sled_directories.contains(name)
    };
    for name in list(directory)?.into_iter().filter(is_needed) {
        reproduce(files, &directory.join(&name), &stand_in.join(&name))?;
    }
    let load = || {
        let store = SledCheckpoints::open(stand_in)?;
        let loaded = load_state(&store, stand_in, index_seed);
        store.release_resources();
        Ok((loaded?, store.sled_meta()))
    };
    load().map_err(|error: CheckpointError| match error {
        error if error.damage().is_some() => error.moved(stand_in, directory),
        // Only the runs are read from the member's disk. Any other I/O error says nothing about its files.
        CheckpointError::Io { path, source, .. } if !is_run(&path) => no_scratch(scratch_parent)(source),
        error => error.moved(stand_in, directory),
    })
}

/// Returns the names of the sled directories that opening the store would read.
fn sled_directories(files: &dyn Files, directory: &Path) -> Result<Vec<String>, CheckpointError> {
    match layout::read_current(files, directory)? {
        Some(number) => Ok(vec![layout::name_of(number)]),
        None => Ok(list(directory)?.into_iter().filter(|name| layout::parse_name(name).is_some()).collect()),
    }
}

fn size_of_database(path: &Path) -> u64 {
    super::database::Database::data_file(path).metadata().map_or(0, |metadata| metadata.len())
}

fn list(directory: &Path) -> Result<Vec<String>, CheckpointError> {
    files::ignore_missing(DiskFiles.list(directory)).map_err(CheckpointError::io("list", directory))
}

fn is_run(path: &Path) -> bool {
    path.to_string_lossy().ends_with(runs::ENDING)
}

/// Links `to` to a run, and copies any other file or directory.
fn reproduce(files: &dyn Files, from: &Path, to: &Path) -> Result<(), CheckpointError> {
    if is_run(from) {
        let original = std::path::absolute(from).map_err(CheckpointError::io("open", from))?;
        return std::os::unix::fs::symlink(original, to).map_err(no_scratch(to));
    }
    if from.is_dir() {
        std::fs::create_dir(to).map_err(no_scratch(to))?;
        return list(from)?.iter().try_for_each(|name| reproduce(files, &from.join(name), &to.join(name)));
    }
    let source = files.open_for_reading(from).map_err(CheckpointError::io("open", from))?;
    let mut target = std::fs::File::create_new(to).map_err(no_scratch(to))?;
    for chunk in files::chunks(source.as_ref()) {
        let chunk = chunk.map_err(CheckpointError::io("read", from))?;
        target.write_all(&chunk).map_err(no_scratch(to))?;
    }
    Ok(())
}

fn no_scratch(path: &Path) -> impl FnOnce(io::Error) -> CheckpointError {
    move |source| CheckpointError::NoScratch { path: path.into(), source }
}
