//! Checks that a shard never has two owners, that its tokens rise, and that it has an owner after healing.

use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};
use crate::observation::Observation;

/// Checks the history of the `shards` workload.
#[derive(Clone, Copy, Debug)]
pub struct Ownership;

impl Checker for Ownership {
    fn name(&self) -> &'static str {
        "ownership"
    }

    fn check(&self, history: &History) -> Verdict {
        let (mut owners, mut writes, mut anomalies, mut has_ended) =
            (Vec::new(), Vec::new(), Vec::new(), false);
        for (index, entry) in history.entries.iter().enumerate() {
            match &entry.operation {
                Operation::Probe(Observation::Owned { shard, token, from_us, until_us }) => {
                    owners.push((*shard, *from_us, *until_us, *token, index))
                }
                Operation::Probe(Observation::Unowned { shards }) => {
                    has_ended = true;
                    if !shards.is_empty() {
                        anomalies.push(Anomaly::new(
                            format!("shards {shards:?} have no owner after healing"),
                            [index],
                        ));
                    }
                }
                Operation::Write { key, value, .. } if entry.kind == Kind::Ok => {
                    writes.push((*key, entry.zxid, *value, index))
                }
                _ => {}
            }
        }
        // An ownership that was confirmed only once has no interval in which it certainly lasted.
        owners.retain(|(_, from, until, ..)| from < until);
        owners.sort_unstable();
        let mut hand_overs = 0;
        for pair in owners.windows(2).filter(|pair| pair[0].0 == pair[1].0) {
            let ((shard, _, end, old, first), (_, from, until, new, second)) = (pair[0], pair[1]);
            // A caller of `Shards.Renew` keeps its token if a late renewal finds that its lease has not expired.
            let is_same_process = history.entries[first].process == history.entries[second].process;
            if old.is_some() && new == old && is_same_process {
                continue;
            }
            hand_overs += 1;
            if from < end {
                let what = format!("shard {shard} had two owners for {} ms", (end.min(until) - from) / 1000);
                anomalies.push(Anomaly::new(what, [first, second]));
            }
            if old.is_some() && new <= old {
                anomalies
                    .push(Anomaly::new(format!("the token of shard {shard} did not rise"), [first, second]));
            }
        }
        writes.sort_unstable();
        for pair in writes.windows(2) {
            let ((shard, _, old, first), (next, _, new, second)) = (pair[0], pair[1]);
            if shard == next && new < old {
                anomalies.push(Anomaly::new(
                    format!("a former owner of shard {shard} wrote after its successor"),
                    [first, second],
                ));
            }
        }
        if anomalies.is_empty() && (hand_overs == 0 || !has_ended) {
            return Verdict::Unknown { reason: "the history lacks a hand-over or the final owners".into() };
        }
        Verdict::of(anomalies, format!("{hand_overs} hand-overs, {} fenced writes, no overlap", writes.len()))
    }
}
