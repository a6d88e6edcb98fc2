//! Limits the log entries that the leader has in flight (proposed but not yet applied).
//!
//! Two entries are enough for a nearby quorum, and let commands accumulate into large batches. Each further entry waits
//! for a pause after the previous one:
//! - A distant quorum needs a round trip's worth of entries in flight. Those follow each other after [`PACE`].
//! - An entry can also take long because of a slow disk, or of many watches. Further ones follow after a longer pause.
//!
//! The bytes of the further entries are limited as in TCP's slow start: the limit doubles in each round trip in which it
//! is used and no queue builds up. On a slow link it thus stays low, and commands wait in the fair queue instead.

use std::time::Duration;

use tokio::time::Instant;

/// The usual number of entries in flight: one being synced and one being sent, while new commands accumulate. A
/// higher limit would produce more and smaller entries, and each entry has a fixed cost on every member.
pub(super) const ENTRIES_IN_FLIGHT: usize = 2;
/// The maximum number of entries in flight, however slowly they are applied.
const SLOTS_MAX: usize = 512;
/// The pause between the entries that fill a round trip.
const PACE: Duration = Duration::from_millis(2);
/// The initial limit on the bytes in flight after the oldest entry.
const BYTES_MIN: usize = 512 << 10;
/// The ceiling of that limit. It allows 230 MB a second at 70 ms of round trip.
const BYTES_MAX: usize = 16 << 20;

/// The entries in flight.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub entries: usize,
    /// Their size without the oldest, so that one large entry does not hold up small ones.
    pub bytes: usize,
}

/// The limit on the entries in flight. Each entry takes one slot.
#[derive(Debug)]
pub(super) struct Window {
    slots: usize,
    bytes_max: usize,
    proposed_at: Instant,
}

impl Window {
    pub fn new(now: Instant) -> Window {
        Window { slots: ENTRIES_IN_FLIGHT, bytes_max: BYTES_MIN, proposed_at: now }
    }

    pub fn has_slot(&self, load: Load) -> bool {
        load.entries < self.slots
    }

    /// Returns whether all slots are taken, and the limits on entries and bytes allow another.
    pub fn can_grow(&self, load: Load) -> bool {
        (self.slots..SLOTS_MAX).contains(&load.entries) && load.bytes < self.bytes_max
    }

    /// Returns when the next slot opens, if the entries in flight do not fill a round trip yet.
    pub fn paced_slot(&self, load: Load, round_trip: Duration) -> Option<Instant> {
        let further = (load.entries + 1).saturating_sub(ENTRIES_IN_FLIGHT) as u32;
        (PACE * further <= round_trip).then_some(self.proposed_at + PACE)
    }

    pub fn grow(&mut self, load: Load) {
        self.slots = load.entries + 1;
    }

    pub fn proposed(&mut self, now: Instant) {
        self.slots = ENTRIES_IN_FLIGHT;
        self.proposed_at = now;
    }

    /// Records that an entry of `bytes` was applied after `took`, and that `load` remains.
    pub fn applied(&mut self, bytes: usize, took: Duration, round_trip: Duration, load: Load) {
        let limit = if load.entries == 0 {
            // The link may be slower by the time of the next burst.
            BYTES_MIN
        } else if took < 2 * round_trip {
            // No queue has built up. The limit grows, but only to twice what is in use.
            (self.bytes_max + bytes).min(2 * (load.bytes + bytes)).max(self.bytes_max)
        } else {
            self.bytes_max.saturating_sub(bytes)
        };
        self.bytes_max = limit.clamp(BYTES_MIN, BYTES_MAX);
    }
}
