//! Takes periodic snapshots and archives the Raft log between them.
//!
//! The archiver streams the log from one member, and fails over to another if that member stops or loses its
//! quorum. After a failover, some entries may be stored twice. Members retain their log for only a few
//! minutes. A longer interruption therefore leaves a gap, and the backup continues with a new snapshot.
//!
//! On each connection, the archiver first checks that the member's log continues the history in the backup
//! (see [`continuity`]). Before each report, it checks that the store still has what it reports (see [`inventory`]),
//! and that no other job writes there (see [`writer`]).

mod continuity;
mod inventory;
mod log_stream;
mod snapshots;
mod writer;

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, OptionFuture};
use quorate::admin::Admin;
use quorate::failover::Backoff;
use quorate::failover::Connection;
use quorate_core::error::ErrorKind;
use quorate_core::operations::batch::Batch;
use quorate_core::text::human::{hex, size};
use quorate_proto::v1;
use serde::Serialize;
use tokio::time::{Instant, sleep_until, timeout};

use crate::cluster::respond;
use crate::encryption::PublicKeys;
use crate::objects::{ClusterIds, Entries, EntriesMeta, Object};
use crate::ranges::{exact_time, gap_after_last_range};
use crate::store::{Location, Store, StoredObject};
use crate::{Error, Report, Result, now_ms};
use continuity::{Tail, check_ids};
use inventory::Inventory;
use log_stream::{current_status, next_part, until_stale};
use snapshots::has_new_keys;
use writer::Writer;

/// The buffer size, in bytes, at which log entries are flushed to the store. The buffer can exceed this size
/// by at most one message of the log stream.
const PENDING_MAX: usize = 16 << 20;
/// The minimum time for which log entries stay buffered while the cluster commits no transactions. The time
/// is long so that backing up an idle cluster does not produce many small files and progress reports.
const IDLE_FLUSH_INTERVAL: Duration = Duration::from_secs(300);
/// How often the backup's progress is reported to the cluster.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// A new snapshot is taken once the log archived since the last snapshot is this many times as large as that
/// snapshot. The log must also exceed `LOG_MIN` bytes. This limits how much log a restore must replay.
const LOG_PER_SNAPSHOT: u64 = 4;
const LOG_MIN: u64 = 256 << 20;

/// What to back up, how often, and for how long.
#[derive(Debug)]
pub struct Options {
    /// The name under which the cluster monitors the backup.
    pub name: String,
    /// How long new log entries may stay buffered.
    pub every: Duration,
    pub snapshot_every: Duration,
    /// The period that must stay restorable. If `None`, nothing is deleted.
    pub keep: Option<Duration>,
    /// Whether to stop once the current state is backed up.
    pub once: bool,
    /// Whether to start with a snapshot even if none is due.
    pub new_snapshot: bool,
    /// Whether to continue a backup that cannot be verified to belong to this cluster.
    pub adopt: bool,
}

/// A change to the backup. Its JSON form is the released output of `quorate backup run`.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum Event {
    /// A snapshot was stored.
    Snapshot { time_ms: i64, zxid: u64, bytes: u64 },
    /// The members have purged entries that the backup lacks.
    Gap { detail: String },
    /// Expired files were deleted.
    Deleted { files: usize, bytes: u64 },
    /// The archiver has stopped, and this is the latest restorable point.
    Reaches { time_ms: i64, zxid: u64 },
}

/// The state of a running backup.
pub struct Archiver<'a> {
    options: Options,
    store: Rc<Store>,
    cluster: &'a mut Admin,
    report: &'a dyn Report,
    on_event: &'a dyn Fn(Event) -> Result,
    tail: Tail,
    inventory: Inventory,
    writer: Writer,
    /// With `--once`, the command exits after it has archived the log up to this index. The value is
    /// initially the cluster's applied index. Each snapshot that this process takes raises the value to the
    /// snapshot's index.
    target_index: u64,
    /// The next log index to request. If `None`, streaming starts at the next entry that the cluster applies.
    next: Option<u64>,
    pending: Pending,
    coverage: Option<Coverage>,
    reported: Option<Instant>,
    snapshot: LastSnapshot,
    /// Whether the backup has no snapshot yet, or has a gap in its log. In both cases, newly archived entries
    /// cannot be restored until a new snapshot is taken.
    needs_snapshot: bool,
    /// Whether the last inspection of the store has found a loss.
    is_repairing: bool,
    /// Whether this process has deleted expired backup files (see `--keep`) at least once.
    has_pruned: bool,
    download: Option<SnapshotDownload<'a>>,
    pruning: Option<Pruning<'a>>,
}

/// Why [`Archiver::follow`] returned.
#[derive(Debug)]
enum FollowEnd {
    /// The archiver was stopped, or it runs once and the current state is backed up.
    Done,
    /// The member's log no longer contains the next entry to archive, so a new snapshot is required.
    Gap,
    /// The member that was streaming its log has failed or lost its quorum.
    Interrupted(Error),
}

/// Log entries that were received but not yet stored.
#[derive(Default)]
struct Pending {
    entries: Vec<v1::LogEntry>,
    first: u64,
    through: u64,
    bytes: usize,
    since: Option<Instant>,
    mark: Option<v1::LogMark>,
}

/// The latest point in time that the backup can restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Coverage {
    time_ms: i64,
    zxid: u64,
}

/// A snapshot download in progress.
type SnapshotDownload<'a> = LocalBoxFuture<'a, Result<StoredObject>>;
/// The search for the oldest snapshot that must be kept.
type Pruning<'a> = LocalBoxFuture<'a, Result<Option<Object>>>;

/// Statistics of the last snapshot, which determine when the next one is due.
struct LastSnapshot {
    last_ms: i64,
    bytes: u64,
    /// Bytes of log archived since the last snapshot.
    log_bytes: u64,
    /// Whether this process took the snapshot.
    is_own: bool,
    /// Whether the keys have changed since. Until the next snapshot, every restore needs an old key.
    has_old_keys: bool,
}

impl LastSnapshot {
    fn age(&self) -> Duration {
        Duration::from_millis(u64::try_from(now_ms().saturating_sub(self.last_ms)).unwrap_or(0))
    }
}

impl<'a> Archiver<'a> {
    /// Opens the backup of `cluster` at `location`, or starts a new one there.
    pub async fn open(
        cluster: &'a mut Admin,
        location: Location,
        keys: PublicKeys,
        options: Options,
        report: &'a dyn Report,
        on_event: &'a dyn Fn(Event) -> Result,
    ) -> Result<Self> {
        let (_, status) = current_status(cluster).await?;
        let store =
            Store::prepare(location, &ClusterIds::new(&status.cluster_id, &status.unique_id), keys).await?;
        let stored = store.list().await?;
        let newest = stored.iter().rev().find(|stored| stored.object.is_snapshot());
        let last = stored.iter().map(|stored| stored.object.last()).max();
        let later_files = stored
            .iter()
            .filter(|stored| newest.is_some_and(|newest| newest.object.last() < stored.object.last()));
        // A job with other keys may have stored segments, and stopped before its snapshot.
        let last_segment = later_files.clone().max_by_key(|stored| stored.object.last());
        let has_old_keys =
            has_new_keys(&store, newest, report).await? || has_new_keys(&store, last_segment, report).await?;
        let snapshot = LastSnapshot {
            last_ms: newest.filter(|_| !options.new_snapshot).map_or(0, |newest| newest.object.time_ms()),
            bytes: newest.map_or(0, |newest| newest.bytes),
            log_bytes: later_files.map(|stored| stored.bytes).sum(),
            is_own: false,
            has_old_keys,
        };
        let gap = gap_after_last_range(&stored);
        if let Some(gap) = &gap {
            report.warn(&format!("{gap}; taking a new snapshot"));
        }
        // A job that runs every few minutes must not download a snapshot each time.
        let has_snapshot = match newest {
            Some(newest) => options.once || !snapshots::is_damaged(&store, newest, report).await?,
            None => false,
        };
        Ok(Archiver {
            inventory: Inventory::of(&stored),
            writer: Writer::new(&options.name),
            tail: Tail::read(&store, &stored, options.adopt).await?,
            target_index: status.applied_index,
            needs_snapshot: !has_snapshot || gap.is_some(),
            is_repairing: false,
            has_pruned: false,
            download: None,
            pruning: None,
            next: newest.and(last).map(|last| last + 1),
            options,
            store: Rc::new(store),
            cluster,
            report,
            on_event,
            pending: Pending::default(),
            coverage: None,
            reported: None,
            snapshot,
        })
    }

    /// Archives the log until `stop` resolves or, with [`Options::once`], the current state is backed up.
    pub async fn run(mut self, stop: impl Future) -> Result {
        let mut stop = std::pin::pin!(stop);
        // With --once, the command fails over at most once per endpoint, and then exits with an error instead of
        // waiting for the cluster.
        let mut failovers_left = self.cluster.endpoints().len();
        let mut backoff = Backoff::default();
        let ended = loop {
            let once = self.options.once;
            let failure = match self.follow(&mut stop).await {
                Ok(FollowEnd::Done) => break Ok(()),
                Ok(FollowEnd::Gap) => continue,
                Ok(FollowEnd::Interrupted(failure)) if once && failovers_left == 0 => break Err(failure),
                Ok(FollowEnd::Interrupted(failure)) => {
                    backoff.reset();
                    failure
                }
                Err(failure) if failure.is_unavailable() && !once => failure,
                // A token may be renewed late, and a right may be restored.
                Err(failure) if failure.is_outage() && self.coverage.is_some() && !once => {
                    // Any call renews the credentials, if their files have changed.
                    match self.cluster.status().await.map_err(Error::from) {
                        Err(denial) if denial.locks_out(self.cluster) => break Err(denial),
                        status => status.err().unwrap_or(failure),
                    }
                }
                Err(failure) => break Err(failure),
            };
            failovers_left = failovers_left.saturating_sub(1);
            self.report.disconnected(failure);
            // Flush buffered entries now, because the cluster may not come back.
            match self.store_pending().await {
                Err(failure) if !failure.is_unavailable() => break Err(failure),
                _ => {}
            }
            tokio::select! {
                () = backoff.wait() => {}
                _ = &mut stop => break Ok(()),
            }
        };
        let stored = self.store_pending().await;
        ended.and(stored)?;
        if let Ok(Err(failure)) = timeout(self.cluster.timeout(), self.writer.release(&self.store)).await {
            self.report.warn(&format!("another job may take this one for still running: {failure}"));
        }
        let Some(Coverage { time_ms, zxid }) = self.restorable() else { return Ok(()) };
        // An unreachable store must not keep the job from stopping.
        if !self.options.once
            && let Ok(Ok(Some(problem))) =
                timeout(self.cluster.timeout(), self.inventory.inspect(&self.store)).await
        {
            self.report.warn(&format!("the latest point cannot be restored: {problem}"));
            return Ok(());
        }
        (self.on_event)(Event::Reaches { time_ms, zxid })
    }

    /// Streams and archives one member's log until the command should stop or the stream fails.
    async fn follow(&mut self, stop: &mut (impl Future + Unpin)) -> Result<FollowEnd> {
        let (member, status) = tokio::select! {
            current = current_status(self.cluster) => current?,
            _ = &mut *stop => return Ok(FollowEnd::Done),
        };
        if let Err(failure) = self.tail.check(&self.store, self.cluster, &member, &status).await {
            return self.interrupted(&member, failure).await;
        }
        self.store.record_unique_id(&status.unique_id).await?;
        // Prune before the first write, so that a shorter --keep frees a full disk. That needs a recent snapshot,
        // because an old one may have been damaged since it was taken.
        if !self.has_pruned
            && self.options.keep.is_some_and(|keep| self.snapshot.age() < keep)
            && let Some(pruning) = self.begin_pruning()
        {
            self.finish_pruning(pruning.await?).await?;
        }
        let request = v1::LogRequest { from_index: *self.next.get_or_insert(status.applied_index + 1) };
        let mut client = self.cluster.member_client(&member);
        let mut parts = match respond(&member, self.cluster.timeout(), client.log(request)).await {
            Ok(parts) => parts,
            Err(failure) => return self.interrupted(&member, failure).await,
        };
        self.report.connected();
        let mut stale = std::pin::pin!(until_stale(&member));
        loop {
            if self.download.is_none() && self.is_snapshot_due() {
                self.download = Some(self.begin_snapshot());
            }
            // With --once, finish as soon as the target index has been received. Waiting for another entry
            // could take up to a minute on an idle cluster.
            let is_busy = self.download.is_some() || self.pruning.is_some();
            if self.options.once && !is_busy && self.next > Some(self.target_index) {
                self.reported = None;
                self.flush_and_report().await?;
                if self.needs_snapshot {
                    continue;
                }
                return Ok(FollowEnd::Done);
            }
            let due = self.due();
            tokio::select! {
                biased;
                _ = &mut *stop => return Ok(FollowEnd::Done),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => self.flush_and_report().await?,
                Some(taken) = OptionFuture::from(self.download.as_mut()) => {
                    self.download = None;
                    self.finish_snapshot(taken?).await?;
                }
                Some(oldest) = OptionFuture::from(self.pruning.as_mut()) => {
                    self.pruning = None;
                    self.finish_pruning(oldest?).await?;
                }
                failure = &mut stale => return self.interrupted(&member, failure).await,
                part = next_part(&mut parts) => match part {
                    Ok(part) => self.buffer_entries(part).await?,
                    Err(failure) => return self.interrupted(&member, failure).await,
                },
            }
            if self.pending.bytes >= PENDING_MAX {
                self.flush_and_report().await?;
            }
        }
    }

    /// Handles the failure of a member's stream.
    async fn interrupted(&mut self, member: &Connection, failure: Error) -> Result<FollowEnd> {
        if failure.is(ErrorKind::WatchGap) {
            self.record_gap(&failure.to_string()).await?;
            return Ok(FollowEnd::Gap);
        }
        if !failure.is_unavailable() {
            return Err(failure);
        }
        self.cluster.abandon(member);
        Ok(FollowEnd::Interrupted(failure))
    }

    /// Records a gap in the archived log and schedules a new snapshot.
    async fn record_gap(&mut self, gap_cause: &str) -> Result {
        self.store_pending().await?;
        self.next = None;
        // A snapshot in progress may be from before the gap.
        (self.needs_snapshot, self.download) = (true, None);
        let detail = format!(
            "the backup has a gap until its next snapshot, and points in time within the gap cannot be \
             restored: {gap_cause}"
        );
        (self.on_event)(Event::Gap { detail })
    }

    async fn buffer_entries(&mut self, part: v1::LogPart) -> Result {
        // A proxy or a reconnect may have taken this stream to another member than the one that was checked.
        // Release 0.2.0 sends no ids.
        if !part.cluster_id.is_empty() {
            check_ids(&self.store.cluster(), &ClusterIds::new(&part.cluster_id, &part.unique_id))?;
            self.store.record_unique_id(&part.unique_id).await?;
        }
        self.tail.advance(&part);
        let pending = &mut self.pending;
        if pending.since.is_none() {
            pending.since = Some(Instant::now());
            pending.first = self.next.unwrap_or_default();
        }
        pending.bytes += part.entries.iter().map(|entry| entry.commands.len()).sum::<usize>();
        pending.entries.extend(part.entries);
        (pending.through, pending.mark) = (part.through_index, part.mark);
        self.next = Some(part.through_index + 1);
        Ok(())
    }

    /// Returns when the buffered entries must be flushed, or `None` if there are none.
    fn due(&self) -> Option<Instant> {
        let zxid = self.pending.mark.as_ref().map(|mark| mark.zxid);
        let is_idle = zxid.is_some() && zxid == self.coverage.map(|coverage| coverage.zxid);
        let wait = if is_idle { self.options.every.max(IDLE_FLUSH_INTERVAL) } else { self.options.every };
        self.pending.since.map(|since| since + wait)
    }

    /// Writes the buffered entries to the store. On failure they stay buffered.
    async fn store_pending(&mut self) -> Result {
        let Pending { entries, first, through, mark, since, .. } = &self.pending;
        if since.is_none() {
            return Ok(());
        }
        let entry_time_ms =
            entries.last().and_then(|entry| Some(Batch::parse(&entry.commands).ok()?.0.time.0));
        let time_ms = mark.as_ref().map(|mark| mark.time_ms).or(entry_time_ms).unwrap_or_default().max(0);
        let meta = EntriesMeta {
            cluster: self.store.cluster(),
            first: *first,
            last: *through,
            digest: mark.as_ref().map(|mark| hex(&mark.digest)),
        };
        let object = Object::Entries { first: *first, last: *through, time_ms };
        let commands = entries.iter().map(|entry| (entry.index, entry.commands.clone())).collect();
        let bytes = self.store.put_segment(&object, &Entries { meta, commands }).await?;
        self.snapshot.log_bytes += bytes;
        self.inventory.add(StoredObject { object, bytes });
        let mark = std::mem::take(&mut self.pending).mark;
        if let Some(mark) = mark {
            self.coverage = self.coverage.max(Some(Coverage { time_ms: mark.time_ms, zxid: mark.zxid }));
            let backed_up_time = exact_time(mark.time_ms);
            let log_size = size(self.snapshot.log_bytes);
            self.report.set_status(&format!(
                "backed up to {backed_up_time}, transaction {}; {log_size} of log since the last snapshot",
                mark.zxid
            ));
        }
        Ok(())
    }

    async fn flush_and_report(&mut self) -> Result {
        self.store_pending().await?;
        let Some(coverage) = self.restorable() else { return Ok(()) };
        if self.reported.is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
            return Ok(());
        }
        self.store.keep_archive().await?;
        if let Some(problem) = self.inventory.inspect(&self.store).await? {
            // A store that loses each new snapshot must not keep the cluster busy with building them.
            if std::mem::replace(&mut self.is_repairing, true) {
                self.needs_snapshot = true;
                return Err(Error::other(format!("{} keeps losing files: {problem}", self.store.location())));
            }
            self.report
                .warn(&format!("the latest point cannot be restored: {problem}; taking a new snapshot"));
            // A snapshot in progress may be from before the loss.
            (self.needs_snapshot, self.download) = (true, None);
            return Ok(());
        }
        self.is_repairing = false;
        // A job that runs once ends by itself. A change of keys has been noticed above, and stops the earlier job.
        if !self.options.once {
            self.writer.claim(&self.store).await?;
        }
        let backup = v1::Backup {
            name: self.options.name.clone(),
            time_ms: coverage.time_ms,
            zxid: coverage.zxid,
            place: self.store.location(),
            is_inherited: false,
        };
        let ClusterIds { cluster_id, unique_id } = self.store.cluster();
        let request = v1::ReportBackupRequest {
            backup: Some(backup),
            cluster_id,
            unique_id: unique_id.unwrap_or_default(),
        };
        match self.cluster.report_backup(request).await.map_err(Error::from) {
            Ok(_) => {}
            // A cluster that is low on disk space or memory rejects the report, but still needs its backup.
            Err(failure) if failure.is(ErrorKind::Overloaded) => {
                let warning = format!(
                    "the backup is stored, but the cluster could not record it, so \
                     `quorate cluster status` will not show it: the cluster is overloaded: {failure}"
                );
                self.report.warn(&warning);
            }
            Err(failure) => return Err(failure),
        }
        self.reported = Some(Instant::now());
        Ok(())
    }

    /// Returns the latest point in time that can be restored from what this process has archived. Returns
    /// `None` if it has archived nothing yet, or if the backup still needs a snapshot.
    fn restorable(&self) -> Option<Coverage> {
        self.coverage.filter(|_| !self.needs_snapshot)
    }

    fn is_snapshot_due(&self) -> bool {
        if self.needs_snapshot || self.options.once && self.snapshot.is_own {
            return self.needs_snapshot;
        }
        let is_old = self.snapshot.age() >= self.options.snapshot_every;
        is_old
            || self.snapshot.has_old_keys
            || self.snapshot.log_bytes > LOG_MIN.max(self.snapshot.bytes * LOG_PER_SNAPSHOT)
    }

    /// Returns a future that downloads a snapshot into the backup. The log must keep streaming during the
    /// download, or else the member could purge the entries after the snapshot before they are archived.
    fn begin_snapshot(&self) -> SnapshotDownload<'a> {
        let (store, mut cluster) = (self.store.clone(), self.cluster.duplicate());
        Box::pin(async move { snapshots::take(&store, &mut cluster).await })
    }

    async fn finish_snapshot(&mut self, StoredObject { object, bytes }: StoredObject) -> Result {
        let Object::Snapshot { index, zxid, time_ms } = object else { return Ok(()) };
        self.snapshot =
            LastSnapshot { last_ms: now_ms(), bytes, log_bytes: 0, is_own: true, has_old_keys: false };
        self.needs_snapshot = false;
        self.inventory.add(StoredObject { object, bytes });
        // With the log up to this snapshot, the previous snapshot can replace it.
        self.target_index = self.target_index.max(index);
        self.coverage = self.coverage.max(Some(Coverage { time_ms, zxid }));
        (self.on_event)(Event::Snapshot { time_ms, zxid, bytes })?;
        self.flush_and_report().await?;
        self.pruning = self.begin_pruning();
        Ok(())
    }

    /// Returns a future that finds the oldest snapshot that the `--keep` period needs, or `None` without `--keep`. It
    /// downloads that snapshot to verify it, so the log must keep streaming meanwhile.
    fn begin_pruning(&self) -> Option<Pruning<'a>> {
        let keep = self.options.keep?;
        let (store, inventory, report) = (self.store.clone(), self.inventory.clone(), self.report);
        Some(Box::pin(async move { snapshots::oldest_needed(&store, keep, &inventory, report).await }))
    }

    /// Deletes the backup files from before the `oldest` snapshot that is needed.
    async fn finish_pruning(&mut self, oldest: Option<Object>) -> Result {
        let (files, bytes) = match oldest {
            Some(oldest) => snapshots::delete_before(&self.store, &oldest).await?,
            None => (0, 0),
        };
        self.has_pruned = true;
        if files == 0 {
            return Ok(());
        }
        (self.on_event)(Event::Deleted { files, bytes })
    }
}
