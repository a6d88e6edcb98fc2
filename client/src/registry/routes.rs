//! Sets the routes, the key options and the identity of a service's policy.

use quorate_core::error::ErrorKind;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::plan::{self, PolicyParts};

use super::{KeyOptions, Registry, Route, ServiceIdentity, ServiceName};
use crate::error::{Result, if_exists};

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
    /// # Errors
    /// Fails with `BadArguments` or `TooLarge` if a field is invalid, and with `NoAuth` if the client may not
    /// write the policy. Also fails if the session has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn set_routes(&self, service: &str, routes: &[Route]) -> Result<()> {
        let service = self.name(service)?;
        let parts = PolicyParts { routes: Some(routes.to_vec()), ..PolicyParts::default() };
        self.set_policy_part(&service, &service.routes_path(), &parts).await
    }

    /// Replaces the policy's options for keys, and keeps its other settings.
    ///
    /// # Errors
    /// Same as [`Registry::set_routes`]. A fixed number of points fails with `BadArguments` below cluster version 4,
    /// and hashing ids below version 7.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn set_key_options(&self, service: &str, keys: KeyOptions) -> Result<()> {
        let service = self.name(service)?;
        let parts = PolicyParts { keys: Some(keys), ..PolicyParts::default() };
        self.set_policy_part(&service, &service.keys_path(), &parts).await
    }

    /// Sets or removes the names that the service's instances must prove, and keeps the policy's other settings.
    ///
    /// # Errors
    /// Same as [`Registry::set_routes`]. An identity fails with `BadArguments` below cluster version 5.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not be applied.
    pub async fn set_identity(&self, service: &str, identity: Option<&ServiceIdentity>) -> Result<()> {
        let service = self.name(service)?;
        let parts = PolicyParts { identity: Some(identity.cloned()), ..PolicyParts::default() };
        self.set_policy_part(&service, &service.identity_path(), &parts).await
    }

    /// Stores the one part in `parts`, whose node is at `path`.
    async fn set_policy_part(&self, service: &ServiceName, path: &str, parts: &PolicyParts) -> Result<()> {
        parts.validate().map_err(|error| self.rejected(error))?;
        let plan = |_| async move {
            let node = if_exists(self.client.get(&service.policy_path()).await)?;
            let stored = node.map(|node| (node.data.unwrap_or_default(), node.stat.version));
            let exists = match self.client.exists(path).consistency(Consistency::Session).await {
                // An ACL may allow a write to a node that it hides.
                Err(error) if error.kind() == ErrorKind::NoAuth => true,
                stat => stat?.is_some(),
            };
            Ok(plan::set_policy_parts(service, parts, stored, |_| exists))
        };
        self.commit(plan).await.map(drop)
    }
}
