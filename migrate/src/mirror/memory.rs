//! An in-memory tree for tests. Like a real server, it rejects deleting a node with children and creating
//! children under an ephemeral node.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate::{AclEntry, Permissions};
use quorate_core::tree::path::parent;

use super::tree_handle::Node;

/// An in-memory tree. Clones share the same nodes.
#[derive(Clone, Debug)]
pub(super) struct MemoryTree {
    nodes: Arc<Mutex<BTreeMap<String, Node>>>,
}

impl MemoryTree {
    /// Creates a tree with the root and an empty node at each path.
    pub fn new(paths: &[&str]) -> MemoryTree {
        let tree = MemoryTree { nodes: Arc::default() };
        for path in ["/"].iter().chain(paths) {
            tree.put(path);
        }
        tree
    }

    /// Creates an empty persistent node.
    pub fn put(&self, path: &str) {
        self.nodes.lock().insert(path.to_owned(), empty(false));
    }

    /// Creates empty ephemeral nodes.
    pub fn put_ephemeral(&self, paths: &[&str]) {
        self.nodes.lock().extend(paths.iter().map(|path| ((*path).to_owned(), empty(true))));
    }

    pub fn paths(&self) -> Vec<String> {
        self.nodes.lock().keys().cloned().collect()
    }

    pub fn read(&self, path: &str) -> Option<Node> {
        let nodes = self.nodes.lock();
        let mut node = nodes.get(path)?.clone();
        node.children = nodes.keys().filter_map(|below| name_below(path, below)).collect();
        Some(node)
    }

    pub fn create(&self, path: &str, node: &Node) -> bool {
        let mut nodes = self.nodes.lock();
        if nodes.get(parent(path)).is_none_or(|parent| parent.is_ephemeral) {
            return false;
        }
        nodes.entry(path.to_owned()).or_insert_with(|| node.clone());
        true
    }

    pub fn change(&self, path: &str, change: impl FnOnce(&mut Node)) {
        change(self.nodes.lock().get_mut(path).expect("the node exists"));
    }

    pub fn delete(&self, path: &str) -> bool {
        let mut nodes = self.nodes.lock();
        !nodes.keys().any(|below| name_below(path, below).is_some()) && nodes.remove(path).is_some()
    }
}

fn empty(is_ephemeral: bool) -> Node {
    let acl = vec![AclEntry { permissions: Permissions::ALL, scheme: "world".into(), id: "anyone".into() }];
    Node { data: "".into(), acl, children: Vec::new(), is_ephemeral }
}

/// Returns the name of `below` if it is a direct child of `path`.
fn name_below(path: &str, below: &str) -> Option<String> {
    let name = below.strip_prefix(path.trim_end_matches('/'))?.strip_prefix('/')?;
    (!name.is_empty() && !name.contains('/')).then(|| name.to_owned())
}
