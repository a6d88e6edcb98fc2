//! The voters of a membership, and what counts as their quorum.

use std::collections::BTreeSet;

use quorate_core::id::MemberId;

/// The voters: one set, or two during joint consensus. Raft identifies them by plain numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Voters<Id = u64>(pub Vec<BTreeSet<Id>>);

impl Voters {
    pub fn to_member_ids(&self) -> Voters<MemberId> {
        Voters(self.0.iter().map(|voters| voters.iter().copied().map(MemberId).collect()).collect())
    }
}

impl<Id: Copy + Ord> Voters<Id> {
    pub fn contains(&self, member: Id) -> bool {
        self.0.iter().any(|voters| voters.contains(&member))
    }

    /// Returns all voters but `member`.
    pub fn except(&self, member: Id) -> BTreeSet<Id> {
        self.0.iter().flatten().copied().filter(|voter| *voter != member).collect()
    }

    /// Returns whether `counts` is true for a majority of each set.
    pub fn has_quorum(&self, counts: impl Fn(Id) -> bool) -> bool {
        self.0.iter().all(|voters| voters.iter().filter(|voter| counts(**voter)).count() > voters.len() / 2)
    }
}
