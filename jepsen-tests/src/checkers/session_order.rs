//! Checks session guarantees: requests are applied in the order sent, a read sees the session's own writes,
//! and no response is older than an earlier one.
//!
//! A read must return the client's last acknowledged write, unless a write of unknown outcome was applied
//! later. This holds even after the client opens a new session. Opening a session is itself a transaction, so
//! the member that serves the new session has already applied all earlier writes.
//!
//! Clients send their requests in pipelined batches. If a batch is recorded as successful, each of its writes
//! must have a response. A read in such a batch may lack a response, because the connection can be lost after
//! the batch's later writes were applied.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation, Process};

/// Checks FIFO order, read-your-writes and monotonic reads within sessions.
#[derive(Clone, Copy, Debug)]
pub struct SessionOrder;

impl Checker for SessionOrder {
    fn name(&self) -> &'static str {
        "session-order"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut anomalies = Vec::new();
        // Per session: the highest zxid in a response, and the history index of that response.
        let mut reached: BTreeMap<u64, (u64, usize)> = BTreeMap::new();
        // For each process, the value that its next read must return, based on the responses so far.
        let mut written: BTreeMap<Process, u64> = BTreeMap::new();
        // Writes of unknown outcome, by process and session. Such a write may be applied after later writes
        // of the same process: a partitioned client opens a new session while its old one is still valid.
        let mut late: BTreeMap<(Process, u64), BTreeSet<u64>> = BTreeMap::new();
        let (mut checked, mut overtaken) = (0, 0);
        for pair in history.pairs() {
            let entry = pair.completion.unwrap_or(pair.invoke);
            let Operation::Pipeline { session, sent, responses } = &entry.operation else { continue };
            let process = pair.invoke.process;
            let (Kind::Ok, Some(responses), Some(end)) = (pair.kind(), responses, pair.end) else {
                // Each write of this pipeline may have been applied, or may be applied later.
                late.entry((process, *session)).or_default().extend(sent.iter().flatten());
                continue;
            };
            let mut last = written.get(&process).copied().unwrap_or(0);
            let (mut before, mut last_index) = reached.get(session).copied().unwrap_or((0, pair.begin));
            if sent.len() != responses.len() {
                let what = format!("{} requests had {} responses", sent.len(), responses.len());
                anomalies.push(Anomaly::new(what, [pair.begin, end]));
            }
            for (number, response) in sent.iter().zip(responses) {
                let Some((zxid, read)) = response else {
                    match number {
                        Some(number) => {
                            let what = format!("process {process} got no response to its write of {number}");
                            anomalies.push(Anomaly::new(what, [pair.begin, end]));
                            late.entry((process, *session)).or_default().insert(*number);
                        }
                        None => overtaken += 1,
                    }
                    continue;
                };
                checked += 1;
                let (word, is_late) = match number {
                    Some(_) => ("write", *zxid <= before),
                    None => ("read", *zxid < before),
                };
                if is_late {
                    let what = format!(
                        "session {session:x}: a {word} at zxid {zxid} followed a response at zxid {before}"
                    );
                    anomalies.push(Anomaly::new(what, [last_index, pair.begin, end]));
                }
                (before, last_index) = (before.max(*zxid), end);
                let mut own = late.range_mut((process, 0)..=(process, u64::MAX)).map(|(_, late)| late);
                if let Some(seen) = read
                    && let Some(late) = own.find(|late| late.contains(seen))
                {
                    // The read returned a write of unknown outcome, so that write was applied. Earlier writes
                    // of its session can no longer take effect.
                    late.retain(|number| number > seen);
                    last = *seen;
                }
                match (number, read) {
                    (Some(number), _) => last = *number,
                    (None, Some(seen)) if *seen != last => {
                        let what = format!("process {process} wrote {last} and then read {seen}");
                        anomalies.push(Anomaly::new(what, [pair.begin, end]));
                    }
                    _ => {}
                }
            }
            written.insert(process, last);
            reached.insert(*session, (before, last_index));
        }
        if anomalies.is_empty() && checked == 0 {
            return Verdict::Unknown { reason: "no pipeline was acknowledged".into() };
        }
        let facts = format!("{checked} requests in {} sessions, {overtaken} reads overtaken", reached.len());
        Verdict::of(anomalies, facts)
    }
}
