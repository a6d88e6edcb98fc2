//! Claims the shards that the ring proposes for one registration, and gives up the others.
//!
//! Invariants:
//! - a lease is granted only for a claim that is first in its queue. Claims join at the end, so a stale view delays
//!   a grant but cannot cause a wrong one;
//! - a claim is deleted only after its lease has ended, and yields at most one lease;
//! - the loop never waits for a request, so that a loss is reported on time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quorate_core::error::ErrorKind;
use quorate_core::registry::shards::Queue;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::holdings::Holdings;
use super::lease::End;
use super::writes::{Writer, is_conflict, is_transient};
use super::{Lease, ShardEvent};
use crate::Created;
use crate::error::{Error, Result};
use crate::failover::backoff;
use crate::registry::{Entry, ServiceFollower, ShardMap, View};

/// The maximum number of claims in one transaction.
const BATCH_MAX: usize = 256;
/// The maximum number of transactions in flight that delete claims.
const DELETIONS_MAX: usize = 4;
/// The time between two waves of revocations.
const WAVE_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// The longest that a wave of claims waits for earlier grants, or a wave of revocations for deletions in flight.
const WAVE_INTERVAL_MAX: Duration = Duration::from_secs(1);

type Claimed = Result<Vec<(Queue, Created)>>;

pub(super) struct Participant<'a> {
    writer: &'a Writer,
    holdings: &'a Holdings,
    revocation_timeout: Duration,
    /// The queues that this instance should be in.
    wanted: BTreeSet<Queue>,
    /// The map from which `wanted` was computed.
    basis: Option<Arc<ShardMap>>,
    claims: BTreeMap<Queue, OwnClaim>,
    /// At most one transaction.
    claiming: FuturesUnordered<BoxFuture<'a, Claimed>>,
    deleting: FuturesUnordered<BoxFuture<'a, Vec<Queue>>>,
    last_claimed: Instant,
    last_revoked: Instant,
    /// The size of the next transaction, which shrinks to fit limits and quotas.
    batch: usize,
    failures: u32,
    /// The error because of which this participant is giving up its claims.
    error: Option<Error>,
}

struct OwnClaim {
    node: Created,
    phase: Phase,
    /// Dropping this ends the lease, and completes [`Lease::released`].
    exists: watch::Sender<()>,
}

enum Phase {
    Waiting,
    Held(Lease),
    /// The lease is lost at this time, if it has one.
    Revoked(Lease, Option<Instant>),
    /// The claim may be deleted from this time.
    Ended(Instant),
    Deleting,
}

impl<'a> Participant<'a> {
    pub(super) fn new(
        writer: &'a Writer,
        holdings: &'a Holdings,
        revocation_timeout: Duration,
    ) -> Participant<'a> {
        holdings.set_registered(writer.registered);
        Participant {
            writer,
            holdings,
            revocation_timeout,
            wanted: BTreeSet::new(),
            basis: None,
            claims: BTreeMap::new(),
            claiming: FuturesUnordered::new(),
            deleting: FuturesUnordered::new(),
            last_claimed: Instant::now(),
            last_revoked: Instant::now(),
            batch: BATCH_MAX,
            failures: 0,
            error: None,
        }
    }

    /// Runs until the session ends, or until the instance has stopped taking shards and has deleted its claims.
    /// Returns the error that caused this, if any.
    pub(super) async fn run(mut self, mut follower: ServiceFollower) -> Option<Error> {
        let client = &self.writer.registry.client;
        let mut deadline = client.deadline();
        loop {
            let view = follower.view.load_full();
            self.holdings.view.store(view.clone());
            self.plan(&view);
            if self.wanted.is_empty() && self.claims.is_empty() && self.claiming.is_empty() {
                return self.error;
            }
            // Read before the leases are checked, so that a lapse in between still sets the timer.
            let remaining = view.session.remaining();
            let now = Instant::now();
            self.advance_all(&view, now);
            self.delete_ended(now);
            let due = [self.revoke_wave(&view, now), self.claim_missing(&view, now), self.next_due(now)];
            let due = due.into_iter().flatten().min();
            tokio::select! {
                error = client.ended() => {
                    self.error.get_or_insert(error);
                    self.advance_all(&view, Instant::now());
                    return self.error;
                }
                changed = follower.changed(), if self.error.is_none() => self.error = changed.err(),
                Some(claimed) = self.claiming.next() => self.record(claimed),
                Some(queues) = self.deleting.next() => for queue in queues {
                    self.claims.remove(&queue);
                },
                () = self.holdings.changed.notified() => {}
                () = sleep(remaining), if !remaining.is_zero() => {}
                Ok(()) = deadline.changed(), if remaining.is_zero() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    fn is_own(&self, entry: &Entry) -> bool {
        entry.registered == self.writer.registered && entry.instance.id == self.writer.id
    }

    /// Updates `wanted`. It is empty once the instance has stopped taking shards.
    fn plan(&mut self, view: &View) {
        if self.error.is_none() && view.shards.is_some() {
            self.error = self.writer.check_count(view.table.count()).err();
        }
        let is_registered = view.service.entry(&self.writer.id).is_some_and(|entry| self.is_own(entry));
        if !is_registered || self.error.is_some() || self.holdings.is_leaving() {
            (self.wanted, self.basis) = (BTreeSet::new(), None);
            return;
        }
        if !matches!((&self.basis, &view.shards), (Some(old), Some(new)) if new.proposes_like(old)) {
            let is_proposed =
                |map: &ShardMap, shard| map.proposed(shard).is_some_and(|entry| self.is_own(&entry));
            let shards =
                view.shards.iter().flat_map(|map| (0..map.count()).filter(|shard| is_proposed(map, *shard)));
            self.wanted = shards.map(Queue::Shard).chain([Queue::Participants]).collect();
        }
        self.basis = view.shards.clone();
    }

    /// Grants and ends leases.
    fn advance_all(&mut self, view: &View, now: Instant) {
        let mut claims = std::mem::take(&mut self.claims);
        for (queue, claim) in &mut claims {
            if let Some(next) = self.advance(*queue, claim, view, now) {
                claim.phase = next;
            }
        }
        self.claims = claims;
    }

    /// Returns the time at which the next lease is lost or the next claim may be deleted.
    fn next_due(&self, now: Instant) -> Option<Instant> {
        let due = self.claims.values().filter_map(|claim| match claim.phase {
            Phase::Revoked(_, due) => due,
            Phase::Ended(due) if due > now => Some(due),
            _ => None,
        });
        due.min()
    }

    /// Revokes the next wave of the leases that must move. If more remain, returns when to call this again.
    fn revoke_wave(&mut self, view: &View, now: Instant) -> Option<Instant> {
        let is_serving =
            !self.wanted.is_empty() && view.service.ring().entries.iter().any(|entry| self.is_own(entry));
        let interval = if self.deleting.is_empty() { WAVE_INTERVAL_MIN } else { WAVE_INTERVAL_MAX };
        let mut left = if self.last_revoked + interval <= now { wave_size(self.claims.len()) } else { 0 };
        for (queue, claim) in &mut self.claims {
            let Phase::Held(lease) = &claim.phase else { continue };
            // An instance that can serve keeps a shard until its successor is in the queue.
            if self.wanted.contains(queue) || is_serving && view.table.claims(*queue).nth(1).is_none() {
                continue;
            }
            if left == 0 {
                return Some(self.last_revoked + interval);
            }
            (left, self.last_revoked) = (left - 1, now);
            lease.revoke();
            self.holdings.publish(ShardEvent::Revoked(lease.clone()));
            claim.phase = Phase::Revoked(lease.clone(), now.checked_add(self.revocation_timeout));
        }
        None
    }

    fn delete_ended(&mut self, now: Instant) {
        if self.deleting.len() == DELETIONS_MAX {
            return;
        }
        let ended = self
            .claims
            .iter_mut()
            .filter(|(_, claim)| matches!(claim.phase, Phase::Ended(due) if due <= now));
        let mut batch = Vec::new();
        for (queue, claim) in ended.take(BATCH_MAX) {
            claim.phase = Phase::Deleting;
            batch.push((*queue, claim.node.clone()));
        }
        if !batch.is_empty() {
            self.deleting.push(self.writer.delete(batch).boxed());
        }
    }

    /// Performs a claim's next transition, if there is one, and returns its new phase.
    fn advance(&self, queue: Queue, claim: &OwnClaim, view: &View, now: Instant) -> Option<Phase> {
        let (token, is_wanted) = (claim.node.stat.czxid, self.wanted.contains(&queue));
        let is_void = self.error.is_some() || view.table.is_deleted(queue, token);
        match &claim.phase {
            Phase::Waiting if is_void || !is_wanted => Some(Phase::Ended(now)),
            Phase::Waiting => {
                let Queue::Shard(shard) = queue else { return None };
                view.table
                    .claims(queue)
                    .next()
                    .filter(|first| first.token == token && view.session.is_live())?;
                let (path, changed) = (queue.path(&self.writer.service), self.holdings.changed.clone());
                let lease =
                    Lease::new(shard, token, path, view.session.clone(), changed, claim.exists.subscribe());
                self.holdings.grant(&lease).then_some(Phase::Held(lease))
            }
            Phase::Held(lease) | Phase::Revoked(lease, _) if is_void || !lease.is_held() => {
                Some(self.end(lease, view, now))
            }
            Phase::Revoked(lease, Some(due)) if *due <= now => {
                // An application that works through its events in order has not ignored this one.
                let since = self.holdings.last_progress(lease);
                Some(match since.and_then(|since| since.checked_add(self.revocation_timeout)) {
                    Some(due) if due > now => Phase::Revoked(lease.clone(), Some(due)),
                    _ => self.end(lease, view, now),
                })
            }
            _ => None,
        }
    }

    /// Ends a lease. Unless the application has released it, reports the loss and leaves it time to stop.
    fn end(&self, lease: &Lease, view: &View, now: Instant) -> Phase {
        lease.finish(End::Lost);
        let is_lost = lease.end() == Some(End::Lost);
        if is_lost {
            self.holdings.publish(ShardEvent::Lost(lease.clone()));
        }
        self.holdings.remove(lease);
        Phase::Ended(if is_lost { now + view.session.margin } else { now })
    }

    /// Sends the next claims. Claiming a held shard revokes its lease, so those claims go in waves, each after the
    /// previous one was granted. If a wave has to wait, returns when to call this again.
    fn claim_missing(&mut self, view: &View, now: Instant) -> Option<Instant> {
        if !self.claiming.is_empty() {
            return None;
        }
        let missing = self.wanted.iter().filter(|queue| !self.claims.contains_key(queue));
        let (held, mut queues): (Vec<Queue>, Vec<Queue>) =
            missing.partition(|queue| view.table.claims(**queue).next().is_some());
        let is_waiting =
            self.claims.range(Queue::Shard(0)..).any(|(_, claim)| matches!(claim.phase, Phase::Waiting));
        let due = self.last_claimed + WAVE_INTERVAL_MAX;
        if !is_waiting || due <= now {
            queues.extend(held.iter().take(wave_size(self.wanted.len())));
        }
        if queues.is_empty() {
            return (!held.is_empty()).then_some(due);
        }
        queues.truncate(self.batch);
        self.last_claimed = now;
        let (claim, delay) = (self.writer.claim(queues, view.table.declared()), backoff(self.failures));
        self.claiming.push(Box::pin(async move {
            let claimed = claim.await;
            if claimed.as_ref().is_err_and(is_transient) {
                sleep(delay).await;
            }
            claimed
        }));
        None
    }

    fn record(&mut self, claimed: Claimed) {
        match claimed {
            Ok(nodes) => {
                (self.failures, self.batch) = (0, (self.batch + 1).min(BATCH_MAX));
                for (queue, node) in nodes {
                    self.claims.insert(
                        queue,
                        OwnClaim { node, phase: Phase::Waiting, exists: watch::Sender::new(()) },
                    );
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

/// Returns how many of an instance's shards move at once. If all did, each would wait for the others' writes and
/// events while it has no holder.
fn wave_size(shards: usize) -> usize {
    (shards / 16).max(16)
}
