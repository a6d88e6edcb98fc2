//! Checks a counter: each increment counts once, and no read is stale.
//!
//! - No two increments return the same value.
//! - An increment returns more than any value that was observed before the increment was invoked.
//! - A read returns no less than any value that was observed before the read was invoked.
//! - No returned value exceeds the number of increments that may have been applied so far.

use std::collections::BTreeMap;

use super::observed::RunningMax;
use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};

/// Checks increments and reads of a single counter.
#[derive(Clone, Copy, Debug)]
pub struct Counter;

impl Checker for Counter {
    fn name(&self) -> &'static str {
        "counter"
    }

    fn check(&self, history: &History) -> Verdict {
        let pairs = history.pairs();
        let mut anomalies = Vec::new();
        let mut values: BTreeMap<u64, usize> = BTreeMap::new();
        // (invocation index, returned value if known) of each increment that may have been applied.
        let mut begun: Vec<(usize, Option<u64>)> = Vec::new();
        // (completion index, value) of each operation that returned a value.
        let mut known: Vec<(usize, u64)> = Vec::new();
        let (mut increments, mut reads) = (0, 0);
        for pair in &pairs {
            let is_increment = matches!(pair.invoke.operation, Operation::Increment { .. });
            if is_increment && pair.kind() != Kind::Fail {
                let returned = match pair.completion.map(|completion| &completion.operation) {
                    Some(Operation::Increment { value }) if pair.kind() == Kind::Ok => *value,
                    _ => None,
                };
                begun.push((pair.begin, returned));
            }
            let (Kind::Ok, Some(completion), Some(end)) = (pair.kind(), pair.completion, pair.end) else {
                continue;
            };
            match completion.operation {
                Operation::Increment { value: Some(value) } => {
                    increments += 1;
                    if let Some(other) = values.insert(value, end) {
                        let what = format!("two increments returned {value}");
                        anomalies.push(Anomaly::new(what, [other, pair.begin, end]));
                    }
                    known.push((end, value));
                }
                Operation::ReadCounter { value: Some(value) } => {
                    reads += 1;
                    known.push((end, value));
                }
                _ => {}
            }
        }
        let known = RunningMax::of(known);
        let mut acknowledged: Vec<_> = pairs.iter().filter(|pair| pair.kind() == Kind::Ok).collect();
        acknowledged.sort_unstable_by_key(|pair| pair.end);
        let mut possible = InvokedIncrements::default();
        let mut begun = begun.into_iter().peekable();
        for pair in acknowledged {
            let (Some(completion), Some(end)) = (pair.completion, pair.end) else { continue };
            while let Some((_, returned)) = begun.next_if(|(begin, _)| *begin < end) {
                possible.record(returned);
            }
            let (value, least) = match completion.operation {
                Operation::Increment { value: Some(value) } => (value, 1),
                Operation::ReadCounter { value: Some(value) } => (value, 0),
                _ => continue,
            };
            // `floor` is the highest counter value observed before this operation began, or zero. A read must
            // return at least `floor`, and an increment must return more.
            let (floor, returned) = known.before(pair.begin).unwrap_or((0, pair.begin));
            if value < floor.saturating_add(least) {
                let what = format!("counter returned {value} after {floor} had been observed");
                anomalies.push(Anomaly::new(what, [returned, pair.begin, end]));
            }
            let possible = possible.up_to(value);
            if value > possible {
                let what = format!(
                    "counter returned {value}, but at most {possible} increments can have been applied"
                );
                anomalies.push(Anomaly::new(what, [pair.begin, end]));
            }
        }
        if anomalies.is_empty() && (increments == 0 || reads == 0) {
            return Verdict::Unknown {
                reason: format!("too few operations: {increments} increments and {reads} reads"),
            };
        }
        Verdict::of(anomalies, format!("{increments} increments, {reads} reads"))
    }
}

/// The increments that have been invoked so far.
#[derive(Default)]
struct InvokedIncrements {
    /// The counter values that acknowledged increments returned, in ascending order. The counter only grows,
    /// so keeping the vector sorted is cheap: most inserts are near its end.
    returned: Vec<u64>,
    others: usize,
}

impl InvokedIncrements {
    fn record(&mut self, returned: Option<u64>) {
        match returned {
            Some(value) => {
                let index = self.returned.partition_point(|other| *other < value);
                self.returned.insert(index, value);
            }
            None => self.others += 1,
        }
    }

    /// Returns an upper bound on the number of increments that had been applied when the counter reached
    /// `value`. The bound counts the increments that returned `value` or less, and all increments whose
    /// outcome is unknown.
    fn up_to(&self, value: u64) -> u64 {
        (self.others + self.returned.partition_point(|other| *other <= value)) as u64
    }
}
