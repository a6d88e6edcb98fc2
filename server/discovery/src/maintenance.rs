//! Changes the mode of a service instance: serving, draining or in maintenance.
//!
//! An instance in maintenance stays in maintenance when it registers again. An ephemeral instance's znode
//! disappears when its process restarts, so maintenance is also recorded in a [persistent
//! node](ServiceName::maintenance_path).

use bytes::Bytes;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::ReadRequest;
use quorate_core::registry::names::check_label;
use quorate_core::registry::{Mode, ParsedEntry, ServiceName, registration};

use crate::Discovery;

impl Discovery {
    /// Changes an instance's mode.
    ///
    /// # Errors
    /// `NoNode` if it is not registered.
    pub async fn set_mode(
        &self,
        service: &ServiceName,
        id: &str,
        mode: Mode,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        self.set_mode_with_reason(service, id, mode, "", identities).await
    }

    /// Changes an instance's mode. `reason` is stored if the mode is [`Mode::Maintenance`].
    ///
    /// An ephemeral instance remains in maintenance after its registration has ended. Setting
    /// [`Mode::Serving`] ends the maintenance even in that case.
    ///
    /// # Errors
    /// Returns `NoNode` if the instance is not registered, except in the case described above. Returns
    /// `BadArguments` or `TooLarge` if `reason` is invalid.
    pub async fn set_mode_with_reason(
        &self,
        service: &ServiceName,
        id: &str,
        mode: Mode,
        reason: &str,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let write = |with_marker: bool| {
            self.change_entry(service, id, identities, move |entry: &ParsedEntry| {
                let mut instance = entry.instance.clone();
                instance.set_mode(mode, reason);
                if !reason.is_empty() {
                    registration::check_supported(&instance, self.is_extended())?;
                }
                let has_marker = self.maintenance_marker(service, id).is_some();
                match with_marker {
                    true => registration::change_mode(service, entry, &instance, has_marker).map(Some),
                    false => registration::change(service, entry, &instance).map(Some),
                }
            })
        };
        match write(true).await {
            // The caller may be allowed to change the instance, but not to create or delete other nodes.
            Err(error) if matches!(error.kind, ErrorKind::NoAuth | ErrorKind::QuotaExceeded) => {
                write(false).await
            }
            Err(error) if error.kind == ErrorKind::NoNode && mode == Mode::Serving => {
                self.delete_maintenance_marker(service, id, identities).await?.ok_or(error)
            }
            outcome => outcome,
        }
    }

    /// Returns the data of the persistent znode that records that an instance is in maintenance, or `None` if
    /// there is no such znode.
    pub(crate) fn maintenance_marker(&self, service: &ServiceName, id: &str) -> Option<Bytes> {
        check_label("id", id).ok()?;
        match self
            .coordinator
            .system()
            .read_as_superuser(&ReadRequest::Get { path: service.maintenance_path(id), watch: None })
        {
            Ok(ReadResult::Data { data, .. }) => Some(data.unwrap_or_default()),
            _ => None,
        }
    }

    /// Deletes the persistent znode that records that an instance is in maintenance. Returns the zxid of the
    /// deletion, or `None` if the znode does not exist or the caller may not delete it.
    pub(crate) async fn delete_maintenance_marker(
        &self,
        service: &ServiceName,
        id: &str,
        identities: &[Identity],
    ) -> Result<Option<Zxid>, Error> {
        if self.maintenance_marker(service, id).is_none() {
            return Ok(None);
        }
        let delete = Operation::Delete { path: service.maintenance_path(id), version: -1 };
        let reply = self.coordinator.writes().write(identities.to_vec(), delete, None).await?;
        Ok(reply.result.is_ok().then_some(reply.zxid))
    }
}
