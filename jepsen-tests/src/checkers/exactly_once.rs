//! Checks that a retried write never takes effect twice. Each node is written by only one client, so that
//! client's results must obey these rules:
//!
//! - A create succeeds only if the node does not exist, and never fails with `NodeExists`.
//! - A set or delete succeeds only if the node exists, and never fails with `NoNode` on an existing node.
//! - Each acknowledged set raises the version by one. A set of unknown outcome raises it by at most one.
//! - At the end, a node exists if and only if it was created and not deleted.
//!
//! A node is no longer checked once a create or delete of it has had an unknown outcome.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Checker, Verdict};
use crate::history::{Act, History, Kind, Operation};

/// Checks that each create, set and delete is applied at most once.
#[derive(Clone, Copy, Debug)]
pub struct ExactlyOnce;

/// The expected state of one node.
#[derive(Default)]
struct Node {
    created: bool,
    /// Whether a create or delete had an unknown outcome. If so, the node can no longer be checked.
    is_unknown: bool,
    version: i32,
    /// The number of sets with unknown outcome since `version` was last observed.
    unknown: i32,
    last: usize,
}

impl Checker for ExactlyOnce {
    fn name(&self) -> &'static str {
        "exactly-once"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut anomalies = Vec::new();
        let mut nodes: BTreeMap<u64, Node> = BTreeMap::new();
        let mut checked = 0;
        // `acted` is the history index of the last write. `last` is the final read, as (invocation index,
        // completion index, nodes).
        let mut acted = 0;
        let mut last: Option<(usize, usize, BTreeSet<u64>)> = None;
        for pair in history.pairs() {
            let entry = pair.completion.unwrap_or(pair.invoke);
            let end = pair.end.unwrap_or(pair.begin);
            if let (Kind::Ok, Operation::ReadSet { elements: Some(present) }) =
                (pair.kind(), &entry.operation)
            {
                last = Some((pair.begin, end, present.iter().copied().collect()));
            }
            let Operation::Own { node: number, act, version } = entry.operation else { continue };
            let node = nodes.entry(number).or_default();
            acted = acted.max(end);
            let mut anomaly = |what: String| {
                anomalies.push(Anomaly::new(format!("node {number}: {what}"), [node.last, pair.begin, end]));
            };
            match (pair.kind(), act) {
                (Kind::Ok, Act::Create) => {
                    if node.created && !node.is_unknown {
                        anomaly("Create acknowledged although the node existed".into());
                    }
                    (node.created, node.version, node.unknown) = (true, 0, 0);
                }
                (Kind::Ok, Act::Set | Act::Delete) if !node.created && !node.is_unknown => {
                    anomaly(format!("{act:?} acknowledged although the node did not exist"));
                }
                (Kind::Ok, Act::Set) => {
                    if let (Some(version), false) = (version, node.is_unknown) {
                        let least = node.version + 1;
                        if !(least..=least + node.unknown).contains(&version) {
                            anomaly(format!("unexpected version {version} after version {}", node.version));
                        }
                        (node.version, node.unknown) = (version, 0);
                    }
                }
                (Kind::Ok, Act::Delete) => node.created = false,
                (Kind::Info, Act::Set) => node.unknown += 1,
                (Kind::Info | Kind::Invoke, _) => node.is_unknown = true,
                (Kind::Fail, _) => {
                    let why = entry.error.as_deref().unwrap_or_default();
                    // Only `NodeExists` and `NoNode` show that a request was applied twice. Other failures,
                    // such as a request that was never sent, are harmless.
                    let already_existed = act == Act::Create && why.contains("NodeExists");
                    let was_missing = act != Act::Create && node.created && why.contains("NoNode");
                    if (already_existed || was_missing) && !node.is_unknown {
                        anomaly(format!("{act:?} rejected: {why}"));
                    }
                }
            }
            checked += usize::from(pair.kind() == Kind::Ok);
            node.last = end;
        }
        let last = last.filter(|(begin, _, _)| *begin > acted);
        if let Some((begin, end, present)) = &last {
            for (number, node) in nodes.iter().filter(|(_, node)| !node.is_unknown) {
                let what = match (node.created, present.contains(number)) {
                    (true, false) => "is missing from the final read although it was created and not deleted",
                    (false, true) => "is in the final read although it was deleted or never created",
                    _ => continue,
                };
                anomalies.push(Anomaly::new(format!("node {number}: {what}"), [node.last, *begin, *end]));
            }
            for number in present.iter().filter(|number| !nodes.contains_key(number)) {
                anomalies.push(Anomaly::new(format!("no client created node {number}"), [*begin, *end]));
            }
        }
        if anomalies.is_empty() {
            if checked == 0 {
                return Verdict::Unknown { reason: "no write was acknowledged".into() };
            }
            if last.is_none() {
                return Verdict::Unknown { reason: "the nodes were not read after the last write".into() };
            }
        }
        Verdict::of(anomalies, format!("{checked} acknowledged writes on {} nodes", nodes.len()))
    }
}
