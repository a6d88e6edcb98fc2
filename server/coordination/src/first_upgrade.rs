//! Holds back writes of roles and links until a new cluster has set its cluster version.

use std::time::Duration;

use quorate_core::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::rules::Rules;
use tokio::time::timeout;

use crate::Coordinator;

/// How long a change of roles waits for that.
const RAISED: Duration = Duration::from_secs(5);

impl Coordinator {
    /// Guards a write to roles or links while apply does not: the first rules let every client write there.
    ///
    /// In a new cluster the write waits for newer rules, so that a role is in force when its write is answered.
    ///
    /// # Errors
    /// `Unavailable` if they do not come; `NoAuth` in a cluster that waits for its operator's upgrade.
    pub(super) async fn guard_roles(&self, identities: &[Identity]) -> Result<(), Error> {
        let mut applied = self.shared.local.progress();
        let raised = async { while self.is_unraised() && applied.changed().await.is_ok() {} };
        timeout(RAISED, raised).await.map_err(|_| {
            Error::new(
                ErrorKind::Unavailable,
                "a new cluster takes roles and links once it has elected its first leader",
            )
        })?;
        match self.shared.local.with_state(|state| state.rules().knows_roles()) {
            true => Ok(()),
            false => self.check_admin(identities, "roles and links"),
        }
    }

    /// Returns whether this is a new cluster that has not set its cluster version yet.
    pub fn is_unraised(&self) -> bool {
        self.shared.replica.has_own_id()
            && self.shared.local.with_state(|state| state.rules()) == Rules::FIRST
    }
}
