//! The background task that keeps a service instance registered across sessions.
//!
//! Invariants:
//! - the task replaces or deletes the instance's node only if one of the task's own sessions owns the node.
//!   The write is conditional on the node's czxid and version;
//! - before it recreates the node, the task checks the cluster's history of recent changes to see whether the
//!   instance was deregistered.
//!
//! A deletion event does not say whether the instance expired or was deregistered. To distinguish the two,
//! each registration also creates an ephemeral *marker* node. When the session ends, the instance's node and
//! the marker are deleted in one transaction. A deregistration leaves the marker in place.

use std::collections::VecDeque;

use futures_util::FutureExt;
use quorate_core::error::ErrorKind;
use quorate_core::id::{Position, SessionId, Zxid};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::plan;
use quorate_core::watches::change::{EventKind, Value};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::{Entry, Instance, RegistrationState, Registry, ServiceName};
use crate::error::{Error, Result};
use crate::failover::Backoff;
use crate::session::SessionState;
use crate::watch::{NodeEvent, WatchEvent};

/// The maximum number of sessions that the task remembers as possible owners of the instance's node. A
/// session is a possible owner if its registration attempt had an unknown outcome.
const SESSIONS_MAX: usize = 16;
/// The buffer size, in events, of the watch that replays a node's past events. The buffer is large enough for
/// all events that the cluster can retain for one node, because a full buffer would pause the replay.
const REPLAY_MAX: usize = 1 << 20;

pub(super) struct RegistrationTask {
    pub(super) state: watch::Sender<RegistrationState>,
    pub(super) latest: watch::Sender<(Registry, Zxid)>,
    /// The registry handle of the newest session.
    registry: Registry,
    service: ServiceName,
    /// The last known registry record of the instance.
    instance: Instance,
    /// The sessions that may own the instance's node, oldest first.
    sessions: VecDeque<SessionId>,
    /// A random number that makes the path of this task's marker node unique among the tasks of a session.
    /// The marker is an ephemeral node that is created with the instance. If it outlives the instance, the
    /// instance was deregistered rather than expired.
    nonce: u32,
    /// The zxid up to which the instance is known not to have been deregistered.
    checked: Zxid,
    /// Keeps the client from ending an expired session in the cluster before the instance has moved out of it.
    owner: Option<watch::Receiver<()>>,
}

impl RegistrationTask {
    /// Registers the instance for the first time.
    pub(super) async fn register(
        registry: Registry,
        service: ServiceName,
        mut instance: Instance,
    ) -> Result<RegistrationTask> {
        instance.normalize_address().map_err(|error| registry.rejected(error))?;
        let (session, nonce) = (registry.client.session_id(), fastrand::u32(..));
        let marker = marker_path(&service, session, nonce);
        let registered = registry.put(&service, &instance, Some(session), Some(&marker)).await?;
        Ok(RegistrationTask {
            state: watch::Sender::new(RegistrationState::Registered(registered)),
            latest: watch::Sender::new((registry.clone(), registered)),
            owner: Some(registry.client.session.instances.subscribe()),
            registry,
            service,
            instance,
            sessions: VecDeque::from([session]),
            nonce,
            checked: registered,
        })
    }

    /// Keeps the instance registered until its state is final or `stop` is dropped, then deletes its
    /// remaining nodes.
    pub(super) async fn run(mut self, stop: oneshot::Receiver<()>) -> Result<()> {
        tokio::select! {
            last = self.keep() => self.publish(last),
            _ = stop => {}
        }
        self.remove().await
    }

    /// Keeps the instance registered, retrying transient errors, and returns the final state.
    async fn keep(&mut self) -> RegistrationState {
        let mut backoff = Backoff::default();
        loop {
            let error = match self.step().await {
                Ok(Some(last)) => return last,
                Ok(None) => {
                    backoff.reset();
                    continue;
                }
                Err(error) => error,
            };
            match error.kind() {
                _ if error.is_final() => return RegistrationState::Failed(error),
                _ if error.recovery() == crate::Recovery::AwaitAccess => {
                    if !matches!(*self.state.borrow(), RegistrationState::Rejected(_)) {
                        tracing::warn!(service = %self.service, id = self.instance.id, %error, "the registration is rejected; retrying");
                    }
                    self.publish(RegistrationState::Rejected(error.clone()));
                }
                // A full budget of sessions or connections is retried until the connect timeout.
                _ if self.registry.client.handle.lacks_capacity(&error) => {
                    self.publish(RegistrationState::Rejected(error.clone()));
                }
                ErrorKind::SessionExpired | ErrorKind::OutcomeUnknown | ErrorKind::Unavailable => {
                    self.publish(RegistrationState::Disconnected);
                }
                _ => {}
            }
            tracing::debug!(service = %self.service, id = self.instance.id, %error, "failed to verify the instance's registration; retrying");
            backoff.wait().await;
        }
    }

    /// Runs one iteration of the loop that keeps the instance registered. If the session that registered the
    /// instance is still alive, this watches the instance's node until it is removed or replaced. Otherwise
    /// it tries to register the instance in a new session. Returns the final state, or `None` if the loop
    /// must continue.
    async fn step(&mut self) -> Result<Option<RegistrationState>> {
        self.registry = Registry { client: self.registry.client.ensure_session().await? };
        let (session, registered) = {
            let (registry, registered) = &*self.latest.borrow();
            (registry.client.session_id(), *registered)
        };
        if session == self.registry.client.session_id() {
            return self.monitor(registered).await.map(Some);
        }
        self.register_again().await
    }

    /// Watches the instance's node until it is removed or replaced. Fails when the session ends.
    async fn monitor(&mut self, registered: Zxid) -> Result<RegistrationState> {
        let client = self.registry.client.clone();
        let mut session = client.state();
        let mut events = client.watch(&self.path()).consistency(Consistency::Session).await?;
        loop {
            if *session.borrow_and_update() != SessionState::Connected {
                self.publish(RegistrationState::Disconnected);
            }
            let path = self.path();
            let node = client.get(&path).consistency(Consistency::Session).into_future();
            match self.reporting_disconnects(node).await {
                Ok(node) if node.stat.czxid == registered => {
                    self.checked = node.zxid;
                    self.remember(node.data.as_deref());
                    self.publish(RegistrationState::Registered(registered));
                }
                Err(error) if error.kind() != ErrorKind::NoNode => return Err(error),
                gone => {
                    // Rule out a session expiry as the cause of the deletion: this sync fails if the session
                    // has expired.
                    client.sync("/").await?;
                    let is_replaced = gone.is_ok();
                    return Ok(if is_replaced {
                        RegistrationState::Replaced
                    } else {
                        RegistrationState::Deregistered
                    });
                }
            }
            loop {
                tokio::select! {
                    event = events.next() => break drop(event.unwrap_or(Err(Error::Closed))?),
                    _ = session.changed() => break,
                    // After an expiry, the change log must still reach back to `checked`.
                    () = sleep(client.session_timeout()) => {
                        self.checked = self.checked.max(events.yielded_through().await.unwrap_or_default());
                    }
                }
            }
        }
    }

    async fn reporting_disconnects<T>(&self, request: impl Future<Output = T>) -> T {
        let mut session = self.registry.client.state();
        let report = async {
            // An error means that the session's task has ended, which fails the request.
            let _ = session.wait_for(|state| *state != SessionState::Connected).await;
            self.publish(RegistrationState::Disconnected);
            std::future::pending().await
        };
        tokio::select! {
            response = request => response,
            never = report => never,
        }
    }

    async fn register_again(&mut self) -> Result<Option<RegistrationState>> {
        let client = self.registry.client.clone();
        let session = client.session_id();
        let before = client.sync("/").await?;
        let existing = self.registry.entry(&self.service, &self.instance.id).await?;
        let own = existing.as_ref().filter(|entry| self.sessions.contains(&entry.owner));
        match own {
            Some(own) => self.instance = own.instance.clone(),
            None => {
                self.owner = None;
                if let Some(last) = self.find_removal().await? {
                    return Ok(Some(last));
                }
            }
        }
        self.checked = before;
        let plan = match (own, &existing) {
            (Some(own), _) => {
                plan::take_over(&self.service, own, session).map_err(|error| self.registry.rejected(error))?
            }
            (None, Some(other)) => return self.wait_until_free(other).await,
            (None, None) => {
                self.registry.create_parents(&plan::with_modes(&self.service.parents())).await?;
                let request = self.registry.admit(&self.service, &self.instance, Some(session))?;
                self.registry.plan_registration(request, None).await?
            }
        };
        if !self.sessions.contains(&session) {
            if self.sessions.len() == SESSIONS_MAX {
                // Keep the first session, which owns the last confirmed registration.
                self.sessions.remove(1);
            }
            self.sessions.push_back(session);
        }
        let marker = marker_path(&self.service, session, self.nonce);
        let registered = self.registry.attempt(&plan.with_owner_marker(&marker)).await?;
        client.handle.shared.own_instances.record(&self.service, &self.instance, registered);
        self.sessions = VecDeque::from([session]);
        self.owner = Some(client.session.instances.subscribe());
        self.checked = registered;
        self.latest.send_replace((self.registry.clone(), registered));
        self.publish(RegistrationState::Registered(registered));
        Ok(None)
    }

    /// Handles a conflict with `other`, another process's registration of the same instance id. Returns
    /// `Replaced` immediately if `other` has a higher generation number than this instance. Otherwise waits
    /// until `other` is changed or removed, and returns `None` so that the caller tries again.
    async fn wait_until_free(&mut self, other: &Entry) -> Result<Option<RegistrationState>> {
        if other.instance.generation > self.instance.generation {
            return Ok(Some(RegistrationState::Replaced));
        }
        self.publish(RegistrationState::Conflict);
        let mut events = self.registry.client.watch(&self.path()).await?;
        let now = self.registry.client.exists(&self.path()).await?;
        if now.is_some_and(|stat| stat.czxid == other.registered) {
            events.next().await.unwrap_or(Err(Error::Closed))?;
        }
        Ok(None)
    }

    /// Finds out why the instance's node was removed, by reading its events after the zxid `self.checked`
    /// from the cluster's change log. Returns `Deregistered` or `Replaced`, or `None` if the log shows
    /// neither, as after a session expiry. Also updates `self.instance` to the latest record in those events.
    async fn find_removal(&mut self) -> Result<Option<RegistrationState>> {
        let events = self.replay(&self.path(), self.checked).await?;
        let own: Vec<&NodeEvent> =
            events.iter().filter(|event| self.sessions.contains(&event.stat.ephemeral_owner)).collect();
        for event in &own {
            if let Some(Value::Kept(data)) = &event.value {
                self.remember(data.as_deref());
            }
        }
        let Some(deletion) = own.last().filter(|event| event.kind == EventKind::NodeDeleted) else {
            return Ok(None);
        };
        let zxid = deletion.position.zxid;
        if events.iter().any(|event| event.kind == EventKind::NodeCreated && event.position.zxid == zxid) {
            return Ok(Some(RegistrationState::Replaced));
        }
        let marker = marker_path(&self.service, deletion.stat.ephemeral_owner, self.nonce);
        let outlived = match self.registry.client.exists(&marker).await {
            Ok(Some(_)) => true,
            Ok(None) => !self.replay(&marker, zxid).await?.is_empty(),
            Err(error) if error.kind() == ErrorKind::NoAuth => false,
            Err(error) => return Err(error),
        };
        Ok(outlived.then_some(RegistrationState::Deregistered))
    }

    /// Returns a node's events after the zxid `after`, or no events if the change log does not cover that
    /// zxid.
    async fn replay(&self, path: &str, after: Zxid) -> Result<Vec<NodeEvent>> {
        let client = &self.registry.client;
        if after > client.last_zxid() {
            // The cluster has not reached this zxid, so it must have been recreated and has no such events.
            return Ok(Vec::new());
        }
        let watch = client.watch(path).since(Position::after(after)).with_value().capacity(REPLAY_MAX);
        let mut watch = match watch.await {
            Err(error) if error.kind() == ErrorKind::WatchGap => return Ok(Vec::new()),
            watch => watch?,
        };
        // Events arrive before any response that reflects them, so after this sync the replay is complete.
        client.sync("/").await?;
        let mut events = Vec::new();
        while let Some(Some(event)) = tokio::task::unconstrained(watch.next()).now_or_never() {
            if let WatchEvent::Node(event) = event? {
                events.push(event);
            }
        }
        Ok(events)
    }

    /// Deletes the instance's node and the ephemeral marker node that was created with it, if they belong to
    /// this task's registration. A session's requests are applied in order, so this also removes a
    /// registration that is still in flight.
    async fn remove(&self) -> Result<()> {
        let client = &self.registry.client;
        let (path, session) = (self.path(), client.session_id());
        let marker = marker_path(&self.service, session, self.nonce);
        let marked = client.exists(&marker).await.ok().flatten().map(|stat| stat.czxid);
        let registered = self.latest.borrow().1;
        let is_own = |czxid: Zxid| czxid == registered || Some(czxid) == marked;
        let own = client.exists(&path).await?.map(|stat| stat.czxid).filter(|czxid| is_own(*czxid));
        if let Some(created) = own {
            client.delete_own(&path, created).await?;
        }
        if let Some(created) = marked {
            client.delete_own(&marker, created).await?;
        }
        Ok(())
    }

    fn remember(&mut self, record: Option<&[u8]>) {
        if let Some(instance) = record.and_then(|record| Instance::decode(record).ok())
            && instance.id == self.instance.id
        {
            self.instance = instance;
        }
    }

    fn publish(&self, state: RegistrationState) {
        self.state.send_if_modified(|current| std::mem::replace(current, state.clone()) != state);
    }

    fn path(&self) -> String {
        self.service.instance_path(&self.instance.id)
    }
}

fn marker_path(service: &ServiceName, session: SessionId, nonce: u32) -> String {
    format!("{}/owner-{:x}-{nonce:08x}", service.path(), session.0)
}
