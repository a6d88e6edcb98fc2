//! Loads nodes into the processor's cache before they are used, many at a time.
//!
//! In a large tree, a lookup waits for memory several times in a row: for the index, the node and its name.
//! This code takes each of these steps for many lookups together, so that the processor waits for several of
//! them at once. It changes nothing and returns nothing.

use std::hint::black_box;

use super::node::{NO_SLOT, Slot};
use super::{ROOT, Tree};

/// The number of nodes below which prefetching is skipped, because the tree fits in the CPU caches.
const NODES_MIN: u64 = 1 << 15;
/// The number of paths prefetched in one batch. With a larger batch, later loads would evict earlier ones
/// from the CPU cache.
pub(crate) const PREFETCH_PATHS: usize = 512;

/// The size of a cache line in bytes.
const CACHE_LINE_BYTES: usize = 64;

/// The state of one path lookup.
struct Walker<'a> {
    /// The node reached so far.
    at: Slot,
    /// The current position in the hash chain while searching for the next child.
    candidate: Slot,
    tag: u8,
    /// The path segments that remain to be resolved.
    rest: &'a str,
}

impl Tree {
    /// Returns whether the tree is too large for the CPU caches.
    pub fn needs_prefetch(&self) -> bool {
        self.count >= NODES_MIN
    }

    /// Loads the nodes along each path, with their names and inline data, into the CPU cache.
    pub fn prefetch(&self, paths: &[&str]) {
        if !self.needs_prefetch() || paths.len() < 2 {
            return;
        }
        for paths in paths.chunks(PREFETCH_PATHS) {
            let below_root = paths.iter().filter_map(|path| path.strip_prefix('/'));
            let start = |rest| Walker { at: ROOT, candidate: NO_SLOT, tag: 0, rest };
            let mut walkers: Vec<Walker<'_>> = below_root.map(start).collect();
            while !walkers.is_empty() {
                self.descend(&mut walkers);
                walkers.retain(|walker| walker.at != NO_SLOT && !walker.rest.is_empty());
            }
        }
    }

    /// Advances each path lookup in `walkers` by one segment, and loads the nodes that it reaches into the
    /// CPU cache. Each step is done for all lookups before the next step begins, so that their cache misses
    /// overlap. Only a byte of each name's hash is compared, because a false match merely prefetches the
    /// wrong node.
    fn descend(&self, walkers: &mut [Walker<'_>]) {
        for walker in &mut *walkers {
            let (name, rest) = walker.rest.split_once('/').unwrap_or((walker.rest, ""));
            (walker.candidate, walker.tag) = self.index.bucket_of(walker.at, name.as_bytes());
            walker.rest = rest;
        }
        let mut seen = 0;
        loop {
            for walker in walkers.iter().filter(|walker| walker.candidate != NO_SLOT) {
                let node = &self.slab[walker.candidate];
                seen ^= node.czxid.0 as u32 ^ node.next;
            }
            let mut is_all_found = true;
            for walker in walkers.iter_mut().filter(|walker| walker.candidate != NO_SLOT) {
                let node = &self.slab[walker.candidate];
                if node.tag != walker.tag || node.parent != walker.at {
                    walker.candidate = node.next;
                    is_all_found = false;
                }
            }
            if is_all_found {
                break;
            }
        }
        for walker in &mut *walkers {
            walker.at = walker.candidate;
        }
        for walker in walkers.iter().filter(|walker| walker.at != NO_SLOT) {
            let text = self.slab[walker.at].text();
            for byte in text.iter().step_by(CACHE_LINE_BYTES).chain(text.last()) {
                seen ^= u32::from(*byte);
            }
        }
        black_box(seen);
    }
}

#[cfg(test)]
mod tests {
    use super::super::NewNode;
    use super::super::node::Kind;
    use super::*;
    use crate::id::{Timestamp, Zxid};

    #[test]
    fn prefetch_visits_the_node_that_a_lookup_finds() {
        let mut tree = Tree::new(3);
        let mut paths = vec!["no".to_owned(), String::new(), "/".into(), "/0/".into(), "//x".into()];
        for number in 0..NODES_MIN + 100 {
            let slot = tree.take_slot();
            let (parent, name) = match number {
                0 => (NO_SLOT, String::new()),
                1..=100 => (ROOT, number.to_string()),
                _ => (1 + (number % 100) as Slot, number.to_string()),
            };
            let (kind, data) = (Kind::Persistent, Some(&b"value"[..]));
            let (zxid, time) = (Zxid(1), Timestamp(1));
            tree.insert(slot, &NewNode { parent, name: &name, kind, acl: 0, data, zxid, time });
            paths.push(tree.path(slot));
            paths.push(format!("{}/absent", tree.path(slot)));
        }
        let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
        tree.prefetch(&paths);
        for path in paths {
            let mut walker = [Walker {
                at: ROOT,
                candidate: NO_SLOT,
                tag: 0,
                rest: path.strip_prefix('/').unwrap_or_default(),
            }];
            while walker[0].at != NO_SLOT && !walker[0].rest.is_empty() {
                tree.descend(&mut walker);
            }
            if let Some(found) = tree.lookup(path) {
                assert_eq!(walker[0].at, found, "{path}");
            }
        }
    }
}
