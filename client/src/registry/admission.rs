//! Prepares the record of a registration. The SDK writes instance nodes itself, so it applies the same rules as a
//! member does for `Registry.Register`.

use bytes::Bytes;
use quorate_core::error::ErrorKind;
use quorate_core::registry::registration;
use quorate_core::request::Consistency;

use super::{Instance, Registry, ServiceName};
use crate::error::Result;

/// What a registration must know about the cluster.
pub(super) struct Admission {
    /// Whether an instance that has never passed its checks is withheld from panic mode.
    may_withhold: bool,
    /// The data of the instance's maintenance node, if that exists.
    maintenance: Option<Bytes>,
}

impl Registry {
    /// Checks that the cluster can store `instance`, and reads what its registration depends on.
    pub(super) async fn admit(&self, service: &ServiceName, instance: &Instance) -> Result<Admission> {
        registration::validate(instance).map_err(|error| self.rejected(error))?;
        let is_extended = (instance.has_checks() || instance.has_extensions()) && self.is_extended().await?;
        registration::check_supported(instance, is_extended).map_err(|error| self.rejected(error))?;
        Ok(Admission {
            may_withhold: is_extended,
            maintenance: self.maintenance(service, &instance.id).await?,
        })
    }

    /// Returns the data of an instance's maintenance node, if that exists and this client may read it.
    pub(super) async fn maintenance(&self, service: &ServiceName, id: &str) -> Result<Option<Bytes>> {
        match self.client.get(&service.maintenance_path(id)).consistency(Consistency::Session).await {
            Ok(node) => Ok(Some(node.data.unwrap_or_default())),
            Err(error) if matches!(error.kind(), ErrorKind::NoNode | ErrorKind::NoAuth) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes an instance's maintenance node. Returns whether it existed and this client may delete it.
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
    /// Returns the record to store for `instance`, given the registration that it replaces.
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
