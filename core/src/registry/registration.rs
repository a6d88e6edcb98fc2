//! Builds the guarded writes to an instance's node, of which the [planner](super::plan) makes its plans.
//!
//! A registration creates the instance's znode. If the znode already exists, the outcome depends on the
//! instance's `generation`, a number that the registrant chooses. A higher generation replaces the znode. The
//! same generation from the same owner (session) updates it. Any other registration is rejected.
//!
//! Each write is conditional on the existing znode's czxid and version, so the loser of a race gets
//! `GuardFailed` or `BadVersion` and retries. The version alone is not enough, because a replaced znode
//! starts at version 0 again.

use super::layout::{RegistryPath, classify};
use super::service::Entry;
use super::{Instance, Mode, ServiceName};
use crate::access::acl::AclEntry;
use crate::codec::instance_state::to_stored;
use crate::error::{Error, ErrorKind};
use crate::id::SessionId;
use crate::operations::command::{Create, Guard, MultiOperation, Operation};
use crate::tree::znode::CreateMode;

/// Checks all fields of an instance that is about to be registered.
///
/// # Errors
/// Any error of [`Instance::validate_extensions`] or [`Instance::validate`].
pub fn validate(instance: &Instance) -> Result<(), Error> {
    instance.validate_extensions()?;
    instance.validate()
}

/// Keeps an instance in maintenance mode when it registers again, so that a restart does not undo an
/// operator's decision.
///
/// Switches `instance` from serving to maintenance if its `existing` registration is in maintenance, or if
/// `marker` is `Some`. `marker` is the maintenance reason read from the [maintenance
/// node](ServiceName::maintenance_path), a znode that outlives an ephemeral instance.
pub(super) fn inherit_maintenance(
    instance: &mut Instance,
    existing: Option<&Instance>,
    marker: Option<&[u8]>,
) {
    let reason = match existing.filter(|existing| existing.mode == Mode::Maintenance) {
        Some(existing) => Some(existing.maintenance_reason()),
        None => marker.map(|reason| std::str::from_utf8(reason).unwrap_or_default()),
    };
    if let Some(reason) = reason.filter(|_| instance.mode == Mode::Serving) {
        instance.set_mode(Mode::Maintenance, reason);
        if validate(instance).is_err() {
            instance.set_mode(Mode::Maintenance, "");
        }
    }
}

/// Builds the write that registers `instance`, given the `existing` registration, if any. With a `session`
/// the instance is ephemeral; without one it is persistent.
///
/// # Errors
/// [`ErrorKind::NodeExists`] if the existing registration has a higher generation, or the same generation and
/// another owner. Also any error of [`Instance::validate`].
pub fn register(
    service: &ServiceName,
    instance: &Instance,
    session: Option<SessionId>,
    existing: Option<&Entry>,
) -> Result<Operation, Error> {
    validate(instance)?;
    let Some(existing) = existing else {
        return Ok(Operation::Create(creation(service, instance, session)));
    };
    let owner = session.unwrap_or_default();
    let (new_generation, existing_generation) = (instance.generation, existing.instance.generation);
    if new_generation > existing_generation {
        return replace(service, instance, session, existing);
    }
    if new_generation == existing_generation && owner == existing.owner {
        return change(service, existing, instance);
    }
    Err(Error::new(
        ErrorKind::NodeExists,
        format!(
            "instance {} of {service} is registered with generation {existing_generation}; \
             use a higher generation to replace it",
            instance.id
        ),
    ))
}

/// Builds the write that replaces the `existing` registration, regardless of its owner. The write fails if
/// the registration has changed in the meantime.
///
/// # Errors
/// Any error of [`Instance::validate`].
pub fn replace(
    service: &ServiceName,
    instance: &Instance,
    session: Option<SessionId>,
    existing: &Entry,
) -> Result<Operation, Error> {
    validate(instance)?;
    let create = creation(service, instance, session);
    let path = create.path.clone();
    let delete = MultiOperation::Delete { path: path.clone(), version: existing.version };
    Ok(guarded(path, existing, [delete, MultiOperation::Create(create)]))
}

fn creation(service: &ServiceName, instance: &Instance, session: Option<SessionId>) -> Create {
    Create {
        path: service.instance_path(&instance.id),
        data: Some(instance.encode()),
        acl: AclEntry::open(),
        mode: if session.is_some() { CreateMode::Ephemeral } else { CreateMode::Persistent },
    }
}

/// Builds the write that updates a registered instance's record, keeping its node and owner.
///
/// # Errors
/// Any error of [`Instance::validate`].
pub fn change(service: &ServiceName, existing: &Entry, instance: &Instance) -> Result<Operation, Error> {
    change_with(service, existing, instance, None)
}

/// Builds the write that changes a registered instance's mode. It updates the instance like [`change`], and
/// also creates, updates or deletes the [maintenance node](ServiceName::maintenance_path), a znode that keeps
/// the instance in maintenance across drains and restarts. `has_marker` is whether that znode exists.
///
/// # Errors
/// Fails if [`validate`] rejects the instance.
pub fn change_mode(
    service: &ServiceName,
    existing: &Entry,
    instance: &Instance,
    has_marker: bool,
) -> Result<Operation, Error> {
    let marker = match instance.mode {
        Mode::Maintenance => Some(write_maintenance(service, instance, has_marker)),
        Mode::Serving if has_marker => {
            Some(MultiOperation::Delete { path: service.maintenance_path(&instance.id), version: -1 })
        }
        _ => None,
    };
    change_with(service, existing, instance, marker)
}

/// Builds the write that stores an instance's reason in its [maintenance node](ServiceName::maintenance_path).
pub(super) fn write_maintenance(
    service: &ServiceName,
    instance: &Instance,
    has_marker: bool,
) -> MultiOperation {
    let path = service.maintenance_path(&instance.id);
    let data = Some(instance.maintenance_reason().to_owned().into());
    match has_marker {
        true => MultiOperation::SetData { path, data, version: -1 },
        false => MultiOperation::create(path, data, CreateMode::Persistent),
    }
}

fn change_with(
    service: &ServiceName,
    existing: &Entry,
    instance: &Instance,
    further: Option<MultiOperation>,
) -> Result<Operation, Error> {
    if instance.metadata != existing.instance.metadata {
        instance.validate_extensions()?;
    }
    to_stored(instance).validate()?;
    let path = service.instance_path(&instance.id);
    let data = Some(instance.encode());
    let set = MultiOperation::SetData { path: path.clone(), data, version: existing.version };
    Ok(guarded(path, existing, std::iter::once(set).chain(further)))
}

/// Builds the write that removes the `existing` registration. The write fails if the registration has changed
/// in the meantime.
pub fn deregister(service: &ServiceName, existing: &Entry) -> Operation {
    let path = service.instance_path(&existing.instance.id);
    let delete = MultiOperation::Delete { path: path.clone(), version: existing.version };
    guarded(path, existing, [delete])
}

/// Wraps `operations` in a multi that fails if the instance's node has been deleted or recreated since
/// `existing` was read.
fn guarded(
    path: String,
    existing: &Entry,
    operations: impl IntoIterator<Item = MultiOperation>,
) -> Operation {
    let guard = MultiOperation::Guard(Guard::Created { path, zxid: existing.registered });
    Operation::Multi(std::iter::once(guard).chain(operations).collect())
}

/// Returns whether changing the data at `path` from `old` to `new` updates only a service instance's status:
/// its health, mode, load or check states.
///
/// Such a write is exempt from byte quotas, because clients would keep calling a dead instance if its status
/// could not be updated. These fields are small, so the exemption is safe.
///
/// The state machine calls this function when it applies commands, so changing its result for any input
/// requires a new cluster version.
pub fn is_status_change(path: &str, old: &[u8], new: &[u8]) -> bool {
    if !matches!(classify(path), RegistryPath::Instance(..)) {
        return false;
    }
    let (Ok(mut expected), Ok(new)) = (Instance::decode(old), Instance::decode(new)) else { return false };
    let (before, after) = (expected.checks(), new.checks());
    if before.len() != after.len() || !before.iter().zip(&after).all(|(one, other)| one.is_same_check(other))
    {
        return false;
    }
    expected.set_checks(&after);
    expected.set_mode(new.mode, new.maintenance_reason());
    (expected.health, expected.reason, expected.load) = (new.health, new.reason.clone(), new.load);
    expected == new && new.validate_extensions().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::MemberId;
    use crate::operations::command::{Command, EntryHeader, Origin};
    use crate::registry::{CheckState, Health, HealthCheck, Probe};
    use crate::state::State;

    /// Registers an instance, exhausts the byte quota that covers it, and modifies the instance with
    /// `change`. Returns whether the modified instance can still be written.
    fn passes_a_full_quota(cluster_version: u32, change: fn(&mut Instance)) -> bool {
        let mut state = State::new();
        let mut apply = |operation| {
            let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
            let command = Command { origin, identities: [].into(), operation };
            !state.apply(&EntryHeader::default(), &command).changes.is_empty()
        };
        let create = |path: &str, data: &str| {
            let (data, acl) = (Some(data.to_owned().into()), AclEntry::open());
            Operation::Create(Create { path: path.into(), data, acl, mode: CreateMode::Persistent })
        };
        apply(Operation::Upgrade { cluster_version, release: String::new(), cluster: 7 });
        let service: ServiceName = "web".parse().expect("a valid name");
        for (path, _) in service.parents() {
            apply(create(&path, ""));
        }
        let mut instance = Instance::new("a", "10.0.0.1", 80);
        instance.set_checks(&[HealthCheck::new("ttl", Probe::Ttl { ttl_ms: 1000 })]);
        assert!(apply(register(&service, &instance, None, None).expect("a valid instance")));
        assert!(apply(create("/zookeeper/quota/quorate", "")));
        assert!(apply(create("/zookeeper/quota/quorate/zookeeper_limits", "byteHardLimit=1")));
        assert!(apply(create("/zookeeper/quota/quorate/zookeeper_stats", "")));
        change(&mut instance);
        apply(Operation::SetData {
            path: service.instance_path("a"),
            data: Some(instance.encode()),
            version: -1,
        })
    }

    #[test]
    fn a_full_quota_rejects_growth_but_not_a_change_of_status() {
        let drain: fn(&mut Instance) = |instance| instance.mode = Mode::Draining { window_ms: 30_000 };
        assert!(passes_a_full_quota(3, drain));
        assert!(!passes_a_full_quota(2, drain));
        assert!(passes_a_full_quota(3, |instance| {
            let mut checks = instance.checks();
            checks[0].state = CheckState::new(Health::Critical, &"x".repeat(200));
            instance.set_checks(&checks);
        }));
        assert!(!passes_a_full_quota(3, |instance| instance.set_tags(["tag"])));
    }
}
