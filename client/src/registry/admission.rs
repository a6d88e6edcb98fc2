//! Validates a service instance and builds the record to store when it registers. The SDK writes instance
//! nodes directly, so it must apply the same rules as the server's `Registry.Register` RPC.

use bytes::Bytes;
use quorate_core::error::ErrorKind;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::registration;

use super::{Instance, Registry, ServiceName};
use crate::error::Result;

/// The cluster state that is read before an instance is registered, because it affects the stored record.
pub(super) struct Admission {
    /// Whether the cluster version supports withholding all traffic from a new instance until the instance
    /// first passes its health checks. Marking the instance unhealthy is not enough, because load balancers
    /// in panic mode also use unhealthy instances.
    may_withhold: bool,
    /// The data of the node that records that the instance is in maintenance mode, or `None` if there is no
    /// such node.
    maintenance: Option<Bytes>,
}

impl Registry {
    /// Validates `instance`, checks that the cluster version supports its features, and reads the cluster
    /// state that is needed to build its record.
    pub(super) async fn admit(&self, service: &ServiceName, instance: &Instance) -> Result<Admission> {
        registration::validate(instance).map_err(|error| self.rejected(error))?;
        let is_extended = (instance.has_checks() || instance.has_extensions()) && self.is_extended().await?;
        registration::check_supported(instance, is_extended).map_err(|error| self.rejected(error))?;
        Ok(Admission {
            may_withhold: is_extended,
            maintenance: self.maintenance(service, &instance.id).await?,
        })
    }

    /// Returns the data of the node that records that instance `id` is in maintenance mode. Returns `None` if
    /// the node does not exist or this client may not read it.
    pub(super) async fn maintenance(&self, service: &ServiceName, id: &str) -> Result<Option<Bytes>> {
        match self.client.get(&service.maintenance_path(id)).consistency(Consistency::Session).await {
            Ok(node) => Ok(Some(node.data.unwrap_or_default())),
            Err(error) if matches!(error.kind(), ErrorKind::NoNode | ErrorKind::NoAuth) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes the node that records that instance `id` is in maintenance mode. Returns `false` if the node
    /// does not exist or this client lacks permission.
    pub(super) async fn end_maintenance(&self, service: &ServiceName, id: &str) -> Result<bool> {
        if self.maintenance(service, id).await?.is_none() {
            return Ok(false);
        }
        match self.client.delete(&service.maintenance_path(id)).await {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.kind(), ErrorKind::NoNode | ErrorKind::NoAuth) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl Admission {
    /// Builds the record to store for `instance`, with its initial health and maintenance mode. `existing` is
    /// the record of the registration that it replaces, if any.
    pub(super) fn record(&self, instance: &Instance, existing: Option<&Instance>) -> Instance {
        let mut record = instance.clone();
        record.init_health(existing);
        if self.may_withhold {
            record.withhold_until_passing();
        }
        registration::inherit_maintenance(&mut record, existing, self.maintenance.as_deref());
        record
    }
}
