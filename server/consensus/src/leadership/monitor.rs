//! Measures a leader's replication and a follower's forwarding of writes, which can fail while heartbeats get
//! through, as with a wrong MTU. It only reports: the [state machine](super::machine) decides.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::id::MemberId;
use quorate_runtime::ticker::Ticker;
use quorate_storage::log_store::LogReader;
use quorate_transport::peer::StreamKind;
use tokio::time::timeout;

use super::elector::Elector;
use super::machine::{Event, FollowerSample, Reach, SAMPLE_INTERVAL, Sample};
use super::probes::{LARGE, SMALL, delivers, reaches_quorum};
use crate::peers::Peers;

/// The number of intervals without progress after which a follower tests its path to the leader.
const IDLE_INTERVALS_MAX: u32 = 2;

/// The task that measures.
pub(crate) struct Monitor {
    pub elector: Arc<Elector>,
    pub peers: Arc<Peers>,
    pub log: LogReader,
    pub ticker: Ticker,
}

impl Monitor {
    /// Runs until shutdown.
    pub async fn run(self) {
        let mut leadership = self.peers.node.leadership.clone();
        loop {
            let leader = leadership.borrow_and_update().leader;
            let measure = async {
                match leader {
                    Some(leader) if leader == self.peers.node.member => self.measure_replication().await,
                    Some(leader) => self.measure_forwarding(leader).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Ok(()) = leadership.changed() => {}
                () = measure => {}
            }
        }
    }

    async fn measure_replication(&self) {
        loop {
            self.ticker.next(SAMPLE_INTERVAL).await;
            self.elector.sample(&self.peers.node, &self.sample());
        }
    }

    fn sample(&self) -> Sample {
        let peers = &self.peers;
        let voters = peers.node.voters();
        let responding = peers.responding_followers();
        let mut stall_timeout = peers.timing.of_quorum().stall();
        let mut followers = BTreeMap::new();
        for (id, matched) in peers.node.matched().into_iter().filter(|(id, _)| *id != peers.node.member.0) {
            let follower = FollowerSample {
                responds: responding.contains(&id),
                matched_index: matched.unwrap_or(0),
                received_bytes: peers.bytes_acknowledged(id),
                has_entries_in_flight: peers.stream_progress(id, StreamKind::Append).in_flight > 0,
            };
            // The quorum may need any voter that responds, so a slow one gets its own time.
            if follower.responds && voters.contains(id) {
                stall_timeout = stall_timeout.max(peers.timing.of_peer(id).stall());
            }
            followers.insert(MemberId(id), follower);
        }
        Sample {
            followers,
            committed_index: self.log.known_committed().map_or(0, |id| id.index),
            stall_timeout,
            write_in_progress: self.log.write_in_progress(),
            is_log_overfull: self.log.is_overfull(),
        }
    }

    async fn measure_forwarding(&self, leader: MemberId) {
        let mut reported = Reach::Leader;
        loop {
            // After a failure the clients leave, so only further tests can show its end.
            match reported {
                Reach::Leader => self.forwarding_stalls(leader).await,
                Reach::QuorumWithoutLeader | Reach::NoQuorum => self.ticker.next(SAMPLE_INTERVAL).await,
            }
            if let Some(reach) = self.test_reach(leader).await {
                self.elector.report(Event::Forwarding { leader, reach });
                reported = reach;
            }
        }
    }

    /// Resolves when the leader has stopped acknowledging the bytes of forwarded writes.
    async fn forwarding_stalls(&self, leader: MemberId) {
        let mut previous = None;
        let mut idle_intervals = 0;
        while idle_intervals < IDLE_INTERVALS_MAX {
            self.ticker.next(SAMPLE_INTERVAL).await;
            let progress = self.peers.stream_progress(leader.0, StreamKind::Propose);
            let position = (progress.in_flight > 0).then_some(progress.acknowledged);
            idle_intervals = if position.is_some() && position == previous { idle_intervals + 1 } else { 0 };
            previous = position;
        }
    }

    /// Returns `None` if small messages do not reach the leader either. They are sent before and after the large
    /// ones, so that a link that has just failed or recovered is not misdiagnosed.
    async fn test_reach(&self, leader: MemberId) -> Option<Reach> {
        let peers = &*self.peers;
        if !delivers(peers, leader, SMALL).await {
            return None;
        }
        // The writes may have stalled only because of a dropped connection or backpressure. This test then succeeds.
        if delivers(peers, leader, LARGE).await {
            return Some(Reach::Leader);
        }
        let limit = SAMPLE_INTERVAL + peers.timing.of_quorum().network_delay();
        let reach = match timeout(limit, reaches_quorum(peers, Some(leader))).await {
            Ok(true) => Reach::QuorumWithoutLeader,
            Ok(false) | Err(_) => Reach::NoQuorum,
        };
        delivers(peers, leader, SMALL).await.then_some(reach)
    }
}
