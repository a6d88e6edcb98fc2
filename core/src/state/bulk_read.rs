//! Reads nodes with all their metadata. Restore and migration tools use these reads to prepare and verify a
//! [bulk write](crate::operations::bulk), the transaction that stores exact copies of nodes.
//!
//! These reads ignore ACLs and roles, so the API frontend must authorize the caller.

use super::State;
use crate::operations::bulk::NodeImage;
use crate::tree::node::Slot;

/// The estimated fixed overhead in bytes of one exported node, and of each of its ACL entries. It is used to
/// limit the size of a page of scan results.
const OVERHEAD_BYTES: usize = 64;

impl State {
    /// Returns the node at `path`, if it exists.
    pub fn node_image(&self, path: &str) -> Option<NodeImage> {
        self.tree.lookup(path).map(|slot| self.image(slot, self.tree.path(slot)))
    }

    /// Returns the node at `top` and its descendants: parents before their children, and siblings in name
    /// order. With `after`, starts after that path, which need not exist any more.
    pub fn scan<'a>(&'a self, top: &str, after: Option<&str>) -> impl Iterator<Item = NodeImage> + use<'a> {
        let slots = self.tree.lookup(top).map(|slot| {
            let below = after.map_or("", |after| after.strip_prefix(top).unwrap_or_default());
            let names: Vec<&str> = below.split('/').filter(|name| !name.is_empty()).collect();
            after.is_none().then_some(slot).into_iter().chain(self.tree.descendants_after(slot, &names))
        });
        slots.into_iter().flatten().map(|slot| self.image(slot, self.tree.path(slot)))
    }

    /// Returns the first nodes of a [`State::scan`]: at most `limit`, and about `bytes_max` bytes. Also returns
    /// whether more nodes follow.
    pub fn scan_page(
        &self,
        top: &str,
        after: Option<&str>,
        limit: usize,
        bytes_max: usize,
    ) -> (Vec<NodeImage>, bool) {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for node in self.scan(top, after) {
            if page.len() >= limit || bytes >= bytes_max {
                return (page, true);
            }
            let acl_bytes: usize = node.acl.iter().map(|entry| OVERHEAD_BYTES + entry.id.len()).sum();
            bytes += OVERHEAD_BYTES
                + node.path.len()
                + node.data.as_ref().map_or(0, |data| data.len())
                + acl_bytes;
            page.push(node);
        }
        (page, false)
    }

    /// Returns the node in `slot`, whose path is `path`.
    pub(super) fn image(&self, slot: Slot, path: String) -> NodeImage {
        let node = self.tree.node(slot);
        NodeImage {
            path,
            data: self.tree.data(slot),
            acl: self.acls.list(node.acl).to_vec(),
            kind: node.kind(),
            czxid: node.czxid,
            mzxid: node.mzxid,
            pzxid: node.pzxid,
            ctime: node.ctime,
            mtime: node.mtime,
            version: node.version,
            aversion: node.aversion,
            sequence: node.creates,
        }
    }
}
