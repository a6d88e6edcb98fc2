//! Validates writes of roles and links, and holds them back until a new cluster has set its cluster version.

use std::time::Duration;

use quorate_core::access::validation;
use quorate_core::acl::Identity;
use quorate_core::cluster_version::ClusterVersion;
use quorate_core::command::Operation;
use quorate_core::error::{Error, ErrorKind};
use tokio::time::timeout;

use crate::Coordinator;

/// How long a write to roles or links waits for a newly created cluster to set its cluster version.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(5);

impl Coordinator {
    /// Authorizes and validates a write to roles or cluster links. The member must authorize it here at
    /// cluster version 1, because the state machine then lets every client write those nodes.
    ///
    /// In a newly created cluster, the write first waits until the cluster version has been set (the first
    /// upgrade), so that a role is enforced by the time its write returns.
    ///
    /// # Errors
    /// `Unavailable` if the first upgrade does not complete in time; `NoAuth` if the caller is not an admin
    /// and the operator has not upgraded the cluster yet; the errors of [`validation::check_write`].
    pub(super) async fn authorize_role_write(
        &self,
        operation: &Operation,
        identities: &[Identity],
    ) -> Result<(), Error> {
        self.wait_first_upgrade().await?;
        if !self.shared.local.with_state(|state| state.cluster_version().supports_roles()) {
            self.check_admin(identities, "roles and links")?;
        }
        self.shared.local.with_state(|state| validation::check_write(state, operation))
    }

    /// Waits until a new cluster has set its cluster version.
    ///
    /// # Errors
    /// `Unavailable` if that does not happen in time.
    pub async fn wait_first_upgrade(&self) -> Result<(), Error> {
        let mut applied = self.shared.local.progress();
        let upgraded = async { while self.awaits_first_upgrade() && applied.changed().await.is_ok() {} };
        timeout(UPGRADE_TIMEOUT, upgraded).await.map_err(|_| {
            Error::new(
                ErrorKind::Unavailable,
                "cannot change roles or links until the new cluster has elected its first leader; try again",
            )
        })
    }

    /// Returns whether this is a new cluster that has not set its cluster version yet.
    pub fn awaits_first_upgrade(&self) -> bool {
        self.shared.replica.has_own_id()
            && self.shared.local.with_state(|state| state.cluster_version()) == ClusterVersion::FIRST
    }
}
