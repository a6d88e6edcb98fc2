//! Service instances that are imported from a linked cluster. The instances of one service from one link are
//! stored in one znode. If they do not all fit, the rest go into numbered sibling znodes:
//!
//! ```text
//!   /quorate/registry/<namespace>/<service>/imports/<link>          an [`Import`]
//!                                          /imports/<link>.<n>      another [`Import`], with further instances
//!                                          /imports/<link>/stale    created when the other cluster becomes unreachable
//!                                          /exports/<name>          the cluster linked as <name> may import this service
//! ```
//!
//! An imported instance is an ordinary [`Entry`]. Its id ends with a dot and the link's name
//! (`orders-1.west`). Locally registered ids cannot contain a dot, so the ids never collide.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::names::check_label;
use super::{Entry, Instance, Mode};
use crate::id::{SessionId, Zxid};

/// The latest state of a service, as received from a linked cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    // The order of the fields is part of the stored format. Any change to them requires a new format version.
    /// The id of the exporting cluster. Its zxids are not comparable with those of other clusters.
    pub cluster: u128,
    /// The service's version in the exporting cluster.
    pub version: u64,
    /// The service's instances in the exporting cluster, sorted by id.
    pub instances: Vec<Imported>,
}

/// An instance of a linked cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Imported {
    // The order of the fields is part of the stored format.
    /// The instance as registered in the exporting cluster.
    pub instance: Instance,
    /// The zxid of the registration in the exporting cluster.
    pub registered: u64,
    /// The zxid of the last change in the exporting cluster.
    pub changed: u64,
}

impl Imported {
    /// Converts the imported instance into an entry of the local service.
    pub fn into_entry(self, link: &str, is_stale: bool) -> Entry {
        let mut instance = self.instance;
        instance.id = format!("{}.{link}", instance.id);
        instance.cluster = link.into();
        // Drop the health check and the drain deadline, because the exporting cluster enforces both.
        instance.drop_checks();
        if let Mode::Draining { window_ms } = &mut instance.mode {
            *window_ms = 0;
        }
        Entry {
            instance,
            registered: Zxid(self.registered),
            changed: Zxid(self.changed),
            version: 0,
            owner: SessionId(0),
            is_stale,
        }
    }
}

/// Returns the name of a znode that stores instances imported over the cluster link `link`. A large service
/// is spread over several numbered znodes: part 0 is named `<link>`, and the others `<link>.<part>`.
pub fn node_name(link: &str, part: u32) -> String {
    if part == 0 { link.to_owned() } else { format!("{link}.{part}") }
}

/// Parses the result of [`node_name`] into the link and the part number.
pub fn parse_node_name(name: &str) -> Option<(&str, u32)> {
    let (link, part) = match name.split_once('.') {
        Some((link, part)) => (link, part.parse().ok()?),
        None => (name, 0),
    };
    (check_label("link", link).is_ok() && node_name(link, part) == name).then_some((link, part))
}

/// The instances of one service that were imported from one linked cluster. They can be spread over several
/// numbered znodes (parts), and are kept here by part number.
#[derive(Debug, Default)]
pub(super) struct Parts {
    /// The id of the cluster that the instances come from, and the service's version in that cluster. Both
    /// are read from the first znode (part 0), so this is `None` if that znode is missing.
    source: Option<(u128, u64)>,
    entries: BTreeMap<u32, Vec<Arc<Entry>>>,
}

impl Parts {
    /// Replaces the imported instances that are stored in the znode numbered `part`, or removes them if
    /// `import` is `None`.
    pub(super) fn set(&mut self, link: &str, part: u32, import: Option<Import>) {
        if part == 0 {
            self.source = import.as_ref().map(|import| (import.cluster, import.version));
        }
        match import {
            Some(import) => {
                let entries = import.instances.into_iter().map(|one| Arc::new(one.into_entry(link, false)));
                self.entries.insert(part, entries.collect());
            }
            None => drop(self.entries.remove(&part)),
        }
    }

    /// Returns whether no znode with imported instances remains.
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the id of the cluster that the instances come from, and the service's version in that cluster.
    /// Returns `None` if the first znode (part 0), which stores both, is missing.
    pub(super) fn source(&self) -> Option<(u128, u64)> {
        self.source
    }

    /// Returns the imported instances by id, merged from all of the import's nodes (its parts). If an
    /// instance appears in two parts because it is being moved, the lower-numbered part wins.
    pub(super) fn entries(&self, is_stale: bool) -> BTreeMap<String, Arc<Entry>> {
        let marked = |entry: &Arc<Entry>| match is_stale {
            true => Arc::new(Entry { is_stale, ..Entry::clone(entry) }),
            false => entry.clone(),
        };
        self.entries
            .values()
            .rev()
            .flatten()
            .map(|entry| (entry.instance.id.clone(), marked(entry)))
            .collect()
    }
}
