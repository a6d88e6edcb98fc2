//! Limits how many log entries the leader has in flight (proposed but not yet applied).
//!
//! The limit is normally low, so that commands accumulate into larger batches. But an entry can take long,
//! because the quorum is far away or the leader's clients have many watches. A low limit would then delay the
//! writes of all clients. So the leader raises the limit, as long as the additional entries are small.

/// The usual number of entries in flight: one being synced and one being sent, while new commands accumulate. A
/// higher limit would produce more and smaller entries, and each entry has a fixed cost on every member.
pub(super) const ENTRIES_IN_FLIGHT: usize = 2;
/// The maximum number of log entries in flight (proposed but not yet applied), however slowly they are
/// applied.
const SLOTS_MAX: usize = 512;
/// The leader stops raising its limit of log entries in flight after proposing this many bytes. The count
/// restarts whenever fewer than `ENTRIES_IN_FLIGHT` entries are in flight. Further commands wait in the
/// proposal queue, which schedules clients fairly.
const EXTRA_BYTES_MAX: usize = 512 << 10;

/// The limit on the leader's log entries in flight (proposed but not yet applied). Each entry takes one slot.
#[derive(Debug)]
pub(super) struct Window {
    slots: usize,
    bytes: usize,
}

impl Default for Window {
    fn default() -> Window {
        Window { slots: ENTRIES_IN_FLIGHT, bytes: 0 }
    }
}

impl Window {
    pub fn has_slot(&self, in_flight: usize) -> bool {
        in_flight < self.slots
    }

    /// Returns whether the limit on entries in flight may be raised by one. This is true only if `in_flight`
    /// has reached the current limit, and the hard limits on entries and bytes have not been reached.
    pub fn can_grow(&self, in_flight: usize) -> bool {
        (self.slots..SLOTS_MAX).contains(&in_flight) && self.bytes < EXTRA_BYTES_MAX
    }

    pub fn grow(&mut self, in_flight: usize) {
        self.slots = in_flight + 1;
    }

    /// Records that `bytes` were proposed while `in_flight` earlier entries were in flight.
    pub fn proposed(&mut self, in_flight: usize, bytes: usize) {
        let earlier = if in_flight < ENTRIES_IN_FLIGHT { 0 } else { self.bytes };
        *self = Window { slots: ENTRIES_IN_FLIGHT, bytes: earlier + bytes };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many entries of `bytes` can be in flight while none is applied.
    fn entries_without_apply(bytes: usize) -> usize {
        let (mut window, mut in_flight) = (Window::default(), 0);
        loop {
            if window.can_grow(in_flight) {
                window.grow(in_flight);
            }
            if !window.has_slot(in_flight) {
                return in_flight;
            }
            window.proposed(in_flight, bytes);
            in_flight += 1;
        }
    }

    #[test]
    fn a_slow_apply_admits_many_small_entries_but_no_more_large_ones() {
        assert_eq!(entries_without_apply(100), SLOTS_MAX);
        assert_eq!(entries_without_apply(EXTRA_BYTES_MAX / 4), 5);
        assert_eq!(entries_without_apply(EXTRA_BYTES_MAX), ENTRIES_IN_FLIGHT);
    }
}
