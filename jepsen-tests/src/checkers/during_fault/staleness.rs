//! Checks that no subscription (a watch or an xDS stream, for example) stays open while it serves stale data.
//! Within a time limit, each stream must either deliver an acknowledged write or be closed.
//!
//! This applies only to writes invoked after the stream was opened. Delivering a later write also counts for
//! all earlier ones, because some streams carry only the latest state.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Window, observations};
use crate::checkers::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};
use crate::observation::Observation;

/// Checks that every subscription, such as a watch stream, either delivers a write or is closed within
/// `bound` after the write was acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Staleness {
    /// How long after a write is acknowledged a subscription, such as a watch, may stay open without
    /// delivering it.
    pub bound: Duration,
}

struct Stream<'a> {
    name: &'a str,
    index: usize,
    opened_us: u64,
    closed_us: u64,
    /// The writes that the stream delivered to its client, as (the write's sequence number, delivery time in
    /// microseconds). Both values are in ascending order.
    deliveries: Vec<(u64, u64)>,
}

impl Checker for Staleness {
    fn name(&self) -> &'static str {
        "staleness"
    }

    fn check(&self, history: &History) -> Verdict {
        let windows = Window::all(history);
        let acknowledged: Vec<(u64, u64, u64)> = (history.pairs().iter())
            .filter(|pair| pair.kind() == Kind::Ok)
            .filter_map(|pair| match pair.invoke.operation {
                Operation::Probe(Observation::Write { number, .. }) => {
                    Some((number, pair.invoke.time_us, pair.completion?.time_us))
                }
                _ => None,
            })
            .collect();
        let streams = streams(history);
        let mut anomalies = Vec::new();
        // For each fault, the longest delivery lag and the stream that had it. The key `None` covers the time
        // outside of faults.
        let mut longest: BTreeMap<Option<usize>, (u64, &str)> = BTreeMap::new();
        for stream in &streams {
            let mut violation: Option<(u64, Option<usize>)> = None;
            for &(number, invoked, acked) in &acknowledged {
                if invoked < stream.opened_us || acked > stream.closed_us {
                    continue;
                }
                let next = stream.deliveries.partition_point(|(delivered, _)| *delivered < number);
                let resolved = stream.deliveries.get(next).map_or(stream.closed_us, |(_, time)| *time);
                let lag = resolved.saturating_sub(acked);
                let fault = windows.iter().position(|one| acked <= one.end_us && one.begin_us <= resolved);
                let limit =
                    fault.map_or(self.bound.as_micros() as u64, |at| windows[at].limit_us(self.bound));
                if lag > limit {
                    violation = violation.max(Some((lag, fault)));
                }
                let worst = longest.entry(fault).or_default();
                *worst = (lag, stream.name).max(*worst);
            }
            if let Some((lag, fault)) = violation {
                let during = describe(&windows, fault);
                let what = format!("{during}: {} stayed open and stale for {} ms", stream.name, lag / 1000);
                anomalies.push(Anomaly::new(what, [stream.index]));
            }
        }
        if longest.is_empty() {
            return Verdict::Unknown { reason: "no change was acknowledged while a stream was open".into() };
        }
        let measurements: Vec<String> = (longest.iter())
            .map(|(fault, (lag, name))| format!("{}: {} ms ({name})", describe(&windows, *fault), lag / 1000))
            .collect();
        Verdict::of(anomalies, format!("{} streams; longest lag: {}", streams.len(), measurements.join("; ")))
    }
}

fn describe(windows: &[Window], fault: Option<usize>) -> &str {
    fault.map_or("no fault", |at| &windows[at].name)
}

fn streams(history: &History) -> Vec<Stream<'_>> {
    let end_us = history.entries.last().map_or(0, |entry| entry.time_us);
    let (mut streams, mut open) = (Vec::new(), BTreeMap::new());
    for (index, entry, observation) in observations(history) {
        match (observation, open.get(&entry.process).copied()) {
            (Observation::Opened { stream: name }, _) => {
                open.insert(entry.process, streams.len());
                let opened_us = entry.time_us;
                streams.push(Stream { name, index, opened_us, closed_us: end_us, deliveries: Vec::new() });
            }
            (Observation::Delivered { number }, Some(at)) => {
                let deliveries = &mut streams[at].deliveries;
                if deliveries.last().is_none_or(|(last, _)| last < number) {
                    deliveries.push((*number, entry.time_us));
                }
            }
            (Observation::Closed { .. }, Some(at)) => {
                streams[at].closed_us = entry.time_us;
                open.remove(&entry.process);
            }
            _ => {}
        }
    }
    streams
}
