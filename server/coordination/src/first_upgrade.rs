//! Holds back writes of roles and links until a new cluster has set its cluster version.

use std::time::Duration;

use quorate_core::acl::Identity;
use quorate_core::cluster_version::ClusterVersion;
use quorate_core::error::{Error, ErrorKind};
use tokio::time::timeout;

use crate::Coordinator;

/// How long a write to roles or links waits for the first upgrade of a new cluster.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(5);

impl Coordinator {
    /// Authorizes a write to roles or links. This check is needed at cluster version 1, whose state machine
    /// lets every client write those nodes.
    ///
    /// In a new cluster the write waits for the first upgrade, so that a role is enforced by the time its
    /// write returns.
    ///
    /// # Errors
    /// `Unavailable` if the first upgrade does not complete in time; `NoAuth` if the caller is not an admin
    /// and the operator has not upgraded the cluster yet.
    pub(super) async fn authorize_role_write(&self, identities: &[Identity]) -> Result<(), Error> {
        let mut applied = self.shared.local.progress();
        let upgraded = async { while self.awaits_first_upgrade() && applied.changed().await.is_ok() {} };
        timeout(UPGRADE_TIMEOUT, upgraded).await.map_err(|_| {
            Error::new(
                ErrorKind::Unavailable,
                "cannot change roles or links until the new cluster has elected its first leader; try again",
            )
        })?;
        match self.shared.local.with_state(|state| state.cluster_version().supports_roles()) {
            true => Ok(()),
            false => self.check_admin(identities, "roles and links"),
        }
    }

    /// Returns whether this is a new cluster that has not set its cluster version yet.
    pub fn awaits_first_upgrade(&self) -> bool {
        self.shared.replica.has_own_id()
            && self.shared.local.with_state(|state| state.cluster_version()) == ClusterVersion::FIRST
    }
}
