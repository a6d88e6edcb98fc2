//! One run of a job: answers its requests after a delay, and checks each of its actions.

use std::time::Duration;

use super::{FAULTS_UNTIL, Fault, World, up_to};
use crate::archiver::job::{Action, Input, Job, Request, Start};
use crate::archiver::pruning::prune;
use crate::archiver::survey::Survey;
use crate::archiver::verification::find_damage;
use crate::archiver::{Event, Options};
use crate::objects::Object;
use crate::restore_point::RestorePoint;
use crate::store::StoredObject;
use crate::{Error, Result, Silent, forks};

/// A doubling pause allows this many attempts during the longest fault.
const FAILED_SNAPSHOTS_PER_FAULT: usize = 9;
const STEPS_MAX: u32 = 10_000;

#[derive(Clone, Copy, PartialEq)]
pub enum End {
    Stop,
    Kill,
}

enum Pending {
    Connect,
    Request(Request),
    /// A snapshot that the member has built.
    Upload(Object, Vec<u8>),
}

pub struct Process {
    job: Job,
    once: bool,
    started: Duration,
    /// The time of the last write before the start.
    acknowledged_ms: i64,
    rolled_back_ms: i64,
    pending: Vec<(Duration, Pending)>,
    /// The index that the stream delivers next.
    cursor: u64,
    /// The values of `World::breaks` and of the member's purged index when the job last connected.
    breaks: u64,
    purged: u64,
    failed_snapshots: usize,
    has_sent_segment: bool,
    /// Whether the job has claimed a restorable point.
    has_reported: bool,
}

impl Process {
    pub fn new(world: &mut World, once: bool) -> Process {
        let random = &mut world.random;
        let options = Options {
            name: "main".into(),
            every: Duration::from_secs(random.u64(5..20)),
            snapshot_every: Duration::from_secs([70, 86_400][random.usize(..2)]),
            keep: world.prunes.then(|| Duration::from_secs(random.u64(0..60))),
            once,
            new_snapshot: random.u32(..10) == 0,
            adopt: false,
        };
        let start = Start {
            cluster: world.cluster.ids(),
            applied_index: world.cluster.applied(),
            is_ambiguous: false,
            location: "the store".into(),
            failovers: 3,
            // A small buffer stands for a busy cluster.
            buffer_bytes_max: [200, 16 << 20][random.usize(..2)],
        };
        Process {
            job: Job::new(options, start),
            once,
            started: world.now,
            acknowledged_ms: world.cluster.state.time().0,
            rolled_back_ms: world.rolled_back_ms,
            pending: Vec::new(),
            cursor: 0,
            breaks: 0,
            purged: 0,
            failed_snapshots: 0,
            has_sent_segment: false,
            has_reported: false,
        }
    }

    /// Runs the job, and signals it at `signal_at`. Returns its result, or `None` if it was killed.
    pub async fn run(&mut self, world: &mut World, mut signal_at: Duration, end: End) -> Option<Result> {
        let mut input = Input::Time;
        for _ in 0..STEPS_MAX {
            for action in self.job.step(input, world.now - self.started) {
                if let Some(result) = self.perform(world, action).await {
                    self.abandon_requests(world).await;
                    return Some(result);
                }
            }
            input = match self.next_input(world, signal_at).await {
                Some(input) => input,
                None if end == End::Kill => {
                    self.abandon_requests(world).await;
                    return None;
                }
                None => {
                    signal_at = Duration::MAX;
                    Input::Stop
                }
            };
        }
        panic!("seed {}: the job is busy without end", world.seed);
    }

    /// Returns the next input, or `None` at `signal_at`.
    async fn next_input(&mut self, world: &mut World, signal_at: Duration) -> Option<Input> {
        loop {
            assert!(world.now < FAULTS_UNTIL * 10, "seed {}: the job is stuck", world.seed);
            if world.now >= signal_at {
                return None;
            }
            if let Some(position) = self.pending.iter().position(|(at, _)| *at <= world.now) {
                let (_, pending) = self.pending.remove(position);
                return Some(self.answer(world, pending).await);
            }
            if self.job.wants_log() {
                if self.breaks != world.breaks {
                    return Some(Input::Received(Err(Error::unavailable("the member has failed"))));
                }
                if let Some(part) = world.cluster.part(self.cursor) {
                    self.cursor = part.as_ref().map_or(0, |part| part.through_index + 1);
                    return Some(Input::Received(part));
                }
            }
            let wake_at = self.job.wake_at().map_or(Duration::MAX, |at| self.started.saturating_add(at));
            if wake_at <= world.now {
                return Some(Input::Time);
            }
            let answers = self.pending.iter().map(|(at, _)| *at);
            world.advance_to(answers.fold(wake_at.min(signal_at).min(world.next_change()), Duration::min));
        }
    }

    /// The store may still complete a request of a process that has ended.
    async fn abandon_requests(&mut self, world: &mut World) {
        world.has_two_histories |= world.has_rolled_back() && self.has_sent_segment && !self.has_reported;
        for (_, pending) in std::mem::take(&mut self.pending) {
            if world.random.bool() {
                self.answer(world, pending).await;
            }
        }
    }

    async fn perform(&mut self, world: &mut World, action: Action) -> Option<Result> {
        let seed = world.seed;
        match action {
            Action::Connect => self.pending.push((world.now + Duration::from_millis(20), Pending::Connect)),
            Action::Follow(first) => self.cursor = first,
            Action::Request(request) => self.send(world, request).await,
            Action::Announce(Event::Reaches { time_ms, .. }) => {
                world.check_restore(RestorePoint::Time(time_ms), time_ms).await;
            }
            Action::Warn(text) if text.starts_with("it is unknown where the backup") => {
                world.has_two_histories |= world.has_rolled_back();
            }
            Action::Exit(result) => {
                if self.once && result.is_ok() && self.rolled_back_ms == world.rolled_back_ms {
                    world.check_restore(RestorePoint::Newest, self.acknowledged_ms).await;
                }
                let is_conflict = result.as_ref().is_err_and(Error::is_conflict);
                assert!(!is_conflict || world.has_rolled_back(), "seed {seed}: {result:?}");
                return Some(result);
            }
            _ => {}
        }
        None
    }

    async fn send(&mut self, world: &mut World, request: Request) {
        let lists = matches!(request, Request::Survey | Request::Inspect(_) | Request::Prune(..));
        let is_slow = world.has(Fault::SlowStore) || lists && world.has(Fault::SlowListings);
        let delay = up_to(&mut world.random, Duration::from_millis(if is_slow { 30_000 } else { 400 }));
        let pending = match request {
            Request::StoreSnapshot if !world.has(Fault::ClusterOutage) => {
                let (object, bytes) = world.cluster.snapshot();
                world.has_two_histories |= object.time_ms() < world.rolled_back_ms;
                Pending::Upload(object, bytes)
            }
            Request::StoreSegment(ref segment, _) => {
                self.has_sent_segment = true;
                self.check_gap(world, segment).await;
                Pending::Request(request)
            }
            Request::Report(point) => {
                self.has_reported = true;
                world.check_restore(RestorePoint::Time(point.time_ms), point.time_ms).await;
                Pending::Request(request)
            }
            request => Pending::Request(request),
        };
        self.pending.push((world.now + delay, pending));
    }

    /// Checks that `segment` follows the stored log, unless the member has purged the entries in between.
    async fn check_gap(&self, world: &World, segment: &Object) {
        let (stored, _) = forks::split(world.store.list().await.expect("listed"), i64::MAX);
        let ends = stored.iter().filter(|file| !file.object.is_snapshot()).map(|file| file.object.last());
        if let Some(end) = ends.max().filter(|_| !world.prunes && !world.has_two_histories) {
            let is_excused = segment.first() <= end + 1 || end < self.purged;
            assert!(is_excused, "seed {}: {} leaves a gap after {end}", world.seed, segment.name());
        }
    }

    async fn answer(&mut self, world: &mut World, pending: Pending) -> Input {
        let fails = |fault: Fault, error: fn(&'static str) -> Error| match world.has(fault) {
            true => Err(error("a simulated fault")),
            false => Ok(()),
        };
        let reach = fails(Fault::ClusterOutage, Error::unavailable);
        let list = fails(Fault::DeniedListings, Error::other);
        let read = fails(Fault::DeniedReads, Error::unavailable);
        // Each upload begins by reading `archive.json`.
        let upload = fails(Fault::DeniedReads, Error::unavailable)
            .and(fails(Fault::FailingUploads, Error::unavailable))
            .and(fails(Fault::FullStore, Error::other));
        let store = &world.store;
        let request = match pending {
            Pending::Connect => {
                self.breaks = world.breaks;
                self.purged = self.purged.max(world.cluster.purged);
                return Input::Connected(reach.map(|()| Box::new(world.cluster.status())));
            }
            Pending::Upload(object, bytes) => {
                let upload = upload.and(fails(Fault::FailingSnapshotUploads, Error::unavailable));
                self.failed_snapshots = if upload.is_ok() { 0 } else { self.failed_snapshots + 1 };
                assert!(
                    self.failed_snapshots <= FAILED_SNAPSHOTS_PER_FAULT * world.faults.len(),
                    "seed {}: too many snapshots",
                    world.seed
                );
                return Input::SnapshotStored(
                    upload.map(|()| StoredObject { bytes: world.put(&object, &bytes), object }),
                );
            }
            Pending::Request(request) => request,
        };
        match request {
            Request::Survey => Input::Surveyed(match list.and(read) {
                Ok(()) => Survey::read(store, world.now_ms(), &Silent).await,
                Err(failure) => Err(failure),
            }),
            Request::StoreSegment(object, entries) => {
                // Only the response may be lost.
                if upload.is_err() && world.random.u32(..8) == 0 {
                    world.put(&object, &entries.encode());
                }
                Input::SegmentStored(upload.map(|()| world.put(&object, &entries.encode())))
            }
            Request::StoreSnapshot => Input::SnapshotStored(Err(Error::unavailable("no quorum"))),
            Request::Verify(_) if read.is_err() => Input::Verified(None),
            Request::Verify(files) => Input::Verified(find_damage(store, files, self.once, &Silent).await),
            Request::Inspect(inventory) => Input::Inspected(match list.and(read) {
                Ok(()) => inventory.inspect(store).await,
                Err(failure) => Err(failure.retryable()),
            }),
            Request::Prune(keep, inventory) => Input::Pruned(match list.and(read) {
                Ok(()) => prune(store, world.now_ms() - keep.as_millis() as i64, &inventory, &Silent).await,
                Err(failure) => Err(failure),
            }),
            Request::Report(point) => {
                // A report from before a rollback does not reach the cluster.
                if reach.is_ok() && self.breaks == world.breaks {
                    world.cluster.reports.push((world.cluster.applied(), point.time_ms));
                }
                Input::Reported(reach)
            }
        }
    }
}
