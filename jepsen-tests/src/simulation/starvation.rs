//! Starves members of CPU time, and checks that they keep their clients, but not once they are cut off.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quorate_coordination::connection::Connect;
use quorate_coordination::serving::{QUORUM_SILENCE_MAX, Serving};
use quorate_core::id::{WriteNumber, Zxid};
use quorate_runtime::scheduler::Scheduler;
use quorate_state::sessions::inbox::Incoming;
use quorate_state::sessions::outbox::Outgoing;
use tokio::time::{Instant, interval, sleep, sleep_until, timeout_at};

use super::chaos::Chaos;
use super::diagnosis::describe;
use super::host::Host;
use super::incarnation::Node;
use super::link::{self, Down, Link};
use super::network::Network;
use super::workload::write_bytes;

/// For how long the check starves its victims.
const DURATION: Duration = Duration::from_secs(30);
/// The default timeout of a session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time without a commit. ZooKeeper needs up to half of it under the same pauses.
const COMMIT_GAP_MAX: Duration = Duration::from_secs(7);
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// The network address of the check's clients.
const CLIENTS: Node = 200;

/// The usual lengths of a starved member's pauses, and of the bursts between them.
pub const PAUSES_MS: Range<u64> = 500..1500;
pub const BURSTS_MS: Range<u64> = 25..75;

/// Lets a member run only in bursts between pauses, until the future is dropped.
pub async fn starve(
    scheduler: Scheduler,
    mut random: fastrand::Rng,
    pauses_ms: Range<u64>,
    bursts_ms: Range<u64>,
) {
    loop {
        scheduler.pause();
        sleep(Duration::from_millis(random.u64(pauses_ms.clone()))).await;
        scheduler.resume();
        sleep(Duration::from_millis(random.u64(bursts_ms.clone()))).await;
    }
}

/// Starves a follower, the leader or all members of a healthy cluster, until they are healed.
pub fn inject(chaos: &mut Chaos) {
    let (victims, hosts) = match chaos.random.u32(..4) {
        0 => ("a follower", vec![chaos.follower()]),
        1 => ("the leader", vec![chaos.leader()]),
        _ => ("all", (0..chaos.hosts.len()).collect()),
    };
    chaos.record_fault(&format!("starvation of {victims}"));
    hosts.into_iter().for_each(|host| chaos.hosts[host].set_starved(true));
}

/// Connects a holder of a session to each member, and then starves members.
///
/// # Errors
/// A holder was disconnected or had to assume that its session had expired, or commits were too far apart.
pub async fn check(chaos: &mut Chaos) -> Result<(), String> {
    let network = chaos.network.clone();
    let holders = try_join_all(chaos.hosts.iter().map(|host| Holder::connect(&network, host.node))).await?;
    inject(chaos);
    let end = Instant::now() + DURATION;
    let holding = try_join_all(holders.into_iter().map(|holder| holder.hold_until(end)));
    let (held, gap) = tokio::join!(biased; holding, longest_commit_gap(&chaos.hosts, end));
    held.map_err(|loss| format!("{loss}:{}", describe(chaos)))?;
    if gap > COMMIT_GAP_MAX {
        return Err(format!("no write committed for {gap:.1?}:{}", describe(chaos)));
    }
    Ok(())
}

/// Cuts a member off after a seeded pattern of pauses has begun, on it or on a peer.
///
/// # Errors
/// The member has stayed current beyond its ceiling.
pub async fn check_ceiling(chaos: &mut Chaos) -> Result<(), String> {
    let victim = chaos.random.usize(..chaos.hosts.len());
    let paused = if chaos.random.bool() { victim } else { chaos.random.usize(..chaos.hosts.len()) };
    let pause = chaos.pause(200, 3000);
    let burst = chaos.pause(25, 4000);
    chaos.record_fault("cut during recurring pauses");
    chaos.hosts[paused].pause_repeatedly(pause, burst);
    sleep(2 * (pause + burst) + chaos.pause(0, 10_000)).await;
    let node = chaos.hosts[victim].node;
    chaos.isolate(node);
    // A paused member reads the quorum's last response one pause late, and notices the silence only once it runs again.
    // It then gives one more round its time, in which it can pause a third time.
    let usual_pause = Duration::from_millis(if chaos.hosts[victim].is_starved() { PAUSES_MS.end } else { 0 });
    let own_pause = if paused == victim { pause } else { usual_pause };
    let ceiling = QUORUM_SILENCE_MAX + 3 * own_pause + Duration::from_secs(1);
    sleep(ceiling).await;
    let serving = chaos.hosts[victim].coordinator().map(|member| member.availability().serving());
    if serving == Some(Serving::Current) {
        return Err(format!("member {node} is current {ceiling:.1?} after its cut:{}", describe(chaos)));
    }
    Ok(())
}

/// Writes through each member until `end`, and returns the longest time between two responses.
async fn longest_commit_gap(hosts: &[Host], end: Instant) -> Duration {
    let write = async |host: &Host, number: u32| {
        sleep(number * WRITE_INTERVAL).await;
        let coordinator = host.coordinator()?;
        let written = host.run(async move { write_bytes(&coordinator, 0).await });
        timeout_at(end, written).await.is_ok_and(|is_written| is_written).then(Instant::now)
    };
    let count = DURATION.div_duration_f64(WRITE_INTERVAL) as u32;
    let writes = (0..count).zip(hosts.iter().cycle()).map(|(number, host)| write(host, number));
    let mut times = vec![Instant::now(), end];
    times.extend(join_all(writes).await.into_iter().flatten());
    times.sort();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

/// A client that renews its session as the libraries do, but stays with its member.
struct Holder {
    member: Node,
    link: Link,
    /// When the last acknowledged heartbeat was sent.
    renewed_at: Instant,
}

impl Holder {
    async fn connect(network: &Network, member: Node) -> Result<Holder, String> {
        let renewed_at = Instant::now();
        let connect = Connect {
            resume: None,
            timeout_ms: SESSION_TIMEOUT.as_millis() as u32,
            last_zxid_seen: Zxid(0),
            acknowledged: WriteNumber(0),
            identities: Vec::new(),
        };
        let connected = link::connect(network, CLIENTS + member, member, connect).await;
        let (link, _) = connected.map_err(|error| format!("member {member} opened no session: {error:?}"))?;
        Ok(Holder { member, link, renewed_at })
    }

    async fn hold_until(mut self, end: Instant) -> Result<(), String> {
        let member = self.member;
        let mut heartbeats = interval(SESSION_TIMEOUT / 4);
        let mut sent = Vec::new();
        loop {
            tokio::select! {
                biased;
                () = sleep_until(end) => return Ok(()),
                () = sleep_until(self.renewed_at + SESSION_TIMEOUT * 39 / 40) => {
                    return Err(format!("member {member} acknowledged no heartbeat in time"));
                }
                now = heartbeats.tick() => {
                    self.link.send(Incoming::Heartbeat { sequence: sent.len() as u64 });
                    sent.push(now);
                }
                message = self.link.receive() => match message {
                    Some(Down::Message(Outgoing::Heartbeat { sequence, .. })) => {
                        self.renewed_at = self.renewed_at.max(sent[sequence as usize]);
                    }
                    Some(Down::Message(_)) => {}
                    Some(Down::Ended(error)) => return Err(format!("member {member} disconnected its client: {error:?}")),
                    None => return Err(format!("the connection to member {member} broke")),
                },
            }
        }
    }
}
