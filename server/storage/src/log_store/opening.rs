//! Opens a log in two steps: [`InspectedLog::read`] validates it without writing, and [`InspectedLog::open`] cleans up
//! after a crash and starts the writer.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::error::LogError;
use super::format::SegmentHeader;
use super::recovery::{self, Recovered};
use super::side_files::SideFiles;
use super::state::State;
use super::view::View;
use super::writer::{Job, Writer, begin_segment};
use super::{LogOptions, LogStore, TaskHooks, Worker, WriterMode, segment};
use crate::damaged_files;
use crate::files::{self, Files};
use crate::owner_file;
use crate::types::{LogId, Vote};

/// Capacity of the writer's job queue. When it is full, `append` waits.
const QUEUE: usize = 4096;
/// The log that replaces a damaged one numbers its batches from its generation, shifted by this many bits. The synced
/// end then exposes every segment of an earlier generation, also to release 0.5.0.
const GENERATION_SHIFT: u32 = 40;

/// Whether to create a new log or open an existing one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Create a log for a new member. Fails if one exists.
    New,
    /// Open an existing member's log. Fails if the log is missing or empty, because that means that the
    /// member has lost its vote and entries.
    Existing,
}

/// A report from opening a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogOpened {
    /// The file and offset at which a torn batch was truncated, if any. That batch was never reported as
    /// durable.
    pub cut: Option<(PathBuf, u64)>,
}

/// A valid log whose files have only been read.
pub struct InspectedLog {
    options: LogOptions,
    side_files: Arc<SideFiles>,
    recovered: Recovered,
    /// The vote in the vote file.
    copied_vote: Option<Vote>,
    vote_damage: Option<String>,
}

impl InspectedLog {
    /// Reads and validates every byte of an existing log. If `has_vote_file` is set, the member is known to have
    /// created its vote file, so the absence of that file or of the synced end is damage.
    ///
    /// # Errors
    /// The log is corrupt, missing or inaccessible. The [`LogError`] names the file and, where possible, the offset
    /// and the remedy.
    pub fn read(options: LogOptions, has_vote_file: bool) -> Result<InspectedLog, LogError> {
        let side_files = Arc::new(SideFiles::new(&options.files, &options.directory));
        // An only voter has no vote file. Its owner file shows that it has created the synced end.
        let has_owner = options.files.open_for_reading(&options.directory.join(owner_file::NAME)).is_ok();
        let synced = side_files.read_synced_end(has_vote_file || has_owner)?;
        let found =
            recovery::recover(options.files.as_ref(), &options.directory, options.growth_bytes, synced)?;
        let recovered = found.ok_or_else(|| LogError::Missing {
            path: options.directory.clone(),
            what: "this member is already initialised, so it must have a log with its votes and entries"
                .into(),
        })?;
        let (copied_vote, vote_damage) = match side_files.read_vote(has_vote_file) {
            Ok(vote) => (vote, None),
            Err(error) => (None, Some(error.damage().ok_or(error)?)),
        };
        Ok(InspectedLog { options, side_files, recovered, copied_vote, vote_damage })
    }

    /// Returns the id of the last purged entry.
    pub fn purged(&self) -> Option<LogId> {
        self.recovered.state.purged
    }

    /// Returns the id of the last entry, which may have been purged.
    pub fn last(&self) -> Option<LogId> {
        self.recovered.state.last
    }

    /// Returns whether a repair that has raised the generation has created this log. Release 0.5.0 raises none.
    pub fn has_generation(&self) -> bool {
        self.recovered.next_sequence >> GENERATION_SHIFT > 0
    }

    /// Returns the damage to the vote file, which [`InspectedLog::open`] rewrites from the log.
    pub fn vote_damage(&self) -> Option<String> {
        self.vote_damage.clone()
    }

    /// Removes a torn tail, makes the log durable, and starts its writer.
    ///
    /// # Errors
    /// The log cannot be written.
    pub fn open(self) -> Result<(LogStore, LogOpened), LogError> {
        let InspectedLog { options, side_files, recovered, copied_vote, vote_damage } = self;
        let directory = options.directory.clone();
        recovered.clean_up(options.files.as_ref(), &directory)?;
        let Recovered { state, locations, sealed: mut segments, active, next_sequence, cut, .. } = recovered;
        segments.push_back(active.segment.clone());
        let view = Arc::new(Mutex::new(View::new(state.clone(), locations, segments, options.cache_bytes)));
        // A crash can leave either copy of the vote behind the other.
        let newer_vote = copied_vote.filter(|_| copied_vote > state.vote);
        side_files.synced_end.set([next_sequence - 1])?;
        side_files.synced_end.create()?;
        side_files.set_vote(newer_vote.or(state.vote))?;
        if copied_vote.is_some() || vote_damage.is_some() {
            side_files.vote.create()?;
        }
        let mode = options.writer.clone();
        let mut writer = Writer::new(options, view.clone(), active, state, next_sequence, side_files.clone());
        if let Some(vote) = newer_vote {
            writer.process(&mut vec![Job::Vote { vote, done: oneshot::channel().0 }]);
            view.lock().check().map_err(LogError::io("store the vote in", &directory))?;
        }
        let worker = start(writer, mode).map_err(LogError::io("start the writer thread for", &directory))?;
        Ok((LogStore { view, side_files, worker }, LogOpened { cut }))
    }
}

impl LogStore {
    /// Opens an existing log or creates a new one, as selected by `begin`.
    ///
    /// # Errors
    /// As for [`InspectedLog::read`]. Also fails if the log exists although `begin` is `New`.
    pub fn open(options: LogOptions, begin: OpenMode) -> Result<(LogStore, LogOpened), LogError> {
        if begin == OpenMode::New {
            if LogStore::exists(options.files.as_ref(), &options.directory) {
                return Err(LogError::NotEmpty { path: options.directory });
            }
            create(&options, 1, None)?;
        }
        InspectedLog::read(options, false)?.open()
    }

    /// Returns whether `directory` has a segment.
    pub fn exists(files: &dyn Files, directory: &Path) -> bool {
        files.list(directory).is_ok_and(|names| names.iter().any(|name| is_segment(name)))
    }

    /// Returns whether `path` names a segment.
    pub fn is_segment(path: &Path) -> bool {
        path.file_name().is_some_and(|name| is_segment(&name.to_string_lossy()))
    }

    /// Returns the vote in the vote file of the closed log in `directory`, if that file is intact.
    pub fn copied_vote(files: &Arc<dyn Files>, directory: &Path) -> Option<Vote> {
        SideFiles::new(files, directory).read_vote(false).ok().flatten()
    }

    /// Returns the errors of the synced end and the vote file of the closed log in `directory`. For `has_vote_file`,
    /// see [`InspectedLog::read`].
    pub fn check_side_files(files: &Arc<dyn Files>, directory: &Path, has_vote_file: bool) -> Vec<LogError> {
        let side_files = SideFiles::new(files, directory);
        let errors =
            [side_files.read_synced_end(has_vote_file).err(), side_files.read_vote(has_vote_file).err()];
        errors.into_iter().flatten().collect()
    }

    /// Moves the segments of the closed log in `directory` to `target`.
    pub fn move_segments(files: &dyn Files, directory: &Path, target: &Path) -> Result<(), LogError> {
        damaged_files::move_files(files, directory, target, is_segment)
            .map_err(LogError::io("move the log to", target))
    }

    /// Moves the segments of a closed log to `target`, and creates an empty log of `generation` that has `vote`.
    pub fn replace(options: &LogOptions, target: &Path, generation: u64, vote: Vote) -> Result<(), LogError> {
        LogStore::move_segments(options.files.as_ref(), &options.directory, target)?;
        let first_sequence = generation << GENERATION_SHIFT;
        let synced_end = SideFiles::new(&options.files, &options.directory).synced_end;
        synced_end.set([first_sequence])?;
        synced_end.create()?;
        create(options, first_sequence, Some(vote))
    }
}

/// Creates the directory and the first segment of an empty log.
fn create(options: &LogOptions, first_sequence: u64, vote: Option<Vote>) -> Result<(), LogError> {
    files::create_durable_directory(options.files.as_ref(), &options.directory)
        .map_err(LogError::io("create", &options.directory))?;
    begin_segment(options, SegmentHeader { number: 1, first_sequence }, &State { vote, ..State::default() })
        .map(drop)
}

fn start(writer: Writer, mode: WriterMode) -> std::io::Result<Worker> {
    let (sender, receiver) = mpsc::channel(QUEUE);
    Ok(match mode {
        WriterMode::Inline => Worker::Inline(Box::new(Mutex::new(writer))),
        WriterMode::Task(TaskHooks { spawn, pause }) => {
            spawn(Box::pin(writer.run_paced(receiver, pause)));
            Worker::Task(sender)
        }
        WriterMode::Thread => {
            let thread =
                std::thread::Builder::new().name("quorate-log".into()).spawn(move || writer.run(receiver))?;
            Worker::Thread { queue: Some(sender), thread: Some(thread) }
        }
    })
}

fn is_segment(name: &str) -> bool {
    segment::parse_file_name(name).is_some()
}
