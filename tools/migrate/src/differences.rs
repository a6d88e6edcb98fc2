//! Finds the nodes and sessions that behave differently after an import, and keeps unenforced quotas harmless.

use quorate_core::access::acl::AclEntry;
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::id::SessionId;
use quorate_core::operations::bulk::NodeImage;
use quorate_core::state::EPHEMERALS_MAX;
use quorate_core::tree::path::CONFIG_PATH;

use crate::finding::{Finding, Problem, Tally};
use crate::tree::{Entry, Tree};

const LIMITS: &str = "/zookeeper_limits";

const ORPHAN: Problem =
    ("ephemeral nodes whose session does not exist are left out", "create them again if they are needed");
const SOFTENED: Problem = (
    "hard quotas become soft ones, because ZooKeeper ignores them without enforceQuota",
    "to enforce them, run `quorate quota set` after the move",
);
const ACL_BYTES: Problem = ("ACLs also count towards these hard byte quotas", "raise each by that amount");
const ROOT_QUOTA: Problem = ("Quorate enforces a quota that ZooKeeper ignores", "delete it");
const EPHEMERALS: Problem = (
    "sessions with 100,000 ephemeral nodes or more keep them, but cannot create further ones",
    "spread the nodes over several sessions",
);
const CONFIG_ACL: Problem = (
    "the ACL that permits reconfig is reset to world:anyone:r",
    "set it again as the superuser after the move",
);

/// Lists what changes for the clients of `tree`. `enforces_quota` is the ensemble's `enforceQuota`.
pub fn find(tree: &Tree, enforces_quota: bool) -> Vec<Finding> {
    let mut tally = Tally::default();
    tree.orphans().for_each(|path| tally.add(ORPHAN, path));
    for node in tree.below(QUOTA_ROOT).map(Entry::image) {
        let Some(top) = hard_quota_of(&node) else { continue };
        if !enforces_quota {
            tally.add(SOFTENED, top);
        } else if top == "/" {
            tally.add(ROOT_QUOTA, top);
        } else if amount(&node, "byteHardLimit").is_some() {
            let nodes = tree.entry(top).into_iter().chain(tree.below(top));
            let bytes: i64 = nodes.map(|entry| AclEntry::quota_bytes(entry.acl())).sum();
            if bytes > 0 {
                tally.add(ACL_BYTES, format_args!("{top} ({bytes} bytes)"));
            }
        }
    }
    for session in tree.sessions().keys().filter(|session| tree.owned_count(**session) >= EPHEMERALS_MAX) {
        tally.add(EPHEMERALS, SessionId(*session));
    }
    if tree.config_acl.as_deref().is_some_and(|acl| acl != AclEntry::readable()) {
        tally.add(CONFIG_ACL, CONFIG_PATH);
    }
    tally.into_findings()
}

/// Returns the subtree on which `node` sets a hard limit, if it does.
pub fn hard_quota_of(node: &NodeImage) -> Option<&str> {
    let top = node.path.strip_prefix(QUOTA_ROOT)?.strip_suffix(LIMITS)?;
    amount(node, "countHardLimit").or(amount(node, "byteHardLimit"))?;
    Some(if top.is_empty() { "/" } else { top })
}

/// Returns the nodes that set hard limits, rewritten to set soft ones.
pub fn softened_quotas(tree: &Tree) -> impl Iterator<Item = NodeImage> {
    tree.below(QUOTA_ROOT).map(Entry::image).filter(|node| hard_quota_of(node).is_some()).map(|node| {
        let limit = |hard, soft| amount(&node, hard).or(amount(&node, soft)).unwrap_or(-1);
        let text =
            format!("count={},bytes={}", limit("countHardLimit", "count"), limit("byteHardLimit", "bytes"));
        NodeImage { data: Some(text.into()), ..node }
    })
}

/// Reads one limit from `count=1,bytes=2=;byteHardLimit=3;countHardLimit=4`.
fn amount(node: &NodeImage, name: &str) -> Option<i64> {
    let mut pairs = std::str::from_utf8(node.data.as_deref()?).ok()?.split([',', ';']);
    let value = pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    value.trim_end_matches('=').parse().ok().filter(|amount| *amount >= 0)
}
