//! Counts the watches in each subtree that has a watch quota, and enforces the limits.

use super::Watches;
use crate::access::tenants::{Tenants, covering, exceeded};
use crate::error::{Error, ErrorCause};

#[derive(Clone, Copy, Debug)]
pub(super) struct SubtreeQuota {
    count: u64,
    max: u64,
}

impl Watches {
    /// Replaces the watch quotas and recounts usage. Existing watches are kept even if they exceed a new
    /// limit.
    pub fn limit(&mut self, tenants: &Tenants) {
        let limited = tenants.iter().filter_map(|(path, limits)| Some((path.clone(), limits.watches?)));
        self.below = limited.map(|(path, max)| (path, SubtreeQuota { count: 0, max })).collect();
        if self.below.is_empty() {
            return;
        }
        let there = self
            .paths
            .iter()
            .map(|(path, entry)| (path.clone(), entry.lists.iter().map(|list| list.len()).sum()));
        for (path, count) in there.collect::<Vec<(_, usize)>>() {
            self.count_below(&path, count as i64);
        }
    }

    /// Checks that one more watch on `path` is within the quota.
    ///
    /// # Errors
    /// [`ErrorKind::QuotaExceeded`](crate::error::ErrorKind::QuotaExceeded) if the subtree is at its limit.
    pub fn check_quota(&self, path: &str) -> Result<(), Error> {
        match covering(&self.below, path, Some).find(|(_, below)| below.count >= below.max) {
            Some((tenant, below)) => {
                Err(exceeded(tenant, below.max, "watches on a member").with_cause(ErrorCause::WatchLimit))
            }
            None => Ok(()),
        }
    }

    /// Returns the number of watches in the subtree at `path`, if it has a watch quota.
    pub fn used(&self, path: &str) -> Option<u64> {
        self.below.get(path).map(|below| below.count)
    }

    pub(super) fn count_below(&mut self, path: &str, growth: i64) {
        let tenants: Vec<String> =
            covering(&self.below, path, Some).map(|(tenant, _)| tenant.into()).collect();
        for tenant in tenants {
            if let Some(below) = self.below.get_mut(&tenant) {
                below.count = below.count.saturating_add_signed(growth);
            }
        }
    }
}
