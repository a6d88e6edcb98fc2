//! Keeps outages of the quorum from counting against the timers that clients renew.
//!
//! Every member confirms twice a second that it reaches a quorum ([`quorate_consensus::reads::serving`]). An outage is a
//! gap between two confirmations, so a pause of this process is one too. Outages only postpone deadlines, so a
//! mistake here cannot expire anything early.

use std::time::Duration;

use quorate_consensus::Replica;
use tokio::time::Instant;

/// The part of a gap that counts as available time. A quorum that is always late therefore slows the timers,
/// but does not stop them.
const GAP_COUNTED: Duration = Duration::from_millis(250);

/// This member's latest contact with a quorum.
#[derive(Clone, Copy, Debug)]
pub struct Contact {
    age: Duration,
    /// The longest gap between confirmations that is not an outage.
    gap_max: Duration,
}

impl Contact {
    /// Returns the latest of the member's periodic confirmations.
    pub fn latest(replica: &Replica) -> Contact {
        Contact { age: replica.data_age().unwrap_or(Duration::MAX), ..Contact::now(replica) }
    }

    /// Returns the contact of a caller that has just completed a quorum round.
    pub fn now(replica: &Replica) -> Contact {
        Contact { age: Duration::ZERO, gap_max: replica.timing().of_quorum().request() + GAP_COUNTED }
    }

    /// Returns whether the contact is too recent for an outage to be evident.
    pub fn is_recent(self) -> bool {
        self.age <= self.gap_max
    }
}

/// An outage that has ended.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    /// When the leader noticed the end.
    pub end: Instant,
    /// The time that must not count against timers.
    pub length: Duration,
}

/// What the next outage does to a timer. Each renewal resets this to the default.
#[derive(Clone, Copy, Debug, Default)]
pub enum OnOutage {
    /// The timer restarts, because its client may be in a backoff and need time to return.
    #[default]
    Restart,
    /// The timer only pauses, so that repeated outages do not keep a dead client's timer from ending.
    Pause,
}

impl OnOutage {
    /// Returns the new value of a timer's start or deadline `at`. `restarted` is its value after a restart.
    pub fn postpone(&mut self, at: Instant, restarted: Instant, outage: Outage) -> Instant {
        let postponed = match std::mem::replace(self, OnOutage::Pause) {
            OnOutage::Restart => restarted,
            OnOutage::Pause => restarted.min(at + outage.length),
        };
        postponed.max(at)
    }
}

/// Finds the outages in one term of a leader. Its owner passes it [`Contact::latest`] several times a second,
/// and [`Contact::now`] before it expires anything.
#[derive(Debug)]
pub struct OutageDetector {
    confirmed: Instant,
}

impl OutageDetector {
    /// Creates the detector of a leader that a quorum has just confirmed.
    pub fn start() -> OutageDetector {
        OutageDetector { confirmed: Instant::now() }
    }

    /// Records a contact, and returns the outage that it ends, if any.
    pub fn observe(&mut self, contact: Contact) -> Option<Outage> {
        let now = Instant::now();
        let gap = (now - self.confirmed).saturating_sub(contact.age);
        self.confirmed += gap;
        (gap > contact.gap_max).then(|| Outage { end: now, length: gap - GAP_COUNTED })
    }
}

/// A clock that pauses during outages, for timers that are too many to postpone one by one. Two readings never
/// differ by more than the real time between them.
#[derive(Debug)]
pub(super) struct QuorumClock {
    /// The reading at `ticked`.
    counted: Duration,
    ticked: Instant,
    contact: Contact,
}

impl QuorumClock {
    pub fn start(contact: Contact) -> QuorumClock {
        QuorumClock { counted: Duration::ZERO, ticked: Instant::now(), contact }
    }

    /// Counts the time since the last tick, unless it was part of an outage. Call this once per `period`.
    pub fn tick(&mut self, period: Duration, contact: Contact) {
        let now = Instant::now();
        let passed = now - std::mem::replace(&mut self.ticked, now);
        let earlier = std::mem::replace(&mut self.contact, contact);
        if earlier.is_recent() && contact.is_recent() && passed <= period + contact.gap_max {
            // A quorum was reachable at both ticks, and this process has not paused in between.
            self.counted += passed;
        } else if contact.age < earlier.age {
            // A quorum has responded after a gap.
            self.counted += passed.min(GAP_COUNTED);
        }
    }

    pub fn elapsed(&self) -> Duration {
        self.counted + self.ticked.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    /// The age of the contact in each second. Five seconds pass between two confirmations.
    const AGES: [u32; 9] = [0, 0, 1, 2, 3, 4, 0, 0, 0];

    fn contact(age: u32) -> Contact {
        Contact { age: age * SECOND, gap_max: SECOND }
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_is_reported_once() {
        let (mut detector, mut lengths) = (OutageDetector::start(), Vec::new());
        for age in AGES {
            advance(SECOND).await;
            lengths.extend(detector.observe(contact(age)).map(|outage| outage.length));
        }
        assert_eq!(lengths, [5 * SECOND - GAP_COUNTED]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_clock_omits_outages_and_pauses_of_the_process() {
        let mut clock = QuorumClock::start(contact(0));
        for age in AGES {
            advance(SECOND).await;
            clock.tick(SECOND, contact(age));
        }
        advance(60 * SECOND).await;
        clock.tick(SECOND, contact(0));
        assert_eq!(clock.elapsed(), 5 * SECOND + GAP_COUNTED);
    }
}
