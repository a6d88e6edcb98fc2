//! Tracks which values clients had observed by each index of a history.

/// The running maximum of the values that clients observed during a history.
///
/// Each item is `(index, (max, max_index))`. `max` is the greatest value observed up to history index
/// `index`. `max_index` is the history index at which `max` was observed.
pub(super) struct RunningMax(Vec<(usize, (u64, usize))>);

impl RunningMax {
    /// Builds the running maximum from (history index, observed value) pairs.
    pub(super) fn of(known: impl IntoIterator<Item = (usize, u64)>) -> RunningMax {
        let mut known: Vec<(usize, u64)> = known.into_iter().collect();
        known.sort_unstable();
        let mut greatest = (0, 0);
        RunningMax(
            known
                .into_iter()
                .map(|(index, number)| {
                    greatest = greatest.max((number, index));
                    (index, greatest)
                })
                .collect(),
        )
    }

    /// Returns the greatest value observed before this history index, and the index at which it was observed.
    pub(super) fn before(&self, index: usize) -> Option<(u64, usize)> {
        let count = self.0.partition_point(|(known, _)| *known < index);
        count.checked_sub(1).map(|last| self.0[last].1)
    }
}

/// Sets `known` to the history index `index`, unless `known` already holds an earlier index.
pub(super) fn note_earliest(known: &mut Option<usize>, index: usize) {
    *known = Some(known.map_or(index, |before| before.min(index)));
}
