//! Tracks which values clients had observed by each index of a history.

/// A running maximum over a history. Each item is (index, (greatest value so far, index at which it was
/// observed)).
pub(super) struct Greatest(Vec<(usize, (u64, usize))>);

impl Greatest {
    /// Builds the running maximum from (history index, observed value) pairs.
    pub(super) fn of(known: impl IntoIterator<Item = (usize, u64)>) -> Greatest {
        let mut known: Vec<(usize, u64)> = known.into_iter().collect();
        known.sort_unstable();
        let mut greatest = (0, 0);
        Greatest(
            known
                .into_iter()
                .map(|(place, number)| {
                    greatest = greatest.max((number, place));
                    (place, greatest)
                })
                .collect(),
        )
    }

    /// Returns the greatest value observed before this history index, and the index at which it was observed.
    pub(super) fn before(&self, place: usize) -> Option<(u64, usize)> {
        let count = self.0.partition_point(|(known, _)| *known < place);
        count.checked_sub(1).map(|last| self.0[last].1)
    }
}

/// Records an observation at this history index, keeping the earliest one in `known`.
pub(super) fn note(known: &mut Option<usize>, place: usize) {
    *known = Some(known.map_or(place, |before| before.min(place)));
}
