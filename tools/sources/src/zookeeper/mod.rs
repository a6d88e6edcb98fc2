//! The source for services that register through Curator, Spring Cloud Zookeeper or Dubbo, on this cluster's ZooKeeper
//! port. All three create a node `PATH/SERVICE/INSTANCE`.
//!
//! The `follower` watches those nodes, `registration` parses one, and `hosts` resolves the host names in them.
//! `exposure` warns of nodes that any client may change.

mod exposure;
mod follower;
mod hosts;
mod registration;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use quorate::Client;
use quorate_core::registry::{Instance, ServiceName};

pub use self::registration::Registration;
use crate::{Desired, Event, Extent, Scope, Source};

/// The registrations below one path.
#[derive(Clone, Debug)]
pub struct ZooKeeper {
    /// The source's name.
    pub source: String,
    /// The parent of the services' nodes.
    pub path: String,
    /// The namespace that gets the services.
    pub namespace: String,
    /// How often all nodes are read and all host names resolved again. No event reports a change of an address or a
    /// right, nor the deletion of an unreadable node.
    pub rescan_interval: Duration,
}

/// What a service should contain, or why its nodes cannot be listed.
type Listing = Result<Desired, String>;

impl Source for ZooKeeper {
    type Change = (ServiceName, Listing);
    /// Services without nodes are absent.
    type View = BTreeMap<ServiceName, Listing>;

    fn watch(&self, client: &Client, _scope: &Scope) -> BoxStream<'static, Event<Self::Change>> {
        let warnings = exposure::warnings(client.clone(), self.clone()).map(Event::Warning);
        stream::select(follower::events(client.clone(), self.clone()), warnings).boxed()
    }

    fn apply(&self, view: &mut Self::View, (name, listing): Self::Change) -> (BTreeSet<ServiceName>, Extent) {
        let empty = Ok(Desired::default());
        let is_changed = view.remove(&name).as_ref().unwrap_or(&empty) != &listing;
        if listing != empty {
            view.insert(name.clone(), listing);
        }
        (is_changed.then_some(name).into_iter().collect(), Extent::All)
    }

    fn is_removal(view: &Self::View, (name, listing): &Self::Change) -> bool {
        let (Some(Ok(old)), Ok(new)) = (view.get(name), listing) else { return false };
        let is_usable = |instance: &Instance| instance.status().is_usable();
        let is_gone = |id: &String| !new.instances.get(id).is_some_and(is_usable);
        old.instances.iter().any(|(id, instance)| is_usable(instance) && is_gone(id))
    }

    fn desired(&self, view: &Self::View, name: &ServiceName, extent: &Extent) -> Listing {
        let Some(all) = view.get(name).map(Result::as_ref).transpose().map_err(String::clone)? else {
            return Ok(Desired::default());
        };
        let Extent::Only(ids) = extent else { return Ok(all.clone()) };
        Ok(Desired {
            instances: ids
                .iter()
                .filter_map(|id| Some((id.clone(), all.instances.get(id)?.clone())))
                .collect(),
            undetermined: ids.intersection(&all.undetermined).cloned().collect(),
            ..Desired::default()
        })
    }

    fn explain_binding(&self) -> String {
        let source = &self.source;
        format!(
            "the source {source} is bound to another path, namespace or system: choose another --source, or to \
             replace its instances, run `quorate zookeeper rebind {source}`"
        )
    }
}
