//! Writes and removes a service's policy together with its routes, key options and identity.

use std::time::Duration;

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{MultiOperation, Operation};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::routes::{self, PolicyChild, Route};
use quorate_core::registry::{
    KeyOptions, PointsPerWeight, Policy, Service, ServiceIdentity, ServiceName, identity,
};
use quorate_core::ring::size::automatic_points_per_weight;

use crate::Discovery;
use crate::registrar::{ATTEMPTS_MAX, policy_error};

/// How often the leader looks for services whose points per weight it can fix.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of znodes of a policy: its own, its routes, its key options and its identity.
const POLICY_NODES: u32 = 4;

/// The parts of a policy that have znodes of their own. A part that is `None` stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyParts {
    /// The routes. An empty list removes them.
    pub routes: Option<Vec<Route>>,
    /// The options for keys.
    pub keys: Option<KeyOptions>,
    /// The identity. `Some(None)` removes it.
    pub identity: Option<Option<ServiceIdentity>>,
}

impl Discovery {
    /// Replaces a service's policy atomically, with those of its `parts` that are given. `version` is
    /// the expected version of the policy.
    ///
    /// # Errors
    /// - `BadArguments` or `TooLarge` if a field is invalid.
    /// - `BadArguments` if `routes` is not empty and the cluster version is below 3, or if `keys` fixes the points
    ///   per weight and it is below 4, or if there is an identity and it is below 5.
    /// - `BadVersion` if `version` is given and does not match.
    /// - `NoAuth` if the caller lacks permission.
    pub async fn set_whole_policy(
        &self,
        service: &ServiceName,
        policy: &Policy,
        parts: PolicyParts,
        version: Option<i32>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let children = self.encode_parts(service, policy, parts).await?;
        for _ in 0..ATTEMPTS_MAX {
            for operations in routes::transactions(service, policy.encode(), &children, version) {
                match self.write_multi(operations, identities).await {
                    Err(error) if matches!(error.kind, ErrorKind::NoNode | ErrorKind::NodeExists) => {}
                    written => return written,
                }
            }
            if version.is_some() {
                return Err(policy_error(ErrorKind::NoNode.into(), service));
            }
            self.create_parents(service.parents(), identities).await?;
        }
        Err(contended(service))
    }

    /// Stores the first policy of a service, with those of its `parts` that are given.
    ///
    /// # Errors
    /// As [`Discovery::set_whole_policy`], with `BadVersion` if the service already has a policy.
    pub async fn create_policy(
        &self,
        service: &ServiceName,
        policy: &Policy,
        parts: PolicyParts,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let children = self.encode_parts(service, policy, parts).await?;
        for _ in 0..ATTEMPTS_MAX {
            match self.write_multi(routes::creation(service, policy.encode(), &children), identities).await {
                Err(error) if error.kind == ErrorKind::NoNode => {}
                Err(error) if error.kind == ErrorKind::NodeExists => {
                    let detail =
                        format!("the expected version does not match: {service} already has a policy");
                    return Err(Error::new(ErrorKind::BadVersion, detail));
                }
                written => return written,
            }
            self.create_parents(service.parents(), identities).await?;
        }
        Err(contended(service))
    }

    /// Validates a policy and its `parts`, and returns the znodes that store the parts.
    async fn encode_parts(
        &self,
        service: &ServiceName,
        policy: &Policy,
        parts: PolicyParts,
    ) -> Result<Vec<PolicyChild>, Error> {
        let (routes, keys) = (parts.routes.as_deref(), parts.keys);
        policy.validate()?;
        routes::validate(routes.unwrap_or_default())?;
        if routes.is_some_and(|routes| !routes.is_empty()) {
            self.wait_first_upgrade().await;
            if !self.is_extended() {
                let detail = "routes require cluster version 3; run: quorate cluster upgrade";
                return Err(Error::bad_arguments(detail));
            }
        }
        let mut children = Vec::from_iter(routes.map(|routes| routes::child(service, routes)));
        children.extend(parts.identity.map(|new| identity::child(service, new.as_ref())));
        if let Some(mut keys) = keys {
            keys.validate()?;
            self.wait_directory(Consistency::Linearizable).await?;
            self.wait_first_upgrade().await;
            if self.supports_fixed_points() {
                keys = with_fixed_points(keys, &self.service(service)).unwrap_or(keys);
            }
            children.push((service.keys_path(), keys.encode()));
        }
        Ok(children)
    }

    /// Replaces [`PointsPerWeight::Current`] with a number once a service has instances. Runs on the leader.
    pub(crate) async fn fix_points_per_weight(self) {
        let mut checked = None;
        loop {
            self.coordinator.replica().ticker().next(POLL_INTERVAL).await;
            let changes = self.directory_changes();
            if !self.supports_fixed_points() || std::mem::replace(&mut checked, changes) == changes {
                continue;
            }
            for service in self.services() {
                let keys = with_fixed_points(service.key_options(), &service);
                let Some(entry) = service.policy_entry().filter(|_| keys.is_some()) else { continue };
                let (name, identities) = (service.name(), [Identity::superuser()]);
                let parts = PolicyParts { keys, ..PolicyParts::default() };
                let write =
                    self.set_whole_policy(name, &entry.policy, parts, Some(entry.version), &identities);
                if let Err(error) = write.await {
                    tracing::debug!(service = %name, %error, "failed to fix the points per weight; retrying");
                    checked = None;
                }
            }
        }
    }

    fn supports_fixed_points(&self) -> bool {
        self.coordinator.view().cluster_version().supports_fixed_points()
    }

    /// Removes a policy that has routes, key options or an identity.
    pub(crate) async fn remove_whole_policy(
        &self,
        service: &ServiceName,
        version: Option<i32>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let delete = Operation::DeleteRecursive {
            path: service.policy_path(),
            version: version.unwrap_or(-1),
            limit: POLICY_NODES,
        };
        let reply = self.coordinator.writes().write(identities.to_vec(), delete, None).await?;
        reply.result.map(|_| reply.zxid)
    }

    async fn write_multi(
        &self,
        operations: Vec<MultiOperation>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let reply =
            self.coordinator.writes().write(identities.to_vec(), Operation::Multi(operations), None).await?;
        // The caller did not send a multi, so the operation's index would mean nothing to it.
        reply.result.map(|_| reply.zxid).map_err(|error| Error::new(error.kind, error.detail))
    }
}

fn contended(service: &ServiceName) -> Error {
    let detail = format!("cannot update the policy of {service}: other clients keep changing it; retry");
    Error::new(ErrorKind::Overloaded, detail)
}

/// Returns `keys` with the current points per weight fixed, if they ask for that and the ring has members.
fn with_fixed_points(keys: KeyOptions, service: &Service) -> Option<KeyOptions> {
    if keys.points_per_weight != PointsPerWeight::Current {
        return None;
    }
    let weights = service.ring_weights();
    let automatic = (!weights.is_empty()).then(|| automatic_points_per_weight(&weights));
    let points = service.key_options().points_per_weight.fixed().or(automatic)?;
    Some(keys.with_points_per_weight(PointsPerWeight::Fixed(points)))
}
