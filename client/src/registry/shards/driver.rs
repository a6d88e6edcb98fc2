//! Carries out the plans of core's [`Participant`] for one registration, in one session.
//!
//! Invariants:
//! - a queue node is deleted only after its lease has ended, and yields at most one lease;
//! - the loop never waits for a request, so that a loss is reported on time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::registry::shards::Queue;
use quorate_core::registry::shards::planner::{BATCH_MAX, Participant, REVOCATION_TIMEOUT, Stage};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::holdings::Holdings;
use super::lease::End;
use super::writes::{QueueNode, Writer, Written, is_conflict, is_transient};
use super::{Lease, ShardEvent};
use crate::error::{Error, Result};
use crate::failover::backoff;
use crate::registry::{ServiceFollower, ShardMap, View};

/// The maximum number of transactions in flight that delete queue nodes.
const DELETIONS_MAX: usize = 4;
/// The time between two waves of revocations.
const WAVE_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// The longest that a wave of revocations waits for deletions in flight.
const WAVE_INTERVAL_MAX: Duration = Duration::from_secs(1);

pub(super) struct Driver<'a> {
    writer: &'a Writer,
    holdings: &'a Holdings,
    last_map: Option<Arc<ShardMap>>,
    nodes: BTreeMap<Queue, OwnNode>,
    /// At most one transaction.
    writing: FuturesUnordered<BoxFuture<'a, Result<Written>>>,
    /// The last such transaction. The next one waits until the view includes it.
    written: Zxid,
    deleting: FuturesUnordered<BoxFuture<'a, Vec<QueueNode>>>,
    last_revoked: Instant,
    /// The size of the next transaction, which shrinks to fit limits and quotas.
    batch: usize,
    failures: u32,
    /// The error because of which the instance is giving up its queue nodes.
    error: Option<Error>,
}

struct OwnNode {
    node: QueueNode,
    phase: Phase,
    /// Dropping this ends the lease, and completes [`Lease::released`].
    exists: watch::Sender<()>,
}

enum Phase {
    Waiting,
    Held(Lease),
    /// The lease is lost at this time, if it has one.
    Revoked(Lease, Option<Instant>),
    /// The queue node may be deleted from this time.
    Ended(Instant),
    Deleting,
}

impl Phase {
    fn stage(&self) -> Stage {
        match self {
            Phase::Waiting => Stage::Queued,
            Phase::Held(lease) if lease.is_confirmed() => Stage::Serving,
            Phase::Held(_) => Stage::Loading,
            Phase::Revoked(..) => Stage::Revoked,
            Phase::Ended(_) | Phase::Deleting => Stage::Ended,
        }
    }
}

impl<'a> Driver<'a> {
    pub(super) fn new(writer: &'a Writer, holdings: &'a Holdings) -> Driver<'a> {
        holdings.set_registered(writer.registered);
        Driver {
            writer,
            holdings,
            last_map: None,
            nodes: BTreeMap::new(),
            writing: FuturesUnordered::new(),
            written: Zxid(0),
            deleting: FuturesUnordered::new(),
            last_revoked: Instant::now(),
            batch: BATCH_MAX,
            failures: 0,
            error: None,
        }
    }

    /// Runs until the session ends, or until the instance has stopped taking shards and has deleted its queue nodes.
    /// Returns the error that caused this, if any.
    pub(super) async fn run(mut self, mut subscriber: ServiceFollower) -> Option<Error> {
        let client = &self.writer.registry.client;
        let mut deadline = client.deadline();
        self.deleting.push(self.writer.delete_abandoned(subscriber.view.load_full()).boxed());
        loop {
            let view = subscriber.view.load_full();
            self.holdings.view.store(view.clone());
            if self.error.is_none() && view.shards.is_some() {
                self.error = self.writer.check_count(view.table.count()).err();
            }
            // Read before the leases are checked, so that a lapse in between still sets the timer.
            let remaining = view.session.remaining();
            let now = Instant::now();
            let is_active = self.is_active(&view);
            self.end_leases(&view, now);
            let next_step = self.step(&view, is_active, now);
            self.delete_ended(now);
            if !is_active && self.nodes.is_empty() && self.is_settled(&view) {
                return self.error;
            }
            let due = next_step.into_iter().chain(self.next_due(now)).min();
            tokio::select! {
                error = client.ended() => {
                    self.error.get_or_insert(error);
                    self.end_leases(&view, Instant::now());
                    return self.error;
                }
                changed = subscriber.changed(), if self.error.is_none() => self.error = changed.err(),
                Some(written) = self.writing.next() => self.record(written),
                Some(nodes) = self.deleting.next() => for node in nodes {
                    if self.nodes.get(&node.queue).is_some_and(|own| own.node.token == node.token) {
                        self.nodes.remove(&node.queue);
                    }
                },
                () = self.holdings.changed.notified() => {}
                () = sleep(remaining), if !remaining.is_zero() => {}
                Ok(()) = deadline.changed(), if remaining.is_zero() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    /// Returns whether the instance still takes shards.
    fn is_active(&self, view: &View) -> bool {
        let registered = view.service.entry(&self.writer.id).map(|entry| entry.registered);
        registered == Some(self.writer.registered) && self.error.is_none() && !self.holdings.is_leaving()
    }

    /// Returns whether no transaction is awaited. After an error, the view no longer advances.
    fn is_settled(&self, view: &View) -> bool {
        self.writing.is_empty() && (self.error.is_some() || view.table.zxid() >= self.written)
    }

    /// Plans and takes the next step. Returns when to plan again even if nothing changes.
    fn step(&mut self, view: &View, is_active: bool, now: Instant) -> Option<Instant> {
        let writer = self.writer;
        let may_write = self.error.is_none() && self.is_settled(view);
        let Some(map) = &view.shards else {
            // An operator has deleted the shards.
            if is_active && may_write {
                self.write(writer.declare());
            }
            return None;
        };
        if let Some(earlier) = self.last_map.replace(map.clone()) {
            map.reuse_proposals(&earlier);
        }
        let (pacing, pacing_due) = self.holdings.pacing(now);
        let claims = self.nodes.iter().map(|(queue, own)| (*queue, (own.node.token, own.phase.stage())));
        let participant = Participant {
            id: &writer.id,
            session: writer.registry.client.session_id(),
            earlier_sessions: &writer.earlier_sessions,
            registered: is_active.then_some(writer.registered),
            placement: writer.options.placement,
            claims: claims.collect(),
            pacing,
            // The SDK revokes its own shards, and enforces its own timeout.
            revocation_timeout: REVOCATION_TIMEOUT,
        };
        let mut plan = participant.plan(map);
        plan.claim.truncate(self.batch);
        // If a registration has two drivers, the idle one deletes the record. This one must not keep recreating it.
        if plan.claim.is_empty() && plan.grant.is_empty() && view.table.attempt(&writer.id).is_none() {
            plan.attempt = None;
        }
        let transaction = if may_write { participant.transaction(map, &plan) } else { Vec::new() };
        if !transaction.is_empty() {
            self.write(writer.commit(transaction, plan.claim));
        }
        for queue in plan.withdraw {
            self.nodes.entry(queue).and_modify(|own| own.phase = Phase::Ended(now));
        }
        for shard in plan.grant {
            self.grant(shard, view);
        }
        let next_wave = self.revoke(&plan.revoke, now);
        [next_wave, pacing_due].into_iter().flatten().min()
    }

    fn grant(&mut self, shard: u32, view: &View) {
        let queue = Queue::Shard(shard);
        let Some(own) = self.nodes.get_mut(&queue).filter(|_| view.session.is_live()) else { return };
        let path = queue.path(&self.writer.service);
        let changed = self.holdings.changed.clone();
        let lease =
            Lease::new(shard, own.node.token, path, view.session.clone(), changed, own.exists.subscribe());
        if self.holdings.grant(&lease) {
            own.phase = Phase::Held(lease);
        }
    }

    /// Revokes a wave of leases, if it is due. Returns the time of the next wave.
    fn revoke(&mut self, shards: &[u32], now: Instant) -> Option<Instant> {
        if shards.is_empty() {
            return None;
        }
        let interval = if self.deleting.is_empty() { WAVE_INTERVAL_MIN } else { WAVE_INTERVAL_MAX };
        if self.last_revoked + interval <= now {
            self.last_revoked = now;
            let due = now.checked_add(self.writer.options.revocation_timeout);
            for shard in shards {
                if let Some(own) = self.nodes.get_mut(&Queue::Shard(*shard))
                    && let Phase::Held(lease) = &own.phase
                {
                    self.holdings.revoke(lease);
                    own.phase = Phase::Revoked(lease.clone(), due);
                }
            }
        }
        Some(self.last_revoked + interval)
    }

    /// Gives up the queue nodes that were deleted, and those whose leases were released, have lapsed or are overdue.
    fn end_leases(&mut self, view: &View, now: Instant) {
        let timeout = self.writer.options.revocation_timeout;
        for (queue, own) in &mut self.nodes {
            let is_undeclared = view.shards.is_none() && own.node.token <= view.table.zxid();
            let is_void =
                self.error.is_some() || is_undeclared || view.table.is_deleted(*queue, own.node.token);
            own.phase = match &own.phase {
                Phase::Waiting if is_void => Phase::Ended(now),
                Phase::Held(lease) | Phase::Revoked(lease, _) if is_void || !lease.is_held() => {
                    end(self.holdings, lease, view, now)
                }
                Phase::Revoked(lease, Some(due)) if *due <= now => {
                    // An application that works through its events in order has not ignored this one.
                    match self.holdings.last_progress(lease).and_then(|since| since.checked_add(timeout)) {
                        Some(due) if due > now => Phase::Revoked(lease.clone(), Some(due)),
                        _ => end(self.holdings, lease, view, now),
                    }
                }
                _ => continue,
            };
        }
    }

    /// Returns the time at which the next lease is lost or the next queue node may be deleted.
    fn next_due(&self, now: Instant) -> Option<Instant> {
        let due = self.nodes.values().filter_map(|own| match own.phase {
            Phase::Revoked(_, due) => due,
            Phase::Ended(due) if due > now => Some(due),
            _ => None,
        });
        due.min()
    }

    fn delete_ended(&mut self, now: Instant) {
        if self.deleting.len() == DELETIONS_MAX {
            return;
        }
        let ended =
            self.nodes.values_mut().filter(|own| matches!(own.phase, Phase::Ended(due) if due <= now));
        let mut batch = Vec::new();
        for own in ended.take(BATCH_MAX) {
            own.phase = Phase::Deleting;
            batch.push(own.node.clone());
        }
        if !batch.is_empty() {
            self.deleting.push(self.writer.delete(batch).boxed());
        }
    }

    fn write(&mut self, write: impl Future<Output = Result<Written>> + Send + 'a) {
        let delay = backoff(self.failures);
        self.writing.push(Box::pin(async move {
            let written = write.await;
            if written.as_ref().is_err_and(is_transient) {
                sleep(delay).await;
            }
            written
        }));
    }

    fn record(&mut self, written: Result<Written>) {
        match written {
            Ok(Written { zxid, nodes }) => {
                self.written = zxid;
                self.failures = 0;
                self.batch = (self.batch + 1).min(BATCH_MAX);
                for node in nodes {
                    let exists = watch::Sender::new(());
                    self.nodes.insert(node.queue, OwnNode { node, phase: Phase::Waiting, exists });
                }
            }
            Err(error) if error.kind() == ErrorKind::TooLarge && self.batch > 1 => self.batch /= 2,
            Err(error) if is_transient(&error) => {
                self.failures = self.failures.saturating_add(1);
                if !is_conflict(&error) {
                    self.batch = self.batch.div_ceil(2);
                    tracing::warn!(service = %self.writer.service, id = self.writer.id, %error, "failed to claim shards; retrying");
                }
            }
            Err(error) => _ = self.error.get_or_insert(error),
        }
    }
}

/// Ends a lease. Unless the application has released it, reports the loss and leaves it time to stop.
fn end(holdings: &Holdings, lease: &Lease, view: &View, now: Instant) -> Phase {
    lease.finish(End::Lost);
    let is_lost = lease.end() == Some(End::Lost);
    if is_lost {
        holdings.publish(ShardEvent::Lost(lease.clone()));
    }
    holdings.remove(lease);
    Phase::Ended(if is_lost { now + view.session.margin } else { now })
}
