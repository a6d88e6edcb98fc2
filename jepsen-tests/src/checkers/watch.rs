//! Checks that a watcher receives every change exactly once and in order. The workload numbers the changes of
//! each node, and each event carries the number of its change.
//!
//! The checker requires that:
//! - a watcher's events are ordered by zxid, and then by their position within the transaction;
//! - every change acknowledged after the watch started produces an event;
//! - every event belongs to a change that was invoked and not rejected;
//! - all watchers see a change at the same zxid;
//! - if one watcher saw a change, every watcher with later events saw it too. So a change of unknown outcome
//!   is delivered to all watchers or to none.
//!
//! If the server notifies a watcher that it missed events, the watcher only has to receive the changes after
//! the zxid in that notification.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation, Process};

/// Checks watch events for loss, duplication and reordering.
#[derive(Clone, Copy, Debug)]
pub struct Watch;

/// The changes to watched nodes, as a map from (zxid, node index) to (change number, history index). The
/// workload assigns the change number. The history index locates the entry that reports the change.
type Events = BTreeMap<(u64, u32), (u64, usize)>;

/// The events that one watcher received.
#[derive(Default)]
struct WatcherState {
    since: Option<(u64, usize)>,
    last: Option<(u64, u32, usize)>,
    events: Events,
    gaps: usize,
    is_caught_up: bool,
}

impl Checker for Watch {
    fn name(&self) -> &'static str {
        "watch"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut anomalies = Vec::new();
        let mut watchers: BTreeMap<Process, WatcherState> = BTreeMap::new();
        let mut changes = Events::new();
        let mut attempted: BTreeSet<(u32, u64)> = BTreeSet::new();
        let mut rejected: BTreeMap<(u32, u64), usize> = BTreeMap::new();
        for pair in history.pairs() {
            if let Operation::Change { node, number } = pair.invoke.operation {
                attempted.insert((node, number));
                if pair.kind() == Kind::Fail {
                    rejected.insert((node, number), pair.begin);
                }
                let (Kind::Ok, Some(completion), Some(end)) = (pair.kind(), pair.completion, pair.end) else {
                    continue;
                };
                let Some(zxid) = completion.zxid else {
                    let what = format!("change {number} of node {node} was acknowledged without a zxid");
                    anomalies.push(Anomaly::new(what, [pair.begin, end]));
                    continue;
                };
                if let Some((other, earlier)) = changes.insert((zxid, node), (number, end)) {
                    let what = format!("changes {other} and {number} of node {node} are both at zxid {zxid}");
                    anomalies.push(Anomaly::new(what, [earlier, end]));
                }
            }
        }
        // Maps each (node, change number) to its zxid and the index of the history entry that reports it.
        let mut zxids: BTreeMap<(u32, u64), (u64, usize)> =
            changes.iter().map(|((zxid, node), (number, end))| ((*node, *number), (*zxid, *end))).collect();
        let mut all_received = Events::new();
        for (index, entry) in history.entries.iter().enumerate() {
            if entry.kind == Kind::Invoke {
                continue;
            }
            let watcher = watchers.entry(entry.process).or_default();
            match entry.operation {
                Operation::Watch { since: Some(since) } => watcher.since = Some((since, index)),
                Operation::Caught => watcher.is_caught_up = true,
                Operation::Gap => {
                    watcher.gaps += 1;
                    let zxid = entry.zxid.unwrap_or(0);
                    watcher.since = Some((zxid, index));
                    watcher.last = None;
                    // Events before the gap are checked only for their order, not for completeness.
                    watcher.events.clear();
                }
                Operation::Event { node, number, ordinal } => {
                    let zxid = entry.zxid.unwrap_or(0);
                    anomalies.extend(watcher.event(zxid, ordinal, index));
                    watcher.events.insert((zxid, node), (number, index));
                    all_received.entry((zxid, node)).or_insert((number, index));
                    let (applied_at, reported) = *zxids.entry((node, number)).or_insert((zxid, index));
                    if applied_at != zxid {
                        anomalies.push(Anomaly::new(
                            format!(
                                "watcher {} received change {number} of node {node} at zxid {zxid}, but it was applied at {applied_at}",
                                entry.process
                            ),
                            [reported, index],
                        ));
                    }
                    if !attempted.contains(&(node, number)) {
                        anomalies.push(Anomaly::new(
                            format!(
                                "watcher {} received change {number} of node {node}, which no client made",
                                entry.process
                            ),
                            [index],
                        ));
                    }
                    if let Some(begin) = rejected.get(&(node, number)) {
                        anomalies.push(Anomaly::new(
                            format!(
                                "watcher {} received change {number} of node {node}, which was rejected",
                                entry.process
                            ),
                            [*begin, index],
                        ));
                    }
                }
                _ => {}
            }
        }
        watchers.retain(|_, watcher| watcher.since.is_some());
        let mut events = 0;
        for (process, watcher) in &watchers {
            events += watcher.events.len();
            let (since, started) = watcher.since.unwrap_or_default();
            // Also expect the unacknowledged changes that other watchers saw, up to this watcher's last
            // event.
            let reached = watcher.events.keys().next_back().map_or(since, |(zxid, _)| *zxid);
            let after_start = (since.saturating_add(1), 0)..;
            let reported =
                all_received.range(after_start.clone()).take_while(|((zxid, _), _)| *zxid <= reached);
            let reported = reported.filter(|(applied_at, _)| !changes.contains_key(applied_at));
            for ((zxid, node), (number, end)) in changes.range(after_start).chain(reported) {
                match watcher.events.get(&(*zxid, *node)) {
                    Some((received_number, _)) if received_number == number => {}
                    Some((other, index)) => anomalies.push(Anomaly::new(
                        format!(
                            "watcher {process} received change {other} of node {node} at zxid {zxid}, expected change {number}"
                        ),
                        [*end, *index],
                    )),
                    None => anomalies.push(Anomaly::new(
                        format!("watcher {process} never received change {number} of node {node} (zxid {zxid})"),
                        [started, *end],
                    )),
                }
            }
        }
        if anomalies.is_empty() {
            if events == 0 || changes.is_empty() {
                return Verdict::Unknown { reason: "no watcher received an event".into() };
            }
            if let Some((process, _)) = watchers.iter().find(|(_, watcher)| !watcher.is_caught_up) {
                return Verdict::Unknown {
                    reason: format!("watcher {process} did not reach the last change"),
                };
            }
        }
        let gaps: usize = watchers.values().map(|watcher| watcher.gaps).sum();
        Verdict::of(
            anomalies,
            format!(
                "{} changes, {} watchers, {events} events, {gaps} gaps reported",
                changes.len(),
                watchers.len()
            ),
        )
    }
}

impl WatcherState {
    /// Records an event's position (zxid, ordinal). Returns an anomaly unless the event comes after both the
    /// start of the watch and the previous event.
    fn event(&mut self, zxid: u64, ordinal: u32, index: usize) -> Option<Anomaly> {
        let before = self.last.replace((zxid, ordinal, index));
        if let Some((since, started)) = self.since
            && zxid <= since
        {
            return Some(Anomaly::new(
                format!("an event at zxid {zxid} arrived although the watch started after zxid {since}"),
                [started, index],
            ));
        }
        let (last, last_ordinal, at) = before?;
        let what = match (last, last_ordinal).cmp(&(zxid, ordinal)) {
            std::cmp::Ordering::Less => return None,
            std::cmp::Ordering::Equal => "was repeated",
            std::cmp::Ordering::Greater => "arrived out of order",
        };
        Some(Anomaly::new(
            format!("the event at {zxid}.{ordinal} {what} (after {last}.{last_ordinal})"),
            [at, index],
        ))
    }
}
