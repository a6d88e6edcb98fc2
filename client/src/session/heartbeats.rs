//! A session's heartbeats, and the deadline until which they keep the session alive.
//!
//! The deadline is measured from when the last confirmed renewal was *sent*: a heartbeat, the `Connect` of a stream, or
//! a probe. The cluster starts its timer later, on receipt, so it cannot expire the session before this deadline.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::v1;
use tokio::time::Instant;

/// The minimum number of heartbeats in one session timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;
/// An idle client notices a frozen member only by a heartbeat, so a long session timeout must not make them rare.
const INTERVAL_MAX: Duration = Duration::from_millis(2500);

/// The heartbeats of one stream, and the session's deadline.
#[derive(Debug)]
pub(super) struct Heartbeats {
    pub(super) interval: Duration,
    session_timeout: Duration,
    pub(super) deadline: Instant,
    /// When the next heartbeat is due.
    pub(super) due: Instant,
    pub(super) has_unsent: bool,
    /// The sequence numbers of the heartbeats in flight and the times at which they were sent, oldest first.
    unacknowledged: VecDeque<(u64, Instant)>,
    last_sequence: u64,
}

impl Heartbeats {
    /// Starts after a `Connect` that has renewed the session. `interval` is the one that the application has set.
    pub(super) fn new(session_timeout: Duration, interval: Duration, connect_sent_at: Instant) -> Heartbeats {
        let interval = interval.min(session_timeout / HEARTBEATS_PER_TIMEOUT).min(INTERVAL_MAX);
        Heartbeats {
            interval,
            session_timeout,
            deadline: connect_sent_at + session_timeout,
            due: connect_sent_at + interval,
            has_unsent: false,
            unacknowledged: VecDeque::new(),
            last_sequence: 0,
        }
    }

    /// Adds a heartbeat to the next frame.
    pub(super) fn schedule(&mut self, now: Instant) {
        self.has_unsent = true;
        self.due = now + self.interval;
    }

    /// Returns the heartbeat that is waiting, and records that it is sent now.
    pub(super) fn take_unsent(&mut self, now: Instant) -> Option<v1::Heartbeat> {
        std::mem::take(&mut self.has_unsent).then(|| {
            self.last_sequence += 1;
            self.unacknowledged.push_back((self.last_sequence, now));
            v1::Heartbeat { sequence: self.last_sequence }
        })
    }

    /// Removes an acknowledged heartbeat and all older ones. Returns when it was sent, or `None` if a later
    /// acknowledgement has overtaken this one.
    pub(super) fn acknowledge(&mut self, sequence: u64) -> Option<Instant> {
        let index = self.unacknowledged.iter().position(|(sent, _)| *sent == sequence)?;
        self.unacknowledged.drain(..=index).next_back().map(|(_, sent)| sent)
    }

    pub(super) fn is_any_in_flight(&self) -> bool {
        self.has_unsent || !self.unacknowledged.is_empty()
    }

    /// Extends the deadline by a confirmed renewal that was sent at `sent`.
    pub(super) fn extend_deadline(&mut self, sent: Instant) {
        self.deadline = self.deadline.max(sent + self.session_timeout);
    }
}
