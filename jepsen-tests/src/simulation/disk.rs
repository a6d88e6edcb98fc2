//! A simulated member's disk. Its synced contents survive a crash; the rest may not.
//!
//! The server's real storage code runs on in-memory backends: [`MemoryCheckpoints`] for checkpoints, and
//! [`MemoryFiles`] for all other files, such as the log and snapshots. A crashed process can no longer access
//! either. A [`Tripwire`] crashes the process at a chosen disk operation.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_consensus::startup::{Disk, SegmentSizes};
use quorate_core::record::RecordWrite;
use quorate_storage::checkpoint::{
    CheckpointBackend, CheckpointError, CheckpointMeta, CheckpointStore, RecordVisitor, Replacement, Ticket,
    WorkMode,
};
use quorate_storage::files::{File, Files};
use quorate_storage::log_store::{TaskHooks, WriterMode};
use quorate_testing::{Fault, MemoryCheckpoints, MemoryFiles};
use tokio::sync::Notify;

use super::disk_latency::DiskLatency;
use super::environment::with_jitter;
use super::incarnation::Incarnation;

/// The disk space that each checkpoint is said to waste, so that every third one is a compaction.
const GARBAGE_PER_COMMIT: u64 = 40 << 20;

/// The disk contents, which outlive a process.
#[derive(Clone, Default)]
pub struct DiskContents {
    pub(super) files: MemoryFiles,
    pub(super) checkpoints: MemoryCheckpoints,
}

/// Crashes a simulated process at a scheduled disk operation, by counting the process's mutating operations.
#[derive(Debug)]
pub struct Tripwire {
    incarnation: Incarnation,
    /// Notified when the tripwire fires.
    tripped: Arc<Notify>,
    /// The number of disk operations left until the simulated crash, or 0 if no crash is scheduled.
    countdown: AtomicU64,
    /// Whether the operation that triggers the crash still takes effect.
    takes_effect: Mutex<bool>,
    operations: AtomicU64,
}

impl Tripwire {
    /// Creates a disarmed tripwire.
    pub fn new(incarnation: Incarnation, tripped: Arc<Notify>) -> Tripwire {
        Tripwire {
            incarnation,
            tripped,
            countdown: AtomicU64::new(0),
            takes_effect: Mutex::new(false),
            operations: AtomicU64::new(0),
        }
    }

    /// Schedules a crash at the nth mutating disk operation from now, where n is `operations`; 0 cancels the
    /// crash. `takes_effect` says whether that operation is still performed before the crash.
    pub fn set(&self, operations: u64, takes_effect: bool) {
        *self.takes_effect.lock() = takes_effect;
        self.countdown.store(operations, Ordering::Relaxed);
    }

    /// Returns the number of mutating disk operations so far.
    pub fn operations(&self) -> u64 {
        self.operations.load(Ordering::Relaxed)
    }

    /// Runs the mutating disk operation `act`, and counts it towards the scheduled crash. If the process has
    /// already crashed, or crashes at this operation, returns the error that `dead` creates.
    fn pass<T, E>(&self, dead: impl Fn() -> E, act: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        if !self.incarnation.is_alive() {
            return Err(dead());
        }
        self.operations.fetch_add(1, Ordering::Relaxed);
        let left = self.countdown.load(Ordering::Relaxed);
        self.countdown.store(left.saturating_sub(1), Ordering::Relaxed);
        if left != 1 {
            return act();
        }
        if *self.takes_effect.lock() {
            drop(act());
        }
        self.incarnation.end();
        self.tripped.notify_one();
        Err(dead())
    }

    fn pass_io<T>(&self, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.pass(|| io::Error::other("the simulated process has crashed"), act)
    }

    fn pass_checkpoint<T>(
        &self,
        act: impl FnOnce() -> Result<T, CheckpointError>,
    ) -> Result<T, CheckpointError> {
        self.pass(|| CheckpointError::Stopped, act)
    }

    /// Fails if the process has crashed. Reads use this check, so they never trigger a scheduled crash.
    fn check(&self) -> io::Result<()> {
        if self.incarnation.is_alive() {
            return Ok(());
        }
        Err(io::Error::other("the simulated process has crashed"))
    }
}

impl DiskContents {
    /// Returns the `Disk` that a newly started process uses to access these contents. All access fails once
    /// that process has crashed.
    ///
    /// Each batch of log writes takes a random time of at most `slowest`. For one batch in thirty, that time
    /// is multiplied by ten. The `latency` is added to it.
    pub fn mount(
        &self,
        wire: &Arc<Tripwire>,
        segments: SegmentSizes,
        slowest: Duration,
        latency: DiskLatency,
        random: fastrand::Rng,
    ) -> Disk {
        let incarnation = wire.incarnation.clone();
        let random = Mutex::new(random);
        let slowest = slowest.as_micros() as u64;
        let gate = latency.clone();
        let pace = TaskHooks {
            spawn: Arc::new(move |task| incarnation.spawn(gate.clone().run_writer(task))),
            pause: Arc::new(move || {
                let mut random = random.lock();
                let factor = if random.u32(..30) == 0 { 10 } else { 1 };
                Duration::from_micros(random.u64(..=slowest) * factor)
                    + with_jitter(latency.begin_sync(), &mut random)
            }),
        };
        let checkpoints = CrashableCheckpoints { store: self.checkpoints.clone(), wire: wire.clone() };
        Disk {
            files: Arc::new(CrashableFiles { files: self.files.clone(), wire: wire.clone() }),
            checkpoints: Arc::new(checkpoints),
            writer: WriterMode::Task(pace),
            work: WorkMode::Inline,
            segments: Some(segments),
        }
    }

    /// Simulates a power loss. Unsynced data is lost, except the sectors for which `survives` returns true.
    pub fn crash(&self, survives: impl FnMut() -> bool) {
        self.files.crash(survives);
        self.checkpoints.crash();
    }

    /// Makes the next file operation of the kind that `fault` names fail once.
    pub fn inject(&self, fault: Fault) {
        self.files.inject(fault);
    }
}

struct CrashableFiles {
    files: MemoryFiles,
    wire: Arc<Tripwire>,
}

impl CrashableFiles {
    fn wrap(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(CrashableFile { file, wire: self.wire.clone() })
    }
}

impl Files for CrashableFiles {
    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        self.files.free_bytes(directory)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.wire.pass_io(|| self.files.create_directory(path))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.wire.check()?;
        self.files.list(directory)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.wire.pass_io(|| self.files.create(path)).map(|file| self.wrap(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.wire.check()?;
        self.files.open(path).map(|file| self.wrap(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.wire.pass_io(|| self.files.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.wire.pass_io(|| self.files.remove(path))
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.wire.pass_io(|| self.files.remove_directory(path))
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.wire.pass_io(|| self.files.sync_directory(path))
    }
}

struct CrashableFile {
    file: Arc<dyn File>,
    wire: Arc<Tripwire>,
}

impl File for CrashableFile {
    fn length(&self) -> io::Result<u64> {
        self.wire.check()?;
        self.file.length()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.wire.check()?;
        self.file.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.wire.pass_io(|| self.file.write_at(offset, bytes))
    }

    fn sync(&self) -> io::Result<()> {
        self.wire.pass_io(|| self.file.sync())
    }
}

#[derive(Clone)]
struct CrashableCheckpoints {
    store: MemoryCheckpoints,
    wire: Arc<Tripwire>,
}

impl CrashableCheckpoints {
    fn check(&self) -> Result<(), CheckpointError> {
        self.wire.check().map_err(|_| CheckpointError::Stopped)
    }
}

impl CheckpointBackend for CrashableCheckpoints {
    fn open(&self, directory: &Path) -> Result<Arc<dyn CheckpointStore>, CheckpointError> {
        self.store.open(directory)?;
        Ok(Arc::new(self.clone()))
    }

    fn set_aside(&self, directory: &Path) -> Result<PathBuf, CheckpointError> {
        self.wire.pass_checkpoint(|| self.store.set_aside(directory))
    }
}

impl CheckpointStore for CrashableCheckpoints {
    fn disk_bytes(&self) -> u64 {
        self.store.commits() * GARBAGE_PER_COMMIT
    }

    fn meta(&self) -> Result<Option<CheckpointMeta>, CheckpointError> {
        self.check()?;
        self.store.meta()
    }

    fn begin(&self) -> Result<Ticket, CheckpointError> {
        self.wire.pass_checkpoint(|| self.store.begin())
    }

    fn stage(&self, ticket: Ticket, writes: Vec<RecordWrite>) -> Result<(), CheckpointError> {
        self.wire.pass_checkpoint(|| self.store.stage(ticket, writes))
    }

    fn commit(&self, ticket: Ticket, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        self.wire.pass_checkpoint(|| self.store.commit(ticket, meta))
    }

    fn visit(&self, visitor: RecordVisitor<'_>) -> Result<(), CheckpointError> {
        self.check()?;
        self.store.visit(visitor)
    }

    fn begin_replacement(&self) -> Result<Box<dyn Replacement>, CheckpointError> {
        let begun = self.wire.pass_checkpoint(|| self.store.begin_replacement())?;
        Ok(Box::new(CrashableReplacement { begun, wire: self.wire.clone() }))
    }
}

struct CrashableReplacement {
    begun: Box<dyn Replacement>,
    wire: Arc<Tripwire>,
}

impl Replacement for CrashableReplacement {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), CheckpointError> {
        self.begun.add(key, value)
    }

    fn seal(&mut self, meta: &CheckpointMeta) -> Result<(), CheckpointError> {
        let CrashableReplacement { begun, wire } = self;
        wire.pass_checkpoint(|| begun.seal(meta))
    }

    fn finish(self: Box<Self>) -> Result<(), CheckpointError> {
        let CrashableReplacement { begun, wire } = *self;
        wire.pass_checkpoint(|| begun.finish())
    }
}

/// Returns the data directory of a member.
pub fn data_dir(member: u64) -> PathBuf {
    PathBuf::from(format!("/member-{member}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mounted() -> (DiskContents, Arc<Tripwire>, Disk, Incarnation) {
        let media = DiskContents::default();
        let incarnation = Incarnation::begin(1);
        let wire = Arc::new(Tripwire::new(incarnation.clone(), Arc::default()));
        let segments = SegmentSizes { segment_bytes: 1 << 16, growth_bytes: 1 << 12 };
        let disk =
            media.mount(&wire, segments, Duration::ZERO, DiskLatency::default(), fastrand::Rng::with_seed(1));
        (media, wire, disk, incarnation)
    }

    #[test]
    fn a_crashed_process_cannot_access_its_disk() {
        let (_, _, disk, incarnation) = mounted();
        disk.files.create_directory(Path::new("/d")).expect("the process is alive");
        let file = disk.files.create(Path::new("/d/f")).expect("the process is alive");
        incarnation.end();
        assert!(file.write_at(0, b"x").is_err());
        assert!(disk.files.create(Path::new("/d/g")).is_err());
        assert!(disk.files.open(Path::new("/d/f")).is_err());
    }

    #[test]
    fn the_tripwire_crashes_the_process_at_the_chosen_operation() {
        for takes_effect in [false, true] {
            let (media, wire, disk, incarnation) = mounted();
            disk.files.create_directory(Path::new("/d")).expect("the process is alive");
            wire.set(2, takes_effect);
            let file = disk.files.create(Path::new("/d/f")).expect("the first operation succeeds");
            assert!(file.write_at(0, b"x").is_err() && !incarnation.is_alive());
            let seen = media.files.contents(Path::new("/d/f")).unwrap_or_default();
            assert_eq!(seen, if takes_effect { b"x".to_vec() } else { Vec::new() });
        }
    }
}
