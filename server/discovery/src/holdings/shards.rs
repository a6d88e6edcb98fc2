//! Carries out the plans of core's [`Participant`] for the instance of a lease or a claim.
//!
//! Each shard is a lock with a queue of contenders. Core's type for such a contender is [`Claim`].

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use quorate_coordination::View;
use quorate_coordination::connection::Connection;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::{MultiOperation, Operation};
use quorate_core::registry::layout::{RegistryPath, classify};
use quorate_core::registry::shards::planner::{BATCH_MAX, Pacing, Participant, Plan, Stage};
use quorate_core::registry::shards::revocation::overdue_shard;
use quorate_core::registry::shards::{
    Claim, Queue, ShardMap, ShardPlacement, check_placement, check_same_count, declaration,
};
use quorate_core::registry::{Service, ServiceName};
use quorate_core::tree::znode::CreateMode;
use quorate_locks::{ANY_VERSION, CallerSession, Changes, deletion, exists};
use quorate_state::sessions::outbox::Outgoing;

use crate::Discovery;

/// What a caller says about its shards.
#[derive(Clone, Debug)]
pub struct ShardReport {
    /// The number of the service's shards.
    pub count: NonZeroU32,
    /// The placement that it asks for.
    pub placement: ShardPlacement,
    /// The shards that it can serve, with their tokens.
    pub confirmed: BTreeSet<(u32, Zxid)>,
    /// The shards that it has stopped serving, with their tokens.
    pub released: BTreeSet<(u32, Zxid)>,
    /// How long it may take to release a revoked shard.
    pub revocation_timeout: Duration,
}

/// One grant of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardGrant {
    /// The shard's number.
    pub shard: u32,
    /// The fencing token.
    pub token: Zxid,
    /// Whether the holder must release it.
    pub is_revoked: bool,
}

/// Takes and gives up the shards of one instance.
pub(super) struct ShardTaker<'a> {
    discovery: &'a Discovery,
    caller: CallerSession<'a>,
    pub(super) service: ServiceName,
    id: &'a str,
    report: &'a ShardReport,
    /// The zxid of the registration, if the session may register the same id again.
    pub(super) registration: Option<Zxid>,
    /// The map of the last step, unless that step has failed.
    planned: Option<Arc<ShardMap>>,
}

impl<'a> ShardTaker<'a> {
    pub(super) fn new(
        discovery: &'a Discovery,
        caller: CallerSession<'a>,
        path: &'a str,
        report: &'a ShardReport,
    ) -> Result<ShardTaker<'a>, Error> {
        let RegistryPath::Instance(service, id) = classify(path) else {
            return Err(Error::bad_arguments(
                "lease.path: names no instance; pass the lease that Register returned",
            ));
        };
        Ok(ShardTaker { discovery, caller, service, id, report, registration: None, planned: None })
    }

    /// Takes one step, and returns whether another may follow at once. Unless the session `is_renewed`, the step only
    /// gives shards up.
    pub(super) async fn advance(&mut self, is_renewed: bool) -> Result<bool, Error> {
        self.planned = None;
        self.step(is_renewed).await.or_else(|error| match error.kind {
            // The change that caused the conflict also wakes the caller.
            ErrorKind::NoNode | ErrorKind::NodeExists | ErrorKind::GuardFailed => Ok(false),
            _ => Err(error),
        })
    }

    /// Returns the instance's shards in ascending order. A holder needs no right to learn what it holds.
    pub(super) async fn grants(&self) -> Result<Vec<ShardGrant>, Error> {
        let discovery = self.discovery;
        let map = discovery
            .shard_maps()
            .current(discovery.directory(), &self.service, &[Identity::superuser()])
            .await?;
        let mut grants = Vec::new();
        for (queue, (contender, stage)) in map.iter().flat_map(|map| self.own_contenders(map)) {
            if let Queue::Shard(shard) = queue
                && stage != Stage::Queued
            {
                // A release that is not committed yet stays listed, so that the caller repeats it.
                let is_revoked = matches!(stage, Stage::Revoked | Stage::Ended);
                grants.push(ShardGrant { shard, token: contender.token, is_revoked });
            }
        }
        Ok(grants)
    }

    /// Returns whether `events` may call for another step. Most moves are between other instances.
    async fn is_affected_by(&self, events: &[Outgoing]) -> Result<bool, Error> {
        let Some(planned) = &self.planned else { return Ok(true) };
        let is_unrelated = |event: &Outgoing| match event {
            Outgoing::Event(event) => planned.is_unrelated_claim(&event.body.path, self.id),
            _ => false,
        };
        if !events.iter().all(is_unrelated) {
            return Ok(true);
        }
        // Unlike the ring, even placement depends on all contenders.
        Ok(planned.placement() == ShardPlacement::Even
            && self.map().await?.is_none_or(|map| map.proposed_for(self.id) != planned.proposed_for(self.id)))
    }

    /// Commits the next plan, and returns whether it has written anything.
    async fn step(&mut self, is_renewed: bool) -> Result<bool, Error> {
        let Some(map) = self.map().await? else {
            let service = self.discovery.directory().service(&self.service);
            if self.registered(&service).is_none() {
                return Ok(false);
            }
            return self.write(None, declaration(&service, self.report.count, self.report.placement)?).await;
        };
        check_same_count(&self.service, map.table().count(), Some(self.report.count))?;
        let participant = self.participant(&map);
        let plan = participant.plan(&map);
        if plan.claim.contains(&Queue::Participants) {
            check_placement(&self.service, &map.service().policy(), self.report.placement)?;
        }
        // This is a transaction of its own, so that a quota that blocks new contenders does not block releases.
        let has_given_up = self.write(None, self.give_up(&map, &plan)).await?;
        // Attaching would renew a lease that has an overdue revocation.
        if !is_renewed {
            return Ok(has_given_up);
        }
        let has_taken = if plan.claim.is_empty() {
            self.write(None, participant.transaction(&map, &plan)).await?
        } else {
            self.join_queues().await?
        };
        self.planned = Some(map);
        Ok(has_given_up || has_taken)
    }

    /// Returns the transaction that deletes the released and withdrawn contenders, and marks the revoked ones.
    fn give_up(&self, map: &ShardMap, plan: &Plan) -> Vec<MultiOperation> {
        let contenders = self.own_contenders(map);
        // Revoke no more shards until the revoked ones are released, so that each batch has the whole timeout.
        let may_revoke = contenders.values().all(|(_, stage)| *stage != Stage::Revoked);
        let changes = contenders.into_iter().filter_map(|(queue, (contender, stage))| {
            let path = || contender.path(&self.service, queue);
            let is_withdrawn = plan.withdraw.binary_search(&queue).is_ok();
            match queue {
                Queue::Shard(_) if is_withdrawn => {
                    // Withdraw only while the holder exists. Once it is gone, another call may have granted the shard.
                    let holder = map.table().claims(queue).next()?;
                    let mut operations = vec![exists(holder.path(&self.service, queue), holder.token)];
                    operations.extend(deletion(path(), contender.token));
                    Some(operations)
                }
                _ if is_withdrawn || stage == Stage::Ended => Some(deletion(path(), contender.token).into()),
                Queue::Shard(shard) if may_revoke && plan.revoke.binary_search(&shard).is_ok() => {
                    let mark = MultiOperation::SetData {
                        path: path(),
                        data: Some(self.id.to_owned().into()),
                        version: ANY_VERSION,
                    };
                    Some(vec![exists(path(), contender.token), mark])
                }
                _ => None,
            }
        });
        changes.take(self.batch()).flatten().collect()
    }

    async fn join_queues(&self) -> Result<bool, Error> {
        let discovery = self.discovery;
        // Plan again after attaching, which fences earlier calls, so that no queue is joined twice.
        let mut attached = match self.caller.stream {
            Some(_) => None,
            None => Some(self.caller.attach().await?),
        };
        let Some(map) = self.map().await? else { return Ok(false) };
        check_same_count(&self.service, map.table().count(), Some(self.report.count))?;
        let participant = self.participant(&map);
        let mut plan = participant.plan(&map);
        plan.claim.truncate(self.batch());
        loop {
            let queues = plan.claim.iter().map(|queue| queue.path(&self.service));
            let missing = queues.filter(|path| discovery.directory().stat(path).is_none());
            let creates = missing.map(|path| MultiOperation::create(path, None, CreateMode::Container));
            let operations = creates.chain(participant.transaction(&map, &plan)).collect();
            match self.write(attached.as_mut().map(|(_permit, connection)| connection), operations).await {
                // Each move frees the previous holder's node, so shards can still move one by one under a tight quota.
                Err(error) if error.kind == ErrorKind::QuotaExceeded && plan.claim.len() > 1 => {
                    plan.claim.truncate(1)
                }
                written => return written,
            }
        }
    }

    fn participant(&self, map: &ShardMap) -> Participant<'a> {
        let contenders = self
            .own_contenders(map)
            .into_iter()
            .map(|(queue, (contender, stage))| (queue, (contender.token, stage)));
        Participant {
            id: self.id,
            session: self.caller.session,
            earlier_sessions: &[],
            registered: self.registered(map.service()),
            placement: self.report.placement,
            claims: contenders.collect(),
            pacing: Pacing::All,
            revocation_timeout: self.report.revocation_timeout,
        }
    }

    fn own_contenders<'m>(&self, map: &'m ShardMap) -> BTreeMap<Queue, (&'m Claim, Stage)> {
        let mut contenders = BTreeMap::new();
        for &queue in map.queues_of(self.id) {
            let is_own = |(_, contender): &(usize, &Claim)| {
                contender.session == self.caller.session && *contender.id == *self.id
            };
            let Some((position, contender)) = map.table().claims(queue).enumerate().find(is_own) else {
                continue;
            };
            let stage = match queue {
                Queue::Shard(_) if position > 0 => Stage::Queued,
                Queue::Shard(shard) if self.report.released.contains(&(shard, contender.token)) => {
                    Stage::Ended
                }
                Queue::Shard(_) if contender.revoked.is_some() => Stage::Revoked,
                Queue::Shard(shard) if self.report.confirmed.contains(&(shard, contender.token)) => {
                    Stage::Serving
                }
                Queue::Shard(_) => Stage::Loading,
                _ => Stage::Queued,
            };
            contenders.insert(queue, (contender, stage));
        }
        contenders
    }

    fn registered(&self, service: &Service) -> Option<Zxid> {
        let own = service.entry(self.id).filter(|entry| entry.owner == self.caller.session)?;
        self.registration.is_none_or(|zxid| zxid == own.registered).then_some(own.registered)
    }

    /// Returns how many contenders one transaction changes. Each takes up to three operations.
    fn batch(&self) -> usize {
        (self.discovery.coordinator().limits().transaction_operations / 4).clamp(1, BATCH_MAX)
    }

    async fn map(&self) -> Result<Option<Arc<ShardMap>>, Error> {
        self.discovery
            .shard_maps()
            .current(self.discovery.directory(), &self.service, self.caller.identities)
            .await
    }

    /// Commits `operations`, and returns whether there were any.
    async fn write(
        &self,
        session: Option<&mut Connection>,
        operations: Vec<MultiOperation>,
    ) -> Result<bool, Error> {
        if operations.is_empty() {
            return Ok(false);
        }
        self.caller
            .committer()
            .write(self.caller.identities, session, &Operation::Multi(operations), None)
            .await?;
        Ok(true)
    }
}

/// Waits for a change, but skips those that leave `taker` with nothing to do.
pub(super) async fn next_change(changes: &mut Changes, taker: Option<&ShardTaker<'_>>) -> Result<(), Error> {
    let Some(taker) = taker else { return changes.next().await.map(drop) };
    while !taker.is_affected_by(&changes.next().await?).await? {
        // A steady stream of events must not keep the caller from seeing its deadline.
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Returns the [veto](quorate_locks::Veto) against a lease that keeps a revoked shard for too long.
pub(crate) fn overdue_revocation(
    view: &View,
    session: SessionId,
    report: Option<&ShardReport>,
) -> Option<Error> {
    let now = view.cluster_time();
    let timeout = report.map(|report| report.revocation_timeout);
    // A revocation writes to the shard's contender, which raises its version.
    let nodes = view.with_state(|state| state.ephemeral_nodes(session, |stat| stat.version > 0));
    let shard = nodes.into_iter().find_map(|(path, stat)| {
        let shard = overdue_shard(&path, &stat, now, timeout)?;
        report.is_none_or(|report| !report.released.contains(&(shard, stat.czxid))).then_some(shard)
    })?;
    let detail = format!("the lease is not renewed until revoked shard {shard} is released");
    Some(Error::new(ErrorKind::GuardFailed, detail))
}
