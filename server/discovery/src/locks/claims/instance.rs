//! Keeps a claim on a registration, and moves the instance's shards.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::OptionFuture;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::ServiceName;
use quorate_core::registry::shards::Queue;
use quorate_core::tree::path::{is_within, parent};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::keeper::Keeper;
use super::{ClaimState, InstanceClaim, Intent, Node, Notice, Stream};
use crate::locks::shards::ShardTaker;
use crate::locks::{Changes, RESTORED, ShardGrant, ShardReport};
use crate::registrar::{Inheritance, Lifetime, removed};
use crate::resumption::claimed_marker_path;

/// What a keeper knows of its instance.
struct Registration {
    service: ServiceName,
    id: String,
    marker: String,
    /// Why some clients cannot use the instance.
    limitation: Option<Error>,
    shard_permits: Arc<Semaphore>,
    /// Set once the shards of this id and session belong to this claim.
    permit: Option<OwnedSemaphorePermit>,
    /// The watch on a sharded service.
    changes: Option<Changes>,
}

impl Registration {
    fn try_acquire_permit(&mut self) -> bool {
        if self.permit.is_none() {
            self.permit = self.shard_permits.clone().try_acquire_owned().ok();
        }
        self.permit.is_some()
    }
}

impl Keeper {
    /// Returns once the instance and its shards are gone, with the reason unless the client has asked for that.
    pub(super) async fn keep_instance(&mut self, claim: Box<InstanceClaim>) -> Result<(), Error> {
        let path = claim.service.instance_path(&claim.instance.id);
        let mut registration = Registration {
            service: claim.service.clone(),
            id: claim.instance.id.clone(),
            marker: claimed_marker_path(&claim.service, self.stream.key.0, &claim.instance),
            limitation: None,
            shard_permits: self.stream.shard_permits.get_or_create(path, || Semaphore::new(1)),
            permit: None,
            changes: None,
        };
        let mut outcome = Box::pin(self.register(claim, &mut registration)).await;
        if let Some(node) = self.node.clone() {
            // On a resumed stream, older claims get here first, and so keep the shards that they had.
            registration.try_acquire_permit();
            outcome = self.report_changes(&node, &mut registration).await;
        }
        // Even a claim without a node may have got shards on an earlier stream.
        let mut nodes = self.instance_nodes(&registration);
        if registration.try_acquire_permit() && self.latest().shards.is_some() {
            nodes.extend(self.stream.shard_nodes(&registration.service, &registration.id));
        }
        Box::pin(self.delete(nodes)).await;
        outcome
    }

    async fn register(
        &mut self,
        claim: Box<InstanceClaim>,
        registration: &mut Registration,
    ) -> Result<(), Error> {
        if !self.should_create() {
            return Ok(());
        }
        let InstanceClaim { service, instance, adjustments } = *claim;
        let directory = self.stream.discovery.directory();
        let policy = directory.effective_policy(&directory.service(&service), &self.identities);
        registration.limitation = instance.limitation(&policy.port).map(Error::bad_arguments);
        let path = service.instance_path(&instance.id);
        let lifetime = Lifetime::Claimed { session: self.stream.key.0, adjustments };
        let registrar = self.stream.discovery.registrar().through(self.stream.writer.clone());
        let registered = registrar
            .register(&service, instance, Inheritance::default(), lifetime, None, self.identities.to_vec())
            .await?;
        self.set_node(Node { path, token: registered.zxid });
        Ok(())
    }

    /// Reports the instance's changes, until it is removed and holds no shards, or is released.
    async fn report_changes(&mut self, node: &Node, registration: &mut Registration) -> Result<(), Error> {
        loop {
            let update = self.latest();
            match update.intent {
                Intent::Release => return Ok(()),
                Intent::Leave => Box::pin(self.delete(self.instance_nodes(registration))).await,
                Intent::Hold => {}
            }
            let changed = self.next_change(&node.path);
            let is_registered = self.owns(node);
            // Read the drain before moving shards, so that a notice of a drain lists the shards as planned for it.
            let notice = Notice {
                error: registration.limitation.clone(),
                adjustments: self.caller().adjustments(&node.path).filter(|_| is_registered),
                is_deregistered: !is_registered,
                ..Notice::default()
            };
            let is_finished = match &update.shards {
                Some(report) if registration.try_acquire_permit() => {
                    Box::pin(self.move_shards(node, registration, report, notice, changed)).await?
                }
                // The instance is removed, and has no shards to give up.
                _ if !is_registered => true,
                // The instance takes no shards, or its predecessor in this session still manages them.
                shards => {
                    self.post(notice);
                    let permit = OptionFuture::from(
                        shards.as_ref().map(|_| registration.shard_permits.clone().acquire_owned()),
                    );
                    let event = async {
                        tokio::select! {
                            biased;
                            () = changed => {}
                            Some(permit) = permit => registration.permit = permit.ok(),
                        }
                    };
                    self.wait(event, None).await;
                    false
                }
            };
            if is_finished {
                return match update.intent {
                    Intent::Hold => Err(removed(&registration.service, &registration.id)),
                    Intent::Leave | Intent::Release => Ok(()),
                };
            }
        }
    }

    /// Takes one step for the instance's shards, reports them, and waits until another step is due. Returns true if the
    /// instance is removed and has no shard left.
    async fn move_shards(
        &mut self,
        node: &Node,
        registration: &mut Registration,
        report: &ShardReport,
        mut notice: Notice,
        changed: impl Future<Output = ()>,
    ) -> Result<bool, Error> {
        let stream = self.stream.clone();
        let identities = self.identities.clone();
        let mut taker = ShardTaker::new(stream.caller(&identities), &node.path, report)?;
        taker.registration = Some(node.token);
        // The superuser's watch takes nothing from the team's budget.
        let changes = registration
            .changes
            .get_or_insert_with(|| Changes::new(stream.discovery.coordinator(), &[Identity::superuser()]));
        let is_watching = changes.watch(&taker.service.path()).and(changes.check_complete()).is_ok();
        let step = match self.caller().restore_delay(stream.ttl) {
            Some(_) => Err(Error::new(ErrorKind::Unavailable, RESTORED)),
            // Heartbeats renew a session with a stream, so the step may also take shards.
            None => Box::pin(taker.advance(true)).await,
        };
        let is_busy = step == Ok(true);
        let mut must_retry = step.is_err() || !is_watching;
        if let Err(error) = step {
            match error.kind {
                // The client does not rely on the claim yet, so it can still be rejected.
                ErrorKind::BadArguments | ErrorKind::NoAuth if !self.is_announced => return Err(error),
                // The number of shards has changed. The client must stop before its contenders are deleted.
                ErrorKind::BadArguments => notice.state = ClaimState::Revoked,
                _ => {}
            }
            notice.error = Some(error);
        }
        let mut grants = Box::pin(taker.grants()).await;
        if let Ok(grants) = &mut grants
            && let Some(denial) = self.withhold_denied(grants, &taker.service, report)
        {
            notice.error = Some(denial);
        }
        match grants {
            // The next step may still reject the claim, or withdraw the instance from a queue.
            Ok(grants) if grants.is_empty() && is_busy && (!self.is_announced || notice.is_deregistered) => {}
            Ok(grants) if grants.is_empty() && notice.is_deregistered => return Ok(true),
            Ok(shards) => self.post(Notice { shards, ..notice }),
            Err(error) if !self.is_announced => return Err(error),
            // A notice without the shards would take them from the client.
            Err(_) => must_retry = true,
        }
        if is_busy {
            return Ok(false);
        }
        let mut keeps_watch = is_watching;
        let event = async {
            tokio::select! {
                biased;
                () = changed => {}
                watched = Box::pin(changes.next_for(Some(&taker))), if is_watching => keeps_watch = watched.is_ok(),
            }
        };
        self.wait(event, must_retry.then(|| Instant::now() + stream.retry_delay())).await;
        if !keeps_watch {
            registration.changes = None;
        }
        Ok(false)
    }

    /// Removes the grants that are new to the client, and that it may no longer take. Returns the denial.
    fn withhold_denied(
        &self,
        grants: &mut Vec<ShardGrant>,
        service: &ServiceName,
        report: &ShardReport,
    ) -> Option<Error> {
        let caller = self.caller();
        let mut denial = None;
        grants.retain(|grant| {
            // The client may be serving this shard. If the denial lasts, `post` revokes the claim.
            if self.has_announced(grant) || report.confirmed.contains(&(grant.shard, grant.token)) {
                return true;
            }
            let checked = caller
                .check_readable(&service.shards_path())
                .and_then(|()| caller.check_may_take(&Queue::Shard(grant.shard).path(service)));
            checked.map_err(|error| denial = Some(error)).is_ok()
        });
        denial
    }

    /// Returns the instance's marker and its node, which one transaction has created. Deleting them in this order
    /// [records](crate::resumption) that the process has closed the registration.
    fn instance_nodes(&self, registration: &Registration) -> Vec<Node> {
        let with_marker =
            |node: &Node| [Node { path: registration.marker.clone(), token: node.token }, node.clone()];
        self.node.iter().flat_map(with_marker).collect()
    }
}

impl Stream {
    /// Returns the contenders of the session's instance `id` in the queues of shards.
    fn shard_nodes(&self, service: &ServiceName, id: &str) -> Vec<Node> {
        let root = service.shards_path();
        self.discovery.coordinator().view().with_state(|state| {
            let is_own = |path: &str| {
                is_within(path, &root)
                    && state.peek(path).is_some_and(|(_, data)| data == Some(id.as_bytes()))
            };
            let nodes = state.ephemeral_nodes(self.key.0, |_| true).into_iter();
            nodes
                .filter(|(path, _)| is_own(path))
                .map(|(path, stat)| Node { path, token: stat.czxid })
                .collect()
        })
    }

    /// Removes the entries of `report` that name no node of the instance, and so have no effect.
    pub(super) fn trim_report(&self, claim: &InstanceClaim, report: &mut ShardReport) {
        let nodes = self.shard_nodes(&claim.service, &claim.instance.id);
        let contenders = BTreeSet::from_iter(nodes.iter().map(|node| (parent(&node.path), node.token)));
        for entries in [&mut report.confirmed, &mut report.released] {
            entries.retain(|(shard, token)| {
                contenders.contains(&(&Queue::Shard(*shard).path(&claim.service), *token))
            });
        }
    }
}
