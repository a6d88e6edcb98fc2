//! Limits a snapshot's bytes in flight, so that it gives way to heartbeats and entries on a shared link.
//!
//! TCP sends until a router's queue overflows, and every other message then waits in that queue. The pacer allows
//! only as many bytes in flight as the peer has acknowledged within the latest *horizon*, which is somewhat longer
//! than the round trip of the idle link. While the link has spare bandwidth, that window grows with each round trip.
//! Once it is full, each snapshot adds at most the horizon to the queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

/// The delay that a snapshot may add to a link, besides half of its round trip.
const QUEUE_DELAY: Duration = Duration::from_millis(40);
/// The window of a new stream, in bytes. TCP starts with about as much.
const WINDOW_INITIAL: u64 = 16 << 10;
/// The bytes that may always be in flight, so that other traffic cannot stop a snapshot.
const WINDOW_MIN: u64 = 2 << 10;
/// The maximum size of a write. Acknowledgements are read between writes.
const SLICE_MAX: u64 = 256 << 10;
/// How often all streams let the queue drain, to measure the idle link again. A route may have become longer.
const DRAIN_INTERVAL: Duration = Duration::from_secs(10);
/// The number of small writes, one at a time, with which a stream measures that. The first may still wait behind the
/// bytes of other streams.
const PROBES: u32 = 2;

/// What the pacers of one member share: the origin of the times at which they drain. Each has a clone.
#[derive(Clone, Debug)]
pub(super) struct PacerGroup(Arc<Instant>);

impl PacerGroup {
    pub fn new(origin: Instant) -> PacerGroup {
        PacerGroup(Arc::new(origin))
    }

    fn pacers(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// The window of one stream. Positions count message bytes.
#[derive(Debug)]
pub(super) struct Pacer {
    group: PacerGroup,
    window: u64,
    sent: u64,
    acknowledged: u64,
    /// The start position and time of each write of which no byte is acknowledged.
    writes: VecDeque<(u64, Instant)>,
    /// The time of each acknowledgement within the horizon, and the position before it.
    acknowledgements: VecDeque<(Instant, u64)>,
    /// The shortest round trip in this interval, and in the previous one.
    round_trips: [Option<Duration>; 2],
    /// Since when all round trips have been far beyond the horizon, and the shortest of them.
    overdue: Option<(Instant, Duration)>,
    drain_at: Instant,
    /// The probes of this interval that are not acknowledged yet.
    probes_left: u32,
}

impl Pacer {
    pub fn new(group: &PacerGroup) -> Pacer {
        Pacer {
            group: group.clone(),
            window: WINDOW_INITIAL,
            sent: 0,
            acknowledged: 0,
            writes: VecDeque::new(),
            acknowledgements: VecDeque::new(),
            round_trips: [None; 2],
            overdue: None,
            drain_at: *group.0,
            probes_left: 0,
        }
    }

    /// Records that the peer has received the bytes up to `position`.
    pub fn acknowledge(&mut self, now: Instant, position: u64) {
        // The peer's count includes the header of an incomplete message.
        let position = position.min(self.sent);
        if position <= self.acknowledged {
            return;
        }
        while let Some((_, sent_at)) = self.writes.pop_front_if(|(start, _)| *start + 1 < position) {
            self.record_round_trip(now, now - sent_at);
        }
        let horizon = self.horizon();
        self.acknowledgements.push_back((now, self.acknowledged));
        while self.acknowledgements.pop_front_if(|(at, _)| *at + horizon < now).is_some() {}
        let recent = self.acknowledgements.front().map_or(0, |(_, before)| position - before);
        // The window at most halves in a round trip, because the peer also pauses to store what it has received.
        let floor = self.window.saturating_sub((position - self.acknowledged) / 2);
        self.window = floor.max(recent + WINDOW_MIN);
        self.acknowledged = position;
        if position == self.sent {
            self.probes_left = self.probes_left.saturating_sub(1);
        }
    }

    /// Returns how many of `wanted` bytes may be written now, and counts them as sent. Returns `None` if the caller
    /// must wait for an acknowledgement.
    pub fn take(&mut self, now: Instant, wanted: usize) -> Option<usize> {
        let in_flight = self.sent - self.acknowledged;
        if now >= self.drain_at {
            if in_flight > 0 {
                return None;
            }
            self.round_trips = [None, self.round_trips[0]];
            // A new stream starts at once, because many snapshots are small.
            self.probes_left = if self.sent == 0 { 0 } else { PROBES };
            let late = (now - self.drain_at).as_nanos() % DRAIN_INTERVAL.as_nanos();
            self.drain_at = now + DRAIN_INTERVAL - Duration::from_nanos_u128(late);
        }
        let window = if self.probes_left > 0 { WINDOW_MIN } else { self.window };
        let free = window.saturating_sub(in_flight);
        // Tiny writes would waste the link on packet headers.
        if free < WINDOW_MIN {
            return None;
        }
        let length = free.min(SLICE_MAX).min(wanted as u64);
        self.writes.push_back((self.sent, now));
        self.sent += length;
        Some(length as usize)
    }

    fn record_round_trip(&mut self, now: Instant, sample: Duration) {
        self.round_trips[0] = Some(self.round_trips[0].map_or(sample, |shortest| shortest.min(sample)));
        let (since, shortest) = self.overdue.unwrap_or((now, sample));
        let shortest = shortest.min(sample);
        self.overdue = (sample > 2 * self.horizon()).then_some((since, shortest));
        // The window has been shrinking for so long that the delay cannot be this stream's own. If it could be
        // that of another snapshot, only the next drain can tell.
        if self.overdue.is_some()
            && self.group.pacers() == 1
            && now >= since + 2 * shortest + 10 * QUEUE_DELAY
        {
            self.round_trips = [Some(shortest), None];
            self.overdue = None;
        }
    }

    fn horizon(&self) -> Duration {
        self.round_trips.into_iter().flatten().min().unwrap_or_default() * 3 / 2 + QUEUE_DELAY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends for a minute through one queue of unlimited depth. Returns the share of the bandwidth that the streams
    /// used, and the longest wait in the queue, both for the last 40 s.
    fn share_link(streams: usize, bytes_per_second: u32, round_trip: Duration) -> (f64, Duration) {
        let origin = Instant::now();
        let group = PacerGroup::new(origin);
        let mut pacers: Vec<Pacer> = (0..streams).map(|_| Pacer::new(&group)).collect();
        let mut arrivals = VecDeque::<(Instant, usize, u64)>::new();
        let mut idle_at = origin;
        let mut busy = Duration::ZERO;
        let mut longest = Duration::ZERO;
        for ms in 0..60_000 {
            let now = origin + Duration::from_millis(ms);
            while let Some((_, stream, position)) = arrivals.pop_front_if(|(at, ..)| *at <= now) {
                pacers[stream].acknowledge(now, position);
            }
            // The streams start a second apart, so that the later ones never saw an idle link.
            for (stream, pacer) in pacers.iter_mut().enumerate().take(ms as usize / 1000 + 1) {
                while let Some(length) = pacer.take(now, bytes_per_second as usize / 500) {
                    let duration = Duration::from_secs(length as u64) / bytes_per_second;
                    idle_at = idle_at.max(now) + duration;
                    arrivals.push_back((idle_at + round_trip, stream, pacer.sent));
                    if ms >= 20_000 {
                        busy += duration;
                        longest = longest.max(idle_at - now);
                    }
                }
            }
        }
        (busy.as_secs_f64() / 40.0, longest)
    }

    #[test]
    fn snapshots_use_the_bandwidth_and_keep_the_queue_short() {
        for (streams, rate, ms) in
            [(1, 500_000, 1), (3, 500_000, 1), (1, 100_000_000, 1), (2, 10_000_000, 200)]
        {
            let round_trip = Duration::from_millis(ms);
            let (used, wait) = share_link(streams, rate, round_trip);
            assert!(used > 0.9, "{streams} streams at {rate} B/s and {ms} ms used {used}");
            assert!(
                wait < streams as u32 * (QUEUE_DELAY + round_trip) * 3 / 2,
                "{streams} streams at {rate} B/s and {ms} ms: {wait:?}"
            );
        }
    }
}
