//! Expires TTL and container nodes.
//!
//! Every member keeps their [deadlines](crate::node_deadlines), so that a new leader continues the count. A
//! restarted member counts from 0: a node may outlive its TTL, but never expires early. The leader only
//! *proposes* a removal, and the state machine rejects it if the node has changed since.

use std::time::Duration;

use quorate_consensus::Leadership;
use quorate_core::operations::command::Operation;
use quorate_core::state::{ExpirableNode, State};
use tokio::time::{Instant, sleep};

use crate::Sessions;
use crate::node_deadlines::{NodeDeadlines, Queue};
use crate::outages::{Contact, QuorumClock};

/// How often a member updates the deadlines, and the leader removes TTL nodes.
const TICK: Duration = Duration::from_secs(1);
/// How often the leader removes containers.
const CONTAINER_TICK: Duration = Duration::from_secs(60);
/// Maximum number of deadlines that are updated without releasing the state's lock.
const CHANGES_PER_STEP: usize = 512;
/// Maximum number of containers, and of TTL nodes, removed per tick, so that the removals do not fill the
/// proposal queue.
const REMOVALS_PER_TICK_MAX: usize = 3_000;

impl Sessions {
    /// Runs the timers of TTL and container nodes until the member stops.
    pub(super) async fn run_node_expiry(&self) {
        let local = &self.local;
        let replica = &self.replica;
        let mut deadlines = NodeDeadlines::default();
        let mut clock = QuorumClock::start(Contact::latest(replica));
        let mut containers_next = Instant::now();
        loop {
            // On the shared ticker, a TTL of whole seconds would end just after a tick, and wait for the next.
            let tick = if replica.is_leader() { sleep(TICK) } else { replica.ticker().next(TICK) };
            tick.await;
            clock.tick(TICK, Contact::latest(replica));
            for _ in 0..local.with_state(State::expirable_changes).div_ceil(CHANGES_PER_STEP) {
                local
                    .with_state_mut(|state| deadlines.take_changes(state, CHANGES_PER_STEP, clock.elapsed()));
                tokio::task::yield_now().await;
            }
            let Leadership { leader, term } = *replica.leadership().borrow();
            if leader != Some(self.member) {
                continue;
            }
            if local.with_state(State::waits_after_restore) {
                // That wait advances only with the log. If the queue is full, other entries advance it.
                let _ = self.writes.propose_internal(term, Operation::DigestMark);
            }
            let now = Instant::now();
            if now >= containers_next
                && self.expire_nodes(term, &mut deadlines, Queue::Containers, &clock).await
            {
                containers_next = now + CONTAINER_TICK;
            }
            self.expire_nodes(term, &mut deadlines, Queue::Ttl, &clock).await;
        }
    }

    /// Proposes the removal of the nodes that are due. Returns `false` if some may be left for a later tick.
    async fn expire_nodes(
        &self,
        term: u64,
        deadlines: &mut NodeDeadlines,
        queue: Queue,
        clock: &QuorumClock,
    ) -> bool {
        if !deadlines.any_due(queue, clock.elapsed()) {
            return true;
        }
        if !self.has_quorum().await {
            return false;
        }
        let local = &self.local;
        let due =
            local.with_state(|state| deadlines.due(state, queue, REMOVALS_PER_TICK_MAX, clock.elapsed()));
        let is_all = due.len() < REMOVALS_PER_TICK_MAX;
        for ExpirableNode { path, czxid, mzxid, pzxid, .. } in due {
            let operation = Operation::ExpireNode { path, czxid, mzxid, pzxid };
            if self.writes.propose_internal(term, operation).is_err() {
                return false; // the proposal queue is full
            }
        }
        is_all
    }
}
