//! Keeps a claim on an item of a work queue.
//!
//! The consumers of one member choose different items. Those of different members can choose the same, and then the
//! first delivery in the log wins.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_core::access::acl::{AclEntry, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::operations::command::{Create, Operation};
use quorate_core::operations::reply::children_or_empty;
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest};
use quorate_core::operations::work_queue::{DELIVERY, ITEM};
use quorate_core::state::{Caller, State};
use quorate_core::tree::path::join;
use quorate_core::tree::znode::CreateMode;

use super::keeper::{Keeper, any_of};
use super::{ClaimState, Extension, Intent, Notice};
use crate::line::{Line, Place};

/// How many items one step of a search lists.
const PAGE: u32 = 32;
/// A consumer that keeps losing races skips up to 2 to this power of the free items. A distant member would otherwise
/// always choose an item that a nearer one has just taken.
const SKIP_EXPONENT_MAX: u32 = 8;

/// What this member's consumers of one queue share.
#[derive(Debug, Default)]
pub(crate) struct WorkQueue {
    /// The paths of the deliveries that are on their way to the log.
    chosen: Mutex<BTreeSet<String>>,
    idle: Line,
}

/// A delivery that one of this member's consumers is creating.
struct Choice {
    queue: Arc<WorkQueue>,
    path: String,
}

impl Drop for Choice {
    fn drop(&mut self) {
        self.queue.chosen.lock().remove(&self.path);
        // The item is free again if the write has failed.
        self.queue.idle.wake_first();
    }
}

impl WorkQueue {
    /// Chooses the first free item after `skip` others, or else the last. Passes the deliveries of the unavailable items
    /// before it to `on_passed`, with whether the caller may read the item.
    fn choose(
        self: &Arc<Self>,
        state: &State,
        caller: &Caller,
        path: &str,
        skip: usize,
        mut on_passed: impl FnMut(&str, bool),
    ) -> Result<Option<Choice>, Error> {
        let fields = ChildFields { with_stat: true, with_data: false };
        let mut chosen = self.chosen.lock();
        let mut free = Vec::new();
        let mut after = Some(ITEM.to_owned());
        while after.is_some() && free.len() <= skip {
            let page = ReadRequest::list_page(path, fields, after.take(), PAGE);
            let children = children_or_empty(state.read(&page, caller))?;
            for child in children.into_iter().take_while(|child| child.name.starts_with(ITEM)) {
                let delivery = join(&join(path, &child.name), DELIVERY);
                match child.stat {
                    Some(stat) if stat.num_children > 0 || chosen.contains(&delivery) => {
                        on_passed(&delivery, true)
                    }
                    Some(stat) if stat.ephemeral_owner == SessionId(0) => free.push(delivery),
                    // An ephemeral node can have no delivery.
                    Some(_) => {}
                    None => on_passed(&delivery, false),
                }
                after = Some(child.name);
            }
        }
        let Some(path) = free.into_iter().take(skip + 1).next_back() else { return Ok(None) };
        chosen.insert(path.clone());
        Ok(Some(Choice { queue: self.clone(), path }))
    }
}

impl<E: Extension> Keeper<E> {
    /// Returns when the delivery must be deleted, with the reason unless the client has released it.
    pub(super) async fn keep_item(&mut self, queue: String) -> Result<(), Error> {
        if self.should_create() {
            Box::pin(self.receive(&queue)).await?;
        }
        self.hold_node().await
    }

    /// Returns once the claim has a delivery, or the client has released it.
    async fn receive(&mut self, path: &str) -> Result<(), Error> {
        self.caller().check_lock_path(path)?;
        let stream = self.stream.clone();
        let coordinator = stream.locks.coordinator();
        // One rule for all libraries, although only the sessions of Rust and Python need this version.
        if !coordinator.view().cluster_version().lets_any_session_claim() {
            let detail = "work queues need cluster version 9; run `quorate cluster upgrade`";
            return Err(Error::new(ErrorKind::Unimplemented, detail));
        }
        // An item has the open ACL, so a client that can never acknowledge it could keep it from all others.
        let may_delete = |state: &State| state.permits_path(path, Permissions::DELETE, &self.identities);
        if coordinator.view().with_state(may_delete) == Some(false) {
            let detail = format!("a consumer needs DELETE permission on {path}");
            return Err(Error::new(ErrorKind::NoAuth, detail));
        }
        let queue = stream.locks.0.work_queues.get_or_create(path.into(), WorkQueue::default);
        let mut place: Option<Place> = None;
        let mut is_current = false;
        let mut lost_races: u32 = 0;
        while self.latest().intent == Intent::Hold {
            // A consumer from before a restore may still work on any item.
            if let Some(left) = self.caller().restore_delay() {
                self.post(Notice { state: ClaimState::Waiting, ..Notice::default() });
                self.wait(tokio::time::sleep(left), None).await;
                continue;
            }
            let caller = Caller { identities: &self.identities, session: Some(stream.key.0) };
            let skip = lost_races.checked_sub(2).map_or(0, |more| 1 << more.min(SKIP_EXPONENT_MAX));
            let is_first = place.as_ref().is_some_and(Place::is_first);
            let mut signals = Vec::from_iter(is_first.then(|| coordinator.local().next_item(path)));
            // Subscribe while the state is locked, or an item could return unnoticed.
            let mut has_unreadable = false;
            let on_passed = |delivery: &str, is_readable: bool| {
                has_unreadable |= !is_readable;
                signals.extend(is_first.then(|| self.next_change(delivery)));
            };
            match coordinator
                .view()
                .with_state(|state| queue.choose(state, &caller, path, skip, on_passed))?
            {
                Some(choice) => {
                    place = None;
                    match self.deliver(choice).await {
                        Err(error) if matches!(error.kind, ErrorKind::NodeExists | ErrorKind::NoNode) => {
                            lost_races += 1;
                        }
                        outcome => return outcome,
                    }
                }
                // The notice `Waiting` must not overlook an item that was added through another member.
                None if !is_current => {
                    coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
                    is_current = true;
                }
                None => {
                    lost_races = 0;
                    self.post(Notice { state: ClaimState::Waiting, ..Notice::default() });
                    let place = place.get_or_insert_with(|| queue.idle.join(0));
                    // A later consumer may have the right that this one lacks.
                    if has_unreadable {
                        place.wake_next();
                    }
                    let event = async {
                        tokio::select! {
                            biased;
                            () = place.woken() => {}
                            () = any_of(signals) => {}
                        }
                    };
                    self.wait(stream.while_current(event), None).await;
                }
            }
        }
        Ok(())
    }

    async fn deliver(&mut self, choice: Choice) -> Result<(), Error> {
        let delivery = Create {
            path: choice.path.clone(),
            data: None,
            acl: AclEntry::open(),
            mode: CreateMode::Ephemeral,
        };
        let operation = Operation::Create(delivery);
        let written = self.stream.committer().write(&self.identities, None, &operation, None).await?;
        self.record_creation(written)
    }
}
