//! A source is a system, such as a Kubernetes cluster, whose instances a *syncer* copies into the registry.
//!
//! ```text
//!   /quorate/sources/<name>         a [`SourceRecord`]
//!                          /lock    elects the syncer, and fences its writes
//! ```
//!
//! The instances are persistent, and name their source in their metadata. If the lock has no holder for too long,
//! the leader marks them as stale, which makes them the last resort of their services.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ServiceName;
use super::{Health, Instance};

/// The parent of all sources.
pub const ROOT: &str = "/quorate/sources";
/// The metadata key whose value names an instance's source.
pub const SOURCE_KEY: &str = "quorate-source";
/// The metadata key whose value is the id that the instance has in its source, unless the registry's id is derived
/// from that one.
pub const ORIGINAL_ID_KEY: &str = "quorate-id";
/// The metadata key whose value is the weight that the source has given the instance, if it is not the default.
pub const WEIGHT_KEY: &str = "quorate-weight";
/// The start of [`SourceRecord::cluster`]'s entry for a source that reads this cluster's own ephemeral nodes.
pub const ZOOKEEPER_PREFIX: &str = "zookeeper:";
/// The metadata key that marks an instance as stale.
const STALE_KEY: &str = "quorate-stale";
/// The reason of an instance that is critical only because it is stale. It is part of the stored format.
const SET_ASIDE: &str = "set aside while other instances are available";

/// The settings and the status of a source, stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceRecord {
    /// How long the source may lack a syncer before it is stale.
    pub stale_after_ms: u64,
    /// Whether the leader has found the source stale. The next syncer clears this.
    pub is_stale: bool,
    /// The namespaces that are stale although there is a syncer, because it has been unable to read them.
    pub stale_namespaces: Vec<String>,
    /// The services, as `NAMESPACE/NAME`, that are stale because the syncer has been unable to write them.
    pub stale_services: BTreeSet<String>,
    /// The namespaces that the syncer follows; empty for all. Instances that it has left elsewhere are stale.
    pub selected_namespaces: BTreeSet<String>,
    /// The namespaces that may be synced even if a team has their name. `None` until the first complete list.
    pub admitted_namespaces: Option<BTreeSet<String>>,
    /// The UIDs that identify the Kubernetes cluster to which the source is bound; empty while it is unbound.
    pub cluster: BTreeSet<String>,
    /// Whether an operator has asked the leader to delete the source with its instances.
    pub is_removed: bool,
    /// Why parts of the source are out of date.
    pub failures: Vec<String>,
    /// What the syncer has renamed or left out.
    pub notes: Vec<String>,
}

impl SourceRecord {
    /// Returns whether the source's instances of `service` are not kept current, although it has a syncer.
    pub fn is_stale_in(&self, service: &ServiceName) -> bool {
        let is_selected =
            self.selected_namespaces.is_empty() || self.selected_namespaces.contains(service.namespace());
        !is_selected
            || self.stale_namespaces.iter().any(|stale| stale == service.namespace())
            || self.stale_services.contains(&service.to_string())
    }

    /// Parses the data of a source's node. Returns `None` if no syncer has written it.
    pub fn decode(data: &[u8]) -> Option<SourceRecord> {
        serde_json::from_slice(data).ok()
    }

    /// Returns the data of the source's node.
    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("a record has only strings, numbers and flags")
    }
}

/// Returns the path of a source's record.
pub fn path(source: &str) -> String {
    format!("{ROOT}/{source}")
}

/// Returns the path of the lock that a source's syncer holds.
pub fn lock_path(source: &str) -> String {
    format!("{ROOT}/{source}/lock")
}

/// Returns the name of the instance's source, if it has one.
pub fn of(instance: &Instance) -> Option<&str> {
    instance.metadata.get(SOURCE_KEY).map(String::as_str)
}

/// Returns whether the instance is marked as stale.
pub fn is_stale(instance: &Instance) -> bool {
    instance.metadata.contains_key(STALE_KEY) && of(instance).is_some()
}

/// Returns `instance` marked as stale. `has_others` is whether its service has a usable instance that is not stale.
///
/// Released SDKs ignore the mark, and must still build the same ring as all other clients. So the instance is also
/// made critical for as long as the others can take its traffic.
pub fn to_stale(instance: &Instance, has_others: bool) -> Instance {
    let mut stale = instance.clone();
    stale.metadata.insert(STALE_KEY.into(), "true".into());
    if has_others && stale.status().is_usable() {
        stale.health = Health::Critical;
        stale.reason = SET_ASIDE.into();
    } else if !has_others && stale.reason == SET_ASIDE {
        stale.health = Health::Passing;
        stale.reason.clear();
    }
    stale
}
