//! Subtree quotas, by ZooKeeper's convention.
//!
//! `/zookeeper/quota/<path>/zookeeper_limits` holds the limits of `<path>`, and its sibling `zookeeper_stats`
//! holds the usage. Updating the usage does not change the stats node's version, fire a watch or take a zxid.
//! If several ancestors of a node have a quota, the nearest one applies. Only hard limits reject writes.

use super::transaction::Transaction;
use super::{QUOTA, State};
use crate::error::{Error, ErrorKind};
use crate::path;
use crate::tenants::{QUOTA_ROOT, exceeded};
use crate::tree::node::Slot;

const LIMITS: &str = "zookeeper_limits";
const STATS: &str = "zookeeper_stats";

/// Limits how many nodes one transaction may traverse. Creating a `zookeeper_stats` node counts all nodes in
/// the quota's subtree. Once a transaction has counted this many nodes, creating another stats node in it
/// fails with [`ErrorKind::TooLarge`]. The first stats node may count a subtree of any size.
const COUNTED_MAX: u64 = 100_000;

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
    pub(super) fn check_quota(&self, path: &str, count: i64, bytes: i64) -> Result<(), Error> {
        if !self.settings.enforce_quota || (count <= 0 && bytes <= 0) {
            return Ok(());
        }
        let Some(quota) = self.quota_of(path) else { return Ok(()) };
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

    /// Adds `count` nodes and `bytes` bytes to the usage of the quota that covers `path`.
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
        if let Some(Quota { stats: Some(stats), .. }) = self.quota_of(path) {
            let used = self.amounts(stats);
            let (count, bytes) = (used.count.saturating_add(count), used.bytes.saturating_add(bytes));
            self.write_stats(transaction, stats, count, bytes);
        }
    }

    /// Rejects the creation of a `zookeeper_stats` node if the transaction has already traversed
    /// [`COUNTED_MAX`] nodes to initialise other stats nodes.
    pub(super) fn check_quota_fill(&self, transaction: &Transaction<'_>, path: &str) -> Result<(), Error> {
        if transaction.counted >= COUNTED_MAX && stats_subtree(path).is_some() {
            let detail =
                "the transaction has filled zookeeper_stats of large subtrees: create this in another";
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        Ok(())
    }

    /// Initialises a newly created stats node with its subtree's current usage. Returns false if `path` is
    /// not a stats node.
    pub(super) fn fill_quota_stats(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        slot: Slot,
    ) -> bool {
        let Some(top) = stats_subtree(path) else { return false };
        let (mut count, mut bytes) = (0, 0);
        if !top.is_empty()
            && let Some(top) = self.tree.lookup(top)
        {
            for slot in std::iter::once(top).chain(self.tree.descendants(top)) {
                count += 1;
                bytes += self.tree.data_length(slot) as i64;
            }
        }
        transaction.counted += count as u64;
        self.write_stats(transaction, slot, count, bytes);
        true
    }

    fn write_stats(&mut self, transaction: &mut Transaction<'_>, stats: Slot, count: i64, bytes: i64) {
        let text = format!("count={count},bytes={bytes}");
        self.write_data(transaction, stats, Some(text.as_bytes()));
    }

    /// Returns the quota that applies to `path`: its own, or that of its nearest ancestor with a quota.
    fn quota_of(&self, path: &str) -> Option<Quota> {
        if self.tree.children_count(QUOTA) == 0 {
            return None;
        }
        let mut at = QUOTA;
        let mut deepest = None;
        for name in path.split('/').skip(1) {
            let Some(next) = self.tree.child(at, name) else { break };
            at = next;
            if let Some(limits) = self.tree.child(at, LIMITS) {
                deepest = Some(Quota { limits, stats: self.tree.child(at, STATS) });
            }
        }
        deepest
    }

    fn amounts(&self, slot: Slot) -> Amounts {
        let text = self.tree.data_ref(slot).and_then(|data| std::str::from_utf8(data).ok());
        parse(text.unwrap_or(""))
    }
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
