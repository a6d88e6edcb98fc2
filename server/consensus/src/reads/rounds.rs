//! The tasks that run read index rounds for the waiting reads.
//!
//! Each task runs one round at a time. With a nearby quorum only one round is in flight, so that it serves many
//! reads. With a distant one, the tasks take turns at even intervals.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::tasks::TaskGuard;
use quorate_storage::types::Vote;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::follower_quorum::FollowerQuorum;
use super::leadership_check::LeadershipCheck;
use super::{Purpose, Reader, Reads};
use crate::leadership::machine::Event;
use crate::peers::Peers;
use crate::peers::messages::{PeerRequest, PeerResponse};

/// The maximum number of rounds in flight.
const ROUNDS_MAX: u32 = 3;
/// Rounds that overlap begin at least this far apart.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// What the tasks share.
struct Schedule {
    in_flight: u32,
    last_began: Instant,
    /// The duration of the latest round that succeeded.
    last_took: Duration,
    /// Since when the leader has responded to rounds, but accepted no connection for writes.
    read_only_since: Option<Instant>,
}

/// Runs read index rounds on demand until the result is dropped.
pub(crate) fn spawn(reads: &Arc<Reads>, follower_quorum: &FollowerQuorum) -> Vec<TaskGuard> {
    let schedule = Schedule {
        in_flight: 0,
        last_began: Instant::now(),
        last_took: Duration::ZERO,
        read_only_since: None,
    };
    let schedule = Arc::new(Mutex::new(schedule));
    let task = || run(reads.clone(), follower_quorum.clone(), schedule.clone());
    (0..ROUNDS_MAX).map(|_| TaskGuard::spawn("read barrier", task())).collect()
}

/// Waits until there are reads and a round may begin, and takes those reads.
async fn begin(reads: &Reads, schedule: &Mutex<Schedule>) -> Vec<Reader> {
    loop {
        if reads.waiting.lock().is_empty() {
            reads.ready.notified().await;
            continue;
        }
        let due = {
            let (mut schedule, now) = (schedule.lock(), Instant::now());
            let due = schedule.last_began + INTERVAL_MIN.max(schedule.last_took / ROUNDS_MAX);
            if schedule.in_flight == 0 || due <= now {
                (schedule.in_flight, schedule.last_began) = (schedule.in_flight + 1, now);
                debug_assert!(schedule.in_flight <= ROUNDS_MAX, "each task runs one round");
                return reads.take();
            }
            due
        };
        // The task whose round ends meanwhile begins the next one itself.
        sleep_until(due).await;
    }
}

async fn run(reads: Arc<Reads>, follower_quorum: FollowerQuorum, schedule: Arc<Mutex<Schedule>>) {
    let FollowerQuorum { peers, elector, proposals, .. } = &follower_quorum;
    let mut leadership = reads.node.leadership.clone();
    let mut confirmation = LeadershipCheck::new(peers.clone(), elector.clone(), proposals.clone());
    loop {
        let (mut waiting, mut backoff) = (begin(&reads, &schedule).await, Backoff::default());
        while !waiting.is_empty() {
            let (leader, began) = (leadership.borrow_and_update().leader, Instant::now());
            // The vote is read again for each attempt, because it must be younger than all of `waiting`.
            let vote = match leader {
                Some(leader) if waiting.iter().all(|reader| reader.purpose == Purpose::Read) => {
                    follower_quorum.completing_vote(leader).await
                }
                _ => None,
            };
            let index = tokio::select! {
                biased;
                // A deposed leader may never respond, so retry with the new one.
                Ok(()) = leadership.changed() => None,
                index = round(&reads, peers, &mut confirmation, leader, vote) => index,
            };
            // Rounds use pooled connections, which keep working if the leader accepts no new ones. A leader that
            // takes no writes must neither keep the leader lease nor keep this member serving. Only a connection for
            // writes resets the time: a round that finds the pool in use fails while the others succeed.
            let cannot_connect = proposals.cannot_connect.load(Ordering::Relaxed);
            let read_only_since = {
                let since = &mut schedule.lock().read_only_since;
                *since = since.or(index.map(|_| Instant::now())).filter(|_| cannot_connect);
                *since
            };
            let counts = |MemberId(leader): &MemberId| {
                read_only_since
                    .is_none_or(|since| since.elapsed() < 2 * peers.timing.of_peer(*leader).quorum_round())
            };
            match index.zip(leader.filter(counts)) {
                Some((index, leader)) => {
                    schedule.lock().last_took = began.elapsed();
                    // A leader that responds, but cannot reach its followers, must not keep its leader lease.
                    if vote.is_none() {
                        elector.report(Event::Confirmed { leader });
                    }
                    reads.is_removed.store(false, Ordering::Relaxed);
                    for reader in waiting.drain(..) {
                        let _ = reader.index.send(index);
                    }
                }
                None => {
                    if leadership.borrow().leader == leader {
                        tokio::select! {
                            biased;
                            Ok(()) = leadership.changed() => backoff.reset(),
                            () = backoff.wait() => {}
                        }
                    }
                    waiting.retain(|reader| !reader.index.is_closed());
                    waiting.extend(reads.take());
                }
            }
        }
        schedule.lock().in_flight -= 1;
    }
}

async fn round(
    reads: &Reads,
    peers: &Peers,
    confirmation: &mut LeadershipCheck,
    leader: Option<MemberId>,
    vote: Option<Vote>,
) -> Option<u64> {
    let leader = leader?;
    let limit = peers.timing.of_quorum().quorum_round().max(peers.timing.of_peer(leader.0).request());
    if leader == reads.node.member {
        return timeout(limit, confirmation.round()).await.ok().flatten();
    }
    if is_injected(InjectedBug::FollowersSkipReadIndex) {
        return Some(reads.local.progress_now().index);
    }
    match peers
        .call_extended(leader.0, &(PeerRequest::ReadIndex, vote), limit)
        .await
        .map(|(response, _)| response)
    {
        Ok(PeerResponse::ReadIndex(index)) => Some(index),
        Ok(PeerResponse::NotMember) => {
            reads.is_removed.store(true, Ordering::Relaxed);
            sleep(limit / 2).await;
            None
        }
        Ok(_) | Err(_) => None,
    }
}
