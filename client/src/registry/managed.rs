//! A service registration that is restored automatically after its session expires. The background task that
//! restores it is in [`super::task`].

use std::time::Duration;

use quorate_core::id::Zxid;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::task::RegistrationTask;
use super::{Instance, Mode, Registry, ServiceName};
use crate::error::{Error, Result};

/// The state of a [`ManagedRegistration`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RegistrationState {
    /// The instance is registered. Holds the zxid of the registration.
    Registered(Zxid),
    /// The client is disconnected. If the session expires, the instance is registered again after
    /// reconnecting.
    Disconnected,
    /// The session expired, and another process has registered the same instance id. The instance is
    /// registered again once the id is free.
    Conflict,
    /// The instance was deregistered by an operator, or by the cluster after a drain or failed health checks.
    /// This state is final.
    Deregistered,
    /// Another registration has replaced the instance. This state is final.
    Replaced,
    /// The client was closed, or the instance is invalid. This state is final.
    Failed(Error),
    /// The cluster rejects the client's credential, denies it a right, or has no room in its budget. The instance is
    /// registered again when that has passed.
    Rejected(Error),
}

impl RegistrationState {
    /// Returns whether the instance will not be registered again.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Deregistered | Self::Replaced | Self::Failed(_))
    }
}

/// A registered instance that is registered again whenever its session expires. See
/// [`Registry::keep_registered`]. Dropping it removes the instance without waiting.
#[derive(Debug)]
#[must_use = "dropping the registration removes the instance"]
pub struct ManagedRegistration {
    pub(super) service: ServiceName,
    pub(super) id: String,
    state: watch::Receiver<RegistrationState>,
    /// The zxid of the latest registration, and a registry handle for the session that made it.
    pub(super) latest: watch::Receiver<(Registry, Zxid)>,
    /// Dropping this sender makes the task deregister the instance and exit.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<()>>,
}

impl Registry {
    /// Registers an instance like [`Registry::register`], and keeps it registered. Whenever the session
    /// expires, however long the outage or process pause, the instance is registered again in a new session
    /// ([`Client::ensure_session`](crate::Client::ensure_session)).
    ///
    /// # Notable behaviour
    /// - If the expired session's registration still exists, it is replaced atomically. Registering again
    ///   never replaces another process's registration of the same id, even one with a lower generation
    ///   number.
    /// - The instance keeps its last record, including an operator's changes to its mode and weight. If the
    ///   cluster had already removed an instance that has a health check, the instance comes back with
    ///   critical health until the check passes.
    /// - An instance that was deregistered is not registered again, even if that happened while this client
    ///   was disconnected. To detect a deregistration, the session owns a second ephemeral node. An expiry
    ///   deletes both that node and the instance, whereas a deregistration deletes only the instance.
    /// - The client can miss a deregistration during an outage that is longer than the session timeout, and
    ///   then registers the instance again. This happens if the client may not create the second node, or if
    ///   the cluster's history of recent changes no longer covers the outage.
    ///
    /// # Errors
    /// Same as [`Registry::register`].
    ///
    /// # Cancel safety
    /// Same as [`Registry::register`].
    pub async fn keep_registered(&self, service: &str, instance: Instance) -> Result<ManagedRegistration> {
        let (service, id) = (self.name(service)?, instance.id.clone());
        let updater =
            RegistrationTask::register(self.client.attached().await?.registry(), service.clone(), instance)
                .await?;
        let (state, latest) = (updater.state.subscribe(), updater.latest.subscribe());
        let (stop, stopped) = oneshot::channel();
        let task = self.client.handle.runtime.spawn(updater.run(stopped));
        Ok(ManagedRegistration { service, id, state, latest, stop, task })
    }
}

impl ManagedRegistration {
    /// Returns a receiver that tracks the registration's state.
    pub fn state(&self) -> watch::Receiver<RegistrationState> {
        self.state.clone()
    }

    /// Returns the zxid of the latest registration.
    pub fn registered(&self) -> Zxid {
        self.latest.borrow().1
    }

    /// Updates the instance's record. The change carries over when the instance is re-registered.
    ///
    /// # Errors
    /// Same as [`Registration::update`](super::Registration::update). After `SessionExpired`, try again when
    /// the state is [`RegistrationState::Registered`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn update(&self, change: impl Fn(&mut Instance)) -> Result<()> {
        let (registry, registered) = self.latest.borrow().clone();
        registry.change(&self.service, &self.id, Some(registered), change).await
    }

    /// Drains the instance: it gets no new work, and the cluster removes it after `window`.
    ///
    /// # Errors
    /// Same as [`ManagedRegistration::update`].
    ///
    /// # Cancel safety
    /// Same as [`ManagedRegistration::update`].
    pub async fn drain(&self, window: Duration) -> Result<()> {
        let window_ms = u32::try_from(window.as_millis()).unwrap_or(u32::MAX);
        self.update(|instance| instance.mode = Mode::Draining { window_ms }).await
    }

    /// Deregisters the instance, and waits until the removal is committed.
    ///
    /// # Errors
    /// Fails if the session has ended, which also removes the instance.
    ///
    /// # Cancel safety
    /// The removal continues in the background if the future is dropped.
    pub async fn deregister(self) -> Result<()> {
        drop(self.stop);
        self.task.await.unwrap_or(Err(Error::Closed))
    }
}
