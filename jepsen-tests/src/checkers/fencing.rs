//! Checks fencing tokens: a client that has lost a lock without noticing can no longer write under it.
//!
//! - Each acquisition of the lock gets a unique token. That token is greater than any token observed before
//!   the acquisition was invoked.
//! - In zxid order, the tokens of accepted writes never decrease.
//! - A write must be rejected if it was invoked after its lock was released, or after a greater token was
//!   observed.
//!
//! Two clients may both *assume* that they hold the lock. That is not an anomaly: it is why fencing tokens
//! exist.

use std::collections::BTreeMap;

use super::observed::RunningMax;
use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};

/// Checks lock grants and guarded writes against their fencing tokens.
#[derive(Clone, Copy, Debug)]
pub struct Fencing;

impl Checker for Fencing {
    fn name(&self) -> &'static str {
        "fencing"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut anomalies = Vec::new();
        let mut grants: Vec<(usize, usize, u64)> = Vec::new();
        let mut owners: BTreeMap<u64, usize> = BTreeMap::new();
        let mut released: BTreeMap<u64, usize> = BTreeMap::new();
        // (zxid, token, invocation index, completion index) of every accepted guarded write.
        let mut uses: Vec<(Option<u64>, u64, usize, usize)> = Vec::new();
        let mut rejected = 0;
        for pair in history.pairs() {
            let (Kind::Ok, Some(completion), Some(end)) = (pair.kind(), pair.completion, pair.end) else {
                continue;
            };
            match completion.operation {
                Operation::Acquire { token: Some(token) } => {
                    if let Some(other) = owners.insert(token, end) {
                        anomalies
                            .push(Anomaly::new(format!("token {token} was granted twice"), [other, end]));
                    }
                    grants.push((pair.begin, end, token));
                }
                Operation::Release { token } => {
                    released.insert(token, end);
                }
                Operation::UseLock { token, accepted: Some(true) } => {
                    uses.push((completion.zxid, token, pair.begin, end));
                }
                Operation::UseLock { accepted: Some(false), .. } => rejected += 1,
                _ => {}
            }
        }
        let granted = grants.iter().map(|(_, end, token)| (*end, *token));
        let greatest = RunningMax::of(granted.chain(uses.iter().map(|(_, token, _, end)| (*end, *token))));
        for (begin, end, token) in &grants {
            if let Some((greater, known)) = greatest.before(*begin)
                && greater >= *token
            {
                anomalies.push(Anomaly::new(
                    format!("token {token} was granted after token {greater}"),
                    [known, *begin, *end],
                ));
            }
        }
        let mut in_order: Vec<(u64, u64, usize)> =
            uses.iter().filter_map(|(zxid, token, _, end)| Some(((*zxid)?, *token, *end))).collect();
        in_order.sort_unstable();
        for pair in in_order.windows(2) {
            let [(before, old, first), (zxid, token, second)] = pair else { continue };
            if token < old {
                anomalies.push(Anomaly::new(
                    format!("token {token} was accepted at zxid {zxid}, after token {old} at {before}"),
                    [*first, *second],
                ));
            }
        }
        for (zxid, token, begin, end) in &uses {
            let at_zxid = zxid.map(|zxid| format!(" at zxid {zxid}")).unwrap_or_default();
            if let Some(release) = released.get(token)
                && release < begin
            {
                anomalies.push(Anomaly::new(
                    format!("token {token} was accepted{at_zxid}, after its release"),
                    [*release, *begin, *end],
                ));
            }
            // Granting a greater token invalidates all earlier tokens.
            if let Some((greater, known)) = greatest.before(*begin)
                && greater > *token
            {
                anomalies.push(Anomaly::new(
                    format!("token {token} was accepted{at_zxid}, after the grant of token {greater}"),
                    [known, *begin, *end],
                ));
            }
        }
        if anomalies.is_empty() && uses.is_empty() {
            return Verdict::Unknown { reason: "no guarded write was accepted".into() };
        }
        Verdict::of(
            anomalies,
            format!("{} grants, {} guarded writes accepted, {rejected} rejected", grants.len(), uses.len()),
        )
    }
}
