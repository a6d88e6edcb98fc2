//! Instances imported from a linked cluster. One node holds all instances of a service from one link:
//!
//! ```text
//!   /quorate/registry/<namespace>/<service>/imports/<link>          an [`Import`]
//!                                          /imports/<link>/stale    created when the other cluster becomes unreachable
//!                                          /exports/<name>          the cluster linked as <name> may import this service
//! ```
//!
//! An imported instance is an ordinary [`Entry`]. Its id ends with a dot and the link's name
//! (`orders-1.west`). Locally registered ids cannot contain a dot, so the ids never collide.

use serde::{Deserialize, Serialize};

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
        instance.check = None;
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
