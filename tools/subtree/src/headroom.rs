//! Adds up what a copy's writes need of a quota. Each transaction may fit although the whole copy does not.

use quorate_core::access::acl::AclEntry;
use quorate_core::access::teams::{QUOTA_PREFIX, is_in_place};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::bulk::NodeImage;
use quorate_core::tree::path::last_name;

use crate::write::{Edit, Write};

/// A limit on the nodes or the bytes of the target.
#[derive(Clone, Debug)]
pub struct Quota {
    /// The root of the limited subtree, or `team:NAME`.
    pub path: String,
    /// The places of a team.
    pub places: Vec<String>,
    /// Whether the limit is on nodes, and not on bytes.
    pub counts_nodes: bool,
    pub used: u64,
    pub limit: u64,
}

/// What the writes so far need of one quota.
pub(crate) struct Headroom {
    quota: Quota,
    /// What the deletions free. They precede all other writes.
    freed: i64,
    growth: i64,
    /// The highest `growth` after a write that adds something.
    peak: Option<i64>,
}

impl Headroom {
    pub fn new(quota: Quota) -> Headroom {
        Headroom { quota, freed: 0, growth: 0, peak: None }
    }

    pub fn count(&mut self, write: &Write) {
        let mut places = self.quota.places.iter().chain([&self.quota.path]);
        if !places.any(|place| is_in_place(&write.node().path, place)) {
            return;
        }
        let added = match &write.edit {
            Edit::Delete(live) => return self.freed += self.size(live),
            Edit::Create(node) => self.size(node),
            Edit::Update { node, live } => self.size(node) - self.size(live),
        };
        self.growth += added;
        if added > 0 {
            self.peak = self.peak.max(Some(self.growth));
        }
    }

    /// Returns an error if the writes do not fit.
    pub fn excess(&self) -> Option<Error> {
        let Quota { path, counts_nodes, used, limit, .. } = &self.quota;
        let needed = used.saturating_add_signed(self.peak? - self.freed);
        let unit = if *counts_nodes { "nodes" } else { "bytes" };
        let detail =
            format!("this subtree: the quota of {path} allows {limit} {unit}, but the copy needs {needed}");
        (needed > *limit).then(|| Error::new(ErrorKind::QuotaExceeded, detail))
    }

    fn size(&self, node: &NodeImage) -> i64 {
        if self.quota.counts_nodes {
            return 1;
        }
        // Only a team's budget counts names.
        let name = if self.quota.path.starts_with(QUOTA_PREFIX) { last_name(&node.path).len() } else { 0 };
        (name + node.data.as_ref().map_or(0, |data| data.len())) as i64 + AclEntry::quota_bytes(&node.acl)
    }
}
