//! The log's state and its transitions. The writer, recovery and the readers' view all use the same logic.

use serde::{Deserialize, Serialize};

use crate::types::{LogId, Vote};

/// The log's state apart from its entries.
///
/// - `purged <= last`. Entries exist for all indexes after `purged`, up to and including `last`.
/// - `committed` may lag behind the true commit index, but never exceeds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    // The order of these fields is part of the on-disk format. Add new fields only at the end.
    /// The last saved vote.
    pub vote: Option<Vote>,
    /// The id of the last entry that is known to be committed.
    pub committed: Option<LogId>,
    /// The id of the last purged entry.
    pub purged: Option<LogId>,
    /// The last entry's id, or `purged` if there is none.
    pub last: Option<LogId>,
}

impl State {
    /// Returns the index that the next entry must have, or `None` if the log is new and any index is allowed.
    pub fn next_index(&self) -> Option<u64> {
        self.last.map(|id| id.index + 1)
    }

    /// Returns the lowest index that has not been purged.
    pub fn first_index(&self) -> u64 {
        self.purged.map_or(0, |id| id.index + 1)
    }

    /// Records an appended entry. Fails if the entry would leave a gap or overwrite another.
    pub fn append(&mut self, id: LogId) -> Result<(), String> {
        if let Some(expected) = self.next_index()
            && id.index != expected
        {
            return Err(format!("got log entry {}, expected entry {expected}", id.index));
        }
        self.last = Some(id);
        Ok(())
    }

    /// Removes all entries after `after`, or every entry if it is `None`. Returns the first removed index, if
    /// any.
    pub fn truncate(&mut self, after: Option<LogId>) -> Result<Option<u64>, String> {
        let first_removed = after.map_or(0, |id| id.index + 1);
        if first_removed < self.first_index() && after.is_some() {
            return Err(format!(
                "cannot truncate the log to index {}, which is already purged",
                first_removed - 1
            ));
        }
        match self.last {
            Some(last) if last.index >= first_removed => {
                self.last = after.or(self.purged);
                Ok(Some(first_removed.max(self.first_index())))
            }
            _ => Ok(None),
        }
    }

    /// Purges entries up to and including `upto`. Returns false if they were already purged.
    pub fn purge(&mut self, upto: LogId) -> bool {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return false;
        }
        self.purged = Some(upto);
        if self.last.is_none_or(|last| last.index <= upto.index) {
            self.last = Some(upto);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;
    use openraft::vote::RaftLeaderIdExt;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId::new_committed(term, 1), index)
    }

    #[test]
    fn entries_have_no_holes() {
        let mut state = State::default();
        state.append(id(1, 1)).expect("a new log accepts any first index");
        state.append(id(1, 2)).expect("the index is consecutive");
        assert!(state.append(id(1, 4)).is_err());
        assert!(state.append(id(1, 2)).is_err());
    }

    #[test]
    fn truncation_keeps_earlier_entries() {
        let mut state = State { purged: Some(id(1, 3)), last: Some(id(2, 9)), ..State::default() };
        assert_eq!(state.truncate(Some(id(2, 9))), Ok(None));
        assert_eq!(state.truncate(Some(id(1, 5))), Ok(Some(6)));
        assert_eq!(state.last, Some(id(1, 5)));
        assert!(state.truncate(Some(id(1, 2))).is_err());
        assert_eq!(state.truncate(None), Ok(Some(4)));
        assert_eq!(state.last, Some(id(1, 3)));
    }

    #[test]
    fn a_purge_beyond_the_end_moves_the_end() {
        let mut state = State { last: Some(id(1, 5)), ..State::default() };
        assert!(state.purge(id(2, 8)));
        assert_eq!(state.last, Some(id(2, 8)));
        assert!(!state.purge(id(2, 7)));
        state.append(id(3, 9)).expect("the index follows the last purged entry");
    }
}
