//! The state machine of an instance that takes shards. The SDK runs it for itself, and members run it for the
//! callers of `Shards.Renew`. Its whole state is the [`ShardMap`] and the [`Participant`], so any member can take
//! the next step.
//!
//! ```text
//!   claim ─▶ Queued ─ grant ─▶ Loading ─ confirm ─▶ Serving
//!              │                  └────── revoke ──────┴─▶ Revoked ─ release ─▶ Ended
//!              └─ withdraw ───────────────────────────────────────────────────▶ Ended
//! ```
//!
//! Invariants:
//! - a shard is granted only for a claim that is first in its queue. Claims join at the end, so a stale map delays
//!   a grant but cannot cause a wrong one;
//! - no plan deletes a claim that was granted. Only its holder's release or the end of its session does;
//! - a claim on a shard is made only while an [`Attempt`] is on record.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Attempt, Queue, ShardMap, ShardPlacement, attempt, revocation};
use crate::id::{SessionId, Zxid};
use crate::operations::command::{CONTENDER, Guard, MultiOperation};
use crate::registry::{Health, Instance, Status};
use crate::tree::znode::CreateMode;

/// The maximum number of claims that one transaction creates or deletes.
pub const BATCH_MAX: usize = 256;
/// The default time that a holder has to release a revoked shard.
pub const REVOCATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How many more shards without a holder an instance may load at once, for each shard that it serves.
const WINDOW_GROWTH: usize = 3;

/// How far one of an instance's claims has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The application was certainly not given the shard.
    Queued,
    /// The shard was granted, and is not confirmed yet.
    Loading,
    /// The application has confirmed that it serves the shard.
    Serving,
    /// The application was asked to release the shard.
    Revoked,
    /// The claim is about to be deleted.
    Ended,
}

/// Which claims wait until the instance has confirmed its earlier shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pacing {
    /// All claims.
    All,
    /// Those on shards that another instance holds. This suits an application that may hang, or may merely have
    /// stopped reading its events.
    Held,
    /// None, because the application does not confirm shards.
    Off,
}

/// What an instance knows of itself.
#[derive(Clone, Debug)]
pub struct Participant<'a> {
    /// The instance's id.
    pub id: &'a str,
    /// The session of its registration and claims.
    pub session: SessionId,
    /// The earlier sessions of the same process. Their end was an outage, and not the instance's death.
    pub earlier_sessions: &'a [SessionId],
    /// The zxid of its registration, or `None` if that has ended or the instance is leaving.
    pub registered: Option<Zxid>,
    /// The placement that it asks for.
    pub placement: ShardPlacement,
    /// The token and stage of each of its claims.
    pub claims: BTreeMap<Queue, (Zxid, Stage)>,
    /// Which claims wait for confirmations.
    pub pacing: Pacing,
    /// How long it may take to release a shard that a member has revoked.
    pub revocation_timeout: Duration,
}

/// An instance's next step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The shards to give to the application.
    pub grant: Vec<u32>,
    /// The shards that the application should release next.
    pub revoke: Vec<u32>,
    /// The queues to leave without a grant.
    pub withdraw: Vec<Queue>,
    /// The queues to join.
    pub claim: Vec<Queue>,
    /// What the instance's record should be after this step.
    pub attempt: Option<Attempt>,
}

impl Participant<'_> {
    /// Decides the next step.
    pub fn plan(&self, map: &ShardMap) -> Plan {
        let stored = map.table().attempt(self.id).map(|(attempt, _)| *attempt);
        let mut plan = Plan { attempt: stored, ..Plan::default() };
        let wanted = if self.registered.is_some() { map.proposed_for(self.id) } else { Vec::new() };
        self.review_claims(map, &wanted, &mut plan);
        if self.registered.is_none() {
            // An orderly stop is no failure.
            plan.attempt.take_if(|attempt| attempt.session == self.session);
        } else if self.claims.contains_key(&Queue::Participants) {
            self.take_shards(map, &wanted, &mut plan);
        } else {
            self.join(&mut plan);
        }
        plan
    }

    /// Returns the transaction that stores a plan's record and makes its claims, or nothing if there is neither.
    /// Its last results are those of the claims. It fails with `NoNode` if the node of a queue is missing.
    pub fn transaction(&self, map: &ShardMap, plan: &Plan) -> Vec<MultiOperation> {
        let mut operations = self.store_attempt(map, plan.attempt);
        let service = map.service().name();
        if let Some((registered, declared)) = self.registered.zip(map.table().declared())
            && !plan.claim.is_empty()
        {
            let guards = [
                Guard::Created { path: service.instance_path(self.id), zxid: registered },
                Guard::Modified { path: service.shards_path(), zxid: declared },
            ];
            operations.extend(guards.map(MultiOperation::Guard));
            operations.extend(plan.claim.iter().map(|queue| {
                let prefix = match queue {
                    Queue::Participants => self.placement.prefix().into(),
                    Queue::Shard(_) => revocation::prefix(self.revocation_timeout),
                };
                MultiOperation::create(
                    format!("{}/{prefix}{CONTENDER}", queue.path(service)),
                    Some(self.id.to_owned().into()),
                    CreateMode::EphemeralSequential,
                )
            }));
        }
        operations
    }

    /// Grants, revokes and withdraws the existing claims.
    fn review_claims(&self, map: &ShardMap, wanted: &[u32], plan: &mut Plan) {
        // A drain waits for successors, if there are any. Its window bounds that wait.
        let may_linger =
            self.draining(map).is_some_and(|own| own.health != Health::Critical) && map.has_participants();
        let is_usable = map.is_usable(self.id) || may_linger;
        for (&queue, &(token, stage)) in &self.claims {
            // Callers are not routed to a claim that an earlier registration has made.
            let is_current = self.registered.is_some_and(|registered| registered < token);
            let Queue::Shard(shard) = queue else {
                if !is_current && stage == Stage::Queued {
                    plan.withdraw.push(queue);
                }
                continue;
            };
            let is_wanted = is_current && wanted.binary_search(&shard).is_ok();
            let token_at = |place| map.table().claims(queue).nth(place).map(|claim| claim.token);
            match stage {
                // The map does not show this claim yet, and the placement may depend on it.
                Stage::Queued if is_current && token > map.table().zxid() => {}
                Stage::Queued if !is_wanted => plan.withdraw.push(queue),
                Stage::Queued if token_at(0) == Some(token) => plan.grant.push(shard),
                Stage::Loading | Stage::Serving if is_wanted => {}
                // An instance that can serve keeps a shard until its successor is in the queue.
                Stage::Loading | Stage::Serving if is_current && is_usable && token_at(1).is_none() => {}
                Stage::Loading | Stage::Serving => plan.revoke.push(shard),
                Stage::Queued | Stage::Revoked | Stage::Ended => {}
            }
        }
        // If all shards moved at once, each would wait for the others' writes while it has no holder.
        plan.revoke.truncate((self.claims.len() / 16).max(16));
    }

    /// Joins the participants, and counts a predecessor's death for operators. The instance gets its shards all the same:
    /// if one of them has killed it, that shard would kill each instance that took its place.
    fn join(&self, plan: &mut Plan) {
        if let Some(attempt) = &mut plan.attempt {
            let has_died =
                attempt.session != self.session && !self.earlier_sessions.contains(&attempt.session);
            let failures = attempt.failures.saturating_add(has_died.into());
            *attempt = Attempt { session: self.session, failures, is_passed_over: false };
        }
        plan.claim.push(Queue::Participants);
    }

    /// Claims the next few of the `wanted` shards, or ends the attempt if all are served.
    fn take_shards(&self, map: &ShardMap, wanted: &[u32], plan: &mut Plan) {
        if self.draining(map).is_some() {
            // An orderly stop is no failure.
            plan.attempt = None;
            return;
        }
        let missing =
            wanted.iter().map(|shard| Queue::Shard(*shard)).filter(|queue| !self.claims.contains_key(queue));
        let (held, free): (Vec<Queue>, Vec<Queue>) =
            missing.partition(|queue| map.table().claims(*queue).next().is_some());
        let count =
            |stage| self.claims.range(Queue::Shard(0)..).filter(|(_, claim)| claim.1 == stage).count();
        let loading = count(Stage::Loading) + plan.grant.len();
        let waiting = count(Stage::Queued) - plan.grant.len();
        if held.len() + free.len() + loading + waiting == 0 {
            // An instance that has no shards yet, as before its first health check, has not redeemed its failures.
            plan.attempt.take_if(|attempt| attempt.failures == 0 || !wanted.is_empty());
            return;
        }
        let window = (wanted.len() / 16).max(4);
        let room = if self.pacing == Pacing::Off { window } else { window.saturating_sub(loading) };
        // A shard without a holder is unserved while it waits. So each confirmation widens the window for those, as in
        // TCP's slow start, and an instance that has confirmed nothing still gets only a few.
        let free_room = match self.pacing {
            Pacing::All => (window + WINDOW_GROWTH * count(Stage::Serving)).saturating_sub(loading),
            Pacing::Held | Pacing::Off => BATCH_MAX,
        };
        // They come first, and do not wait for claims that a slow holder keeps in the queue.
        plan.claim.extend(free.iter().take(free_room));
        plan.claim.extend(held.iter().take(room.saturating_sub(waiting + plan.claim.len())));
        plan.claim.truncate(BATCH_MAX);
        plan.attempt.get_or_insert_default().session = self.session;
    }

    /// Returns the instance's record if it is draining.
    fn draining<'m>(&self, map: &'m ShardMap) -> Option<&'m Instance> {
        map.service()
            .entry(self.id)
            .map(|entry| &entry.instance)
            .filter(|own| own.status() == Status::Draining)
    }

    fn store_attempt(&self, map: &ShardMap, next: Option<Attempt>) -> Vec<MultiOperation> {
        let stored = map.table().attempt(self.id);
        if stored.map(|(attempt, _)| *attempt) == next {
            return Vec::new();
        }
        let path =
            format!("{}/{}{}", Queue::Participants.path(map.service().name()), self.id, attempt::SUFFIX);
        let data = next.map(|next| serde_json::to_vec(&next).expect("numbers are serializable").into());
        let Some((_, stat)) = stored else {
            let mode = CreateMode::Ttl { ttl_ms: attempt::TTL_MS };
            return vec![MultiOperation::create(path, data, mode)];
        };
        let unchanged = MultiOperation::Guard(Guard::Modified { path: path.clone(), zxid: stat.mzxid });
        match next {
            Some(_) => vec![unchanged, MultiOperation::SetData { path, data, version: -1 }],
            None => vec![unchanged, MultiOperation::Delete { path, version: -1 }],
        }
    }
}
