//! Takes periodic snapshots and archives the Raft log between them.
//!
//! The archiver streams the log from one member, and fails over to another if that member stops or loses its
//! quorum. After a failover, some entries may be stored twice. Members retain their log for only a few
//! minutes. A longer interruption therefore leaves a gap, and the backup continues with a new snapshot.
//!
//! On each connection, the archiver checks that the member's log continues the history in the backup (see
//! [`continuity`]). Storing must not wait for any other request to the store, or the members would purge what it has
//! not read. So the [`inspector`] checks and prunes beside it, and a slow [`survey`] at the start overlaps with the
//! log stream. The one exception is the store's check against adding plaintext to an encrypted backup.

mod continuity;
mod inspector;
mod inventory;
mod log_stream;
mod pruning;
mod snapshots;
mod survey;
mod task;

use std::rc::Rc;
use std::time::Duration;

use quorate::admin::Admin;
use quorate::failover::Backoff;
use quorate::failover::Connection;
use quorate_core::error::ErrorKind;
use quorate_core::operations::batch::Batch;
use quorate_core::text::human::{hex, size};
use quorate_proto::v1;
use serde::Serialize;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::respond;
use crate::encryption::PublicKeys;
use crate::objects::{ClusterIds, Entries, EntriesMeta, Object};
use crate::ranges::exact_time;
use crate::store::{Location, Store, StoredObject};
use crate::{Error, Report, Result, now_ms};
use continuity::{Tail, check_ids};
use inspector::{Finding, Inspector};
use inventory::{Condition, Inventory};
use log_stream::{current_status, next_part};
use pruning::Deleted;
use snapshots::LastSnapshot;
use survey::Survey;
use task::Task;

/// The buffer size, in bytes, at which log entries are flushed to the store. The buffer can exceed this size
/// by at most one message of the log stream.
const PENDING_MAX: usize = 16 << 20;
/// The minimum time for which log entries stay buffered while the cluster commits no transactions. The time
/// is long so that backing up an idle cluster does not produce many small files and progress reports.
const IDLE_FLUSH_INTERVAL: Duration = Duration::from_secs(300);
/// How often the backup's progress is reported to the cluster.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// How long the log is only buffered after an upload has failed, or a survey pauses after a request has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// If the survey takes longer than this, the archiver starts to buffer the oldest entries that the member retains.
const SURVEY_WAIT: Duration = Duration::from_secs(1);
/// If the survey takes longer than this, the archiver stores the log without it, and takes a snapshot.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a full buffer waits for the survey. Members retain at least a minute of their log by default.
const FULL_BUFFER_WAIT: Duration = Duration::from_secs(20);
/// How long a stopping job inspects the store. Its successor cannot read the log meanwhile.
const LAST_INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest pause between snapshots that replace lost files. The pause doubles while the store keeps losing files,
/// so that the cluster is not kept busy with building snapshots.
const REPAIR_DELAY_MAX: Duration = Duration::from_secs(3600);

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
    report: Rc<dyn Report>,
    on_event: &'a dyn Fn(Event) -> Result,
    survey: Task<Result<Survey>>,
    /// Whether storing must wait for the survey, and fail with it.
    needs_survey: bool,
    /// Whether the survey has found the backup's end, or a gap has made it irrelevant.
    is_end_known: bool,
    /// The index at which streaming began without the survey's result, or else 0.
    first_unsurveyed: u64,
    tail: Tail,
    inspector: Inspector,
    /// With `--once`, the command exits after it has archived the log up to this index. The value is
    /// initially the cluster's applied index. Each snapshot that this process takes raises the value to the
    /// snapshot's index.
    target_index: u64,
    /// The next log index to request. If `None`, streaming starts at the next entry that the cluster applies.
    next: Option<u64>,
    pending: Pending,
    coverage: Option<Coverage>,
    /// The last report to the cluster, and when it was made.
    reported: Option<(Coverage, Instant)>,
    snapshot: LastSnapshot,
    /// Whether the backup has no snapshot yet, or has a gap in its log. In both cases, newly archived entries
    /// cannot be restored until a new snapshot is taken.
    needs_snapshot: bool,
    /// The pause before the snapshot that repairs the next loss. It is zero unless the last inspection found a loss.
    repair_delay: Duration,
    /// The pause before the next attempt if a snapshot fails.
    retry_delay: Duration,
    /// No snapshot is started before this time.
    repair_at: Instant,
    download: Task<Result<StoredObject>>,
    /// Whether this process has begun to delete expired backup files (see `--keep`).
    has_pruned: bool,
    /// With `--once`, why pruning has failed. The command fails with it after the backup is complete.
    pruning_failure: Option<Error>,
    /// With `--once`, whether the backup has every write that was acknowledged before the start.
    is_complete: bool,
}

/// Why [`Archiver::follow`] returned.
#[derive(Debug)]
enum FollowEnd {
    /// The archiver was stopped, or it runs once and the current state is backed up.
    Done,
    /// The stream must be opened again, after a gap or a late survey.
    Restart,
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
    /// When to repeat an upload that has failed.
    retry_at: Option<Instant>,
    /// Whether the entries arrived during the survey, which may show that they belong to another history.
    is_unchecked: bool,
}

/// The latest point in time that the backup can restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Coverage {
    time_ms: i64,
    zxid: u64,
}

impl<'a> Archiver<'a> {
    /// Opens the backup of `cluster` at `location`, or starts a new one there.
    pub async fn open(
        cluster: &'a mut Admin,
        location: Location,
        keys: PublicKeys,
        options: Options,
        report: Rc<dyn Report>,
        on_event: &'a dyn Fn(Event) -> Result,
    ) -> Result<Self> {
        let (_, status) = current_status(cluster).await?;
        let store =
            Store::prepare(location, &ClusterIds::new(&status.cluster_id, &status.unique_id), keys).await?;
        let store = Rc::new(store);
        // Nothing but the files tells such a cluster from another one with the same id.
        let is_ambiguous = status.is_id_shared && store.cluster().unique_id.is_none();
        Ok(Archiver {
            survey: Task::idle(),
            needs_survey: options.once || is_ambiguous,
            is_end_known: false,
            first_unsurveyed: 0,
            tail: Tail::default(),
            inspector: Inspector::new(store.clone(), report.clone()),
            target_index: status.applied_index,
            next: None,
            pending: Pending::default(),
            coverage: None,
            reported: None,
            snapshot: LastSnapshot::default(),
            needs_snapshot: true,
            repair_delay: Duration::ZERO,
            retry_delay: Duration::ZERO,
            repair_at: Instant::now(),
            download: Task::idle(),
            has_pruned: false,
            pruning_failure: None,
            is_complete: false,
            options,
            store,
            cluster,
            report,
            on_event,
        })
    }

    /// Archives the log until `stop` resolves or, with [`Options::once`], the current state is backed up.
    pub async fn run(mut self, stop: impl Future) -> Result {
        let mut stop = std::pin::pin!(stop);
        let archiving = async {
            tokio::select! {
                surveyed = self.begin_survey() => surveyed?,
                _ = &mut stop => {
                    // A script must not take this for a backup.
                    let stopped = Error::other("the backup was stopped before it had stored anything");
                    return if self.options.once { Err(stopped) } else { Ok(()) };
                }
            }
            let ended = self.archive(&mut stop).await;
            let stored = self.store_pending().await;
            ended.and(stored)?;
            if self.options.once && !self.is_complete {
                return Err(Error::other("the backup was stopped before it was complete"));
            }
            self.announce_end().await?;
            self.pruning_failure.take().map_or(Ok(()), Err)
        };
        LocalSet::new().run_until(archiving).await
    }

    /// Starts the survey, and waits for it as long as that cannot cause a gap.
    async fn begin_survey(&mut self) -> Result {
        let store = self.store.clone();
        let report = self.report.clone();
        let is_adopted = self.options.adopt;
        if self.needs_survey {
            return self.finish_survey(Ok(Survey::read(&store, is_adopted, &*report).await?));
        }
        let attempts = async move {
            loop {
                match Survey::read(&store, is_adopted, &*report).await {
                    Err(failure) if failure.is_unavailable() => report.disconnected(failure),
                    survey => return survey,
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let timed_out = |_| Err(Error::unavailable("the store is slow to list or send the newest files"));
        self.survey.start(async move { timeout(SURVEY_TIMEOUT, attempts).await.unwrap_or_else(timed_out) });
        match timeout(SURVEY_WAIT, self.survey.result()).await {
            Ok(survey) => self.finish_survey(survey),
            Err(_) => Ok(()),
        }
    }

    /// Continues the backup where the survey has found its end, or else with a snapshot.
    fn finish_survey(&mut self, survey: Result<Survey>) -> Result {
        let Survey { stored, tail, snapshot, next, has_gap } = match survey {
            Ok(survey) => survey,
            Err(failure) if failure.is_conflict() => return Err(failure),
            Err(failure) => {
                self.report.warn(&format!(
                    "it is unknown where the backup in {} ends, and whether this cluster's log continues it; \
                     storing the retained log and a new snapshot: {failure}",
                    self.store.location()
                ));
                return Ok(());
            }
        };
        self.is_end_known = true;
        self.tail = tail;
        self.snapshot = snapshot;
        if self.options.new_snapshot {
            self.snapshot.time_ms = 0;
        }
        self.inspector.inventory = Inventory::of(&stored);
        if next >= self.next {
            // The backup already has whatever was read meanwhile, and the member may have purged the entries after that.
            self.pending = Pending::default();
            self.next = next;
        }
        self.needs_snapshot = has_gap || next.is_none();
        if next.is_some_and(|next| next < self.first_unsurveyed) {
            return self
                .announce_gap("the members have purged the entries that follow the backup's last file");
        }
        // A job that runs every few minutes must not download a snapshot each time.
        if (!self.options.once || self.store.is_directory())
            && !self.needs_snapshot
            && !self.snapshot.is_outdated(self.options.snapshot_every)
            && let Some(newest) = stored.into_iter().rfind(|file| file.object.is_snapshot())
        {
            self.inspector.verify(newest);
        }
        Ok(())
    }

    /// Follows one member after another, until the command should stop.
    async fn archive(&mut self, stop: &mut (impl Future + Unpin)) -> Result {
        // With --once, the command fails over at most once per endpoint, and then exits with an error instead of
        // waiting for the cluster.
        let mut failovers_left = self.cluster.endpoints().len();
        let mut backoff = Backoff::default();
        loop {
            let once = self.options.once;
            let failure = match self.follow(stop).await {
                Ok(FollowEnd::Done) => break Ok(()),
                Ok(FollowEnd::Restart) => continue,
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
                // The disk may be full, and have room again once the expired files are deleted.
                Err(failure) if !failure.is_conflict() && self.inspector.is_pruning() => {
                    tokio::select! {
                        pruned = self.await_pruning() => pruned?,
                        _ = &mut *stop => break Err(failure),
                    }
                    continue;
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
                _ = &mut *stop => break Ok(()),
            }
        }
    }

    async fn await_pruning(&mut self) -> Result {
        while self.inspector.is_pruning() {
            let finding = self.inspector.next().await?;
            self.act_on(finding).await?;
        }
        Ok(())
    }

    /// Prints the latest restorable point.
    async fn announce_end(&self) -> Result {
        let Some(Coverage { time_ms, zxid }) = self.restorable() else { return Ok(()) };
        // With --once, the files have just been inspected. An unreachable store must not keep the job from stopping.
        if !self.options.once
            && let Ok(Ok(Condition::Lost(problem))) =
                timeout(LAST_INSPECTION_TIMEOUT, self.inspector.inventory.inspect(&self.store)).await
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
        self.pending.is_unchecked &= self.survey.is_running();
        // A shorter --keep must free a full disk without a new snapshot. That needs a recent one, because an old one
        // may have been damaged since it was taken.
        if !self.has_pruned && self.options.keep.is_some_and(|keep| self.snapshot.age() < keep) {
            self.prune();
        }
        // If the backup's end is unknown, any entry that the member still has may be missing in it.
        if self.next.is_none() && !self.is_end_known {
            self.first_unsurveyed = status.purged_index + 1;
            self.next = Some(self.first_unsurveyed);
        }
        let request = v1::LogRequest { from_index: *self.next.get_or_insert(status.applied_index + 1) };
        let mut client = self.cluster.member_client(&member);
        let mut parts = match respond(&member, self.cluster.timeout(), client.log(request)).await {
            Ok(parts) => parts,
            Err(failure) => return self.interrupted(&member, failure).await,
        };
        if self.retry_delay.is_zero() {
            self.report.connected();
        }
        loop {
            if !self.download.is_running() && self.is_snapshot_due() {
                self.begin_snapshot();
            }
            // With --once, finish as soon as the target index has been received. Waiting for another entry
            // could take up to a minute on an idle cluster.
            let is_complete =
                self.options.once && !self.download.is_running() && self.next > Some(self.target_index);
            if is_complete && !self.inspector.is_inspecting() && !self.inspector.is_verifying() {
                self.store_pending().await?;
                if self.restorable().is_some_and(|point| self.reported.is_none_or(|(last, _)| last < point)) {
                    self.inspector.inspect();
                } else if !self.inspector.is_pruning() {
                    self.is_complete = true;
                    return Ok(FollowEnd::Done);
                }
            }
            let (due, is_postponed) = (self.due(), Instant::now() < self.repair_at);
            tokio::select! {
                biased;
                _ = &mut *stop => return Ok(FollowEnd::Done),
                survey = self.survey.result() => {
                    self.finish_survey(survey)?;
                    return Ok(FollowEnd::Restart);
                }
                taken = self.download.result() => {
                    let snapshot = taken.inspect_err(|_| self.postpone_snapshot())?;
                    self.finish_snapshot(snapshot).await?;
                }
                finding = self.inspector.next() => self.act_on(finding?).await?,
                () = sleep_until(self.repair_at), if is_postponed => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => self.flush().await?,
                part = next_part(&mut parts), if !is_complete => match part {
                    Ok(part) => self.buffer_entries(part).await?,
                    Err(failure) => return self.interrupted(&member, failure).await,
                },
            }
            if self.pending.bytes >= PENDING_MAX {
                if self.survey.is_running() {
                    let survey = tokio::select! {
                        survey = timeout(FULL_BUFFER_WAIT, self.survey.result()) => survey,
                        _ = &mut *stop => return Ok(FollowEnd::Done),
                    };
                    self.survey.abort().await;
                    let late = |_| Err(Error::unavailable("the log arrives faster than the store responds"));
                    self.finish_survey(survey.unwrap_or_else(late))?;
                    return Ok(FollowEnd::Restart);
                }
                self.flush().await?;
            }
        }
    }

    /// Handles the failure of a member's stream.
    async fn interrupted(&mut self, member: &Connection, failure: Error) -> Result<FollowEnd> {
        if failure.is(ErrorKind::WatchGap) {
            self.record_gap(&failure.to_string()).await?;
            return Ok(FollowEnd::Restart);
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
        self.pending = Pending::default();
        self.next = None;
        // A snapshot in progress may be from before the gap.
        self.download.abort().await;
        if self.survey.is_running() {
            // The survey will show whether the purged entries are missing in the backup.
            return Ok(());
        }
        self.is_end_known = true;
        self.announce_gap(gap_cause)
    }

    fn announce_gap(&mut self, gap_cause: &str) -> Result {
        self.needs_snapshot = true;
        let detail = format!(
            "the backup has a gap until its next snapshot, and points in time within the gap cannot be \
             restored: {gap_cause}"
        );
        (self.on_event)(Event::Gap { detail })
    }

    async fn buffer_entries(&mut self, part: v1::LogPart) -> Result {
        // A proxy or a reconnect may have taken this stream to another member than the one that was checked.
        check_ids(&self.store.cluster(), &ClusterIds::new(&part.cluster_id, &part.unique_id))?;
        self.store.record_unique_id(&part.unique_id).await?;
        self.tail.advance(&part);
        let pending = &mut self.pending;
        if pending.since.is_none() {
            pending.since = Some(Instant::now());
            pending.first = self.next.unwrap_or_default();
        }
        pending.bytes += part.entries.iter().map(|entry| entry.commands.len()).sum::<usize>();
        pending.entries.extend(part.entries);
        pending.through = part.through_index;
        pending.mark = part.mark;
        pending.is_unchecked |= self.survey.is_running();
        self.next = Some(part.through_index + 1);
        Ok(())
    }

    /// Returns when the buffered entries must be flushed, or `None` if there are none.
    fn due(&self) -> Option<Instant> {
        if self.pending.is_unchecked {
            return None;
        }
        let zxid = self.pending.mark.as_ref().map(|mark| mark.zxid);
        let is_idle = zxid.is_some() && zxid == self.coverage.map(|coverage| coverage.zxid);
        let wait = if is_idle { self.options.every.max(IDLE_FLUSH_INTERVAL) } else { self.options.every };
        self.pending.retry_at.or(self.pending.since.map(|since| since + wait))
    }

    /// Writes the buffered entries to the store. They stay buffered on failure, and while they are unchecked.
    async fn store_pending(&mut self) -> Result {
        let Pending { entries, first, through, mark, since, .. } = &self.pending;
        if since.is_none() || self.pending.is_unchecked {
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
        self.inspector.inventory.add(StoredObject { object, bytes });
        let Pending { mark, retry_at, .. } = std::mem::take(&mut self.pending);
        if retry_at.is_some() {
            self.report.connected();
            // The store is back, so a snapshot that has failed need not wait.
            if !std::mem::take(&mut self.retry_delay).is_zero() {
                self.repair_at = Instant::now();
            }
        }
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

    /// Stores the buffered entries, and starts the inspection that precedes a report, if one is due.
    async fn flush(&mut self) -> Result {
        match self.store_pending().await {
            // Keep reading the log during the store's outage, because the members purge it.
            Err(failure)
                if failure.is_unavailable() && !self.options.once && self.pending.bytes < PENDING_MAX =>
            {
                self.report.disconnected(failure);
                self.pending.retry_at = Some(Instant::now() + RETRY_DELAY);
                return Ok(());
            }
            stored => stored?,
        }
        if self.restorable().is_some() && self.reported.is_none_or(|(_, at)| at.elapsed() >= REPORT_INTERVAL)
        {
            self.inspector.inspect();
        }
        Ok(())
    }

    async fn act_on(&mut self, finding: Finding) -> Result {
        match finding {
            Finding::Intact => {
                self.repair_delay = Duration::ZERO;
                self.report_progress().await?;
            }
            Finding::Unknown => self.report_progress().await?,
            Finding::Lost(problem) => self.repair(&problem).await?,
            Finding::Unusable(failure) if self.options.once => return Err(failure),
            Finding::Unusable(failure) => {
                let hint = failure.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
                self.report.warn(&format!("the backup cannot be restored: {failure}{hint}"));
                // Inspect again when the next report would be due.
                self.reported = self.coverage.map(|coverage| (coverage, Instant::now()));
            }
            Finding::Verified | Finding::Pruned(Ok(Deleted { files: 0, .. })) => {}
            Finding::Pruned(Ok(Deleted { files, bytes })) => {
                (self.on_event)(Event::Deleted { files, bytes })?
            }
            Finding::Pruned(Err(failure)) if self.options.once => self.pruning_failure = Some(failure),
            Finding::Pruned(Err(failure)) => {
                self.report.warn(&format!("expired files stay until after the next snapshot: {failure}"));
            }
        }
        Ok(())
    }

    /// Schedules the snapshot that replaces a lost file.
    async fn repair(&mut self, problem: &str) -> Result {
        let delay = self.repair_delay;
        if self.options.once && !delay.is_zero() {
            return Err(Error::other(format!("{} keeps losing files: {problem}", self.store.location())));
        }
        let when = if delay.is_zero() { String::new() } else { format!(" in {} s", delay.as_secs()) };
        self.report
            .warn(&format!("the latest point cannot be restored: {problem}; taking a new snapshot{when}"));
        self.needs_snapshot = true;
        self.repair_at = Instant::now() + delay;
        self.repair_delay = (delay * 2).clamp(REPORT_INTERVAL, REPAIR_DELAY_MAX);
        // A snapshot in progress may be from before the loss.
        self.download.abort().await;
        Ok(())
    }

    async fn report_progress(&mut self) -> Result {
        let Some(coverage) = self.restorable() else { return Ok(()) };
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
        self.reported = Some((coverage, Instant::now()));
        Ok(())
    }

    /// Returns the latest point in time that can be restored from what this process has archived. Returns
    /// `None` if it has archived nothing yet, or if the backup still needs a snapshot.
    fn restorable(&self) -> Option<Coverage> {
        self.coverage.filter(|_| !self.needs_snapshot)
    }

    fn is_snapshot_due(&self) -> bool {
        if self.survey.is_running() || Instant::now() < self.repair_at {
            return false;
        }
        // A snapshot is a checkpoint, after which the member purges the oldest entries. Those must be read first.
        if self.first_unsurveyed > 0 && self.next <= Some(self.target_index) {
            return false;
        }
        if self.options.once && self.snapshot.is_own {
            return self.needs_snapshot;
        }
        self.needs_snapshot || self.snapshot.is_outdated(self.options.snapshot_every)
    }

    /// Starts to download a snapshot into the backup. The log must keep streaming during the download, or else the
    /// member could purge the entries after the snapshot before they are archived.
    fn begin_snapshot(&mut self) {
        let store = self.store.clone();
        let mut cluster = self.cluster.duplicate();
        self.download.start(async move { snapshots::take(&store, &mut cluster).await });
    }

    /// Pauses after a snapshot has failed, so that a store that takes no uploads does not keep the cluster busy.
    fn postpone_snapshot(&mut self) {
        if !self.options.once {
            self.repair_at = Instant::now() + self.retry_delay;
            self.retry_delay = (self.retry_delay * 2).clamp(RETRY_DELAY, REPAIR_DELAY_MAX);
        }
    }

    async fn finish_snapshot(&mut self, StoredObject { object, bytes }: StoredObject) -> Result {
        let Object::Snapshot { index, zxid, time_ms } = object else { return Ok(()) };
        self.snapshot = LastSnapshot { time_ms: now_ms(), bytes, is_own: true, ..LastSnapshot::default() };
        self.needs_snapshot = false;
        if !std::mem::take(&mut self.retry_delay).is_zero() {
            self.report.connected();
        }
        self.inspector.inventory.add(StoredObject { object, bytes });
        // With the log up to this snapshot, the previous snapshot can replace it.
        self.target_index = self.target_index.max(index);
        self.coverage = self.coverage.max(Some(Coverage { time_ms, zxid }));
        (self.on_event)(Event::Snapshot { time_ms, zxid, bytes })?;
        self.prune();
        self.flush().await
    }

    fn prune(&mut self) {
        self.has_pruned = true;
        if let Some(keep) = self.options.keep {
            self.inspector.prune(keep);
        }
    }
}
