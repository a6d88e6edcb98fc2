//! Session timers while the leader keeps changing.

use std::time::Duration;

use quorate_consensus::leadership::Reason;
use quorate_coordination::Coordinator;
use quorate_core::id::SessionId;
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::WriteResult;
use tokio::time::{Instant, sleep};

use super::{SECOND, coordinator, roles};
use crate::simulated::Cluster;

const TIMEOUT: Duration = Duration::from_secs(10);

async fn open(member: &Coordinator) -> SessionId {
    let open = Operation::OpenSession { timeout_ms: TIMEOUT.as_millis() as u32, member: member.member() };
    match member.writes().write(Vec::new(), open, None).await.expect("the write commits").result {
        Ok(WriteResult::SessionOpened(opened)) => opened.session,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn frequent_elections_neither_keep_a_dead_session_nor_shorten_a_renewed_one() {
    for term in [SECOND, 6 * SECOND] {
        let cluster = Cluster::start().await;
        let member = coordinator(roles(&cluster).await[1]);
        let elections = async {
            loop {
                sleep(term).await;
                coordinator(cluster.leader()).replica().membership().hand_over(Reason::Requested).await;
            }
        };
        let client = async {
            let session = open(&member).await;
            // Each renewal comes so late that the log has recorded the silence.
            let mut renewed_at = Instant::now();
            for _ in 0..3 {
                sleep(TIMEOUT - SECOND / 2).await;
                renewed_at = Instant::now();
                member.sessions().renew(session).await.expect("the session lives");
            }
            while member.view().with_state(|state| state.session(session).is_some()) {
                assert!(renewed_at.elapsed() < 2 * TIMEOUT, "the session outlives terms of {term:?}");
                sleep(SECOND / 10).await;
            }
            assert!(renewed_at.elapsed() >= TIMEOUT);
        };
        tokio::select! {
            () = elections => {}
            () = client => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_waits_for_the_next_leader_and_fails_without_one() {
    let cluster = Cluster::start().await;
    let [leader, follower, _] = roles(&cluster).await.map(coordinator);
    let session = open(&follower).await;
    cluster.freeze_leader();
    follower.sessions().renew(session).await.expect("the others elect a leader");
    leader.sessions().renew(session).await.expect_err("no quorum confirms the former leader");
}
