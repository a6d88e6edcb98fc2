//! The voters of a membership, and what counts as their quorum.

use std::collections::BTreeSet;

/// The voters: one set, or two during joint consensus.
#[derive(Clone, Debug, Default)]
pub(crate) struct Voters(pub Vec<BTreeSet<u64>>);

impl Voters {
    pub fn contains(&self, member: u64) -> bool {
        self.0.iter().any(|voters| voters.contains(&member))
    }

    /// Returns all voters but `member`.
    pub fn except(&self, member: u64) -> BTreeSet<u64> {
        self.0.iter().flatten().copied().filter(|voter| *voter != member).collect()
    }

    /// Returns whether `counts` is true for a majority of each set.
    pub fn has_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        self.0.iter().all(|voters| voters.iter().filter(|voter| counts(**voter)).count() > voters.len() / 2)
    }
}
