//! Checks the election recipe: no client observes an old leader after a newer one was observed or elected.

use std::collections::BTreeSet;

use super::observed::RunningMax;
use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};

/// Checks that clients that observe a leader election never see an older leader after a newer one. Leaders
/// are ordered by their fencing tokens.
#[derive(Clone, Copy, Debug)]
pub struct Leadership;

impl Checker for Leadership {
    fn name(&self) -> &'static str {
        "leadership"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut anomalies = Vec::new();
        // (completion index, token) of each operation that returned a leader's token.
        let mut known: Vec<(usize, u64)> = Vec::new();
        let mut observed = BTreeSet::new();
        let mut observations = 0;
        let pairs = history.pairs();
        for pair in pairs.iter().filter(|pair| pair.kind() == Kind::Ok) {
            let (Some(completion), Some(end)) = (pair.completion, pair.end) else { continue };
            match completion.operation {
                Operation::Observe { token: Some(token) } if token > 0 => {
                    observed.insert(token);
                    observations += 1;
                    known.push((end, token));
                }
                Operation::Acquire { token: Some(token) } => known.push((end, token)),
                _ => {}
            }
        }
        let known = RunningMax::of(known);
        for pair in pairs.iter().filter(|pair| pair.kind() == Kind::Ok) {
            let (Some(completion), Some(end)) = (pair.completion, pair.end) else { continue };
            let Operation::Observe { token: Some(token) } = completion.operation else { continue };
            if let Some((newest, observed_at)) = known.before(pair.begin)
                && token > 0
                && token < newest
            {
                let what = format!("leader {token} was observed after leader {newest}");
                anomalies.push(Anomaly::new(what, [observed_at, pair.begin, end]));
            }
        }
        if anomalies.is_empty() && observed.is_empty() {
            return Verdict::Unknown { reason: "no client observed a leader".into() };
        }
        Verdict::of(anomalies, format!("{} leaders observed {observations} times", observed.len()))
    }
}
