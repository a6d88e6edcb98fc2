//! Checks that the cluster recovers: after a fault is healed, some operation must succeed within a time
//! limit.
//!
//! Failures during a fault are allowed, because there may be no majority, or a dead client's session may
//! still hold a lock. The summary reports the time to the next success, both from the start of a fault and
//! from its healing.
//!
//! Measurement ends when the workload stops. If a test run lasts a minute or more, but ends less than
//! [`Availability::recovery_max`] after its last fault, the verdict is unknown.

use std::time::Duration;

use super::{Anomaly, Checker, Verdict};
use crate::history::{Entry, HARNESS_PROCESS, History, Kind, NEMESIS, Operation};

/// A test run that lasts at least this long must end with a fault-free period of `Availability::recovery_max`
/// or more. Otherwise, its verdict is unknown.
const LONG_RUN: Duration = Duration::from_secs(60);

/// Checks that the cluster recovers in time after each fault is healed.
#[derive(Clone, Copy, Debug)]
pub struct Availability {
    /// The maximum time from healing a fault to the next successful operation.
    pub recovery_max: Duration,
}

/// Returns the (invocation, completion) times of successful operations in microseconds, sorted by invocation.
/// Omits operations in which a client drops its session without closing it: they succeed even if the cluster
/// is down.
fn successes(history: &History) -> Vec<(u64, u64)> {
    let mut successes: Vec<(u64, u64)> = history
        .pairs()
        .iter()
        .filter(|pair| pair.kind() == Kind::Ok && pair.invoke.process < NEMESIS)
        .filter(|pair| pair.invoke.kind == Kind::Invoke)
        .filter(|pair| !matches!(pair.invoke.operation, Operation::EndSession { closes: false, .. }))
        .filter_map(|pair| Some((pair.invoke.time_us, pair.completion?.time_us)))
        .collect();
    successes.sort_unstable();
    successes
}

/// Returns the earliest completion time among the operations invoked at or after `from`. Operations invoked
/// earlier are ignored, because the cluster may have sent their responses before `from`.
fn first_from(successes: &[(u64, u64)], from: u64) -> Option<u64> {
    let start = successes.partition_point(|(begin, _)| *begin < from);
    successes[start..].iter().map(|(_, end)| *end).min()
}

/// Returns, for each fault, the time from its start to the next successful operation.
pub fn outages(history: &History) -> Vec<Duration> {
    let successes = successes(history);
    let begins = history.entries.iter().filter_map(|entry| match entry.operation {
        Operation::Fault { healed: false, .. } => Some(entry.time_us),
        _ => None,
    });
    begins.filter_map(|begin| Some(Duration::from_micros(first_from(&successes, begin)? - begin))).collect()
}

/// Returns the longest gap between two successful operations that overlaps the interval `from..to`.
pub fn longest_pause(history: &History, from: Duration, to: Duration) -> Duration {
    let (from, to) = (from.as_micros() as u64, to.as_micros() as u64);
    let mut ends: Vec<u64> = successes(history).into_iter().map(|(_, end)| end).collect();
    ends.sort_unstable();
    let pauses = ends.windows(2).filter(|pair| pair[1] > from && pair[0] < to);
    Duration::from_micros(pauses.map(|pair| pair[1] - pair[0]).max().unwrap_or(0))
}

/// Returns the time of the workload's last invocation, in microseconds.
fn last_invocation(history: &History) -> u64 {
    let invocations = history.entries.iter().filter(|entry| {
        entry.process < NEMESIS && entry.process != HARNESS_PROCESS && entry.kind == Kind::Invoke
    });
    invocations.map(|entry| entry.time_us).max().unwrap_or(0)
}

impl Checker for Availability {
    fn name(&self) -> &'static str {
        "availability"
    }

    fn check(&self, history: &History) -> Verdict {
        let limit = self.recovery_max.as_micros() as u64;
        let successes = successes(history);
        if successes.is_empty() {
            return Verdict::Invalid { anomalies: vec![Anomaly::new("no operation succeeded", [])] };
        }
        let stop = history.entries.iter().find(|entry| entry.operation == Operation::Stop);
        let stop = stop.map(|entry| entry.time_us);
        // Older histories have no `Stop` entry, so fall back to the last invocation.
        let work_end = stop.unwrap_or_else(|| last_invocation(history));
        let mut anomalies = Vec::new();
        let mut recoveries = Vec::new();
        let outages: Vec<u64> = outages(history).iter().map(|time| time.as_micros() as u64).collect();
        for (index, entry) in history.entries.iter().enumerate() {
            let Operation::Fault { nemesis, healed, .. } = &entry.operation else { continue };
            let next = first_from(&successes, entry.time_us);
            if !healed {
                continue;
            }
            let fault = |entry: &Entry| matches!(entry.operation, Operation::Fault { healed: false, .. });
            let next_fault = history.entries[index..].iter().find(|entry| fault(entry));
            let quiet_end = next_fault.map_or(work_end, |entry| entry.time_us);
            recoveries.extend(next.map(|next| next - entry.time_us));
            let waited = next.unwrap_or(u64::MAX).min(quiet_end).saturating_sub(entry.time_us);
            if waited > limit {
                anomalies.push(Anomaly::new(
                    format!("no operation succeeded for {} ms after {nemesis} was healed", waited / 1000),
                    [index],
                ));
            }
        }
        let show = |name: &str, mut times: Vec<u64>| {
            times.sort_unstable();
            match (times.get(times.len() / 2), times.last()) {
                (Some(median), Some(worst)) => {
                    format!("; {name}: median {} ms, worst {} ms", median / 1000, worst / 1000)
                }
                _ => String::new(),
            }
        };
        let none = if history.faults().is_empty() { "; no faults" } else { "" };
        let summary = format!(
            "{} successes{none}{}{}",
            successes.len(),
            show("from a fault to the next success", outages),
            show("from healing to the next success", recoveries)
        );
        // When the last fault was healed: `None` if there was no fault, `Some(None)` if it was never healed.
        let healed = history.entries.iter().rev().find_map(|entry| match entry.operation {
            Operation::Fault { healed, .. } => Some(healed.then_some(entry.time_us)),
            _ => None,
        });
        let is_checked =
            healed.is_none_or(|healed| healed.is_some_and(|healed| work_end.saturating_sub(healed) >= limit));
        let is_long = stop.is_some_and(|stop| stop >= LONG_RUN.as_micros() as u64);
        if anomalies.is_empty() && is_long && !is_checked {
            let reason = format!("the run ended less than {:?} after the last fault", self.recovery_max);
            return Verdict::Unknown { reason };
        }
        Verdict::of(anomalies, summary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKER: Availability = Availability { recovery_max: Duration::from_secs(10) };

    fn entry(second: u64, process: u32, kind: Kind, operation: Operation) -> Entry {
        Entry { time_us: second * 1_000_000, process, kind, operation, zxid: None, error: None }
    }

    fn fault(second: u64, healed: bool) -> Entry {
        let operation = Operation::Fault { nemesis: "kill-one".into(), healed, members: vec![1] };
        entry(second, NEMESIS, Kind::Info, operation)
    }

    /// Returns the two history entries of a successful operation that starts and ends at time `second`.
    fn success(second: u64) -> [Entry; 2] {
        [Kind::Invoke, Kind::Ok].map(|kind| entry(second, 1, kind, Operation::Add { element: second }))
    }

    /// Builds a history with one fault, from second 20 to second `healed`. Operations succeed at second 1 and
    /// at each second in `successes`. If `stop` is given, the workload stops at that second.
    fn run(healed: u64, successes: &[u64], stop: Option<u64>) -> History {
        let mut entries: Vec<Entry> = success(1).into();
        entries.extend([fault(20, false), fault(healed, true)]);
        entries.extend(successes.iter().flat_map(|second| success(*second)));
        entries.extend(stop.map(|stop| entry(stop, NEMESIS, Kind::Info, Operation::Stop)));
        entries.sort_by_key(|entry| entry.time_us);
        History { entries }
    }

    #[test]
    fn longest_pause_considers_gaps_that_overlap_the_interval() {
        let history = run(45, &[2, 10, 12, 15, 40], None);
        let pause = |from, to| longest_pause(&history, Duration::from_secs(from), Duration::from_secs(to));
        assert_eq!(pause(3, 14), Duration::from_secs(8));
        assert_eq!(pause(11, 14), Duration::from_secs(3));
        assert_eq!(pause(41, 50), Duration::ZERO, "a gap counts only if a success ends it");
    }

    #[test]
    fn blocked_workers_do_not_shorten_the_checked_period() {
        let dead = run(45, &[], Some(60));
        assert!(matches!(CHECKER.check(&dead), Verdict::Invalid { .. }));
        // The only success comes 13 s after healing, which exceeds the 10 s recovery limit.
        let late = run(45, &[58], Some(60));
        assert!(matches!(CHECKER.check(&late), Verdict::Invalid { .. }));
        assert!(CHECKER.check(&run(45, &[46, 59], Some(60))).is_valid());
    }

    #[test]
    fn history_without_stop_is_checked_up_to_its_last_invocation() {
        assert!(CHECKER.check(&run(45, &[], None)).is_valid());
        assert!(matches!(CHECKER.check(&run(45, &[58], None)), Verdict::Invalid { .. }));
    }

    #[test]
    fn long_run_that_ends_soon_after_a_fault_is_unknown() {
        assert!(matches!(CHECKER.check(&run(55, &[56], Some(61))), Verdict::Unknown { .. }));
        assert!(CHECKER.check(&run(50, &[51], Some(61))).is_valid());
        let mut never_healed = run(45, &[46], Some(61));
        never_healed.entries.retain(|entry| entry.time_us != 45_000_000);
        assert!(matches!(CHECKER.check(&never_healed), Verdict::Unknown { .. }));
        // Short runs and runs without faults get a verdict regardless of how they end.
        assert!(CHECKER.check(&run(25, &[26], Some(30))).is_valid());
        let fault_free = History { entries: success(1).into() };
        assert!(CHECKER.check(&fault_free).is_valid());
    }
}
