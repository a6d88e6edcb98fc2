//! Subtree quotas, by ZooKeeper's convention.
//!
//! `/zookeeper/quota/<path>/zookeeper_limits` holds the limits of `<path>`, and its sibling `zookeeper_stats`
//! holds the usage. Updating the usage does not change the stats node's version, fire a watch or take a zxid.
//! Only hard limits reject writes.
//!
//! Since cluster version 3, a node counts towards the quotas of all its ancestors, including `/`, and its ACL
//! counts towards byte usage unless it is the open ACL. In earlier versions, only the nearest quota applied,
//! a quota on `/` was ignored, and only node data was counted.

use super::transaction::Transaction;
use super::{CONFIG, QUOTA, State};
use crate::access::acl::{AclEntry, Permissions};
use crate::access::tenants::{QUOTA_ROOT, exceeded, is_exempt_at_root};
use crate::error::{Error, ErrorKind};
use crate::tree::node::Slot;
use crate::tree::path::{self, CONFIG_PATH, is_within};

const LIMITS: &str = "zookeeper_limits";
const STATS: &str = "zookeeper_stats";

/// Limits how many nodes one transaction may traverse to initialise new quotas. Creating a `zookeeper_stats`
/// node, which holds a quota's usage, traverses the quota's whole subtree. That creation fails with
/// [`ErrorKind::TooLarge`] if the transaction has already traversed this many nodes. A single traversal is
/// never cut short, so it may cover a subtree of any size.
const COUNTED_MAX: u64 = 100_000;

/// The fixed number of bytes that each ACL entry adds to quota usage, on top of the length of its scheme and
/// id.
const ACL_ENTRY_BYTES: usize = 8;

impl AclEntry {
    /// Returns the number of bytes that an ACL adds to quota usage. The open ACL adds none, so that the usage
    /// of a subtree without ACLs is the same as in ZooKeeper.
    pub fn quota_bytes(list: &[AclEntry]) -> i64 {
        if matches!(list, [only] if only.permissions == Permissions::ALL && only.scheme == "world") {
            return 0;
        }
        list.iter().map(|entry| (ACL_ENTRY_BYTES + entry.scheme.len() + entry.id.len()) as i64).sum()
    }
}

/// The parsed contents of a limits or stats node; −1 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Amounts {
    count: i64,
    bytes: i64,
    count_hard: i64,
    bytes_hard: i64,
}

struct Quota {
    limits: Slot,
    stats: Option<Slot>,
}

impl State {
    /// Rejects a write that would exceed a hard limit by adding `count` nodes and `bytes` bytes at `path`.
    pub(super) fn check_quota(
        &self,
        transaction: &Transaction<'_>,
        path: &str,
        count: i64,
        bytes: i64,
    ) -> Result<(), Error> {
        self.check_budget(path, count, bytes)?;
        if !self.settings.enforce_quota || (count <= 0 && bytes <= 0) {
            return Ok(());
        }
        for quota in self.quotas_of(path).iter().rev() {
            let is_at_root = self.tree.node(quota.limits).parent == QUOTA;
            if !(is_at_root && is_exempt_at_root(path, transaction.identities)) {
                self.check_one_quota(quota, path, count, bytes)?;
            }
        }
        Ok(())
    }

    fn check_one_quota(&self, quota: &Quota, path: &str, count: i64, bytes: i64) -> Result<(), Error> {
        let limits = self.amounts(quota.limits);
        let used = match quota.stats {
            Some(stats) => self.amounts(stats),
            None => return Ok(()),
        };
        let exceeds = |used: i64, growth: i64, limit: i64| {
            growth > 0 && limit > -1 && used.saturating_add(growth) > limit
        };
        let (kind, max) = if exceeds(used.count, count, limits.count_hard) {
            ("nodes", limits.count_hard)
        } else if exceeds(used.bytes, bytes, limits.bytes_hard) {
            ("bytes", limits.bytes_hard)
        } else {
            return Ok(());
        };
        if !self.cluster.cluster_version.supports_tenants() {
            return Err(Error::new(ErrorKind::QuotaExceeded, path::excerpt(path)));
        }
        Err(exceeded(&self.limited_path(quota.limits), max.unsigned_abs(), kind))
    }

    /// Returns the path of the subtree that a limits node applies to.
    pub(super) fn limited_path(&self, limits: Slot) -> String {
        let path = self.tree.path(self.tree.node(limits).parent);
        path.strip_prefix(QUOTA_ROOT).filter(|path| !path.is_empty()).unwrap_or("/").into()
    }

    /// Returns two (usage, hard limit) pairs for the subtree at `path`: one for its node count, and one for
    /// its data bytes. Returns `None` if the subtree has no ZooKeeper quota.
    pub(super) fn quota_usage(&self, path: &str) -> Option<[(Option<u64>, Option<u64>); 2]> {
        let quota_path = format!("{QUOTA_ROOT}{}", path.trim_end_matches('/'));
        let limits = self.amounts(self.tree.lookup(&format!("{quota_path}/{LIMITS}"))?);
        let used = self.tree.lookup(&format!("{quota_path}/{STATS}")).map(|stats| self.amounts(stats));
        let amount = |amount: i64| u64::try_from(amount).ok();
        Some([
            (used.and_then(|used| amount(used.count)), amount(limits.count_hard)),
            (used.and_then(|used| amount(used.bytes)), amount(limits.bytes_hard)),
        ])
    }

    /// Adds `count` nodes and `bytes` bytes to the usage of each quota that covers `path`.
    pub(super) fn count_quota(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        count: i64,
        bytes: i64,
    ) {
        if (count, bytes) == (0, 0) {
            return;
        }
        self.count_budget(transaction, path, count, bytes);
        for stats in self.quotas_of(path).into_iter().filter_map(|quota| quota.stats) {
            let used = self.amounts(stats);
            let (count, bytes) = (used.count.saturating_add(count), used.bytes.saturating_add(bytes));
            self.write_stats(transaction, stats, count, bytes);
        }
    }

    /// Rejects the creation of a `zookeeper_stats` node, which holds a quota's usage, if the transaction has
    /// already traversed [`COUNTED_MAX`] nodes. Initialising such a node traverses the quota's whole subtree,
    /// so this check bounds the work of one transaction.
    pub(super) fn check_quota_fill(&self, transaction: &Transaction<'_>, path: &str) -> Result<(), Error> {
        if transaction.counted >= COUNTED_MAX && stats_subtree(path).is_some() {
            let detail = "the transaction sets up quotas on too many nodes; create this zookeeper_stats \
                          node in a separate transaction";
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        Ok(())
    }

    /// Initialises a newly created `zookeeper_stats` node, which holds a quota's usage, with the current node
    /// and byte counts of the quota's subtree. Returns false if `path` is not such a node.
    pub(super) fn fill_quota_stats(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        slot: Slot,
    ) -> bool {
        let Some(top) = stats_subtree(path) else { return false };
        let (count, bytes) = self.measure(top);
        transaction.counted += count as u64;
        self.write_stats(transaction, slot, count, bytes);
        true
    }

    /// Recomputes the usage of all quotas. Must be called when a new cluster version changes what is counted.
    pub(super) fn recount_quotas(&mut self) {
        let all = self.tree.descendants(QUOTA).filter(|slot| self.tree.node(*slot).name() == STATS);
        for stats in all.collect::<Vec<_>>() {
            let path = self.tree.path(stats);
            let (count, bytes) = self.measure(stats_subtree(&path).unwrap_or_default());
            let text = stats_text(count, bytes);
            self.touch_node(stats);
            self.touch_data(stats, Some(text.as_bytes()));
            self.tree.set_data(stats, Some(text.as_bytes()));
        }
        self.tenants = Default::default();
        self.reload_tenants();
    }

    /// Returns the number of bytes that a node adds to quota usage: its data plus its ACL.
    pub(super) fn quota_bytes(&self, slot: Slot) -> i64 {
        self.tree.data_length(slot) as i64 + self.acl_quota_bytes(self.acls.list(self.tree.node(slot).acl))
    }

    /// Returns the number of bytes that an ACL adds to quota usage at this cluster version.
    pub(super) fn acl_quota_bytes(&self, list: &[AclEntry]) -> i64 {
        if self.cluster_version().nests_quotas() { AclEntry::quota_bytes(list) } else { 0 }
    }

    /// Returns the number of nodes and bytes in the subtree at `top`, where "" is the root.
    fn measure(&self, top: &str) -> (i64, i64) {
        let is_nested = self.cluster_version().nests_quotas();
        if (is_nested && is_uncounted(top)) || (!is_nested && top.is_empty()) {
            return (0, 0);
        }
        let sum = |top: Slot| {
            let slots = std::iter::once(top).chain(self.tree.descendants(top));
            slots.fold((0, 0), |(count, bytes), slot| (count + 1, bytes + self.quota_bytes(slot)))
        };
        let (mut count, mut bytes) = self.tree.lookup(top).map_or((0, 0), sum);
        if is_nested && matches!(top, "" | "/zookeeper") {
            for (uncounted, uncounted_bytes) in [QUOTA, CONFIG].map(sum) {
                (count, bytes) = (count - uncounted, bytes - uncounted_bytes);
            }
        }
        (count, bytes)
    }

    fn write_stats(&mut self, transaction: &mut Transaction<'_>, stats: Slot, count: i64, bytes: i64) {
        self.write_data(transaction, stats, Some(stats_text(count, bytes).as_bytes()));
    }

    /// Returns the quotas that apply to `path`, outermost first.
    fn quotas_of(&self, path: &str) -> Vec<Quota> {
        let is_nested = self.cluster_version().nests_quotas();
        if self.tree.children_count(QUOTA) == 0 || (is_nested && is_uncounted(path)) {
            return Vec::new();
        }
        let quota_at =
            |at| Some(Quota { limits: self.tree.child(at, LIMITS)?, stats: self.tree.child(at, STATS) });
        let below_root = path.split('/').skip(1).scan(QUOTA, |at, name| {
            *at = self.tree.child(*at, name)?;
            Some(*at)
        });
        match is_nested {
            true => std::iter::once(QUOTA).chain(below_root).filter_map(quota_at).collect(),
            false => below_root.filter_map(quota_at).last().into_iter().collect(),
        }
    }

    fn amounts(&self, slot: Slot) -> Amounts {
        let text = self.tree.data_ref(slot).and_then(|data| std::str::from_utf8(data).ok());
        parse(text.unwrap_or(""))
    }
}

/// Returns whether `path` is the node that holds a quota's usage.
pub(super) fn is_stats_node(path: &str) -> bool {
    is_within(path, QUOTA_ROOT) && stats_subtree(path).is_some()
}

/// Returns whether the node at `path` is exempt from quotas, because it is in `/zookeeper/quota` or
/// `/zookeeper/config`.
fn is_uncounted(path: &str) -> bool {
    is_within(path, QUOTA_ROOT) || is_within(path, CONFIG_PATH)
}

fn stats_text(count: i64, bytes: i64) -> String {
    format!("count={count},bytes={bytes}")
}

/// Returns the root of the subtree that a stats node describes, or `None` if `path` is not a stats node.
fn stats_subtree(path: &str) -> Option<&str> {
    match path.strip_prefix(QUOTA_ROOT)?.rsplit_once('/')? {
        (top, STATS) => Some(top),
        _ => None,
    }
}

/// Parses either of ZooKeeper's formats: `count=1,bytes=2` or
/// `count=1,bytes=2=;byteHardLimit=3;countHardLimit=4`.
fn parse(text: &str) -> Amounts {
    let mut amounts = Amounts { count: -1, bytes: -1, count_hard: -1, bytes_hard: -1 };
    for pair in text.split([',', ';']) {
        let mut fields = pair.split('=');
        let (Some(name), Some(Ok(amount))) = (fields.next(), fields.next().map(str::parse)) else {
            continue;
        };
        match name {
            "count" => amounts.count = amount,
            "bytes" => amounts.bytes = amount,
            "countHardLimit" => amounts.count_hard = amount,
            "byteHardLimit" => amounts.bytes_hard = amount,
            _ => {}
        }
    }
    amounts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_of_zookeepers_formats_are_read() {
        let amounts = |count, bytes, count_hard, bytes_hard| Amounts { count, bytes, count_hard, bytes_hard };
        assert_eq!(parse("count=1,bytes=2"), amounts(1, 2, -1, -1));
        let limits = "count=-1,bytes=5=;byteHardLimit=10;countHardLimit=3";
        assert_eq!(parse(limits), amounts(-1, 5, 3, 10));
        assert_eq!(parse("count=x,,=;bytes"), amounts(-1, -1, -1, -1));
    }
}
