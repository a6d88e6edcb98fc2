//! Checks that versioned registers are linearizable. Each key is checked independently.
//!
//! The search is Wing and Gong's algorithm with Lowe's memoization. It walks invocations and completions in
//! time order. It picks an invoked operation whose result is consistent with the register, linearizes it, and
//! starts over. When it reaches the completion of an operation that it has not linearized, it backtracks. A
//! cache of (linearized operations, register state) avoids repeated work.
//!
//! ```text
//!   p1  |--- write 1 ---|            order: write 1, read 1, write 2, read 2: linearizable
//!   p2        |--- write 2 ---|
//!   p3            |read 1|   |read 2|
//! ```
//!
//! An operation of unknown outcome has no completion: it may be linearized at any later point or not at all.
//! Beyond [`STEPS_MAX`] or [`SEEN_BYTES_MAX`] the search stops and the verdict is unknown.

use std::collections::{BTreeMap, HashSet};

use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation, Pair};

/// The maximum number of search steps per key (about ten seconds). A longer search gives an unknown verdict.
const STEPS_MAX: u64 = 20_000_000;
/// The maximum size in bytes of one key's cache of visited states. A larger cache gives an unknown verdict.
const SEEN_BYTES_MAX: usize = 2 << 30;

/// Checks reads, writes and compare-and-sets of registers for linearizability.
#[derive(Clone, Copy, Debug)]
pub struct Linearizable {
    /// Every register's value and version before the first operation.
    pub initial: (u64, i32),
}

/// One register operation to be linearized.
#[derive(Clone, Debug)]
struct Call {
    action: Action,
    /// The history index of the operation's invocation.
    begin: usize,
    end: Option<usize>,
    /// Whether the operation was acknowledged. If so, every linearization must include it.
    is_known: bool,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Read { value: u64, version: i32 },
    Write { value: u64, version: Option<i32> },
    CompareAndSet { expected: i32, value: u64, applied: Option<bool> },
}

/// A register's state: (value, version).
type Register = (u64, i32);

impl Action {
    /// Returns the register's state after this action, or `None` if the recorded result is impossible in this
    /// state.
    fn apply(self, (value, version): Register) -> Option<Register> {
        match self {
            Action::Read { value: seen, version: at } => {
                (seen == value && at == version).then_some((value, version))
            }
            Action::Write { value: new, version: made } => {
                let next = version + 1;
                made.is_none_or(|made| made == next).then_some((new, next))
            }
            Action::CompareAndSet { expected, value: new, applied } => {
                let fits = expected == version;
                match applied {
                    Some(applied) if applied != fits => None,
                    _ if fits => Some((new, version + 1)),
                    _ => Some((value, version)),
                }
            }
        }
    }
}

impl Checker for Linearizable {
    fn name(&self) -> &'static str {
        "linearizable"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut keys: BTreeMap<u32, Vec<Call>> = BTreeMap::new();
        for pair in history.pairs() {
            if let Some((key, call)) = call(&pair) {
                keys.entry(key).or_default().push(call);
            }
        }
        let known = keys.values().flatten().filter(|call| call.is_known).count();
        if known == 0 {
            return Verdict::Unknown { reason: "no register was read or written".into() };
        }
        let mut anomalies = Vec::new();
        for (key, calls) in &keys {
            match search(calls, self.initial) {
                Search::Linearizable => {}
                Search::Stuck(entries) => anomalies.push(Anomaly::new(
                    format!("register {key}: no order of its operations is a valid linearization"),
                    entries,
                )),
                // An anomaly already found for another key takes precedence over an unknown verdict.
                Search::TooLong if anomalies.is_empty() => {
                    return Verdict::Unknown {
                        reason: format!(
                            "register {key}: search exceeded {STEPS_MAX} steps or {SEEN_BYTES_MAX} bytes"
                        ),
                    };
                }
                Search::TooLong => {}
            }
        }
        Verdict::of(anomalies, format!("{known} operations on {} registers", keys.len()))
    }
}

/// Converts a history operation to its register key and [`Call`]. Returns `None` for operations that the
/// search can ignore, such as failed ones and reads without a response.
fn call(pair: &Pair<'_>) -> Option<(u32, Call)> {
    let kind = pair.kind();
    if kind == Kind::Fail {
        return None;
    }
    let is_known = kind == Kind::Ok;
    let operation = match (is_known, pair.completion) {
        (true, Some(completion)) => &completion.operation,
        _ => &pair.invoke.operation,
    };
    let (key, action) = match *operation {
        Operation::Read { key, value } => {
            let (value, version) = match value {
                Some(seen) => seen,
                // An acknowledged read must have a value. Substitute an impossible register state, so that
                // the search reports an anomaly.
                None if is_known => (u64::MAX, i32::MIN),
                // A read without a response constrains nothing.
                None => return None,
            };
            (key, Action::Read { value, version })
        }
        Operation::Write { key, value, version } => (key, Action::Write { value, version }),
        Operation::CompareAndSet { key, expected, value, applied } => {
            (key, Action::CompareAndSet { expected, value, applied })
        }
        _ => return None,
    };
    let end = if is_known { pair.end } else { None };
    Some((key, Call { action, begin: pair.begin, end, is_known }))
}

enum Search {
    Linearizable,
    /// No linearization exists. The vector holds the history indexes of the operations around the farthest
    /// point that the search reached. They are shown in the error report.
    Stuck(Vec<usize>),
    TooLong,
}

/// A node of the doubly linked `List`. It represents either the invocation or the completion of one call.
#[derive(Clone, Copy, Debug)]
struct Node {
    call: usize,
    is_begin: bool,
    previous: usize,
    next: usize,
}

/// A circular list of invocations and completions. Node 0 is the sentinel.
struct List {
    nodes: Vec<Node>,
    /// For each call, the index in `nodes` of its invocation and of its completion, if any.
    positions: Vec<(usize, Option<usize>)>,
}

impl List {
    fn new(calls: &[Call]) -> List {
        let mut points: Vec<(usize, bool, usize)> = Vec::with_capacity(calls.len() * 2);
        for (index, call) in calls.iter().enumerate() {
            points.push((call.begin, true, index));
            points.extend(call.end.map(|end| (end, false, index)));
        }
        points.sort_unstable();
        let last = points.len();
        let mut nodes =
            vec![Node { call: usize::MAX, is_begin: false, previous: last, next: usize::from(last > 0) }];
        let mut positions = vec![(0, None); calls.len()];
        for (index, (_, is_begin, call)) in points.into_iter().enumerate() {
            let position = index + 1;
            nodes.push(Node {
                call,
                is_begin,
                previous: index,
                next: if position == last { 0 } else { position + 1 },
            });
            if is_begin {
                positions[call].0 = position;
            } else {
                positions[call].1 = Some(position);
            }
        }
        List { nodes, positions }
    }

    fn unlink(&mut self, position: usize) {
        let Node { previous, next, .. } = self.nodes[position];
        self.nodes[previous].next = next;
        self.nodes[next].previous = previous;
    }

    fn relink(&mut self, position: usize) {
        let Node { previous, next, .. } = self.nodes[position];
        self.nodes[previous].next = position;
        self.nodes[next].previous = position;
    }

    fn lift(&mut self, call: usize) {
        let (begin, end) = self.positions[call];
        self.unlink(begin);
        if let Some(end) = end {
            self.unlink(end);
        }
    }

    /// Reinserts a call's invocation and completion, which [`List::lift`] removed from the list. Calls must
    /// be reinserted in the reverse order of their removal.
    fn put_back(&mut self, call: usize) {
        let (begin, end) = self.positions[call];
        if let Some(end) = end {
            self.relink(end);
        }
        self.relink(begin);
    }
}

/// A bit set of the calls that have been linearized.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Linearized(Vec<u64>);

impl Linearized {
    fn flip(&mut self, call: usize) {
        self.0[call / 64] ^= 1 << (call % 64);
    }
}

fn search(calls: &[Call], initial: Register) -> Search {
    let mut list = List::new(calls);
    let mut register = initial;
    let mut linearized = Linearized(vec![0; calls.len().div_ceil(64)]);
    let mut left = calls.iter().filter(|call| call.is_known).count();
    let mut seen: HashSet<(Linearized, Register)> = HashSet::new();
    let mut stack: Vec<(usize, Register)> = Vec::new();
    let mut position = list.nodes[0].next;
    let mut farthest = 0;
    let mut steps = 0_u64;
    while left > 0 {
        steps += 1;
        if steps > STEPS_MAX || seen.len() * size_of_val(&linearized.0[..]) > SEEN_BYTES_MAX {
            return Search::TooLong;
        }
        let node = list.nodes[position];
        if position != 0 && node.is_begin {
            let call = &calls[node.call];
            if let Some(next) = call.action.apply(register) {
                linearized.flip(node.call);
                if seen.insert((linearized.clone(), next)) {
                    stack.push((node.call, register));
                    register = next;
                    left -= usize::from(call.is_known);
                    list.lift(node.call);
                    position = list.nodes[0].next;
                    continue;
                }
                linearized.flip(node.call);
            }
            position = node.next;
            continue;
        }
        // Reached the end of the history or the completion of a call that is not linearized: backtrack.
        if position != 0 {
            farthest = farthest.max(calls[node.call].end.unwrap_or(0));
        }
        let Some((call, before)) = stack.pop() else {
            return Search::Stuck(around(calls, farthest));
        };
        list.put_back(call);
        linearized.flip(call);
        register = before;
        left += usize::from(calls[call].is_known);
        position = list.nodes[list.positions[call].0].next;
    }
    Search::Linearizable
}

/// Selects the calls to show in the error report of a failed search, and returns their history indexes.
/// `farthest` is the highest history index that the search reached. The selected calls were in flight at that
/// index, or completed shortly before it.
fn around(calls: &[Call], farthest: usize) -> Vec<usize> {
    let mut near: Vec<&Call> = calls.iter().filter(|call| call.begin <= farthest).collect();
    near.sort_by_key(|call| call.end.unwrap_or(usize::MAX).min(farthest + 1));
    let mut entries: Vec<usize> =
        near.iter().rev().take(12).flat_map(|call| [Some(call.begin), call.end]).flatten().collect();
    entries.sort_unstable();
    entries
}
