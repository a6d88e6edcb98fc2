//! Carries an operator's decisions over to the registration that a process makes after its lease has ended.
//!
//! The registration's node is gone by then. The change log has its recent changes, and the process brings the older ones.
//! As in the SDK, each such registration has a second ephemeral node, its marker, which shows how the registration ended:
//!
//! - An expiry deletes both nodes at once, in the order of their paths, so the marker goes last.
//! - A deregistration deletes only the instance's node.
//! - The release of a claim deletes the marker first. Nothing is carried over then, because the process has started afresh.

use quorate_core::error::Error;
use quorate_core::id::SessionId;
use quorate_core::registry::layout::{RegistryPath, classify};
use quorate_core::registry::{Instance, Mode, ServiceName, registration};
use quorate_core::tree::path::parent;
use quorate_core::watches::change::{Change, ChangeKind, Value};

use crate::registrar::removed;
use crate::writer::Writer;

/// What an operator may have changed in a running instance. Maintenance is left out, because it has a node of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Adjustments {
    /// The instance's weight.
    pub weight: u32,
    /// The window of its drain, if it is draining.
    pub drain_window_ms: Option<u32>,
}

impl Adjustments {
    pub(crate) fn of(instance: &Instance) -> Adjustments {
        let drain_window_ms = match instance.mode {
            Mode::Draining { window_ms } => Some(window_ms),
            Mode::Serving | Mode::Maintenance => None,
        };
        Adjustments { weight: instance.weight, drain_window_ms }
    }

    /// Checks that `instance` would still be valid with these adjustments.
    pub(crate) fn validate(self, instance: &Instance) -> Result<(), Error> {
        let mut adjusted = instance.clone();
        self.apply(&mut adjusted);
        registration::validate(&adjusted)
            .map_err(|error| Error::new(error.kind, format!("adjustments: {}", error.detail)))
    }

    fn apply(self, instance: &mut Instance) {
        instance.weight = self.weight;
        if let Some(window_ms) = self.drain_window_ms {
            instance.set_mode(Mode::Draining { window_ms }, "");
        }
    }
}

/// Returns the path of a registration's second node. The generation identifies the process.
pub(crate) fn marker_path(service: &ServiceName, session: SessionId, instance: &Instance) -> String {
    format!("{}/owner-{:x}-g{:x}", service.path(), session.0, instance.generation)
}

/// Like [`marker_path`], for a claim. Its session may have other instances of the same service and generation.
pub(crate) fn claimed_marker_path(service: &ServiceName, session: SessionId, instance: &Instance) -> String {
    format!("{}-{}", marker_path(service, session, instance), instance.id)
}

/// Returns whether `path` is that of a registration's second node.
pub(crate) fn is_marker(path: &str) -> bool {
    matches!(classify(parent(path)), RegistryPath::Service(_))
}

/// Returns whether this member's change log has an earlier registration with this id.
pub(crate) fn has_history(writer: &Writer, service: &ServiceName, id: &str) -> bool {
    let path = service.instance_path(id);
    writer.coordinator.view().with_state(|state| state.registry_history(&path).next().is_some())
}

/// Gives `instance` the drain, weight and reported health of the same process's previous registration, if it had one.
/// The change log takes precedence over what the process has `last_seen`, because it also covers the outage.
///
/// # Errors
/// `NoNode` if that registration was deregistered or replaced.
pub(crate) fn carry_over(
    writer: &Writer,
    service: &ServiceName,
    instance: &mut Instance,
    last_seen: Option<Adjustments>,
) -> Result<(), Error> {
    if let Some(previous) = previous_record(writer, service, instance)? {
        inherit(instance, &previous);
    } else if let Some(adjustments) = last_seen {
        adjustments.apply(instance);
    }
    Ok(())
}

/// Returns the last record of the same process's previous registration, and fails as [`carry_over`] does.
pub(crate) fn previous_record(
    writer: &Writer,
    service: &ServiceName,
    instance: &Instance,
) -> Result<Option<Instance>, Error> {
    let current = writer.directory.service(service);
    if current.entry(&instance.id).is_some_and(|entry| entry.instance.generation > instance.generation) {
        return Err(removed(service, &instance.id));
    }
    let path = service.instance_path(&instance.id);
    let view = writer.coordinator.view();
    // The node's last record is in its last change, or in the one before its deletion.
    let history = view.with_state(|state| Vec::from_iter(state.registry_history(&path).take(2)));
    if let Some(deletion) = history.first().filter(|change| change.kind == ChangeKind::Deleted) {
        let owner = deletion.stat.ephemeral_owner;
        for marker in [marker_path(service, owner, instance), claimed_marker_path(service, owner, instance)] {
            // The marker may be deleted at any moment, so its history is read second.
            let exists = writer.directory.stat(&marker).is_some();
            let last = view.with_state(|state| state.registry_history(&marker).next());
            if exists || last.as_ref().is_some_and(|last| last.position.zxid > deletion.position.zxid) {
                return Err(removed(service, &instance.id));
            }
            if last.is_some_and(|last| last.kind == ChangeKind::Deleted && last.position < deletion.position)
            {
                return Ok(None);
            }
        }
    }
    let previous = history.iter().find(|change| change.kind != ChangeKind::Deleted).and_then(record);
    Ok(previous.filter(|previous| previous.generation == instance.generation))
}

fn record(change: &Change) -> Option<Instance> {
    let Value::Kept(Some(data)) = &change.value else { return None };
    Instance::decode(data).ok()
}

fn inherit(instance: &mut Instance, previous: &Instance) {
    Adjustments::of(previous).apply(instance);
    // Checks decide the health of an instance that has them.
    if !instance.has_checks() && !previous.has_checks() {
        instance.health = previous.health;
    }
}
