//! The service registry: registers instances for the lifetime of this client's session, and keeps local
//! copies of services up to date.
//!
//! ```
//! # quorate_fake::with_client(async |client| {
//! use quorate::registry::Instance;
//!
//! let registry = client.registry();
//! let registration = registry.keep_registered("orders", Instance::new("a-1", "10.0.0.1", 8080)).await?;
//! let mut orders = registry.follow("orders").await?;
//! println!("{:?} serves customer 42", orders.locate("customer-42"));
//! registration.deregister().await?;
//! orders.changed().await?;
//! # Ok(())
//! # });
//! ```
//!
//! The registry is cluster-wide: a client's chroot does not apply. `quorate_core::registry` defines instances
//! and services. [`crate::balance`] load-balances calls across a service's instances, and [`Shards`] gives each
//! key to one instance at a time.

mod checks;
mod commit;
mod drains;
mod follower;
mod instances;
mod liveness;
mod managed;
mod own_instances;
mod routes;
mod shards;
mod task;

use std::sync::Arc;
use std::time::Duration;

use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::plan::{self, Expected, PolicyParts};
pub use quorate_core::registry::routes::{HeaderMatch, Route};
pub use quorate_core::registry::shards::{Holder, Shard, ShardMap, shard_key, shard_of};
pub use quorate_core::registry::{
    Alias, Balancing, Check, CheckKind, CheckState, Delta, Entry, Filter, Health, HealthCheck, HttpProbe,
    Instance, KeyOptions, Locality, Mode, PeerName, PointsPerWeight, Policy, PolicyEntry, Probe, ProbeTls,
    RingKey, Service, ServiceIdentity, ServiceName, ServiceRing, Status,
};

pub use checks::TtlCheck;
pub use follower::ServiceFollower;
pub(crate) use follower::View;
pub(crate) use liveness::Liveness;
pub use managed::{ManagedRegistration, RegistrationState};
pub(crate) use own_instances::OwnInstances;
pub(crate) use shards::SHARD_HEADER;
pub use shards::{Lease, ShardEvent, ShardOptions, Shards};

use crate::chroot::Chroot;
use crate::client::Client;
use crate::error::{Error, Result, if_exists};
use crate::session::{Hold, Holding};

/// A handle to the service registry that uses a client's session. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Registry {
    client: Client,
}

impl Client {
    /// Returns a handle to the cluster's service registry.
    pub fn registry(&self) -> Registry {
        Registry { client: Client { chroot: Chroot::default(), ..self.clone() } }
    }
}

impl Registry {
    /// Registers an instance that lives as long as this client's session, or until the returned registration
    /// is dropped. It replaces an instance with the same id and a lower generation.
    ///
    /// # Errors
    /// Fails with `NodeExists` if another client has registered this id with the same or a higher generation,
    /// and with `BadArguments` or `TooLarge` if a field is invalid. Also fails if the session has ended.
    ///
    /// # Cancel safety
    /// Dropping the future may leave the instance registered until the session ends.
    pub async fn register(&self, service: &str, instance: Instance) -> Result<Registration> {
        let service = self.name(service)?;
        let registry = self.client.attached().await?.registry();
        let _hold = registry.client.session.hold(Holding::PlainNode);
        let registered = registry.put(&service, &instance, Some(registry.client.session_id()), None).await?;
        Ok(Registration { registry, service, id: instance.id, registered, is_deleted: false, _hold })
    }

    /// Registers a persistent instance, which is not tied to a session and stays until it is deregistered. If
    /// the instance has a health check, the cluster runs it.
    ///
    /// # Errors
    /// Same as [`Registry::register`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn register_persistent(&self, service: &str, instance: Instance) -> Result<()> {
        self.put(&self.name(service)?, &instance, None, None).await.map(drop)
    }

    /// Deregisters an instance, even if another client registered it. Returns whether the instance existed.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not delete the instance.
    ///
    /// # Cancel safety
    /// The removal is queued when the future is first polled.
    pub async fn deregister(&self, service: &str, id: &str) -> Result<bool> {
        let service = self.name(service)?;
        let has_existed = if_exists(self.client.delete(&service.instance_path(id)).await)?.is_some();
        self.end_maintenance(&service, id).await?;
        Ok(has_existed)
    }

    /// Reads the current state of a service. An unknown service is returned with no instances.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the service.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn service(&self, service: &str) -> Result<Arc<Service>> {
        self.client.sync("/").await?;
        follower::read_once(self.client.clone(), self.name(service)?).await
    }

    /// Watches a service and keeps a local copy of it up to date. Reading the copy needs no network access.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the service.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn follow(&self, service: &str) -> Result<ServiceFollower> {
        ServiceFollower::start(self.client.clone(), self.name(service)?).await
    }

    /// Updates an instance's record by applying `change`. Retries if another client modifies the record
    /// concurrently.
    ///
    /// # Errors
    /// `NoNode` if the instance is not registered; `BadArguments` or `TooLarge` for an invalid field.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn update(&self, service: &str, id: &str, change: impl Fn(&mut Instance)) -> Result<()> {
        self.change(&self.name(service)?, id, None, change).await
    }

    /// Sets an instance's mode: draining, in maintenance, or serving. Maintenance lasts until the mode is
    /// set to serving, even if the instance registers again. It can also begin shortly after a registration has ended.
    ///
    /// # Errors
    /// Same as [`Registry::update`].
    ///
    /// # Cancel safety
    /// Same as [`Registry::update`].
    pub async fn set_mode(&self, service: &str, id: &str, mode: Mode) -> Result<()> {
        match self.update(service, id, |instance| instance.mode = mode).await {
            Err(error) if error.kind() == ErrorKind::NoNode && mode == Mode::Serving => {
                self.end_maintenance(&self.name(service)?, id).await?.then_some(()).ok_or(error)
            }
            Err(error) if error.kind() == ErrorKind::NoNode && mode == Mode::Maintenance => {
                self.keep_in_maintenance(&self.name(service)?, id).await
            }
            outcome => outcome,
        }
    }

    /// Replaces the service's whole policy atomically, except for its [routes](Registry::set_routes),
    /// [key options](Registry::set_key_options) and [identity](Registry::set_identity).
    ///
    /// # Errors
    /// Fails with `BadArguments` or `TooLarge` if a field is invalid, and with `NoAuth` if the client may not
    /// write the policy. Also fails if the session has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn set_policy(&self, service: &str, policy: &Policy) -> Result<()> {
        let service = self.name(service)?;
        policy.validate().map_err(|error| self.rejected(error))?;
        let service = &service;
        let plan = |conflict| async move {
            // Reading the policy would need a further permission, so the last attempt tells whether it exists.
            let exists = conflict != Some(ErrorKind::NoNode);
            Ok(plan::set_policy(service, policy, &PolicyParts::default(), Expected::Any, |_| exists))
        };
        self.commit(plan).await.map(drop)
    }

    fn name(&self, service: &str) -> Result<ServiceName> {
        service.parse().map_err(|error| self.rejected(error))
    }

    /// Wraps a client-side validation error as if the cluster had returned it.
    fn rejected(&self, error: Rejection) -> Error {
        Error::Refused { error, zxid: self.client.last_zxid() }
    }
}

/// A registered instance. The instance stays registered until this value is dropped or the session ends.
/// Dropping this value removes the instance in the background, unless another registration has replaced it.
/// To register again automatically after a session expires, use [`Registry::keep_registered`].
#[derive(Debug)]
#[must_use = "dropping the registration removes the instance"]
pub struct Registration {
    registry: Registry,
    service: ServiceName,
    id: String,
    /// The zxid of this registration. It guards against removing a later registration with the same id.
    registered: Zxid,
    is_deleted: bool,
    _hold: Hold,
}

impl Registration {
    /// Returns the service's name.
    pub fn service(&self) -> &ServiceName {
        &self.service
    }

    /// Returns the instance's id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Updates the instance's record, such as its weight, metadata, health or load.
    ///
    /// # Errors
    /// `NoNode` if the instance was removed or replaced; `BadArguments` or `TooLarge` for an invalid field.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn update(&self, change: impl Fn(&mut Instance)) -> Result<()> {
        self.registry.change(&self.service, &self.id, Some(self.registered), change).await
    }

    /// Drains the instance: it gets no new work, and the cluster removes it after `window`.
    ///
    /// # Errors
    /// Same as [`Registration::update`].
    ///
    /// # Cancel safety
    /// Same as [`Registration::update`].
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
    /// The removal is queued when the future is first polled.
    pub async fn deregister(mut self) -> Result<()> {
        self.registry.client.delete_own(&self.path(), self.registered).await?;
        self.is_deleted = true;
        Ok(())
    }

    fn path(&self) -> String {
        self.service.instance_path(&self.id)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if !self.is_deleted {
            self.registry.client.queue_delete_own(&self.path(), self.registered);
        }
    }
}
