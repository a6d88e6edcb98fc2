//! Sets the routes, the key options and the identity of a service's policy.

use quorate_core::error::ErrorKind;
use quorate_core::operations::command::Operation;
use quorate_core::registry::{identity, routes};

use super::{ATTEMPTS_MAX, KeyOptions, Policy, Registry, Route, ServiceIdentity, ServiceName};
use crate::error::{Error, Result};

impl Registry {
    /// Replaces the routes of the service's policy atomically, and keeps its other settings. An empty list
    /// removes the routes. To change the other settings, use [`Registry::set_policy`], which keeps the
    /// routes.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// use quorate::registry::Route;
    ///
    /// let testers = Route::default().with_header("x-tester", "yes").with_release("v2", 1);
    /// client.registry().set_routes("orders", &[testers]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Members and SDKs before 0.3.0 ignore routes, so set them only after all have been upgraded.
    ///
    /// # Errors
    /// Fails with `BadArguments` or `TooLarge` if a field is invalid, and with `NoAuth` if the client may not
    /// write the policy. Also fails if the session has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn set_routes(&self, service: &str, routes: &[Route]) -> Result<()> {
        let service = self.name(service)?;
        routes::validate(routes).map_err(|error| self.rejected(error))?;
        self.set_policy_children(&service, &[routes::child(&service, routes)]).await
    }

    /// Replaces the policy's options for keys, and keeps its other settings. SDKs up to 0.3.0 ignore these options,
    /// so set a fixed number of points only after all have been upgraded.
    ///
    /// # Errors
    /// Same as [`Registry::set_routes`]. A fixed number of points fails with `BadArguments` below cluster version 4.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn set_key_options(&self, service: &str, keys: KeyOptions) -> Result<()> {
        let service = self.name(service)?;
        keys.validate().map_err(|error| self.rejected(error))?;
        self.set_policy_children(&service, &[(service.keys_path(), keys.encode())]).await
    }

    /// Sets or removes the names that the service's instances must prove, and keeps the policy's other settings.
    /// SDKs up to 0.4.0 ignore the identity, and keep connecting in plaintext.
    ///
    /// # Errors
    /// Same as [`Registry::set_routes`]. An identity fails with `BadArguments` below cluster version 5.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn set_identity(&self, service: &str, identity: Option<&ServiceIdentity>) -> Result<()> {
        let service = self.name(service)?;
        self.set_policy_children(&service, &[identity::child(&service, identity)]).await
    }

    async fn set_policy_children(
        &self,
        service: &ServiceName,
        children: &[routes::PolicyChild],
    ) -> Result<()> {
        let mut last = None;
        for _ in 0..ATTEMPTS_MAX {
            let transactions = match self.client.get(&service.policy_path()).await {
                Ok(node) => routes::transactions(
                    service,
                    node.data.unwrap_or_default(),
                    children,
                    Some(node.stat.version),
                ),
                Err(error) if error.kind() == ErrorKind::NoNode => {
                    self.create_parents(service).await?;
                    // Only create the policy: replacing it would undo another client's concurrent write.
                    vec![routes::creation(service, Policy::default().encode(), children)]
                }
                Err(error) => return Err(error),
            };
            for operations in transactions {
                match self.write(Operation::Multi(operations)).await {
                    Ok(_) => return Ok(()),
                    Err(error)
                        if matches!(
                            error.kind(),
                            ErrorKind::NoNode | ErrorKind::NodeExists | ErrorKind::BadVersion
                        ) =>
                    {
                        last = Some(error);
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Err(last.unwrap_or(Error::Closed))
    }
}
