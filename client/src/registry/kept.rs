//! A registration that outlives its session. [`super::keeper`] is the task behind it.

use std::time::Duration;

use quorate_core::id::Zxid;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::keeper::Keeper;
use super::{Instance, Mode, Registry, ServiceName};
use crate::error::{Error, Result};

/// The state of a [`KeptRegistration`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RegistrationState {
    /// The instance is registered, since this transaction.
    Registered(Zxid),
    /// The client has no connection. The instance may expire, and is then registered again.
    Disconnected,
    /// The instance expired, and another process has registered its id. It is registered again when the id is
    /// free.
    Conflict,
    /// An operator deregistered the instance, or the cluster did after a drain window or failed checks. Final.
    Deregistered,
    /// Another registration has replaced the instance. Final.
    Replaced,
    /// The client was closed, or the cluster rejects the registration, for example with `NoAuth`. Final.
    Failed(Error),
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
#[must_use = "dropping it removes the instance"]
pub struct KeptRegistration {
    service: ServiceName,
    id: String,
    state: watch::Receiver<RegistrationState>,
    /// The session and the transaction of the latest registration.
    latest: watch::Receiver<(Registry, Zxid)>,
    /// Dropping it makes the task remove the instance and end.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<()>>,
}

impl Registry {
    /// Registers an instance like [`Registry::register`], and again in a new session
    /// ([`Client::successor`](crate::Client::successor)) after an outage or a pause of any length.
    ///
    /// # Notable behaviour
    /// - If the earlier registration still exists, one transaction replaces it. A registration of another
    ///   process is never replaced, whatever its generation.
    /// - The instance keeps its last record, with an operator's changes of mode and weight. If it has a check
    ///   and had expired, it is critical until the check passes.
    /// - A deregistration is final, even if it happened while this client was disconnected. To tell it from an
    ///   expiry, the session owns a second ephemeral node below the service, which only an expiry deletes in
    ///   the same transaction. If the cluster's change log no longer reaches back, or that node may not be
    ///   created, a removal during an outage that outlasted the session counts as an expiry.
    ///
    /// # Errors
    /// As [`Registry::register`].
    ///
    /// # Cancel safety
    /// As [`Registry::register`].
    pub async fn keep_registered(&self, service: &str, instance: Instance) -> Result<KeptRegistration> {
        let (service, id) = (self.name(service)?, instance.id.clone());
        let keeper = Keeper::register(self.clone(), service.clone(), instance).await?;
        let (state, latest) = (keeper.state.subscribe(), keeper.latest.subscribe());
        let (stop, stopped) = oneshot::channel();
        let task = self.client.handle.runtime().spawn(keeper.run(stopped));
        Ok(KeptRegistration { service, id, state, latest, stop, task })
    }
}

impl KeptRegistration {
    /// Returns the state and its changes.
    pub fn state(&self) -> watch::Receiver<RegistrationState> {
        self.state.clone()
    }

    /// Returns the transaction of the latest registration.
    pub fn registered(&self) -> Zxid {
        self.latest.borrow().1
    }

    /// Changes the record. Later registrations keep the change.
    ///
    /// # Errors
    /// As [`Registration::update`](super::Registration::update). After `SessionExpired`, try again when the
    /// state is [`RegistrationState::Registered`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves the outcome unknown.
    pub async fn update(&self, change: impl Fn(&mut Instance)) -> Result<()> {
        let (registry, registered) = self.latest.borrow().clone();
        registry.change(&self.service, &self.id, Some(registered), change).await
    }

    /// Drains the instance: it gets no new work, and the cluster removes it after `window`.
    ///
    /// # Errors
    /// As [`KeptRegistration::update`].
    ///
    /// # Cancel safety
    /// As [`KeptRegistration::update`].
    pub async fn drain(&self, window: Duration) -> Result<()> {
        let window_ms = u32::try_from(window.as_millis()).unwrap_or(u32::MAX);
        self.update(|instance| instance.mode = Mode::Draining { window_ms }).await
    }

    /// Removes the instance and waits until others see it.
    ///
    /// # Errors
    /// The session's end, which removes it too.
    ///
    /// # Cancel safety
    /// The removal continues.
    pub async fn deregister(self) -> Result<()> {
        drop(self.stop);
        self.task.await.unwrap_or(Err(Error::Closed))
    }
}
