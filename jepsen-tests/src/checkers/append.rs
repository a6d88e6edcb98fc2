//! Checks that transactions on lists are strictly serializable, as Jepsen's Elle checker does.
//!
//! Every element is appended only once, so a list shows which transactions wrote it and in which order. This
//! yields dependency edges between transactions:
//!
//! - *ww*: if element B directly follows element A, A's writer precedes B's writer;
//! - *wr*: if a read ends with an element, the element's writer precedes the reader;
//! - *rw*: if a read lacks an element, the reader precedes the element's writer;
//! - *time*: a transaction that completed precedes every transaction invoked later.
//!
//! A cycle is an anomaly: G0 with ww only, G1c with ww and wr, G-single with one rw, G2 with more. A cycle
//! that needs a time edge violates real-time order. Before it searches for cycles, the checker looks for
//! these anomalies:
//!
//! - an element appears twice;
//! - an element was appended by a rejected transaction (G1a), or by no transaction;
//! - two reads of a list diverge: neither is a prefix of the other (a lost update);
//! - a transaction was only partially applied.

use std::collections::{BTreeMap, BTreeSet};

use super::cycles::{Edge, Graph};
use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation, Pair, Step};

/// Checks list-append transactions for strict serializability.
#[derive(Clone, Copy, Debug)]
pub struct Append;

/// A transaction with its outcome and the history indexes of its invocation and acknowledgement.
struct Transaction<'a> {
    kind: Kind,
    begin: usize,
    end: Option<usize>,
    steps: &'a [Step],
}

impl Checker for Append {
    fn name(&self) -> &'static str {
        "append"
    }

    fn check(&self, history: &History) -> Verdict {
        let pairs = history.pairs();
        let transactions: Vec<Transaction<'_>> = pairs.iter().filter_map(transaction).collect();
        let known = transactions.iter().filter(|transaction| transaction.kind == Kind::Ok).count();
        if known == 0 {
            return Verdict::Unknown { reason: "no transaction was acknowledged".into() };
        }
        let mut check_all = Analysis { transactions: &transactions, anomalies: Vec::new() };
        let lists = check_all.lists();
        check_all.elements(&lists);
        check_all.check_atomicity(&lists);
        check_all.cycles(&lists);
        Verdict::of(check_all.anomalies, format!("{known} transactions on {} lists", lists.len()))
    }
}

fn transaction<'a>(pair: &Pair<'a>) -> Option<Transaction<'a>> {
    let entry = match (pair.kind(), pair.completion) {
        (Kind::Ok, Some(completion)) => completion,
        _ => pair.invoke,
    };
    let Operation::Transaction { steps } = &entry.operation else { return None };
    let end = if pair.kind() == Kind::Ok { pair.end } else { None };
    Some(Transaction { kind: pair.kind(), begin: pair.begin, end, steps })
}

struct Analysis<'a> {
    transactions: &'a [Transaction<'a>],
    anomalies: Vec<Anomaly>,
}

impl Analysis<'_> {
    fn anomaly(&mut self, what: String, transactions: &[usize]) {
        let entries: BTreeSet<usize> = transactions
            .iter()
            .flat_map(|index| [Some(self.transactions[*index].begin), self.transactions[*index].end])
            .flatten()
            .collect();
        self.anomalies.push(Anomaly::new(what, entries.into_iter().collect::<Vec<_>>()));
    }

    /// Returns the longest version of each list that any transaction saw. A transaction's version is the list
    /// that it read, followed by the element that it appended, if any. Reports an anomaly if two versions
    /// diverge, that is, if neither is a prefix of the other.
    fn lists(&mut self) -> BTreeMap<u32, Vec<u64>> {
        let mut longest: BTreeMap<u32, (Vec<u64>, usize)> = BTreeMap::new();
        let transactions = self.transactions;
        for (index, transaction) in transactions.iter().enumerate() {
            for step in transaction.steps {
                let Some(before) = &step.before else { continue };
                let seen: Vec<u64> = before.iter().copied().chain(step.append).collect();
                let (list, reader) = longest.entry(step.list).or_insert_with(|| (Vec::new(), index));
                let shared = list.len().min(seen.len());
                if list[..shared] != seen[..shared] {
                    let what =
                        format!("list {}: two reads diverge, neither is a prefix of the other", step.list);
                    let other = *reader;
                    self.anomaly(what, &[other, index]);
                } else if seen.len() > list.len() {
                    (*list, *reader) = (seen, index);
                }
            }
        }
        longest.into_iter().map(|(list, (elements, _))| (list, elements)).collect()
    }

    /// Maps each (list, element) to the index of the transaction that appended it.
    fn writers(&self) -> BTreeMap<(u32, u64), usize> {
        let mut writers = BTreeMap::new();
        for (index, transaction) in self.transactions.iter().enumerate() {
            for step in transaction.steps {
                writers.extend(step.append.map(|element| ((step.list, element), index)));
            }
        }
        writers
    }

    fn elements(&mut self, lists: &BTreeMap<u32, Vec<u64>>) {
        let writers = self.writers();
        for (list, elements) in lists {
            let mut seen = BTreeSet::new();
            for element in elements {
                if !seen.insert(element) {
                    let known: Vec<usize> = writers.get(&(*list, *element)).copied().into_iter().collect();
                    self.anomaly(format!("list {list}: element {element} appears twice"), &known);
                }
                match writers.get(&(*list, *element)) {
                    None => self.anomaly(format!("list {list}: no transaction appended {element}"), &[]),
                    Some(writer) if self.transactions[*writer].kind == Kind::Fail => {
                        let what = format!(
                            "list {list}: {element} is visible although its append was rejected (G1a)"
                        );
                        self.anomaly(what, &[*writer]);
                    }
                    Some(_) => {}
                }
            }
        }
    }

    /// Maps each (list, element) to the history index of the first completed read that contains it.
    fn first_seen(&self) -> BTreeMap<(u32, u64), usize> {
        let mut first_seen = BTreeMap::new();
        for transaction in self.transactions {
            let Some(end) = transaction.end else { continue };
            for step in transaction.steps {
                for element in step.before.iter().flatten() {
                    let seen = first_seen.entry((step.list, *element)).or_insert(end);
                    *seen = end.min(*seen);
                }
            }
        }
        first_seen
    }

    /// Checks that transactions are atomic. Once a transaction is acknowledged or one of its elements has
    /// been read, later reads must contain all of its elements.
    fn check_atomicity(&mut self, lists: &BTreeMap<u32, Vec<u64>>) {
        let mut last_read: BTreeMap<u32, usize> = BTreeMap::new();
        for transaction in self.transactions.iter().filter(|transaction| transaction.kind == Kind::Ok) {
            for step in transaction.steps.iter().filter(|step| step.before.is_some()) {
                let read = last_read.entry(step.list).or_default();
                *read = (*read).max(transaction.begin);
            }
        }
        let first_seen = self.first_seen();
        let transactions = self.transactions;
        for (index, transaction) in transactions.iter().enumerate() {
            let is_visible = |step: &Step| {
                step.append.map(|element| lists.get(&step.list).is_some_and(|list| list.contains(&element)))
            };
            let is_present = transaction.steps.iter().any(|step| is_visible(step) == Some(true));
            // An acknowledged transaction must be visible. An unacknowledged one may be absent entirely.
            if !is_present && transaction.kind != Kind::Ok {
                continue;
            }
            let seen = |step: &Step| first_seen.get(&(step.list, step.append?)).copied();
            let known = transaction.end.or_else(|| transaction.steps.iter().filter_map(seen).min());
            for step in transaction.steps {
                let was_read =
                    last_read.get(&step.list).is_some_and(|read| known.is_some_and(|known| *read > known));
                if is_visible(step) == Some(false) && was_read {
                    let what = format!("list {}: a transaction is only partially visible", step.list);
                    self.anomaly(what, &[index]);
                }
            }
        }
    }

    fn cycles(&mut self, lists: &BTreeMap<u32, Vec<u64>>) {
        let writers = self.writers();
        let mut graph = Graph::new(self.transactions.len());
        for (list, elements) in lists {
            let order: Vec<Option<usize>> =
                elements.iter().map(|element| writers.get(&(*list, *element)).copied()).collect();
            for pair in order.windows(2) {
                if let [Some(before), Some(after)] = pair {
                    graph.edge(*before, *after, Edge::WriteWrite);
                }
            }
            for (index, transaction) in self.transactions.iter().enumerate() {
                let steps = transaction.steps.iter().filter(|step| step.list == *list);
                for before in steps.filter_map(|step| step.before.as_ref()) {
                    let known = before.len().min(order.len());
                    if let Some(Some(writer)) = order[..known].last() {
                        graph.edge(*writer, index, Edge::WriteRead);
                    }
                    if let Some(Some(writer)) = order.get(before.len()) {
                        graph.edge(index, *writer, Edge::ReadWrite);
                    }
                }
            }
        }
        let times: Vec<(usize, Option<usize>)> =
            self.transactions.iter().map(|transaction| (transaction.begin, transaction.end)).collect();
        for (name, cycle) in graph.cycles(&times) {
            self.anomaly(format!("{name}: dependency cycle of {} transactions", cycle.len()), &cycle);
        }
    }
}
