//! Finds the keys of Consul's KV store that are not plain data.
//!
//! A lock is its key's value and `%meta` node together with an ephemeral `%lock` node. A scan reaches `%lock`
//! after the key, and after any number of other nodes, so the locks are collected in a scan of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use quorate_core::id::SessionId;
use quorate_core::kv::layout::{DELAY, DELETES_KEY, LOCK, META, ROOT, key_of};
use quorate_core::operations::bulk::NodeKind;
use quorate_core::tree::path::{is_within, join, last_name, parent};

use crate::{Failure, Node, Nodes, Tree};

/// The key in which a semaphore of Consul's clients lists its holders. They hold keys beside it.
const SEMAPHORE: &str = ".lock";

/// Returns whether a key can be stored at `path`.
pub(crate) fn is_key(path: &str) -> bool {
    path.starts_with(ROOT) && key_of(path).is_some()
}

/// Returns the path of the key that the node at `path` belongs to, if it is that key's child `name`.
pub(crate) fn key_with<'a>(path: &'a str, name: &str) -> Option<&'a str> {
    (last_name(path) == name && is_key(parent(path))).then(|| parent(path))
}

/// Returns whether `path` names a key's holder or its lock-delay, which only sessions create.
pub(crate) fn is_lock_state(path: &str) -> bool {
    key_with(path, LOCK).or(key_with(path, DELAY)).is_some()
}

/// Returns the root of the part of the KV store that decides about the subtree at `top`.
fn keys_of(top: &str) -> Option<&str> {
    match key_with(top, META).unwrap_or(top) {
        top if is_within(ROOT, top) => Some(ROOT),
        top if last_name(top) == SEMAPHORE && is_key(top) => Some(parent(top)),
        top => is_within(top, ROOT).then_some(top),
    }
}

/// Returns the paths of the keys in the subtree at `top` that are held, or that list a semaphore's holders.
pub(crate) async fn held_keys<E: Failure>(tree: &dyn Tree<E>, top: &str) -> Result<BTreeSet<String>, E> {
    let mut held = BTreeSet::new();
    let Some(top) = keys_of(top) else { return Ok(held) };
    let mut nodes = tree.scan(top);
    while let Some(node) = nodes.try_next().await? {
        if let Some(key) = key_with(node.path(), LOCK).filter(|_| node.is_ephemeral() || node.is_denied) {
            held.extend([key.to_owned(), join(parent(key), SEMAPHORE)]);
        }
    }
    Ok(held)
}

/// A source without the keys that end with their sessions (`Behavior=delete`), because no session is copied.
/// Such a key is shown as an ephemeral node, or with null data if other keys are below it.
#[derive(Debug)]
pub struct WithoutSessionKeys<T>(pub T);

/// A node of the KV store whose descendants are being scanned.
struct Open {
    path: String,
    is_deleted: bool,
    has_keys: bool,
}

/// Returns the paths of the keys that end with their sessions, each with whether other keys are below it.
async fn session_keys<E: Failure>(tree: &dyn Tree<E>, top: &str) -> Result<BTreeMap<String, bool>, E> {
    let (mut keys, mut open) = (BTreeMap::new(), Vec::<Open>::new());
    let Some(top) = keys_of(top) else { return Ok(keys) };
    let mut nodes = tree.scan(top);
    loop {
        let node = nodes.try_next().await?;
        while let Some(key) =
            open.pop_if(|key| node.as_ref().is_none_or(|node| !is_within(node.path(), &key.path)))
        {
            keys.extend(key.is_deleted.then_some((key.path, key.has_keys)));
        }
        let Some(Node { image, .. }) = node else { return Ok(keys) };
        if let Some(key) = open.last_mut() {
            key.is_deleted |=
                key_with(&image.path, LOCK).is_some() && image.data.as_deref() == Some(DELETES_KEY);
            key.has_keys |= is_key(&image.path);
        }
        open.push(Open { path: image.path, is_deleted: false, has_keys: false });
    }
}

impl<E: Failure, T: Tree<E>> Tree<E> for WithoutSessionKeys<T> {
    fn scan(&self, top: &str) -> Nodes<'_, E> {
        let top = top.to_owned();
        let nodes = async move {
            let keys = session_keys(&self.0, &top).await?;
            let filter = move |mut node: Node| {
                match keys.get(node.path()) {
                    Some(true) => node.image.data = None,
                    Some(false) => node.image.kind = NodeKind::Ephemeral(SessionId(0)),
                    None => {}
                }
                let is_part = !is_key(node.path()) && keys.contains_key(parent(node.path()));
                ready(Ok((!is_part).then_some(node)))
            };
            Ok::<_, E>(self.0.scan(&top).try_filter_map(filter))
        };
        nodes.into_stream().try_flatten().boxed()
    }

    fn node<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Option<Node>, E>> {
        self.0.node(path)
    }
}
