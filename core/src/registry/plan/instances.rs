//! Plans the registration, change and removal of an instance.

use super::{CONFLICTS, Plan};
use crate::error::{Error, ErrorKind};
use crate::id::SessionId;
use crate::operations::command::Operation;
use crate::registry::{Entry, Health, Instance, Mode, ServiceName, registration};

/// Selects what an instance keeps from its previous registration when it registers again. The states of its
/// health checks are always kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Inheritance {
    /// If the instance was in maintenance, it stays in maintenance.
    #[default]
    Maintenance,
    /// The instance keeps its previous mode: serving, draining or in maintenance. A persistent instance's drain ends
    /// if the registration seems to come from a new process.
    Mode,
    /// Like [`Inheritance::Mode`], but the instance also keeps any earlier health checks that the new
    /// registration does not redefine.
    ModeAndChecks,
}

impl Inheritance {
    /// Gives `record` the mode that it inherits from the `existing` registration, or from the data of the instance's
    /// [maintenance node](ServiceName::maintenance_path).
    #[doc(hidden)]
    pub fn pass_on_mode(
        self,
        record: &mut Instance,
        existing: Option<&Instance>,
        maintenance: Option<&[u8]>,
    ) {
        if let Some(existing) = existing
            && self != Inheritance::Maintenance
        {
            record.set_mode(existing.mode, existing.maintenance_reason());
        }
        registration::inherit_maintenance(record, existing, maintenance);
    }
}

/// A request to register an instance.
#[derive(Clone, Copy, Debug)]
pub struct Register<'a> {
    /// The instance's service.
    pub service: &'a ServiceName,
    /// The instance as its registrant describes it.
    pub instance: &'a Instance,
    /// The session that will own the instance, or `None` for a persistent one.
    pub session: Option<SessionId>,
    /// What the instance keeps of an existing registration.
    pub inheritance: Inheritance,
    /// Whether a session that repeats its registration gets a new node, which a handle to the earlier registration
    /// cannot remove. Otherwise the node is updated.
    pub recreates_own: bool,
}

impl Register<'_> {
    /// Plans the registration, given the `existing` one and the data of the instance's
    /// [maintenance node](ServiceName::maintenance_path).
    ///
    /// # Errors
    /// Those of [`registration::register`].
    pub fn plan(&self, existing: Option<&Entry>, maintenance: Option<&[u8]>) -> Result<Plan, Error> {
        let record = self.record(existing, maintenance);
        let is_own = |entry: &&Entry| {
            Some(entry.owner) == self.session && entry.instance.generation == record.generation
        };
        let operation = match existing.filter(is_own) {
            Some(own) if self.recreates_own => {
                registration::replace(self.service, &record, self.session, own)?
            }
            _ => registration::register(self.service, &record, self.session, existing)?,
        };
        Ok(Plan { parents: self.service.parents(), ..Plan::new(operation, CONFLICTS) })
    }

    /// Returns the instance with the checks that it inherits, or `None` if it cannot inherit any.
    pub fn with_inherited_checks(&self, existing: Option<&Entry>) -> Option<Instance> {
        let existing = existing.filter(|_| self.inheritance == Inheritance::ModeAndChecks)?;
        let mut checks = self.instance.checks();
        let mut omitted = existing.instance.checks();
        omitted.retain(|earlier| !checks.iter().any(|check| check.id.eq_ignore_ascii_case(&earlier.id)));
        checks.append(&mut omitted);
        let mut instance = self.instance.clone();
        instance.set_checks(&checks);
        Some(instance)
    }

    fn record(&self, existing: Option<&Entry>, maintenance: Option<&[u8]>) -> Instance {
        let mut record = self.with_inherited_checks(existing).unwrap_or_else(|| self.instance.clone());
        let existing = existing.map(|entry| &entry.instance);
        record.init_health(existing);
        record.withhold_until_passing();
        // A drain stays with its process. A session identifies that, but a persistent instance has none.
        let is_successor =
            self.session.is_none() && existing.is_some_and(|existing| is_restart(existing, &record));
        let inheritance = if is_successor { Inheritance::Maintenance } else { self.inheritance };
        inheritance.pass_on_mode(&mut record, existing, maintenance);
        record
    }
}

/// Returns whether `record` comes from a new process, and not from one that repeats its `existing` registration: it
/// describes the instance differently, or the instance had stopped passing its checks. Tags prove nothing, because
/// Patroni and Vault change theirs with their role.
fn is_restart(existing: &Instance, record: &Instance) -> bool {
    existing.health == Health::Critical
        || existing.address != record.address
        || existing.ports != record.ports
        || existing.locality != record.locality
        || existing.version != record.version
        || existing.user_metadata().ne(record.user_metadata())
}

/// Plans to move a registration to `session`, with its record unchanged.
///
/// # Errors
/// Those of [`registration::validate`].
pub fn take_over(service: &ServiceName, entry: &Entry, session: SessionId) -> Result<Plan, Error> {
    Ok(Plan::new(registration::replace(service, &entry.instance, Some(session), entry)?, CONFLICTS))
}

/// Plans to replace the record of `entry` with `instance`.
///
/// # Errors
/// `BadArguments` or `TooLarge`, naming the field and the limit.
pub fn update(service: &ServiceName, entry: &Entry, instance: &Instance) -> Result<Plan, Error> {
    Ok(Plan::new(registration::change(service, entry, instance)?, CONFLICTS))
}

/// Plans an [`update`] that also brings the [maintenance node](ServiceName::maintenance_path) in line with the new
/// mode, if ACLs and quotas allow it. `has_marker` is whether that node exists.
///
/// # Errors
/// Those of [`update`].
pub fn change_mode(
    service: &ServiceName,
    entry: &Entry,
    instance: &Instance,
    has_marker: bool,
) -> Result<Plan, Error> {
    let operation = registration::change_mode(service, entry, instance, has_marker)?;
    let record_only = registration::change(service, entry, instance)?;
    let fallback = (record_only != operation).then_some(record_only);
    Ok(Plan { fallback, ..Plan::new(operation, CONFLICTS) })
}

/// Plans to write the [maintenance node](ServiceName::maintenance_path) of an instance that is not registered, so that
/// it returns in maintenance. `has_marker` is whether that node exists.
///
/// # Errors
/// `BadArguments` or `TooLarge` if a registration could not have this id or reason.
pub fn keep_in_maintenance(
    service: &ServiceName,
    id: &str,
    reason: &str,
    has_marker: bool,
) -> Result<Plan, Error> {
    let mut instance = Instance::new(id, "127.0.0.1", 1);
    instance.set_mode(Mode::Maintenance, reason);
    registration::validate(&instance)?;
    let write = registration::write_maintenance(service, &instance, has_marker);
    // The service's node may have ended with its last instance. The last parent is only that of the instances.
    let mut parents = service.parents();
    parents.pop();
    Ok(Plan { parents, ..Plan::new(Operation::Multi(vec![write]), CONFLICTS) })
}

/// Plans to remove `entry`.
pub fn deregister(service: &ServiceName, entry: &Entry) -> Plan {
    Plan::new(registration::deregister(service, entry), CONFLICTS)
}

/// Returns the error for a change to an instance that is not registered.
pub fn no_instance(service: &ServiceName, id: &str) -> Error {
    Error::new(ErrorKind::NoNode, format!("{service} has no instance {id:?}"))
}
