//! Reads what the [planner](plan) needs to register or change an instance.

use std::sync::Mutex;

use bytes::Bytes;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::plan::{self, Inheritance, Plan, Register};
use quorate_core::registry::registration;

use super::{Entry, Instance, Mode, Registry, ServiceName};
use crate::error::{Result, if_exists};
use crate::sync::locked;

impl Registry {
    /// Registers an instance, with an [owner marker](Plan::with_owner_marker) at the path `marker`. Returns the zxid of
    /// the registration.
    pub(super) async fn put(
        &self,
        service: &ServiceName,
        instance: &Instance,
        session: Option<SessionId>,
        marker: Option<&str>,
    ) -> Result<Zxid> {
        let mut instance = instance.clone();
        instance.normalize_address().map_err(|error| self.rejected(error))?;
        if let Some(limitation) = instance.limitation("") {
            tracing::warn!(%service, "{limitation}");
        }
        let request = self.admit(service, &instance, session)?;
        let plan = |conflict: Option<ErrorKind>| async move {
            // The id is usually free, so the first attempt saves the read.
            let existing = match conflict {
                Some(_) => self.entry(service, &request.instance.id).await?,
                None => None,
            };
            let plan = self.plan_registration(request, existing.as_ref()).await?;
            Ok(match marker {
                Some(path) => plan.with_owner_marker(path),
                None => plan,
            })
        };
        let zxid = self.commit(plan).await?;
        self.client.handle.shared.own_instances.record(service, &instance, zxid);
        Ok(zxid)
    }

    /// Validates `instance`, and returns the request that registers it.
    pub(super) fn admit<'a>(
        &self,
        service: &'a ServiceName,
        instance: &'a Instance,
        session: Option<SessionId>,
    ) -> Result<Register<'a>> {
        registration::validate(instance).map_err(|error| self.rejected(error))?;
        Ok(Register {
            service,
            instance,
            session,
            inheritance: Inheritance::Maintenance,
            recreates_own: true,
        })
    }

    pub(super) async fn plan_registration(
        &self,
        request: Register<'_>,
        existing: Option<&Entry>,
    ) -> Result<Plan> {
        let maintenance = self.maintenance(request.service, &request.instance.id).await?;
        request.plan(existing, maintenance.as_deref()).map_err(|error| self.rejected(error))
    }

    /// Updates an instance's record. If `registered` is set, fails unless the instance was registered at that zxid.
    pub(super) async fn change(
        &self,
        service: &ServiceName,
        id: &str,
        registered: Option<Zxid>,
        change: impl Fn(&mut Instance),
    ) -> Result<()> {
        // The mutex keeps this future `Send` for a closure that is not `Sync`.
        let change = &Mutex::new(change);
        let plan = |_| async move {
            let Some(entry) = self.entry(service, id).await? else {
                return Err(self.rejected(plan::no_instance(service, id)));
            };
            if registered.is_some_and(|registered| registered != entry.registered) {
                let detail =
                    format!("this registration was replaced: {service} has a newer instance with id {id:?}");
                return Err(self.rejected(Rejection::new(ErrorKind::NoNode, detail)));
            }
            let mut instance = entry.instance.clone();
            locked(change)(&mut instance);
            self.plan_change(service, &entry, instance).await
        };
        self.commit(plan).await.map(drop)
    }

    async fn plan_change(
        &self,
        service: &ServiceName,
        entry: &Entry,
        mut instance: Instance,
    ) -> Result<Plan> {
        let rejected = |error| self.rejected(error);
        if instance.address != entry.instance.address {
            instance.normalize_address().map_err(rejected)?;
        }
        // A caller that assigns the field `mode` leaves the reason for maintenance behind.
        if instance.mode != Mode::Maintenance {
            instance.set_mode(instance.mode, "");
        }
        // A drain neither begins nor ends maintenance.
        if instance.mode == entry.instance.mode || matches!(instance.mode, Mode::Draining { .. }) {
            return plan::update(service, entry, &instance).map_err(rejected);
        }
        let has_marker = self.maintenance(service, &instance.id).await?.is_some();
        plan::change_mode(service, entry, &instance, has_marker).map_err(rejected)
    }

    /// Reads an instance's current entry. Returns `None` if the instance is not registered.
    pub(super) async fn entry(&self, service: &ServiceName, id: &str) -> Result<Option<Entry>> {
        let Some(node) = if_exists(self.client.get(&service.instance_path(id)).await)? else {
            return Ok(None);
        };
        Entry::decode(&node.data.unwrap_or_default(), &node.stat)
            .map(Some)
            .map_err(|error| self.rejected(error))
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
