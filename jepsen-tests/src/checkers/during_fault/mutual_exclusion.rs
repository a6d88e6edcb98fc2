//! Checks that no two clients consider themselves the holder of a lock at the same time.

use std::collections::BTreeMap;

use super::observations;
use crate::checkers::{Anomaly, Checker, Verdict};
use crate::history::History;
use crate::observation::Observation;

/// Checks that no two clients held the same lock at overlapping times. Each client records the interval in
/// which it assumed that it held a lock as an [`Observation::Held`].
#[derive(Clone, Copy, Debug)]
pub struct MutualExclusion;

impl Checker for MutualExclusion {
    fn name(&self) -> &'static str {
        "mutual-exclusion"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut locks: BTreeMap<&str, Vec<(u64, u64, usize)>> = BTreeMap::new();
        for (index, _, observation) in observations(history) {
            if let Observation::Held { lock, from_us, until_us } = observation {
                locks.entry(lock).or_default().push((*from_us, *until_us, index));
            }
        }
        if locks.is_empty() {
            return Verdict::Unknown { reason: "no client held a lock".into() };
        }
        let (mut anomalies, mut gaps) = (Vec::new(), Vec::new());
        for (lock, intervals) in &mut locks {
            intervals.sort_unstable();
            // `end` is the latest end of any interval seen so far, and `holder` is that interval's history
            // index.
            let (_, mut end, mut holder) = intervals[0];
            for &(from, until, index) in &intervals[1..] {
                match from.checked_sub(end) {
                    Some(gap) => gaps.push(gap),
                    None => {
                        let overlap = (end.min(until) - from) / 1000;
                        let what = format!("two clients held {lock} for {overlap} ms");
                        anomalies.push(Anomaly::new(what, [holder, index]));
                    }
                }
                if until > end {
                    (end, holder) = (until, index);
                }
            }
        }
        Verdict::of(anomalies, format!("{} handovers of {} locks, no overlap", gaps.len(), locks.len()))
    }
}
