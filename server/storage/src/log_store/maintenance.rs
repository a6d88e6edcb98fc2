//! Verifies an open log, which Raft owns, and prepares the removal of its damaged segments.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::error::LogError;
use super::side_files::SideFiles;
use super::view::View;
use super::writer::Job;
use super::{recovery, writer_gone};

/// A handle to an open log. Cheap to clone. The methods that are not async can block on the disk.
#[derive(Clone)]
pub struct LogMaintenance {
    pub(super) view: Arc<Mutex<View>>,
    pub(super) side_files: Arc<SideFiles>,
    /// `None` for an inline writer.
    pub(super) queue: Option<mpsc::WeakSender<Job>>,
}

/// A segment that does not hold what was written to it.
#[derive(Clone, Debug)]
pub struct DamagedSegment {
    /// The segment's file.
    pub path: PathBuf,
    /// A description of the damage.
    pub damage: String,
}

/// Where a batch begins.
#[derive(Clone, Copy, Debug)]
pub struct BatchLocation {
    segment: u64,
    offset: u64,
}

impl LogMaintenance {
    /// Waits until all earlier writes and the commit index are durable.
    pub async fn flush(&self) -> io::Result<()> {
        self.submit(|done| Job::Flush { done }).await
    }

    /// Starts a new segment, so that a purge can remove all earlier ones.
    pub async fn rotate(&self) -> io::Result<()> {
        self.submit(|done| Job::Rotate { done }).await
    }

    /// Keeps a copy of the vote outside the log from now on, which [`super::LogStore::replace`] needs.
    pub fn create_vote_file(&self) -> Result<(), LogError> {
        if self.has_vote_file() { Ok(()) } else { self.side_files.vote.create() }
    }

    /// Returns whether a copy of the vote is kept outside the log.
    pub fn has_vote_file(&self) -> bool {
        self.side_files.vote.is_created()
    }

    /// Rewrites the synced end and the vote file if they are damaged, and returns the path of one that was.
    pub fn repair_side_files(&self) -> Result<Option<PathBuf>, LogError> {
        let SideFiles { synced_end, vote } = &*self.side_files;
        let repaired = synced_end.repair()?.then_some(synced_end.path());
        Ok(vote.repair()?.then_some(vote.path()).or(repaired).map(PathBuf::from))
    }

    /// Reads the segments from the disk, and returns the newest one that is damaged.
    pub fn verify(&self) -> Result<Option<DamagedSegment>, LogError> {
        let segments = self.view.lock().segments.clone();
        for mut segment in segments.into_iter().rev() {
            // A single failed read does not show that a segment is damaged.
            if let Err(error) = recovery::verify(&mut segment).or_else(|_| recovery::verify(&mut segment)) {
                return Ok(Some(DamagedSegment { damage: error.damage().ok_or(error)?, path: segment.path }));
            }
        }
        Ok(None)
    }

    /// Returns the location of the newest batch.
    pub fn last_batch(&self) -> Option<BatchLocation> {
        let view = self.view.lock();
        view.segments
            .back()
            .map(|segment| BatchLocation { segment: segment.number, offset: segment.last_batch })
    }

    /// Returns whether another file has taken the name of a segment, or an older copy has overwritten one of `batches`.
    /// Unlike [`LogMaintenance::verify`], it reads only a few bytes.
    pub fn has_replaced_segment(&self, batches: [Option<BatchLocation>; 2]) -> bool {
        let segments = self.view.lock().segments.clone();
        segments.iter().any(|segment| {
            let mut own = batches.iter().flatten().filter(|batch| batch.segment == segment.number);
            segment.file.is_replaced_at(&segment.path)
                || own.any(|batch| segment.has_lost_batch(batch.offset))
        })
    }

    async fn submit(&self, job: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Job) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        // Hold no sender across an await: closing the log waits until all senders are gone.
        let is_sent =
            self.queue.as_ref().and_then(|queue| Some(queue.upgrade()?.try_send(job(done)).is_ok()));
        match is_sent {
            Some(true) => result.await.unwrap_or_else(|_| Err(writer_gone())),
            Some(false) => Err(io::ErrorKind::ResourceBusy.into()),
            None => Err(writer_gone()),
        }
    }
}
