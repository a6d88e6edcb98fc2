//! Checks that the cluster can store an instance, and that a caller may change it.

use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::{Entry, Instance, ServiceName, registration};

use crate::Discovery;

impl Discovery {
    /// Returns whether the cluster version supports the newer features of the service registry. These are
    /// tags, several health checks per instance, and withholding an instance. A withheld instance gets no
    /// traffic even in panic mode, when load balancers otherwise use unhealthy instances too.
    pub fn is_extended(&self) -> bool {
        self.coordinator.view().cluster_version().supports_extended_registry()
    }

    /// Checks that the cluster version allows everything that the instance uses.
    pub(crate) fn check_supported(&self, instance: &Instance) -> Result<(), Error> {
        registration::check_supported(instance, self.is_extended())?;
        if !self.coordinator.view().cluster_version().supports_consul_options() && instance.needs_version_4()
        {
            return Err(Error::bad_arguments(
                "these tags or checks require cluster version 4; run: quorate cluster upgrade",
            ));
        }
        Ok(())
    }

    /// Waits briefly until a new cluster has set its cluster version, which it does after its first election.
    pub async fn wait_first_upgrade(&self) {
        // After a timeout, the caller proceeds with the current version.
        let _ = self.coordinator.availability().wait_first_upgrade().await;
    }

    /// Validates a service instance: its fields must be valid, the current cluster version must support the
    /// features that it uses, and its health checks may connect only to permitted addresses.
    pub(crate) fn check_acceptable(&self, instance: &Instance) -> Result<(), Error> {
        registration::validate(instance)?;
        self.check_supported(instance)?;
        self.coordinator.limits().check_targets.check(instance)
    }

    /// Checks that the caller has the READ and WRITE permissions needed to update an instance's record. The
    /// state machine checks permissions only when it applies a write, so call this for a request whose write
    /// is deferred, or which may need no write at all.
    pub(crate) fn check_changeable(
        &self,
        service: &ServiceName,
        entry: &Entry,
        identities: &[Identity],
    ) -> Result<(), Error> {
        let path = entry.path(service);
        let is_permitted = self.coordinator.view().with_state(|state| {
            // If the instance no longer exists, the caller learns that later.
            let may = |permissions| state.permits_path(&path, permissions, identities).unwrap_or(true);
            may(Permissions::READ) && may(Permissions::WRITE)
        });
        if is_permitted { Ok(()) } else { Err(Error::new(ErrorKind::NoAuth, path)) }
    }
}
