//! Estimates for how long at a time this member gets no CPU, from the lateness of a timer. It takes the time as an
//! argument.

use std::collections::VecDeque;
use std::time::Duration;

use super::machine::Time;

/// The period of the timer. A pause can be this much longer than the timer is late.
pub(super) const TIMER_PERIOD: Duration = Duration::from_millis(100);
/// The floors of the timeouts absorb shorter pauses.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The ceiling of the estimate, which bounds the time for which a starved member can hide another fault.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a pause counts.
const WINDOW: Duration = Duration::from_secs(10);

/// The end and the length of each recent pause.
#[derive(Debug, Default)]
pub(super) struct Pauses(VecDeque<(Time, Duration)>);

impl Pauses {
    /// Records a wake-up, and returns the pause to expect.
    pub fn record(&mut self, now: Time, lateness: Duration) -> Duration {
        self.0.retain(|(end, _)| now < *end + WINDOW);
        if lateness >= PAUSE_MIN {
            self.0.push_back((now, lateness.min(PAUSE_MAX)));
        }
        let mut lengths: Vec<Duration> = self.0.iter().map(|(_, length)| *length).collect();
        lengths.sort_unstable();
        // A single pause, as when a virtual machine migrates, predicts no other.
        lengths.into_iter().nth_back(1).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_pauses_that_recur_count_and_only_up_to_the_ceiling() {
        let mut pauses = Pauses::default();
        // The time in seconds, and the lateness and the estimate in milliseconds.
        let steps = [(1, 90, 0), (2, 90, 0), (8, 5_000, 0), (9, 700, 700), (13, 3_000, 2_000), (20, 0, 0)];
        for (now, lateness, expected) in steps {
            let estimate = pauses.record(Duration::from_secs(now), Duration::from_millis(lateness));
            assert_eq!(estimate.as_millis(), expected, "at {now} s");
        }
    }
}
