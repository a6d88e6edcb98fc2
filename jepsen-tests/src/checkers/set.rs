//! Checks a grow-only set: an element that was acknowledged or read appears in every later read, and no read
//! contains an element that was not added.

use std::collections::{BTreeMap, BTreeSet};

use super::observed::note_earliest;
use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};

/// Checks a grow-only set for lost, duplicate and unexpected elements.
#[derive(Clone, Copy, Debug)]
pub struct Set;

/// One attempt to add an element.
struct Attempt {
    kind: Kind,
    begin: usize,
    /// The history index at which the add was acknowledged.
    acknowledged: Option<usize>,
    /// The earliest history index at which the element is known to be in the set, because its add was
    /// acknowledged or a read returned it.
    known: Option<usize>,
}

impl Checker for Set {
    fn name(&self) -> &'static str {
        "set"
    }

    fn check(&self, history: &History) -> Verdict {
        let pairs = history.pairs();
        let mut attempts: BTreeMap<u64, Attempt> = BTreeMap::new();
        for pair in &pairs {
            if let Operation::Add { element } = pair.invoke.operation {
                let acknowledged = pair.end.filter(|_| pair.kind() == Kind::Ok);
                let attempt =
                    Attempt { kind: pair.kind(), begin: pair.begin, acknowledged, known: acknowledged };
                attempts.insert(element, attempt);
            }
        }
        // (invocation index, completion index, elements) of every read, in invocation order.
        let mut reads: Vec<(usize, usize, &[u64])> = Vec::new();
        for pair in pairs.iter().filter(|pair| pair.kind() == Kind::Ok) {
            let (Some(completion), Some(end)) = (pair.completion, pair.end) else { continue };
            let Operation::ReadSet { elements: Some(elements) } = &completion.operation else { continue };
            reads.push((pair.begin, end, elements));
            for element in elements {
                if let Some(attempt) = attempts.get_mut(element) {
                    note_earliest(&mut attempt.known, end);
                }
            }
        }
        let mut anomalies = Vec::new();
        for (begin, end, elements) in &reads {
            let present: BTreeSet<u64> = elements.iter().copied().collect();
            if present.len() != elements.len() {
                anomalies.push(Anomaly::new("an element is in the set twice", [*end]));
            }
            for (element, attempt) in &attempts {
                let Some(known) = attempt.known.filter(|known| known < begin) else { continue };
                if !present.contains(element) {
                    let how = if attempt.acknowledged == Some(known) { "acknowledged" } else { "read" };
                    let what = format!("element {element} was {how} and is lost");
                    anomalies.push(Anomaly::new(what, [attempt.begin, known, *end]));
                }
            }
            for element in &present {
                match attempts.get(element) {
                    None => {
                        anomalies.push(Anomaly::new(format!("no client added element {element}"), [*end]))
                    }
                    Some(attempt) if attempt.kind == Kind::Fail => anomalies.push(Anomaly::new(
                        format!("element {element} was rejected but is in the set"),
                        [attempt.begin, *end],
                    )),
                    Some(attempt) if attempt.begin > *end => anomalies.push(Anomaly::new(
                        format!("element {element} was read before it was added"),
                        [*end, attempt.begin],
                    )),
                    Some(_) => {}
                }
            }
        }
        let acknowledged = attempts.values().filter(|attempt| attempt.acknowledged.is_some()).count();
        if anomalies.is_empty() {
            let last_added = attempts.values().filter_map(|attempt| attempt.acknowledged).max();
            if last_added.is_none() {
                return Verdict::Unknown { reason: "no addition was acknowledged".into() };
            }
            if reads.last().map(|(begin, ..)| *begin) < last_added {
                return Verdict::Unknown { reason: "the set was not read after the last addition".into() };
            }
        }
        Verdict::of(anomalies, format!("{acknowledged} acknowledged additions, {} reads", reads.len()))
    }
}
