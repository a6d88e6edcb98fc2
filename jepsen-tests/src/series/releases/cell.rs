//! Runs one lasting fault on a cluster, during one activity or under one standing condition, and measures what that costs their clients.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use futures_util::future::{join_all, try_join_all};
use quorate::{Client, SessionState};
use quorate_coordination::serving::QUORUM_SILENCE_MAX;
use quorate_proto::v1;
use quorate_proto::v1::znodes_client::ZnodesClient;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::cluster::{Build, Cluster, NetworkConditions, Options, admin, disk};
use crate::nemesis::disk_full::DISK_MB;
use crate::nemesis::snapshot::kill_and_purge_log;
use crate::scenarios::{Failure, ensure};

/// For how long the clients are observed. That is several session timeouts.
const WINDOW: Duration = Duration::from_secs(40);
/// A write that takes longer counts as time without commits.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The size of the data in MB. Over a slow or narrow link, its snapshot takes most of the window.
const MEGABYTES: usize = 8;
const NARROW_BITS_PER_SECOND: u64 = 2_000_000;
/// For how long pauses recur before the fault, so that the members have measured them.
const WARM_UP: Duration = Duration::from_secs(10);
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
const SESSION_TIMEOUT_LONG: Duration = Duration::from_secs(40);
/// A build may be without commits, or ready while cut off, for this much longer than the last release.
const TOLERANCE: Duration = Duration::from_secs(3);
const JOINING_MEMBER: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Fault {
    HungDisk,
    SlowDisk,
    FullDisk,
    SlowLink,
    NarrowLink,
    OneWayLink,
    /// Clients still reach the member, but its peers do not.
    CutOff,
    Pause,
    Death,
    /// The member runs for about 50 ms between pauses of about a second.
    Starvation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Victim {
    Leader,
    Follower,
    /// Only for starvation.
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Activity {
    None,
    /// A member returns, and needs a snapshot.
    Return,
    Join,
    /// The healthy members restart in turn.
    Restart,
}

/// What holds before the fault begins, and throughout it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Condition {
    None,
    StarvedVictim,
    /// A follower other than the victim is starved.
    StarvedPeer,
    StarvedAll,
    /// The clients' sessions last 40 s.
    LongTtl,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Cell {
    pub fault: Fault,
    pub victim: Victim,
    pub activity: Activity,
    pub condition: Condition,
    pub voters: u64,
}

/// What a cell has cost. Times are in seconds.
pub(super) struct Costs {
    pub without_commits: f64,
    pub sessions_lost: usize,
    /// How long the activity took until its members served, if it ended within the window.
    catch_up: Option<f64>,
    /// For how long a member that was cut off has reported that it is ready.
    pub ready_while_cut_off: f64,
}

impl Cell {
    /// Returns whether the combination is run. No cluster survives another fault of all members, and only starvation
    /// depends on their number, because it adds a pause to each message.
    pub fn is_meaningful(self) -> bool {
        let is_usual = self.victim != Victim::All && self.voters == 3;
        if self.condition == Condition::None {
            return is_usual || self.fault == Fault::Starvation && self.activity == Activity::None;
        }
        // The pauses of a member that does not run would have no effect, or would end the fault.
        let victim_runs = !matches!(self.fault, Fault::Pause | Fault::Death | Fault::Starvation);
        let is_possible = victim_runs || self.condition != Condition::StarvedVictim;
        // A condition takes the place of the activity.
        is_possible
            && self.activity == Activity::None
            && self.victim != Victim::All
            && (is_usual || self.fault == Fault::CutOff)
    }

    pub fn is_worse(self, own: &Costs, other: &Costs) -> bool {
        // Only gaps beyond the write timeout count, so under starvation one more gap makes that much difference.
        let commits_tolerance = match self.condition {
            Condition::StarvedAll => TOLERANCE + self.write_timeout(),
            _ => TOLERANCE,
        };
        // A starved member keeps its clients for as long as its pauses can explain the quorum's silence.
        let readiness_tolerance = match self.condition {
            Condition::StarvedVictim => QUORUM_SILENCE_MAX,
            _ => TOLERANCE,
        };
        own.sessions_lost > other.sessions_lost
            || own.without_commits > other.without_commits + commits_tolerance.as_secs_f64()
            || own.ready_while_cut_off > other.ready_while_cut_off + readiness_tolerance.as_secs_f64()
    }

    pub async fn run(self, build: Build) -> Result<Costs, Failure> {
        let mut options =
            Options::members(self.voters).build(build).with_fault_injection().flag("--checkpoint-seconds", 1);
        options.disk_mb = (self.fault == Fault::FullDisk).then_some(DISK_MB);
        let mut cluster = Cluster::start(options.flag("--checkpoint-log-mb", 1)).await?;
        let endpoints = cluster.endpoints();
        let ttl = if self.condition == Condition::LongTtl { SESSION_TIMEOUT_LONG } else { SESSION_TIMEOUT };
        let connect =
            |seeds: &[String]| Client::builder().endpoints(seeds.to_vec()).session_timeout(ttl).connect();
        let writer = connect(&endpoints).await?;
        for number in 0..MEGABYTES {
            writer.create(&format!("/{number}"), vec![0; 1_000_000]).await?;
        }
        let absent = cluster.leader().await? % 3 + 1;
        if matches!(self.activity, Activity::Return | Activity::Join) {
            let is_purged = kill_and_purge_log(&mut cluster, absent).await?;
            ensure(is_purged, || "the log was not purged, so no snapshot is needed".into())?;
        }
        if self.activity == Activity::Join {
            cluster.restart(absent).await?;
        }
        let leader = cluster.leader().await?;
        let is_victim = |id: &u64| (*id == leader) == (self.victim == Victim::Leader);
        let victim = cluster.running().into_iter().find(is_victim).expect("two members run");
        let mut seeds = endpoints.clone();
        // The victim's clients would need a write to resume their sessions, which then succeeds only by chance.
        if self.condition == Condition::StarvedAll {
            seeds.remove(victim as usize - 1);
        }
        let clients = try_join_all((0..6).map(|_| connect(&seeds))).await?;
        if self.activity == Activity::Join {
            cluster.add_slot(JOINING_MEMBER, true)?;
            cluster.install(JOINING_MEMBER, build);
        }
        let starved = self.starved(&cluster, leader, victim);
        let warm_up = if self.condition == Condition::None { Duration::ZERO } else { WARM_UP };
        let began = Instant::now() + warm_up;
        let end = began + WINDOW;
        let starvation = try_join_all(starved.into_iter().map(|(id, process)| starve(id, process, end)));
        let victim_http = cluster.member(victim).http.clone();
        let observation = async {
            sleep_until(began).await;
            self.inject(&mut cluster, victim)?;
            let activity = async {
                let done = timeout_at(end, self.act(&mut cluster, victim, absent)).await;
                matches!(done, Ok(Ok(()))).then(|| began.elapsed().as_secs_f64())
            };
            let readiness = async {
                if self.fault != Fault::CutOff {
                    return 0.0;
                }
                let _ = timeout_at(end, until_not_ready(&victim_http)).await;
                began.elapsed().as_secs_f64()
            };
            let (catch_up, without_commits, ready_while_cut_off) = tokio::join!(
                activity,
                time_without_commits(&endpoints, self.write_timeout(), end),
                readiness
            );
            let is_lost = |client: &&Client| *client.state().borrow() == SessionState::Expired;
            let sessions_lost = clients.iter().filter(is_lost).count();
            Ok(Costs {
                without_commits: without_commits.as_secs_f64(),
                sessions_lost,
                catch_up,
                ready_while_cut_off,
            })
        };
        let (costs, starvation) = tokio::join!(observation, starvation);
        starvation.and(costs)
    }

    /// Returns the members that run only in bursts, each with its process id.
    fn starved(self, cluster: &Cluster, leader: u64, victim: u64) -> Vec<(u64, u32)> {
        let peer = cluster.running().into_iter().find(|id| ![leader, victim].contains(id));
        let is_starved = |id: &u64| {
            let is_victim = *id == victim || self.victim == Victim::All;
            match (self.fault, self.condition) {
                (Fault::Starvation, _) if is_victim => true,
                (Fault::Pause | Fault::Death, _) if is_victim => false,
                (_, Condition::StarvedVictim) => is_victim,
                (_, Condition::StarvedPeer) => Some(*id) == peer,
                (_, Condition::StarvedAll) => true,
                (_, Condition::None | Condition::LongTtl) => false,
            }
        };
        let members = cluster.running().into_iter().filter(is_starved);
        members.filter_map(|id| Some((id, cluster.member(id).pid()?))).collect()
    }

    fn inject(self, cluster: &mut Cluster, victim: u64) -> Result<(), Failure> {
        match self.fault {
            Fault::HungDisk => cluster.hang_fsync(victim)?,
            Fault::SlowDisk => cluster.faults(victim)?.slow_sync(Duration::from_millis(500))?,
            Fault::FullDisk => disk::fill(&cluster.member(victim).data_dir)?,
            Fault::SlowLink | Fault::NarrowLink => {
                cluster.limit_bandwidth(&[victim], NARROW_BITS_PER_SECOND)?
            }
            Fault::OneWayLink => cluster.firewall(victim)?,
            Fault::CutOff => cluster.cut_off(victim)?,
            Fault::Pause => cluster.pause(victim)?,
            Fault::Death => cluster.power_off(victim)?,
            Fault::Starvation => {}
        }
        Ok(())
    }

    /// Returns the time after which a write counts as time without commits.
    fn write_timeout(self) -> Duration {
        // A write then waits out a pause of each member on its way.
        let needs_starved = matches!(self.condition, Condition::StarvedPeer | Condition::StarvedAll);
        if self.victim == Victim::All || needs_starved { 4 * WRITE_TIMEOUT } else { WRITE_TIMEOUT }
    }

    async fn act(self, cluster: &mut Cluster, victim: u64, absent: u64) -> Result<(), Failure> {
        match self.activity {
            Activity::None | Activity::Restart => {}
            Activity::Return => cluster.launch(absent)?,
            Activity::Join => cluster.launch_learner(JOINING_MEMBER).await?,
        }
        // A sudden delay would cause an election, whereas the timeouts adapt to a gradual one.
        if self.fault == Fault::SlowLink {
            for ms in [50, 90, 150, 250, 400, 750] {
                let bits_per_second = Some(NARROW_BITS_PER_SECOND);
                cluster.set_peer_routes(
                    victim,
                    NetworkConditions { delay_ms: (ms, ms), bits_per_second, ..Default::default() },
                )?;
                sleep(Duration::from_millis(2500)).await;
            }
        }
        for id in cluster.ids().into_iter().filter(|id| *id != victim) {
            if self.activity == Activity::Restart {
                cluster.terminate(id, WINDOW).await?;
                cluster.launch(id)?;
            }
            cluster.wait_ready(id).await?;
        }
        Ok(())
    }
}

/// Lets a member run only in short bursts until `end`. Each build gets the same pauses.
async fn starve(member: u64, process: u32, end: Instant) -> Result<(), Failure> {
    let mut random = fastrand::Rng::with_seed(member);
    let process = Pid::from_raw(process as i32).expect("a child has a positive id");
    while Instant::now() < end {
        for (signal, duration_ms) in [(Signal::STOP, 500..1500), (Signal::CONT, 25..75)] {
            let sent = kill_process(process, signal);
            ensure(sent.is_ok(), || format!("member {member} cannot be starved: {sent:?}"))?;
            sleep(Duration::from_millis(random.u64(duration_ms))).await;
        }
    }
    Ok(())
}

async fn until_not_ready(http: &str) {
    while !matches!(admin::http_get(http, "/readyz").await, Ok((503, _))) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Writes through all members until `end`, and returns the time in which none committed.
async fn time_without_commits(endpoints: &[String], limit: Duration, end: Instant) -> Duration {
    let write = async |endpoint: &String| {
        let request = v1::SetRequest { path: "/".into(), ..Default::default() };
        ZnodesClient::new(admin::channel(endpoint).await.ok()?).set(request).await.ok()
    };
    let keep_writing = async |endpoint| {
        let mut commits = Vec::new();
        while Instant::now() < end {
            if let Ok(Some(_)) = timeout(limit, write(endpoint)).await {
                commits.push(Instant::now());
            }
            sleep(POLL_INTERVAL).await;
        }
        commits
    };
    let mut times = vec![Instant::now(), end];
    times.extend(join_all(endpoints.iter().map(&keep_writing)).await.concat());
    times.sort();
    times.windows(2).map(|pair| pair[1] - pair[0]).filter(|gap| *gap > limit + POLL_INTERVAL).sum()
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cell { fault, victim, activity, condition, voters } = self;
        write!(f, "{fault:?}, {victim:?} of {voters}, {activity:?}, {condition:?}")
    }
}

impl fmt::Display for Costs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let catch_up = self.catch_up.map_or("-".into(), |seconds| format!("{seconds:.1}"));
        write!(
            f,
            "{:.1} / {} / {catch_up} / {:.1}",
            self.without_commits, self.sessions_lost, self.ready_while_cut_off
        )
    }
}
