//! What a kind of source must provide to the syncer.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::stream::BoxStream;
use quorate::Client;
use quorate_core::registry::plan::Inheritance;
use quorate_core::registry::source::{ORIGINAL_ID_KEY, WEIGHT_KEY};
use quorate_core::registry::{Instance, Mode, RingKey, ServiceName};

use crate::Extent;

/// One namespace, or `None` for all. Each scope is listed and watched on its own.
pub type Scope = Option<String>;

/// An event of a watch. The watch reports everything as changes, then `Listed`, and then further changes.
#[derive(Clone, Debug)]
pub enum Event<C> {
    /// What identifies the watched system. A source is bound to it, so that a misconfigured replica deletes nothing.
    /// This comes before the changes.
    Identity(BTreeSet<String>),
    Changed(C),
    /// Everything has been reported, so an absent instance is gone.
    Listed,
    /// The watch has failed, and starts over. It will not report what is deleted meanwhile.
    Failed(String),
    /// Something that the operator should know, although the watch works.
    Warning(String),
}

/// A system that has instances.
pub trait Source: Sync {
    /// A change in that system.
    type Change: Send + 'static;
    /// The syncer's copy of one scope.
    type View: Default + Send;

    /// Starts an endless watch of one scope.
    fn watch(&self, client: &Client, scope: &Scope) -> BoxStream<'static, Event<Self::Change>>;

    /// Applies a change to the view, and returns what it affects.
    fn apply(&self, view: &mut Self::View, change: Self::Change) -> (BTreeSet<ServiceName>, Extent);

    /// Returns whether a change that is not applied yet may take an instance out of the traffic. Such a change does not
    /// wait for the others.
    fn is_removal(view: &Self::View, change: &Self::Change) -> bool;

    /// Returns what a service should contain within `extent`. The view is complete.
    ///
    /// # Errors
    /// Why that is not known. The stored instances then stay, and become stale if the error lasts.
    fn desired(&self, view: &Self::View, name: &ServiceName, extent: &Extent) -> Result<Desired, String>;

    /// Says what to do if the source's name is bound to another system.
    fn explain_binding(&self) -> String;

    /// Returns the instance to store in place of `stored`.
    fn merge(desired: &Instance, stored: &Instance) -> Instance {
        merge(desired, stored)
    }

    /// Returns the services that have changed only because time has passed.
    fn take_due(_view: &mut Self::View) -> Vec<ServiceName> {
        Vec::new()
    }

    /// Returns the namespaces that a view of all namespaces has.
    fn namespaces(_view: &Self::View) -> BTreeSet<String> {
        BTreeSet::new()
    }
}

/// What one source should contribute to a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Desired {
    /// The instances, by id.
    pub instances: BTreeMap<String, Instance>,
    /// The ids of instances that exist, but cannot be described now. Their stored records stay.
    pub undetermined: BTreeSet<String>,
    /// Whether any missing instance may only be missing for a moment, and so must stay.
    pub keeps_missing: bool,
    /// What the ring should hash. `None` leaves the policy as it is.
    pub ring_key: Option<RingKey>,
    /// What was renamed or left out.
    pub notes: BTreeSet<String>,
}

impl Desired {
    pub(crate) fn is_empty(&self) -> bool {
        self.instances.is_empty() && self.undetermined.is_empty() && !self.keeps_missing
    }
}

/// Returns whether two records describe the same process. A source gives each process its own generation.
pub(crate) fn is_same_process(desired: &Instance, stored: &Instance) -> bool {
    // Syncers up to release 0.9.0 have set no generation.
    let is_same_generation = stored.generation == desired.generation
        && stored.metadata.get(ORIGINAL_ID_KEY) == desired.metadata.get(ORIGINAL_ID_KEY);
    stored.address == desired.address && (stored.generation == 0 || is_same_generation)
}

/// Returns `desired` with what it inherits from its `stored` record. As with a registered instance, maintenance passes
/// to a successor, whereas a drain, a weight and a load stay with their process.
pub(crate) fn merge(desired: &Instance, stored: &Instance) -> Instance {
    let mut merged = desired.clone();
    let is_same_process = is_same_process(desired, stored);
    // The source's own drain must take effect on an instance that is serving.
    let keeps_mode = is_same_process && stored.mode != Mode::Serving;
    let inheritance = if keeps_mode { Inheritance::Mode } else { Inheritance::Maintenance };
    inheritance.pass_on_mode(&mut merged, Some(stored), None);
    // After a window, the instance would be deleted, and the syncer would put it back into service.
    if let Mode::Draining { window_ms } = &mut merged.mode {
        *window_ms = 0;
    }
    if is_same_process {
        merged.load = stored.load;
        // A change of the weight in the source is a later decision than an operator's. Without a generation, the
        // stored weight is the source's earlier one.
        if desired.generation == stored.generation
            && desired.metadata.get(WEIGHT_KEY) == stored.metadata.get(WEIGHT_KEY)
        {
            merged.weight = stored.weight;
        }
    }
    merged
}
