//! Builds the write that registers an instance.
//!
//! A registration creates the instance's node. If the node already exists, a registration with a higher
//! generation replaces it, a registration by the same owner updates it, and any other registration is
//! rejected.
//!
//! Each write is conditional on the existing node's czxid and version, so the loser of a race gets
//! `GuardFailed` or `BadVersion` and retries. The version alone is not enough, because a replaced node starts
//! at version 0 again.

use super::service::Entry;
use super::{Instance, ServiceName};
use crate::acl::AclEntry;
use crate::command::{Create, Guard, MultiOperation, Operation};
use crate::error::{Error, ErrorKind};
use crate::id::SessionId;
use crate::znode::CreateMode;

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
    instance.validate()?;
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
    instance.validate()?;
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
    instance.validate()?;
    let path = service.instance_path(&instance.id);
    let data = Some(instance.encode());
    let set = MultiOperation::SetData { path: path.clone(), data, version: existing.version };
    Ok(guarded(path, existing, [set]))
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
