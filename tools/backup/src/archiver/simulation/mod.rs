//! Runs one job after another through seeded faults, and checks their claims with the real restore.
//!
//! The cluster, the time and the store's faults are simulated. The files are real, and so is the code that surveys,
//! verifies, inspects and prunes them. The variable `SEED` runs a single seed.

mod cluster;
mod process;

use std::path::PathBuf;
use std::time::Duration;

use fastrand::Rng;

use crate::Silent;
use crate::objects::{Archive, Object};
use crate::replay::state_at;
use crate::restore_point::RestorePoint;
use crate::store::{Location, Store};
use cluster::Cluster;
use process::{End, Process};

const SEEDS: u64 = 2000;
const THREADS: u64 = 2;
const START_MS: i64 = 1_800_000_000_000;
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// Faults begin before this time.
const FAULTS_UNTIL: Duration = Duration::from_secs(200);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    SlowStore,
    SlowListings,
    DeniedListings,
    DeniedReads,
    FailingUploads,
    FailingSnapshotUploads,
    FullStore,
    ClusterOutage,
}

const FAULTS: [Fault; 8] = [
    Fault::SlowStore,
    Fault::SlowListings,
    Fault::DeniedListings,
    Fault::DeniedReads,
    Fault::FailingUploads,
    Fault::FailingSnapshotUploads,
    Fault::FullStore,
    Fault::ClusterOutage,
];

struct World {
    seed: u64,
    random: Rng,
    now: Duration,
    cluster: Cluster,
    directory: PathBuf,
    store: Store,
    /// Each fault with its start and its end.
    faults: Vec<(Fault, Duration, Duration)>,
    /// Counts the events that break every connection to the cluster.
    breaks: u64,
    roll_back_at: Option<Duration>,
    /// The time of the rollback once it has happened, or else 0.
    rolled_back_ms: i64,
    /// Whether a job has stored a new history that it could not compare with the backup: without its survey, or
    /// without an entry to compare and then without a snapshot that is later than the rollback.
    has_two_histories: bool,
    write_interval: Duration,
    write_at: Duration,
    checkpoint_at: Duration,
    /// Whether a job may delete files.
    prunes: bool,
}

impl World {
    async fn new(seed: u64, directory: PathBuf) -> World {
        let mut random = Rng::with_seed(seed);
        let cluster = Cluster::new(START_MS);
        let archive = Archive { format: Archive::FORMAT, cluster: cluster.ids() };
        std::fs::write(directory.join(Archive::NAME), serde_json::to_vec(&archive).expect("encoded"))
            .expect("written");
        let store =
            Store::open(Location::Directory(directory.clone()), Default::default()).await.expect("opened");
        let mut faults = Vec::new();
        for _ in 0..random.u32(0..4) {
            let start = up_to(&mut random, FAULTS_UNTIL);
            let fault = FAULTS[random.usize(..FAULTS.len())];
            faults.push((fault, start, start + up_to(&mut random, Duration::from_secs(150))));
        }
        let roll_back_at = (random.u32(..4) == 0).then(|| up_to(&mut random, FAULTS_UNTIL));
        if let Some(at) = roll_back_at.filter(|_| random.bool()) {
            faults.push((Fault::DeniedListings, at, at + Duration::from_secs(100)));
        }
        World {
            seed,
            now: Duration::ZERO,
            cluster,
            directory,
            store,
            faults,
            breaks: 0,
            roll_back_at,
            rolled_back_ms: 0,
            has_two_histories: false,
            write_interval: Duration::from_secs([4, 12, 40][random.usize(..3)]),
            write_at: Duration::from_millis(1),
            checkpoint_at: CHECKPOINT_INTERVAL,
            prunes: random.u32(..3) == 0,
            random,
        }
    }

    fn now_ms(&self) -> i64 {
        START_MS + self.now.as_millis() as i64
    }

    fn has_rolled_back(&self) -> bool {
        self.rolled_back_ms > 0
    }

    fn has(&self, fault: Fault) -> bool {
        self.faults.iter().any(|(kind, start, end)| *kind == fault && (*start..*end).contains(&self.now))
    }

    /// Returns when the cluster changes next.
    fn next_change(&self) -> Duration {
        self.write_at.min(self.checkpoint_at).min(self.roll_back_at.unwrap_or(Duration::MAX))
    }

    fn advance_to(&mut self, time: Duration) {
        while self.next_change() <= time {
            self.now = self.next_change();
            if self.roll_back_at.take_if(|at| *at == self.now).is_some() {
                self.cluster.roll_back(self.random.u64(1..=self.cluster.applied()));
                self.rolled_back_ms = self.now_ms();
                self.breaks += 1;
            } else if self.now == self.checkpoint_at {
                self.checkpoint_at += CHECKPOINT_INTERVAL;
                self.cluster.checkpoint();
            } else {
                self.write_at += Duration::from_millis(1) + up_to(&mut self.random, self.write_interval);
                self.write();
            }
        }
        self.now = time;
    }

    fn write(&mut self) {
        if self.has(Fault::ClusterOutage) {
            self.breaks += 1;
        } else if self.now < FAULTS_UNTIL && self.random.u32(..15) == 0 {
            self.breaks += 1;
            self.cluster.elect();
        } else {
            self.cluster.write(self.now_ms());
        }
    }

    /// Stores a file without syncing it.
    fn put(&self, object: &Object, bytes: &[u8]) -> u64 {
        std::fs::write(self.directory.join(object.name()), bytes).expect("written");
        bytes.len() as u64
    }

    /// Truncates the newest snapshot, or a segment after it.
    async fn damage_a_file(&mut self) {
        let stored = self.store.list().await.expect("listed");
        let files = super::inventory::Inventory::of(&stored).needed();
        if let Some(file) = self.random.choice(files) {
            let bytes = std::fs::read(self.directory.join(file.object.name())).expect("readable");
            self.put(&file.object, &bytes[..bytes.len() / 2]);
        }
    }

    /// Checks that `point` restores to a state that the cluster had at `time_ms` or later.
    async fn check_restore(&self, point: RestorePoint, time_ms: i64) {
        let seed = self.seed;
        let state = match state_at(&self.store, point, &Silent).await {
            Ok(state) => state,
            // Nothing in their names may tell the two histories apart. The restore then names the times that work.
            Err(failure) if self.has_two_histories && failure.to_string().contains("still restorable") => {
                return;
            }
            Err(failure) => panic!("seed {seed}: {failure}"),
        };
        assert!(
            state.time().0 >= time_ms,
            "seed {seed}: {point} ends at {}, before {time_ms}",
            state.time().0
        );
        assert_eq!(Some(&state.digest()), self.cluster.digests.get(&state.time().0), "seed {seed}: {point}");
    }
}

fn up_to(random: &mut Rng, max: Duration) -> Duration {
    Duration::from_millis(random.u64(0..=max.as_millis() as u64))
}

async fn run_seed(seed: u64) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut world = World::new(seed, directory.path().into()).await;
    while world.now < FAULTS_UNTIL {
        let once = world.random.u32(..3) == 0;
        let signal_at = world.now + up_to(&mut world.random, Duration::from_secs(if once { 3 } else { 120 }));
        let end = [End::Stop, End::Kill][world.random.usize(..2)];
        Process::new(&mut world, once).run(&mut world, signal_at, end).await;
        // Only a job that can read the files can find their damage.
        if world.faults.is_empty() && world.random.bool() {
            world.damage_a_file().await;
            Process::new(&mut world, true).run(&mut world, Duration::MAX, End::Stop).await;
        }
        let pause = Duration::from_secs([1, 1, 20, 70][world.random.usize(..4)]);
        let restart_at = world.now + up_to(&mut world.random, pause);
        world.advance_to(restart_at);
    }
    // The last job lives through the end of the faults, and must then catch up by itself.
    let calm_at = world.faults.iter().map(|(_, _, end)| *end).fold(world.now, Duration::max);
    // A snapshot's pause is at most as long as its failures have lasted.
    let pause = if world.faults.iter().any(|(fault, ..)| *fault == Fault::FailingSnapshotUploads) {
        calm_at - world.now
    } else {
        Duration::ZERO
    };
    let deadline = calm_at + pause + Duration::from_secs(45);
    let mut job = Process::new(&mut world, false);
    loop {
        match job.run(&mut world, deadline, End::Kill).await {
            None => break,
            Some(Err(failure)) if failure.is_conflict() => return,
            // Its service manager restarts it.
            Some(_) => {
                world.advance_to((world.now + Duration::from_secs(10)).min(deadline));
                job = Process::new(&mut world, false);
            }
        }
    }
    let calm_ms = START_MS + calm_at.as_millis() as i64;
    let (last_write_ms, _) = world.cluster.digests.range(..calm_ms).next_back().expect("the first entry");
    // A rollback may have undone that write.
    world.check_restore(RestorePoint::Newest, world.cluster.state.time().0.min(*last_write_ms)).await;
}

#[test]
fn whatever_a_job_reports_can_be_restored_despite_seeded_faults() {
    let seeds = match std::env::var("SEED") {
        Ok(seed) => seed.parse().map(|seed| seed..seed + 1).expect("SEED is a number"),
        Err(_) => 0..SEEDS,
    };
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let seeds = seeds.clone().filter(move |seed| seed % THREADS == thread);
            scope.spawn(move || {
                let runtime =
                    tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
                seeds.for_each(|seed| runtime.block_on(run_seed(seed)));
            });
        }
    });
}
