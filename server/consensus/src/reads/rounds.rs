//! The task that runs read index rounds for the waiting reads.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::Reads;
use super::leadership_check::LeadershipCheck;
use crate::leadership::elector::Elector;
use crate::leadership::machine::Event;
use crate::peers::Peers;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::proposals::Proposals;

/// Runs read index rounds on demand until shutdown.
pub(crate) async fn run(
    reads: Arc<Reads>,
    peers: Arc<Peers>,
    elector: Arc<Elector>,
    proposals: Arc<Proposals>,
) {
    let mut leadership = reads.node.leadership.clone();
    let mut confirmation =
        LeadershipCheck::new(peers.clone(), elector.clone(), proposals.earliest_deadline.subscribe());
    let mut read_only_since = None;
    loop {
        reads.ready.notified().await;
        let (mut waiting, mut backoff) = (reads.take(), Backoff::default());
        while !waiting.is_empty() {
            let leader = leadership.borrow_and_update().leader;
            let index = tokio::select! {
                biased;
                // A deposed leader may never respond, so retry with the new one.
                Ok(()) = leadership.changed() => None,
                index = round(&reads, &peers, &mut confirmation, leader) => index,
            };
            // Rounds use pooled connections, which keep working if the leader accepts no new ones. A leader that
            // takes no writes must neither keep its lease nor keep this member serving.
            let is_read_only = index.is_some() && proposals.cannot_connect.load(Ordering::Relaxed);
            read_only_since = is_read_only.then(|| read_only_since.unwrap_or_else(Instant::now));
            let counts = |MemberId(leader): &MemberId| {
                read_only_since
                    .is_none_or(|since| since.elapsed() < 2 * peers.timing.of_peer(*leader).quorum_round())
            };
            match index.zip(leader.filter(counts)) {
                Some((index, MemberId(leader))) => {
                    backoff.reset();
                    elector.report(Event::Confirmed { leader });
                    reads.is_removed.store(false, Ordering::Relaxed);
                    for reader in waiting.drain(..) {
                        let _ = reader.send(index);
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
                    waiting.retain(|reader| !reader.is_closed());
                }
            }
            waiting.extend(reads.take());
        }
    }
}

async fn round(
    reads: &Reads,
    peers: &Peers,
    confirmation: &mut LeadershipCheck,
    leader: Option<MemberId>,
) -> Option<u64> {
    let leader = leader?;
    let limit = peers.timing.of_quorum().quorum_round().max(peers.timing.of_peer(leader.0).request());
    if leader == reads.node.member {
        return timeout(limit, confirmation.round()).await.ok().flatten();
    }
    if is_injected(InjectedBug::FollowersSkipReadIndex) {
        return Some(reads.local.progress_now().index);
    }
    match peers.call(leader.0, &PeerRequest::ReadIndex, limit).await {
        Ok(PeerResponse::ReadIndex(index)) => Some(index),
        Ok(PeerResponse::NotMember) => {
            reads.is_removed.store(true, Ordering::Relaxed);
            sleep(limit / 2).await;
            None
        }
        Ok(_) | Err(_) => None,
    }
}
