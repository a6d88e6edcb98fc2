//! Changes and removes registered instances: their weight, mode and health checks.
//!
//! An operator's maintenance outlasts a drain and a restart, during which the instance's znode may disappear. So it is
//! also recorded in a [persistent node](ServiceName::maintenance_path).

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::{Operation, RequestId};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::{
    Entry, HealthCheck, Instance, Mode, ParsedEntry, ServiceName, plan, registration, source,
};
use quorate_locks::Planned;

use crate::resumption::has_history;
use crate::writer::Writer;

/// Changes registered instances with a caller's rights.
#[derive(Debug)]
pub struct Instances {
    writer: Writer,
}

impl Instances {
    pub(crate) fn new(writer: Writer) -> Instances {
        Instances { writer }
    }

    /// Removes an instance from a service. Returns the zxid of the removal, or 0 if the instance was not
    /// registered. If the same id is registered again during the call, the new registration is kept.
    ///
    /// A retry with the same `request` changes nothing. With an `owner`, only that
    /// lease's registration is removed, so that a process that stops late does not remove its successor.
    pub async fn deregister(
        &self,
        service: &ServiceName,
        id: &str,
        owner: Option<SessionId>,
        request: Option<&RequestId>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        self.writer.directory.wait_fresh(Consistency::Linearizable).await?;
        let current = self.writer.directory.service(service).entry(id).cloned();
        if owner.is_some() && current.as_ref().map(|entry| entry.owner) != owner {
            return Ok(Zxid(0));
        }
        let zxid = match self.remove(service, id, request, identities, current.as_deref()).await {
            Err(error) if error.kind == ErrorKind::NoNode => {
                return Ok(self
                    .delete_maintenance_marker(service, id, request, identities)
                    .await?
                    .unwrap_or(Zxid(0)));
            }
            outcome => outcome?,
        };
        // Maintenance that began after the removal is a later decision.
        if self.writer.directory.stat(&service.maintenance_path(id)).is_some_and(|stat| stat.mzxid > zxid) {
            return Ok(zxid);
        }
        Ok(self.delete_maintenance_marker(service, id, None, identities).await?.unwrap_or(zxid))
    }

    /// Removes an instance on behalf of its own process, which does not end an operator's maintenance.
    pub async fn leave(&self, service: &ServiceName, id: &str, identities: &[Identity]) -> Result<(), Error> {
        self.writer.directory.wait_fresh(Consistency::Linearizable).await?;
        match self.remove(service, id, None, identities, None).await {
            Err(error) if error.kind != ErrorKind::NoNode => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes the current registration, but not one that replaces it meanwhile.
    async fn remove(
        &self,
        service: &ServiceName,
        id: &str,
        request: Option<&RequestId>,
        identities: &[Identity],
        current: Option<&Entry>,
    ) -> Result<Zxid, Error> {
        let mut registered_at = current.map(|entry| entry.registered);
        let removal = |entry: &ParsedEntry| {
            let is_same = *registered_at.get_or_insert(entry.registered) == entry.registered;
            Ok(is_same.then(|| plan::deregister(service, entry)))
        };
        self.writer.change_current_entry(service, id, identities, request, removal).await
    }

    /// Puts an instance into maintenance on behalf of its own process. That ends when the instance is deregistered.
    ///
    /// # Errors
    /// `NoNode` if the instance is not registered; `BadArguments` or `TooLarge` if `reason` is invalid.
    pub async fn pause(
        &self,
        service: &ServiceName,
        id: &str,
        reason: &str,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let change = |entry: &ParsedEntry| {
            let mut instance = entry.instance.clone();
            instance.set_mode(Mode::Maintenance, reason);
            plan::update(service, entry, &instance).map(Some)
        };
        self.writer.change_entry(service, id, identities, change).await
    }

    /// Returns whether a drain may remove the instance after a window. Through Consul's API, a restarted process can
    /// look exactly like its predecessor, and would be removed in its place.
    fn takes_drain_window(&self, service: &ServiceName, id: &str) -> bool {
        let is_consuls =
            |entry: &Entry| entry.instance.alias().is_some() && source::of(&entry.instance).is_none();
        !self.writer.directory.service(service).entry(id).is_some_and(|entry| is_consuls(entry))
    }

    /// Changes an instance's weight, if its registration passes `check`.
    ///
    /// # Errors
    /// `NoNode` if the instance is not registered; `BadArguments` if the weight is out of range; that of `check`.
    pub async fn set_weight_if(
        &self,
        service: &ServiceName,
        id: &str,
        weight: u32,
        check: impl Fn(&Entry) -> Result<(), Error>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let change = |entry: &ParsedEntry| {
            check(entry)?;
            let instance = Instance { weight, ..entry.instance.clone() };
            plan::update(service, entry, &instance).map(Some)
        };
        self.writer.change_entry(service, id, identities, change).await
    }

    /// Like [`Instances::set_mode`], but only for a registration that passes `check`.
    ///
    /// # Errors
    /// `NoNode` if the instance is not registered; `BadArguments` or `TooLarge` if `reason` is invalid; that of `check`.
    pub async fn set_mode_if(
        &self,
        service: &ServiceName,
        id: &str,
        mode: Mode,
        reason: &str,
        check: impl Fn(&Entry) -> Result<(), Error>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let change = |entry: &ParsedEntry| {
            check(entry)?;
            self.plan_mode(service, entry, mode, reason)
        };
        self.writer.change_entry(service, id, identities, change).await
    }

    fn plan_mode(&self, service: &ServiceName, entry: &Entry, mode: Mode, reason: &str) -> Planned {
        let mut instance = entry.instance.clone();
        instance.set_mode(mode, reason);
        let has_marker = self.writer.directory.maintenance_marker(service, &instance.id).is_some();
        plan::change_mode(service, entry, &instance, has_marker).map(Some)
    }

    /// Changes an instance's mode. `reason` is stored if the mode is [`Mode::Maintenance`].
    ///
    /// An instance remains in maintenance after its registration has ended. Setting
    /// [`Mode::Serving`] ends the maintenance even in that case. Maintenance can also begin then, while the change log
    /// shows that the id is no mistake. A retry with the same `request` changes nothing.
    ///
    /// # Errors
    /// Returns `NoNode` if the instance is not registered, except in the cases described above. Returns
    /// `BadArguments` or `TooLarge` if `reason` is invalid.
    pub async fn set_mode(
        &self,
        service: &ServiceName,
        id: &str,
        mode: Mode,
        reason: &str,
        request: Option<&RequestId>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        self.writer.directory.wait_fresh(Consistency::Linearizable).await?;
        if matches!(mode, Mode::Draining { window_ms: 1.. }) && !self.takes_drain_window(service, id) {
            self.writer.directory.check_readable(service, identities)?;
            return Err(Error::bad_arguments(format!(
                "{id} is registered through Consul's API, so a drain's window could remove its next process: drain \
                 it without a window, and deregister it once it has stopped"
            )));
        }
        let change = |entry: &ParsedEntry| self.plan_mode(service, entry, mode, reason);
        match self.writer.change_current_entry(service, id, identities, request, change).await {
            Err(error) if error.kind == ErrorKind::NoNode && mode == Mode::Serving => {
                self.delete_maintenance_marker(service, id, request, identities).await?.ok_or(error)
            }
            Err(error) if error.kind == ErrorKind::NoNode && mode == Mode::Maintenance => {
                let has_marker = || self.writer.directory.maintenance_marker(service, id).is_some();
                if !has_marker() && !has_history(&self.writer, service, id) {
                    return Err(error);
                }
                let plan = || plan::keep_in_maintenance(service, id, reason, has_marker()).map(Some);
                let zxid = self.writer.committer().commit_once(identities, None, request, plan).await?;
                // An instance that has returned meanwhile did not find the node.
                let catch_up = |entry: &ParsedEntry| if has_marker() { change(entry) } else { Ok(None) };
                match self.writer.change_current_entry(service, id, identities, None, catch_up).await {
                    Err(error) if error.kind == ErrorKind::NoNode => Ok(zxid),
                    outcome => Ok(outcome?.max(zxid)),
                }
            }
            outcome => outcome,
        }
    }

    /// Adds a check to a registered instance. A check with the same id, ignoring case, is replaced but keeps its
    /// state.
    ///
    /// # Errors
    /// `NoNode` if the instance is not registered; `BadArguments` and `TooLarge`, which name the field.
    pub async fn put_check(
        &self,
        service: &ServiceName,
        id: &str,
        check: HealthCheck,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        self.change_checks(service, id, identities, |entry| Ok(plan::with_check(entry, check.clone()))).await
    }

    /// Removes a health check from the instance `id`. `check` is the check's id, which is case-insensitive.
    ///
    /// # Errors
    /// Returns `NoNode` if the instance or the check does not exist.
    pub async fn remove_check(
        &self,
        service: &ServiceName,
        id: &str,
        check: &str,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        self.change_checks(service, id, identities, |entry| plan::without_check(entry, check)).await
    }

    async fn change_checks(
        &self,
        service: &ServiceName,
        id: &str,
        identities: &[Identity],
        edit: impl Fn(&ParsedEntry) -> Result<Instance, Error>,
    ) -> Result<Zxid, Error> {
        self.writer.directory.check_readable(service, identities)?;
        let change = |entry: &ParsedEntry| {
            self.writer.directory.check_changeable(service, entry, identities)?;
            let instance = edit(entry)?;
            registration::validate(&instance)?;
            self.writer.coordinator.limits().check_targets.check(&instance)?;
            plan::update(service, entry, &instance).map(Some)
        };
        self.writer.change_entry(service, id, identities, change).await
    }

    /// Deletes the persistent znode that records that an instance is in maintenance. Returns the zxid of the
    /// deletion, or `None` if the znode does not exist or the caller may not delete it.
    async fn delete_maintenance_marker(
        &self,
        service: &ServiceName,
        id: &str,
        request: Option<&RequestId>,
        identities: &[Identity],
    ) -> Result<Option<Zxid>, Error> {
        if self.writer.directory.maintenance_marker(service, id).is_none() {
            return Ok(None);
        }
        let delete = Operation::Delete { path: service.maintenance_path(id), version: -1 };
        let reply =
            self.writer.coordinator.writes().write(identities.to_vec(), delete, request.cloned()).await?;
        Ok(reply.result.is_ok().then_some(reply.zxid))
    }
}
