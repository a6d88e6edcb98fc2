//! The permanent ending: a connected, healthy quorum must commit, whatever the other members do.
//!
//! Healing every fault hides stalls that a returning member resolves. So, like TigerBeetle's liveness mode,
//! this check heals only one quorum and the links within it.
//!
//! ```text
//!   a random moment ─▶ faults stop healing, and ─▶ the quorum ─▶ a write through ─▶ and again,
//!                      the other members fail      is healed     each member        a little later
//! ```
//!
//! A member outside the quorum may keep leading, because a leader whose commits advance is not deposed. If a
//! write commits through one member of the quorum, those with a faulty link to that leader are exempt.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::chaos::{Action, Chaos};
use super::diagnosis::describe;
use super::incarnation::Node;
use super::liveness::unit_among;
use super::member_faults::MemberFault;
use super::moment::Moment;
use super::network::Network;
use super::workload::write_bytes;

/// The fixed part of the time limit. It covers timeouts and backoffs that began during the faults.
const LIMIT_BASE: Duration = Duration::from_secs(15);
/// The limit also allows this many of the quorum's own round trips and syncs.
const LIMIT_MULTIPLE: u32 = 30;
/// How long a failed run continues, to distinguish a slow recovery from a stall.
const OVERTIME: Duration = Duration::from_secs(60);
/// The interval at which a client sends another write until one succeeds.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval for checking the time limit and the exemptions.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than any run.
const FOREVER: Duration = Duration::from_secs(86_400);

/// Makes all faults outside one quorum permanent, and writes twice through each member of that quorum.
///
/// # Errors
/// A write was late.
pub async fn check(chaos: &mut Chaos, moment: Moment) -> Result<(), String> {
    let quorum = draw_quorum(chaos, moment);
    chaos.record_fault(&format!("permanent ending {}", moment.name));
    chaos.cancel_scheduled();
    for host in 0..chaos.hosts.len() {
        if !quorum.contains(&chaos.hosts[host].node) && !chaos.hosts[host].is_lost() {
            fail(chaos, host);
        }
    }
    if chaos.random.u32(..4) > 0 {
        let pause = chaos.pause(0, 4000) * chaos.setup().delays.slowdown();
        chaos.run(pause, false).await;
    }
    chaos.heal_only(&quorum);
    let context = format!("quorum {quorum:?}, chosen {}", moment.name);
    each_commits(chaos, &quorum).await.map_err(|late| format!("{context}: the first {late}"))?;
    let pause = chaos.pause(500, 5000);
    chaos.run(pause, false).await;
    each_commits(chaos, &quorum).await.map_err(|late| format!("{context}: the second {late}"))
}

/// Draws a quorum of every configuration that may be in force. At most one membership change is pending, and
/// none increases the number of voters. So a majority of the initial size suffices, if all of its members vote
/// both before and after the change.
fn draw_quorum(chaos: &mut Chaos, moment: Moment) -> Vec<Node> {
    let changing = [chaos.joining(), moment.leaving];
    let stays = |host: &usize| !chaos.hosts[*host].is_lost() && !changing.contains(&Some(*host));
    let mut hosts: Vec<usize> = (0..chaos.hosts.len()).filter(stays).collect();
    chaos.random.shuffle(&mut hosts);
    if chaos.random.u32(..4) > 0 {
        hosts.sort_by_key(|host| *host == moment.subject);
    }
    hosts.truncate(chaos.setup().members as usize / 2 + 1);
    hosts.sort_unstable();
    hosts.into_iter().map(|host| chaos.hosts[host].node).collect()
}

/// Usually adds a permanent or a recurring fault to those that a host outside the quorum already has.
fn fail(chaos: &mut Chaos, host: usize) {
    let fault = MemberFault::draw(&mut chaos.random);
    match chaos.random.u32(..8) {
        0 => {}
        1 => chaos.schedule_after(Duration::ZERO, Action::Recur(host, fault)),
        2..5 => MemberFault::Crash.inject(chaos, host, FOREVER),
        _ => fault.inject(chaos, host, FOREVER),
    }
}

async fn each_commits(chaos: &mut Chaos, quorum: &[Node]) -> Result<(), String> {
    let limit = LIMIT_BASE + LIMIT_MULTIPLE * unit_among(chaos.setup(), quorum);
    let (network, started) = (chaos.network.clone(), Instant::now());
    let mut writes: FuturesUnordered<_> = quorum.iter().map(|node| commit_through(&network, *node)).collect();
    let (mut pending, mut late) = (quorum.to_vec(), None);
    let mut outcome = "took";
    while pending.len() == quorum.len() || !pending.iter().all(|node| has_faulty_link_to_leader(chaos, *node))
    {
        if started.elapsed() >= limit + OVERTIME {
            outcome = "did not commit in";
            break;
        }
        if started.elapsed() >= limit {
            late.get_or_insert_with(|| (pending.clone(), describe(chaos)));
        }
        let committed = chaos.run_during(POLL_INTERVAL, writes.next()).await.flatten();
        pending.retain(|node| Some(*node) != committed);
    }
    let Some((members, state)) = late else { return Ok(()) };
    Err(format!(
        "write through {members:?} {outcome} {:.1?}; the state at the limit of {limit:.1?}:{state}",
        started.elapsed()
    ))
}

fn has_faulty_link_to_leader(chaos: &Chaos, node: Node) -> bool {
    let leaders = chaos.hosts.iter().filter(|host| host.leads_quorum());
    leaders.max_by_key(|host| host.status().map(|status| status.term)).is_some_and(|leader| {
        chaos.network.is_faulty(leader.node, node) || chaos.network.is_faulty(node, leader.node)
    })
}

/// Writes until one succeeds, and returns `node`. Attempts overlap, so that a lost write does not hide a recovery.
async fn commit_through(network: &Network, node: Node) -> Node {
    let attempt = || async {
        let is_committed = match network.find(node).and_then(|endpoint| endpoint.clients) {
            Some(coordinator) => write_bytes(&coordinator, 0).await,
            None => false,
        };
        if !is_committed {
            sleep(FOREVER).await;
        }
    };
    let mut attempts = FuturesUnordered::from_iter([attempt()]);
    while timeout(RETRY_INTERVAL, attempts.next()).await.is_err() {
        attempts.push(attempt());
    }
    network.trace.note(format_args!("committed through {node}"));
    node
}
