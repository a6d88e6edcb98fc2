//! Authorises and audits administrative requests. Every frontend that inspects or changes the cluster uses
//! this module.

use quorate_admin::access::AccessAdmin;
use quorate_admin::audit::Audit;
use quorate_admin::diagnostics::Scope;
use quorate_coordination::Coordinator;
use quorate_coordination::access::how_to_grant;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::request::Consistency;

use crate::xds_clients::Clients;

/// The authorisation settings and shared state that administrative requests need.
#[derive(Clone, Debug)]
pub struct Administration {
    /// Provides the roles and the access policy.
    pub coordinator: Coordinator,
    /// Manages the access policy, users and tokens.
    pub access: AccessAdmin,
    /// The audit log, if one is configured.
    pub audit: Option<Audit>,
    /// The xDS clients connected to this member.
    pub xds: Clients,
}

impl Administration {
    /// Checks that the caller has `role`. The request is recorded in the audit log, under the name
    /// `operation`, if it is rejected or if `role` is higher than the reader role.
    ///
    /// # Errors
    /// Returns `NoAuth` if the caller lacks `role`. The message names the role.
    pub async fn authorise(
        &self,
        operation: &'static str,
        identities: &[Identity],
        role: Role,
    ) -> Result<(), Error> {
        let checked = self.check_role(identities, role).await;
        if let Some(audit) = &self.audit
            && (role > Role::Reader || checked.is_err())
        {
            audit.record_admin_call(operation, identities, checked.as_ref().err().map(|error| error.kind));
        }
        checked
    }

    /// Checks that the caller may see the members and their state. Returns whether it also has the role `reader`.
    ///
    /// # Errors
    /// `NoAuth` if the cluster denies by default, and the caller lacks that role.
    pub async fn authorise_status(
        &self,
        operation: &'static str,
        identities: &[Identity],
    ) -> Result<bool, Error> {
        let authorizer = self.coordinator.authorizer();
        if authorizer.acts_as(Role::Reader, identities) || !authorizer.shows_status_to(identities) {
            return self.authorise(operation, identities, Role::Reader).await.map(|()| true);
        }
        authorizer.wait_policy_known().await.map(|()| false)
    }

    /// Like [`Administration::authorise`], but lets a team's member without `role` see what is the team's.
    ///
    /// # Errors
    /// `NoAuth` if the caller has neither `role` nor a team.
    pub async fn scope(
        &self,
        operation: &'static str,
        identities: &[Identity],
        role: Role,
    ) -> Result<Scope, Error> {
        match self.permitted_scope(identities, role) {
            Some(team @ Scope::Team(_)) => Ok(team),
            _ => self.authorise(operation, identities, role).await.map(|()| Scope::All),
        }
    }

    /// Like [`Administration::scope`], for details that a response simply omits. Nothing is audited.
    pub fn permitted_scope(&self, identities: &[Identity], role: Role) -> Option<Scope> {
        let authorizer = self.coordinator.authorizer();
        if authorizer.acts_as(role, identities) {
            return Some(Scope::All);
        }
        authorizer.access().team_of(identities).cloned().map(Scope::Team)
    }

    /// Runs a membership change if the caller is an admin, and writes the outcome and the affected `members`
    /// to the audit log.
    ///
    /// # Errors
    /// `NoAuth` if the caller is not an admin, or the error that `change` returns.
    pub async fn change_members<T>(
        &self,
        operation: &'static str,
        identities: &[Identity],
        members: Vec<u64>,
        change: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.authorise(operation, identities, Role::Admin).await?;
        let changed = change.await;
        if let Some(audit) = &self.audit {
            audit.record_membership_change(operation, identities, members, changed.as_ref().err());
        }
        changed
    }

    async fn check_role(&self, identities: &[Identity], role: Role) -> Result<(), Error> {
        if !identities.contains(&Identity::superuser()) {
            self.coordinator.authorizer().wait_policy_known().await?;
        }
        if !self.coordinator.authorizer().requires_roles() {
            return Ok(());
        }
        if role == Role::Admin {
            // Catch up with the leader first, so that a role that was just revoked is not honoured. Catching
            // up needs a quorum, which admin operations need anyway.
            self.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        }
        if self.coordinator.view().with_state(|state| state.has_role(identities, role)) {
            return Ok(());
        }
        let detail = format!("this operation needs the role {}; {}", role.name(), how_to_grant(role));
        Err(Error::new(ErrorKind::NoAuth, detail))
    }
}
