//! A session's heartbeats, and the deadline until which they keep the session alive.
//!
//! The deadline is measured from when the last confirmed renewal was *sent*: a heartbeat, the `Connect` of a stream, or
//! a call on another connection. The cluster starts its timer later, on receipt, so it cannot expire the session before
//! this deadline.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::v1;
use tokio::time::Instant;

use crate::options::Options;

/// The minimum number of heartbeats in one session timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;
/// A member gets the session timeout divided by this number to acknowledge a heartbeat. Over half of the session timeout
/// is then left to move to another member.
const ACKNOWLEDGEMENT_TIMEOUT_DIVISOR: u32 = 5;

/// The heartbeats that are due or in flight, and the session's deadline.
#[derive(Debug)]
pub(super) struct Heartbeats {
    interval_max: Duration,
    /// The timeout that the cluster has granted, or the requested one before that.
    session_timeout: Duration,
    deadline: Instant,
    /// When the next heartbeat became due, if one is waiting to be sent.
    unsent_due: Option<Instant>,
    /// The heartbeats in flight on this connection, oldest first.
    unacknowledged: VecDeque<Heartbeat>,
    last_sequence: u64,
}

#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    sequence: u64,
    /// When the heartbeat became due. It may have been sent later.
    due: Instant,
    sent: Instant,
}

impl Heartbeats {
    pub(super) fn new(options: &Options) -> Heartbeats {
        Heartbeats {
            interval_max: options.heartbeat_interval,
            session_timeout: options.session_timeout,
            deadline: Instant::now(),
            unsent_due: None,
            unacknowledged: VecDeque::new(),
            last_sequence: 0,
        }
    }

    /// Starts over on a new connection, whose `Connect` has renewed the session.
    pub(super) fn restart(&mut self, session_timeout: Duration, connect_sent_at: Instant) {
        self.session_timeout = session_timeout;
        self.deadline = connect_sent_at + session_timeout;
        self.unsent_due = None;
        self.unacknowledged.clear();
    }

    pub(super) fn session_timeout(&self) -> Duration {
        self.session_timeout
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    pub(super) fn interval(&self) -> Duration {
        self.interval_max.min(self.session_timeout / HEARTBEATS_PER_TIMEOUT)
    }

    pub(super) fn acknowledgement_timeout(&self) -> Duration {
        self.session_timeout / ACKNOWLEDGEMENT_TIMEOUT_DIVISOR
    }

    /// Returns when the next renewal is overdue, if its heartbeat follows the last renewal after one interval.
    pub(super) fn renewal_overdue_at(&self) -> Instant {
        self.deadline + self.interval() + self.acknowledgement_timeout() - self.session_timeout
    }

    /// Returns when the acknowledgement of the oldest heartbeat is overdue, whether or not that was sent yet.
    pub(super) fn acknowledgement_overdue_at(&self) -> Option<Instant> {
        let due = self.unacknowledged.front().map(|heartbeat| heartbeat.due).or(self.unsent_due)?;
        Some(due + self.acknowledgement_timeout())
    }

    /// Adds a heartbeat to the next frame, unless one is waiting already.
    pub(super) fn schedule(&mut self) {
        self.unsent_due.get_or_insert_with(Instant::now);
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.unsent_due.is_some()
    }

    /// Returns the heartbeat that is waiting, and records that it is sent now.
    pub(super) fn take_unsent(&mut self) -> Option<v1::Heartbeat> {
        let due = self.unsent_due.take()?;
        self.last_sequence += 1;
        let sequence = self.last_sequence;
        self.unacknowledged.push_back(Heartbeat { sequence, due, sent: Instant::now() });
        Some(v1::Heartbeat { sequence })
    }

    /// Removes an acknowledged heartbeat and all older ones. Returns when it was sent, or `None` if a later
    /// acknowledgement has overtaken this one.
    pub(super) fn acknowledge(&mut self, sequence: u64) -> Option<Instant> {
        while let Some(oldest) = self.unacknowledged.front().copied() {
            if oldest.sequence > sequence {
                break;
            }
            self.unacknowledged.pop_front();
            if oldest.sequence == sequence {
                return Some(oldest.sent);
            }
        }
        None
    }

    /// Extends the deadline by a confirmed renewal that was sent at `sent`.
    pub(super) fn extend_deadline(&mut self, sent: Instant) {
        self.deadline = self.deadline.max(sent + self.session_timeout);
    }
}
