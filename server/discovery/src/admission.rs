//! Checks that the cluster can store an instance.

use quorate_coordination::Coordinator;
use quorate_core::cluster::version::ClusterVersion;
use quorate_core::error::Error;
use quorate_core::registry::{Instance, registration};

/// Checks that the cluster version allows everything that the instance uses.
pub(crate) fn check_supported(version: ClusterVersion, instance: &Instance) -> Result<(), Error> {
    registration::check_supported(instance, version.supports_tags_and_checks())?;
    if !version.supports_consul_options() && instance.needs_version_4() {
        return Err(Error::bad_arguments(
            "these tags or checks require cluster version 4; run: quorate cluster upgrade",
        ));
    }
    Ok(())
}

/// Checks that the instance is valid and supported, and that its checks connect only to permitted addresses.
pub(crate) fn check_acceptable(coordinator: &Coordinator, instance: &Instance) -> Result<(), Error> {
    registration::validate(instance)?;
    check_supported(coordinator.view().cluster_version(), instance)?;
    coordinator.limits().check_targets.check(instance)
}

/// Waits briefly until a new cluster has set its cluster version.
pub(crate) async fn wait_first_upgrade(coordinator: &Coordinator) {
    // After a timeout, the caller proceeds with the current version.
    let _ = coordinator.availability().wait_first_upgrade().await;
}
