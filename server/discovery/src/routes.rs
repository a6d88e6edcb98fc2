//! Writes and removes a service's policy together with its routes.

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{MultiOperation, Operation};
use quorate_core::registry::routes::{self, Route};
use quorate_core::registry::{Policy, ServiceName};

use crate::Discovery;
use crate::registrar::{ATTEMPTS_MAX, policy_error};

impl Discovery {
    /// Replaces a service's policy and its routes atomically. `version` is the expected version of the
    /// policy.
    ///
    /// # Errors
    /// - `BadArguments` or `TooLarge` if a field is invalid.
    /// - `BadArguments` if `routes` is not empty and the cluster version is below 3.
    /// - `BadVersion` if `version` is given and does not match.
    /// - `NoAuth` if the caller lacks permission.
    pub async fn set_policy_and_routes(
        &self,
        service: &ServiceName,
        policy: &Policy,
        routes: &[Route],
        version: Option<i32>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        policy.validate()?;
        routes::validate(routes)?;
        if !routes.is_empty() {
            self.wait_first_upgrade().await;
            if !self.is_extended() {
                let detail = "routes require cluster version 3; run: quorate cluster upgrade";
                return Err(Error::new(ErrorKind::BadArguments, detail));
            }
        }
        for _ in 0..ATTEMPTS_MAX {
            for operations in routes::transactions(service, policy.encode(), routes, version) {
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
        Err(Error::new(
            ErrorKind::Overloaded,
            format!("cannot update the policy of {service}: other clients keep changing it; retry"),
        ))
    }

    /// Removes a policy that has routes.
    pub(crate) async fn remove_policy_and_routes(
        &self,
        service: &ServiceName,
        version: Option<i32>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let routes = MultiOperation::Delete { path: service.routes_path(), version: -1 };
        let policy = MultiOperation::Delete { path: service.policy_path(), version: version.unwrap_or(-1) };
        self.write_multi(vec![routes, policy], identities).await
    }

    async fn write_multi(
        &self,
        operations: Vec<MultiOperation>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let reply = self.coordinator.write(identities.to_vec(), Operation::Multi(operations), None).await?;
        // The caller did not send a multi, so the operation's index would mean nothing to it.
        reply.result.map(|_| reply.zxid).map_err(|error| Error::new(error.kind, error.detail))
    }
}
