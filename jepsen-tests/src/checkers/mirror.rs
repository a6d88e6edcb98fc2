//! Checks the service instances that the cluster under test imports from a linked (remote) cluster. Each read
//! must return a list of instances that the remote cluster really had, and never an older list than an
//! earlier read. The final read must return the remote cluster's final list.
//!
//! A single worker changes the instances. All reads are linearizable, so a read invoked after another
//! completed must not return an older state.

use std::collections::BTreeSet;

use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};

/// Checks the cluster's copy of a remote cluster's service instances. Reads of the copy must return instance
/// lists that the remote cluster really had, in the order in which it had them.
#[derive(Clone, Copy, Debug)]
pub struct Mirror;

impl Checker for Mirror {
    fn name(&self) -> &'static str {
        "mirror"
    }

    fn check(&self, history: &History) -> Verdict {
        // The remote instances after each change, with the history index of the change's invocation.
        let mut states: Vec<(Vec<u64>, usize)> = vec![(Vec::new(), 0)];
        let mut now = BTreeSet::new();
        let mut reads = Vec::new();
        for pair in history.pairs() {
            let end = pair.end.unwrap_or(pair.begin);
            match &pair.completion.unwrap_or(pair.invoke).operation {
                Operation::Register { instance } if pair.kind() != Kind::Fail => {
                    now.insert(*instance);
                    states.push((now.iter().copied().collect(), pair.begin));
                }
                Operation::Deregister { instance } if pair.kind() != Kind::Fail => {
                    now.remove(instance);
                    states.push((now.iter().copied().collect(), pair.begin));
                }
                Operation::Follow { instances: Some(seen), .. } if pair.kind() == Kind::Ok => {
                    reads.push((pair.begin, end, seen.clone()));
                }
                _ => {}
            }
        }
        let mut anomalies = Vec::new();
        // (completion index, earliest matching state) of each read. Later reads must not return an earlier
        // state.
        let mut shown: Vec<(usize, usize)> = Vec::new();
        reads.sort_by_key(|(begin, ..)| *begin);
        for (begin, end, seen) in &reads {
            let before = shown.iter().filter(|(ended, _)| ended < begin).map(|(_, state)| *state);
            let least = before.max().unwrap_or(0);
            let matches_read = |state: &&usize| states[**state].0 == *seen && states[**state].1 <= *end;
            match (least..states.len()).collect::<Vec<_>>().iter().find(matches_read) {
                Some(state) => shown.push((*end, *state)),
                None => {
                    let ever = states.iter().any(|(state, _)| state == seen);
                    let what = if ever {
                        "is older than the result of an earlier read"
                    } else {
                        "never existed in the linked cluster"
                    };
                    anomalies.push(Anomaly::new(format!("instance list {seen:?} {what}"), [*begin, *end]));
                }
            }
        }
        match (reads.last(), states.last()) {
            (None, _) => return Verdict::Unknown { reason: "no client read the imported instances".into() },
            (Some((begin, end, seen)), Some((last, _))) if seen != last => {
                let what = format!("the final read returned {seen:?}, but the linked cluster has {last:?}");
                anomalies.push(Anomaly::new(what, [*begin, *end]));
            }
            _ => {}
        }
        Verdict::of(anomalies, format!("{} remote changes, {} local reads", states.len() - 1, reads.len()))
    }
}
