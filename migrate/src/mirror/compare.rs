//! Compares two trees by hashing every node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_backup::{Error, Result};
use quorate_core::tree::path::join;
use xxhash_rust::xxh3::Xxh3;

use super::copy::is_user_path;
use super::tree_handle::{Node, TreeHandle};

/// The maximum number of concurrent node reads.
const CONCURRENCY: usize = 64;

/// The digest of each node in the source and the target, by path.
#[derive(Debug)]
pub(super) struct Comparison {
    source: BTreeMap<String, u128>,
    target: BTreeMap<String, u128>,
}

/// Reads and hashes both trees, ignoring ephemeral nodes.
pub(super) async fn compare(
    source: &TreeHandle<'_>,
    target: &TreeHandle<'_>,
    top: &str,
) -> Result<Comparison> {
    let (source, target) = tokio::try_join!(digests(source, top), digests(target, top))?;
    Ok(Comparison { source, target })
}

impl Comparison {
    /// Returns the number of nodes in the source.
    pub fn nodes(&self) -> u64 {
        self.source.len() as u64
    }

    /// Returns the digest of the source tree.
    pub fn digest_source(&self) -> String {
        digest(self.source.iter())
    }

    /// Returns the digest of the target tree. Nodes that exist only in the target are included only if
    /// `whole` is true.
    pub fn digest_target(&self, whole: bool) -> String {
        digest(self.target.iter().filter(|(path, _)| whole || self.source.contains_key(*path)))
    }

    /// Returns whether the trees match. Unless `whole` is set, extra nodes in the target are ignored.
    pub fn is_equal(&self, whole: bool) -> bool {
        self.differing(whole).is_empty()
    }

    /// Returns the paths at which the source and the target differ, parents first. Nodes that exist only in
    /// the target are included only if `whole` is true.
    pub fn differing(&self, whole: bool) -> Vec<String> {
        let wrong = self.source.iter().filter(|(path, digest)| self.target.get(*path) != Some(digest));
        let more = self.target.iter().filter(|(path, _)| whole && !self.source.contains_key(*path));
        let mut paths: Vec<String> = wrong.chain(more).map(|(path, _)| path.clone()).collect();
        paths.sort();
        paths
    }
}

/// Combines node digests, given in path order, into one hexadecimal digest.
fn digest<'a>(nodes: impl Iterator<Item = (&'a String, &'a u128)>) -> String {
    let mut all = Xxh3::new();
    for (_, digest) in nodes {
        all.update(&digest.to_be_bytes());
    }
    format!("{:032x}", all.digest128())
}

/// Returns the paths of all non-ephemeral nodes in the subtree at `top`.
pub(super) async fn paths_of(side: &TreeHandle<'_>, top: &str) -> Result<BTreeSet<String>> {
    Ok(digests(side, top).await?.into_keys().collect())
}

async fn digests(side: &TreeHandle<'_>, top: &str) -> Result<BTreeMap<String, u128>> {
    let mut seen = BTreeMap::new();
    read_tree(side, top, true, |path, node| {
        let digest = digest_of(&path, &node);
        seen.insert(path, digest);
    })
    .await?;
    Ok(seen)
}

/// Calls `visit` for each persistent node in the subtree at `top`.
///
/// If `needs_digests` is true, fails when the server hides the password hashes in a node's ACL, because such
/// an ACL cannot be copied. Servers hide these hashes from callers without the ADMIN permission.
pub(super) async fn read_tree(
    side: &TreeHandle<'_>,
    top: &str,
    needs_digests: bool,
    mut visit: impl FnMut(String, Node),
) -> Result {
    let mut waiting = VecDeque::from([top.to_owned()]);
    let mut in_flight = FuturesUnordered::new();
    loop {
        while in_flight.len() < CONCURRENCY
            && let Some(path) = waiting.pop_front()
        {
            in_flight.push(async move {
                let node =
                    if needs_digests { side.read_unmasked(&path).await? } else { side.read(&path).await? };
                Ok::<_, Error>((path, node))
            });
        }
        let Some(read) = in_flight.next().await else { return Ok(()) };
        let (path, node) = read?;
        if let Some(node) = node.filter(|node| !node.is_ephemeral) {
            waiting
                .extend(node.children.iter().map(|name| join(&path, name)).filter(|path| is_user_path(path)));
            visit(path, node);
        }
    }
}

fn digest_of(path: &str, node: &Node) -> u128 {
    let mut digest = Xxh3::new();
    let mut put = |bytes: &[u8]| {
        digest.update(&(bytes.len() as u64).to_be_bytes());
        digest.update(bytes);
    };
    put(path.as_bytes());
    put(&node.data);
    for entry in &node.acl {
        put(&[entry.permissions.0]);
        put(entry.scheme.as_bytes());
        put(entry.id.as_bytes());
    }
    digest.digest128()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differing_paths_are_reported() {
        let side = |nodes: &[(&str, u128)]| {
            nodes.iter().map(|(path, digest)| ((*path).to_owned(), *digest)).collect::<BTreeMap<_, _>>()
        };
        let source = side(&[("/", 1), ("/a", 2), ("/b", 3)]);
        let target = side(&[("/", 1), ("/a", 9), ("/c", 4)]);
        let comparison = Comparison { source: source.clone(), target };
        assert_eq!(comparison.differing(false), ["/a", "/b"]);
        assert_eq!(comparison.differing(true), ["/a", "/b", "/c"]);
        let more = side(&[("/", 1), ("/a", 2), ("/b", 3), ("/c", 4)]);
        let comparison = Comparison { source, target: more };
        assert!(comparison.is_equal(false) && !comparison.is_equal(true));
        assert_eq!(comparison.digest_source(), comparison.digest_target(false));
        assert_ne!(comparison.digest_source(), comparison.digest_target(true));
    }
}
