//! Checks the creation of sequential nodes. Every acknowledged create must yield exactly one node, with the
//! sequence number that was returned. The numbers must be unique and increase over time.
//!
//! Each create stores a unique tag as its node's data, so a retry that was applied twice appears as two nodes
//! with the same tag. A create of unknown outcome counts as applied once a read has seen its node. The node's
//! number is then checked too, and the node must not disappear later.

use std::collections::{BTreeMap, BTreeSet};

use super::observed::{RunningMax, note_earliest};
use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};

/// Checks that sequential nodes are created exactly once, with increasing numbers.
#[derive(Clone, Copy, Debug)]
pub struct Sequence;

/// What the history shows about one sequential create.
struct Attempt {
    kind: Kind,
    begin: usize,
    /// The history index at which the create was acknowledged.
    acknowledged: Option<usize>,
    /// The history index at which the node was first known to exist, from an acknowledgement or a listing.
    known: Option<usize>,
    /// The sequence number from the response or, if the outcome is unknown, from a listing.
    number: Option<u64>,
}

/// One read of all sequential nodes, as (sequence number, tag) pairs.
struct Listing<'a> {
    begin: usize,
    end: usize,
    nodes: &'a [(u64, u64)],
}

impl Checker for Sequence {
    fn name(&self) -> &'static str {
        "sequence"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut attempts: BTreeMap<u64, Attempt> = BTreeMap::new();
        let mut listings = Vec::new();
        let mut anomalies = Vec::new();
        for pair in history.pairs() {
            let is_ok = pair.kind() == Kind::Ok;
            match (&pair.invoke.operation, pair.completion.map(|completion| &completion.operation)) {
                (Operation::Sequence { tag, .. }, completion) => {
                    let acknowledged = pair.end.filter(|_| is_ok);
                    let number = match completion {
                        Some(Operation::Sequence { number, .. }) if is_ok => *number,
                        _ => None,
                    };
                    if let (Some(end), None) = (acknowledged, number) {
                        let what = format!("create {tag} was acknowledged without a number");
                        anomalies.push(Anomaly::new(what, [pair.begin, end]));
                    }
                    let (kind, begin) = (pair.kind(), pair.begin);
                    attempts.insert(*tag, Attempt { kind, begin, acknowledged, known: acknowledged, number });
                }
                (_, Some(Operation::ReadSequence { nodes: Some(nodes) })) if is_ok => {
                    listings.extend(pair.end.map(|end| Listing { begin: pair.begin, end, nodes }));
                }
                _ => {}
            }
        }
        let acknowledged = attempts.values().filter_map(|attempt| attempt.acknowledged);
        let (returned, last) = (acknowledged.clone().count(), acknowledged.max());
        for listing in &listings {
            for (number, tag) in listing.nodes {
                let Some(attempt) = attempts.get_mut(tag) else { continue };
                note_earliest(&mut attempt.known, listing.end);
                attempt.number = attempt.number.or(Some(*number));
            }
        }
        anomalies.extend(duplicate_numbers(&attempts));
        anomalies.extend(out_of_order(&attempts));
        for listing in &listings {
            anomalies.extend(listing.unexpected(&attempts));
            anomalies.extend(listing.lost(&attempts));
        }
        if anomalies.is_empty() {
            if returned == 0 {
                return Verdict::Unknown { reason: "no create was acknowledged".into() };
            }
            if listings.last().map(|listing| listing.begin) < last {
                return Verdict::Unknown { reason: "the nodes were not listed after the last create".into() };
            }
        }
        let unknown = attempts.values().filter(|attempt| attempt.kind == Kind::Info).count();
        Verdict::of(anomalies, format!("{returned} acknowledged creates, {unknown} of unknown outcome"))
    }
}

impl Listing<'_> {
    /// Returns anomalies for listed nodes that are duplicated, should not exist, or have the wrong number.
    fn unexpected(&self, attempts: &BTreeMap<u64, Attempt>) -> Vec<Anomaly> {
        let mut anomalies = Vec::new();
        let mut by_tag: BTreeMap<u64, u64> = BTreeMap::new();
        let mut by_number: BTreeMap<u64, u64> = BTreeMap::new();
        for (number, tag) in self.nodes {
            let attempt = attempts.get(tag);
            let mut anomaly = |what: String| {
                let begin = attempt.map(|attempt| attempt.begin);
                anomalies.push(Anomaly::new(what, begin.into_iter().chain([self.end]).collect::<Vec<_>>()));
            };
            if let Some(first) = by_tag.insert(*tag, *number) {
                anomaly(format!("create {tag} was applied twice, as numbers {first} and {number}"));
            } else if let Some(other) = by_number.insert(*number, *tag) {
                anomaly(format!("number {number} is listed twice, for creates {other} and {tag}"));
            }
            match attempt {
                None => anomaly(format!("no client created a node with tag {tag}")),
                Some(Attempt { kind: Kind::Fail, .. }) => {
                    anomaly(format!("create {tag} was rejected, but its node is listed"));
                }
                Some(Attempt { begin, .. }) if *begin > self.end => {
                    anomaly(format!("create {tag} was listed before it was invoked"));
                }
                Some(Attempt { number: Some(returned), .. }) if returned != number => {
                    anomaly(format!("create {tag} returned number {returned}, but is listed as {number}"));
                }
                Some(_) => {}
            }
        }
        anomalies
    }

    /// Returns anomalies for nodes that were observed before this listing began but are missing from it.
    fn lost(&self, attempts: &BTreeMap<u64, Attempt>) -> Vec<Anomaly> {
        let present: BTreeSet<u64> = self.nodes.iter().map(|(_, tag)| *tag).collect();
        let mut anomalies = Vec::new();
        for (tag, attempt) in attempts.iter().filter(|(tag, _)| !present.contains(tag)) {
            let Some(known) = attempt.known.filter(|known| *known < self.begin) else { continue };
            let how = if attempt.acknowledged == Some(known) { "acknowledged" } else { "listed" };
            let number = attempt.number.map(|number| number.to_string()).unwrap_or_default();
            let what = format!("number {number} was {how} and is lost (create {tag})");
            anomalies.push(Anomaly::new(what, [attempt.begin, known, self.end]));
        }
        anomalies
    }
}

/// Returns an anomaly for each sequence number that was assigned to two creates.
fn duplicate_numbers(attempts: &BTreeMap<u64, Attempt>) -> Vec<Anomaly> {
    let mut by_number: BTreeMap<u64, usize> = BTreeMap::new();
    let mut anomalies = Vec::new();
    for attempt in attempts.values() {
        let (Some(number), Some(end)) = (attempt.number, attempt.acknowledged) else { continue };
        if let Some(other) = by_number.insert(number, end) {
            anomalies.push(Anomaly::new(format!("number {number} was assigned twice"), [other, end]));
        }
    }
    anomalies
}

/// Returns an anomaly for each create whose sequence number is lower than a number that had already been
/// observed when the create was invoked.
fn out_of_order(attempts: &BTreeMap<u64, Attempt>) -> Vec<Anomaly> {
    let known = |attempt: &Attempt| Some((attempt.known?, attempt.number?));
    let greatest = RunningMax::of(attempts.values().filter_map(known));
    let mut anomalies = Vec::new();
    for attempt in attempts.values() {
        let Some((end, number)) = known(attempt) else { continue };
        if let Some((other, before)) = greatest.before(attempt.begin)
            && other > number
        {
            anomalies.push(Anomaly::new(
                format!("number {number} was assigned after {other} had been acknowledged or listed"),
                [before, attempt.begin, end],
            ));
        }
    }
    anomalies
}
