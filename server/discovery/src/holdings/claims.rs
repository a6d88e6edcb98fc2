//! Keeps a claim on a registration, and moves the instance's shards.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::OptionFuture;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::registry::shards::Queue;
use quorate_core::registry::{Instance, ServiceName};
use quorate_core::tree::path::{is_within, parent};
use quorate_locks::claims::{ClaimState, Extension, Intent, Node, Notice};
use quorate_locks::{Changes, RESTORED};
use quorate_runtime::weak_table::WeakTable;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::shards::{ShardTaker, next_change};
use super::{ShardGrant, ShardReport};
use crate::Discovery;
use crate::registrar::{Inheritance, Lifetime, removed};
use crate::resumption::{Adjustments, claimed_marker_path};

/// The memory of one entry in a report on shards, with its part of the set's node.
const REPORT_ENTRY_BYTES: usize = 32;

type Keeper = quorate_locks::claims::Keeper<Registrations>;

/// The registrations of one stream.
pub struct Registrations {
    discovery: Discovery,
    /// By an instance's path, the permit to manage its shards. Their nodes name only the session and the instance's id,
    /// so a replaced instance must give up its shards before its successor in the same session takes any.
    shard_permits: WeakTable<String, Semaphore>,
}

/// A claim on a registration.
#[derive(Debug)]
pub struct InstanceClaim {
    /// The instance's service.
    pub service: ServiceName,
    /// The instance.
    pub instance: Instance,
    /// What the process has last seen of its registration in an earlier session.
    pub adjustments: Option<Adjustments>,
}

/// What a notice says about a registration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstanceStatus {
    /// The instance's shards, in ascending order.
    pub shards: Vec<ShardGrant>,
    /// The instance's drain and weight.
    pub adjustments: Option<Adjustments>,
    /// Whether the instance was removed.
    pub is_deregistered: bool,
}

impl Registrations {
    /// Starts without a registration.
    pub fn new(discovery: &Discovery) -> Registrations {
        Registrations { discovery: discovery.clone(), shard_permits: WeakTable::default() }
    }

    /// Returns the contenders of the session's instance `id` in the queues of shards.
    fn shard_nodes(&self, session: SessionId, service: &ServiceName, id: &str) -> Vec<Node> {
        let root = service.shards_path();
        self.discovery.coordinator().view().with_state(|state| {
            let is_own = |path: &str| {
                is_within(path, &root)
                    && state.peek(path).is_some_and(|(_, data)| data == Some(id.as_bytes()))
            };
            let nodes = state.ephemeral_nodes(session, |_| true).into_iter();
            nodes
                .filter(|(path, _)| is_own(path))
                .map(|(path, stat)| Node { path, token: stat.czxid })
                .collect()
        })
    }
}

impl Extension for Registrations {
    type Subject = InstanceClaim;
    type Report = ShardReport;
    type Status = InstanceStatus;

    fn path(claim: &InstanceClaim) -> String {
        claim.service.instance_path(&claim.instance.id)
    }

    fn is_own(claim: &InstanceClaim, data: &[u8]) -> bool {
        // The generation identifies the process that has registered the instance.
        Instance::decode(data).is_ok_and(|stored| stored.generation == claim.instance.generation)
    }

    fn report_bytes(report: &ShardReport) -> usize {
        (report.confirmed.len() + report.released.len()) * REPORT_ENTRY_BYTES
    }

    fn status_bytes(status: &InstanceStatus) -> usize {
        size_of_val(status.shards.as_slice())
    }

    fn keep(
        keeper: &mut Keeper,
        claim: Box<InstanceClaim>,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        keep_instance(keeper, claim)
    }

    /// Removes the entries of `report` that name no node of the instance, and so have no effect.
    fn trim_report(&self, session: SessionId, claim: &InstanceClaim, report: &mut ShardReport) {
        let nodes = self.shard_nodes(session, &claim.service, &claim.instance.id);
        let contenders = BTreeSet::from_iter(nodes.iter().map(|node| (parent(&node.path), node.token)));
        for entries in [&mut report.confirmed, &mut report.released] {
            entries.retain(|(shard, token)| {
                contenders.contains(&(&Queue::Shard(*shard).path(&claim.service), *token))
            });
        }
    }
}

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

/// Returns once the instance and its shards are gone, with the reason unless the client has asked for that.
async fn keep_instance(keeper: &mut Keeper, claim: Box<InstanceClaim>) -> Result<(), Error> {
    let path = claim.service.instance_path(&claim.instance.id);
    let mut registration = Registration {
        service: claim.service.clone(),
        id: claim.instance.id.clone(),
        marker: claimed_marker_path(&claim.service, keeper.stream.key.0, &claim.instance),
        limitation: None,
        shard_permits: keeper.stream.extension.shard_permits.get_or_create(path, || Semaphore::new(1)),
        permit: None,
        changes: None,
    };
    let mut outcome = Box::pin(register(keeper, claim, &mut registration)).await;
    if let Some(node) = keeper.node.clone() {
        // On a resumed stream, older claims get here first, and so keep the shards that they had.
        registration.try_acquire_permit();
        outcome = report_changes(keeper, &node, &mut registration).await;
    }
    // Even a claim without a node may have got shards on an earlier stream.
    let mut nodes = instance_nodes(keeper, &registration);
    if registration.try_acquire_permit() && keeper.latest().report.is_some() {
        nodes.extend(keeper.stream.extension.shard_nodes(
            keeper.stream.key.0,
            &registration.service,
            &registration.id,
        ));
    }
    Box::pin(keeper.delete(nodes)).await;
    outcome
}

async fn register(
    keeper: &mut Keeper,
    claim: Box<InstanceClaim>,
    registration: &mut Registration,
) -> Result<(), Error> {
    if !keeper.should_create() {
        return Ok(());
    }
    let InstanceClaim { service, instance, adjustments } = *claim;
    let directory = keeper.stream.extension.discovery.directory();
    let policy = directory.effective_policy(&directory.service(&service), &keeper.identities);
    registration.limitation = instance.limitation(&policy.port).map(Error::bad_arguments);
    let path = service.instance_path(&instance.id);
    let lifetime = Lifetime::Claimed { session: keeper.stream.key.0, adjustments };
    let registrar = keeper.stream.extension.discovery.registrar().through(keeper.stream.coordinator.clone());
    let registered = registrar
        .register(&service, instance, Inheritance::default(), lifetime, None, keeper.identities.to_vec())
        .await?;
    keeper.set_node(Node { path, token: registered.zxid });
    Ok(())
}

/// Reports the instance's changes, until it is removed and holds no shards, or is released.
async fn report_changes(
    keeper: &mut Keeper,
    node: &Node,
    registration: &mut Registration,
) -> Result<(), Error> {
    loop {
        let update = keeper.latest();
        match update.intent {
            Intent::Release => return Ok(()),
            Intent::Leave => Box::pin(keeper.delete(instance_nodes(keeper, registration))).await,
            Intent::Hold => {}
        }
        let changed = keeper.next_change(&node.path);
        let is_registered = keeper.owns(node);
        // Read the drain before moving shards, so that a notice of a drain lists the shards as planned for it.
        let notice = Notice {
            error: registration.limitation.clone(),
            status: InstanceStatus {
                adjustments: keeper
                    .stream
                    .extension
                    .discovery
                    .adjustments(keeper.stream.key.0, &node.path)
                    .filter(|_| is_registered),
                is_deregistered: !is_registered,
                shards: Vec::new(),
            },
            ..Notice::default()
        };
        let is_finished = match &update.report {
            Some(report) if registration.try_acquire_permit() => {
                Box::pin(move_shards(keeper, node, registration, report, notice, changed)).await?
            }
            // The instance is removed, and has no shards to give up.
            _ if !is_registered => true,
            // The instance takes no shards, or its predecessor in this session still manages them.
            shards => {
                keeper.post(notice);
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
                keeper.wait(event, None).await;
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
    keeper: &mut Keeper,
    node: &Node,
    registration: &mut Registration,
    report: &ShardReport,
    mut notice: Notice<InstanceStatus>,
    changed: impl Future<Output = ()>,
) -> Result<bool, Error> {
    let stream = keeper.stream.clone();
    let identities = keeper.identities.clone();
    let mut taker =
        ShardTaker::new(&stream.extension.discovery, stream.caller(&identities), &node.path, report)?;
    taker.registration = Some(node.token);
    // The superuser's watch takes nothing from the team's budget.
    let changes = registration
        .changes
        .get_or_insert_with(|| Changes::new(&stream.coordinator, &[Identity::superuser()]));
    let is_watching = changes.watch(&taker.service.path()).and(changes.check_complete()).is_ok();
    let step = match keeper.caller().restore_delay() {
        Some(_) => Err(Error::new(ErrorKind::Unavailable, RESTORED)),
        // Heartbeats renew a session with a stream, so the step may also take shards.
        None => Box::pin(taker.advance(true)).await,
    };
    let is_busy = step == Ok(true);
    let mut must_retry = step.is_err() || !is_watching;
    if let Err(error) = step {
        match error.kind {
            // The client does not rely on the claim yet, so it can still be rejected.
            ErrorKind::BadArguments | ErrorKind::NoAuth if !keeper.is_announced => return Err(error),
            // The number of shards has changed. The client must stop before its contenders are deleted.
            ErrorKind::BadArguments => notice.state = ClaimState::Revoked,
            _ => {}
        }
        notice.error = Some(error);
    }
    let mut grants = Box::pin(taker.grants()).await;
    if let Ok(grants) = &mut grants
        && let Some(denial) = withhold_denied(keeper, grants, &taker.service, report)
    {
        notice.error = Some(denial);
    }
    match grants {
        // The next step may still reject the claim, or withdraw the instance from a queue.
        Ok(grants)
            if grants.is_empty() && is_busy && (!keeper.is_announced || notice.status.is_deregistered) => {}
        Ok(grants) if grants.is_empty() && notice.status.is_deregistered => return Ok(true),
        Ok(shards) => keeper.post(Notice { status: InstanceStatus { shards, ..notice.status }, ..notice }),
        Err(error) if !keeper.is_announced => return Err(error),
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
            watched = Box::pin(next_change(changes, Some(&taker))), if is_watching => keeps_watch = watched.is_ok(),
        }
    };
    keeper.wait(event, must_retry.then(|| Instant::now() + stream.retry_delay())).await;
    if !keeps_watch {
        registration.changes = None;
    }
    Ok(false)
}

/// Removes the grants that are new to the client, and that it may no longer take. Returns the denial.
fn withhold_denied(
    keeper: &Keeper,
    grants: &mut Vec<ShardGrant>,
    service: &ServiceName,
    report: &ShardReport,
) -> Option<Error> {
    let caller = keeper.caller();
    let mut denial = None;
    grants.retain(|grant| {
        // The client may be serving this shard. If the denial lasts, `post` revokes the claim.
        if has_announced(keeper, grant) || report.confirmed.contains(&(grant.shard, grant.token)) {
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
fn instance_nodes(keeper: &Keeper, registration: &Registration) -> Vec<Node> {
    let with_marker =
        |node: &Node| [Node { path: registration.marker.clone(), token: node.token }, node.clone()];
    keeper.node.iter().flat_map(with_marker).collect()
}

/// Returns whether the last notice has listed this grant.
fn has_announced(keeper: &Keeper, grant: &ShardGrant) -> bool {
    let shards = keeper.posted_status().map_or(&[][..], |status| &status.shards);
    let found = shards.binary_search_by_key(&grant.shard, |posted| posted.shard);
    found.is_ok_and(|index| shards[index].token == grant.token)
}
