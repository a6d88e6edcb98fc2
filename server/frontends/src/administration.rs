//! Who may look after the cluster: asked by every door that shows or changes its members.

use quorate_core::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::request::Consistency;
use quorate_core::roles::Role;

use crate::xds::clients::Clients;
use quorate_admin::audit::Audit;
use quorate_coordination::Coordinator;
use quorate_transport::security::AdminAccess;

/// How a member lets others look after it.
#[derive(Clone, Debug)]
pub struct Administration {
    /// Who may.
    pub access: AdminAccess,
    /// Where it is noted.
    pub audit: Option<Audit>,
    /// Who follows services over xDS.
    pub xds: Clients,
}

impl Administration {
    /// Lets a caller in who has the role, and notes it where that matters.
    ///
    /// # Errors
    /// `NoAuth` names the role that is missing.
    pub async fn admit(
        &self,
        coordinator: &Coordinator,
        what: &'static str,
        identities: &[Identity],
        role: Role,
    ) -> Result<(), Error> {
        let judged = self.judge(coordinator, identities, role).await;
        if let Some(audit) = &self.audit
            && (role > Role::Reader || judged.is_err())
        {
            audit.administration(what, identities, judged.as_ref().err().map(|error| error.kind));
        }
        judged
    }

    /// Runs a change of these members for a caller who is an admin, and notes how it ended.
    ///
    /// # Errors
    /// `NoAuth`, or those of the change.
    pub async fn change_members<T>(
        &self,
        coordinator: &Coordinator,
        what: &'static str,
        identities: &[Identity],
        members: Vec<u64>,
        change: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.admit(coordinator, what, identities, Role::Admin).await?;
        let changed = change.await;
        if let Some(audit) = &self.audit {
            audit.members_changed(what, identities, members, changed.as_ref().err());
        }
        changed
    }

    async fn judge(
        &self,
        coordinator: &Coordinator,
        identities: &[Identity],
        role: Role,
    ) -> Result<(), Error> {
        if self.access == AdminAccess::Anyone {
            return Ok(());
        }
        if role == Role::Admin {
            // A right that was taken away counts no more. Without a quorum nothing could be changed anyway.
            coordinator.wait_fresh(Consistency::Linearizable).await?;
        }
        if coordinator.with_state(|state| state.has_role(identities, role)) {
            return Ok(());
        }
        let detail =
            format!("this needs the role {}: quorate role grant {} SCHEME:ID", role.name(), role.name());
        Err(Error::new(ErrorKind::NoAuth, detail))
    }
}
