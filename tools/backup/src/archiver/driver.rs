//! Performs a job's actions side by side, and gives it the results.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use quorate::admin::Admin;
use quorate::failover::Connection;
use quorate_proto::v1;
use tokio::time::{Instant, sleep, timeout};

use super::job::{Action, Input, Job, Point, Request, Start};
use super::member::{self, current_status};
use super::pruning::prune;
use super::survey::Survey;
use super::verification::find_damage;
use super::{Event, Options};
use crate::encryption::PublicKeys;
use crate::objects::ClusterIds;
use crate::store::{Location, Store};
use crate::{Error, Report, Result, now_ms};

/// The buffer can exceed this size by one message of the log stream.
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// An inspection is abandoned after this long, so that a new one can start.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(300);

/// A backup that is ready to run.
pub struct Archiver<'a> {
    job: Job,
    cluster: &'a mut Admin,
    requests: Requests<'a>,
    on_event: &'a dyn Fn(Event) -> Result,
}

/// What the requests that run beside the log stream share.
struct Requests<'a> {
    store: Store,
    /// Each request duplicates this client.
    cluster: Admin,
    ids: ClusterIds,
    name: String,
    is_single: bool,
    report: &'a dyn Report,
}

/// The result of [`connect`], with the client that it has borrowed.
type Connected<'a> = (&'a mut Admin, Result<(Connection, v1::StatusResponse)>);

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
        let ids = ClusterIds::new(&status.cluster_id, &status.unique_id);
        let store = Store::prepare(location, &ids, keys).await?;
        let start = Start {
            cluster: ids.clone(),
            applied_index: status.applied_index,
            is_ambiguous: status.is_id_shared && store.cluster().unique_id.is_none(),
            location: store.location(),
            failovers: cluster.endpoints().len(),
            buffer_bytes_max: BUFFER_BYTES_MAX,
        };
        let name = options.name.clone();
        let requests =
            Requests { store, cluster: cluster.duplicate(), ids, name, is_single: options.once, report };
        Ok(Archiver { job: Job::new(options, start), cluster, requests, on_event })
    }

    /// Archives the log until `stop` resolves or, with [`Options::once`], the current state is backed up.
    pub async fn run(self, stop: impl Future) -> Result {
        let Archiver { mut job, cluster, requests, on_event } = self;
        let report = requests.report;
        let started = Instant::now();
        let mut stop = pin!(stop.fuse());
        let mut running = FuturesUnordered::new();
        let mut idle_cluster = Some(cluster);
        let mut connecting: LocalBoxFuture<Connected> = pending().boxed_local();
        let mut followed: Option<Connection> = None;
        let mut log: member::Log = stream::pending().boxed_local();
        // A reason to stop of which the job knows nothing.
        let mut failure = None;
        let mut input = Input::Time;
        loop {
            let had_failed = failure.is_some();
            for action in job.step(input, started.elapsed()) {
                match action {
                    Action::Connect => {
                        let cluster = idle_cluster.take().expect("the job connects once at a time");
                        connecting = connect(cluster).boxed_local();
                        log = stream::pending().boxed_local();
                    }
                    Action::Follow(first) => {
                        let (cluster, member) =
                            idle_cluster.as_ref().zip(followed.clone()).expect("the job is connected");
                        log = member::log(cluster, member, first);
                    }
                    Action::Announce(event) => failure = failure.or(on_event(event).err()),
                    Action::Warn(text) => report.warn(&text),
                    Action::SetStatus(text) => report.set_status(&text),
                    Action::Disconnected(reason) => report.disconnected(reason),
                    Action::Reconnected => report.connected(),
                    Action::Exit(result) => return failure.map_or(result, Err),
                    Action::Request(request) => running.push(requests.perform(request)),
                }
            }
            let pause = job.wake_at().map(|time| time.saturating_sub(started.elapsed()));
            input = tokio::select! {
                biased;
                () = async {}, if failure.is_some() && !had_failed => Input::Stop,
                _ = &mut stop => Input::Stop,
                Some(answer) = running.next() => answer,
                (cluster, connected) = &mut connecting, if idle_cluster.is_none() => {
                    match (idle_cluster.insert(cluster), connected) {
                        (cluster, Err(denial)) if denial.locks_out(cluster) => {
                            failure = Some(denial);
                            Input::Stop
                        }
                        (_, connected) => Input::Connected(connected.map(|(member, status)| {
                            followed = Some(member);
                            Box::new(status)
                        })),
                    }
                }
                Some(part) = log.next(), if job.wants_log() => {
                    if let (Err(failure), Some(cluster), Some(member)) = (&part, &mut idle_cluster, &followed)
                        && failure.is_unavailable()
                    {
                        cluster.abandon(member);
                    }
                    Input::Received(part)
                }
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => Input::Time,
            };
        }
    }
}

async fn connect(cluster: &mut Admin) -> Connected<'_> {
    let connected = match current_status(cluster).await {
        // This call renews the credentials if their files have changed, and otherwise says why they are rejected.
        Err(failure) if failure.is_outage() && !failure.is_unavailable() => {
            let denial = cluster.status().await.err().map(Error::from);
            Err(denial.filter(|denial| denial.locks_out(cluster)).unwrap_or(failure))
        }
        connected => connected,
    };
    (cluster, connected)
}

impl Requests<'_> {
    async fn perform(&self, request: Request) -> Input {
        let Requests { store, report, .. } = self;
        // An old backup lacks the unique id. It gets it with the first file, after the job has checked the cluster.
        let record_id = store.record_unique_id(self.ids.unique_id.as_deref().unwrap_or_default());
        match request {
            Request::Survey => Input::Surveyed(Survey::read(store, now_ms(), *report).await),
            Request::StoreSegment(object, entries) => {
                Input::SegmentStored(record_id.and_then(|()| store.put_segment(&object, &entries)).await)
            }
            Request::StoreSnapshot => {
                let mut cluster = self.cluster.duplicate();
                Input::SnapshotStored(
                    record_id.and_then(|()| member::store_snapshot(store, &mut cluster)).await,
                )
            }
            Request::Verify(files) => {
                Input::Verified(find_damage(store, files, self.is_single, *report).await)
            }
            Request::Inspect(inventory) => {
                let condition = timeout(INSPECTION_TIMEOUT, inventory.inspect(store)).await;
                Input::Inspected(condition.unwrap_or_else(|_| Err(Error::unavailable("the check timed out"))))
            }
            Request::Prune(keep, inventory) => {
                let oldest_ms = now_ms().saturating_sub(i64::try_from(keep.as_millis()).unwrap_or(i64::MAX));
                Input::Pruned(prune(store, oldest_ms, &inventory, *report).await)
            }
            Request::Report(point) => Input::Reported(self.report_progress(point).await),
        }
    }

    async fn report_progress(&self, Point { time_ms, zxid }: Point) -> Result {
        let backup = v1::Backup {
            name: self.name.clone(),
            time_ms,
            zxid,
            place: self.store.location(),
            is_inherited: false,
        };
        let request = v1::ReportBackupRequest {
            backup: Some(backup),
            cluster_id: self.ids.cluster_id.clone(),
            unique_id: self.ids.unique_id.clone().unwrap_or_default(),
        };
        self.cluster.duplicate().report_backup(request).await?;
        Ok(())
    }
}
