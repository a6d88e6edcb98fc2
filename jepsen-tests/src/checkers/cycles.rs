//! Finds and classifies cycles in the dependency graph of transactions.
//!
//! Real-time order needs only a linear number of edges, because the graph gets one extra node for each
//! transaction completion, and these nodes are chained in time order. Each transaction has an edge to its own
//! completion node, and an edge from the last completion node before its invocation.

use std::collections::BTreeMap;

/// The kind of dependency that orders a source transaction before a target transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Edge {
    /// The target overwrote the source's write.
    WriteWrite,
    /// The target read the source's write.
    WriteRead,
    /// The target overwrote what the source read (an anti-dependency).
    ReadWrite,
    /// The source completed before the target was invoked.
    Time,
}

/// A dependency graph whose nodes are transaction indexes.
pub(super) struct Graph {
    count: usize,
    edges: BTreeMap<usize, Vec<(usize, Edge)>>,
}

impl Graph {
    pub(super) fn new(count: usize) -> Graph {
        Graph { count, edges: BTreeMap::new() }
    }

    /// Adds an edge. Self-loops are ignored.
    pub(super) fn edge(&mut self, from: usize, to: usize, edge: Edge) {
        if from != to {
            self.edges.entry(from).or_default().push((to, edge));
        }
    }

    /// Finds dependency cycles. For each strongly connected component, returns the name of the anomaly (such
    /// as G0) and the indexes of the transactions involved.
    ///
    /// The search starts with write-write edges only, then adds write-read, read-write and real-time edges in
    /// turn. It stops at the first stage that has a cycle. `times` holds the history indexes at which each
    /// transaction was invoked and completed.
    pub(super) fn cycles(mut self, times: &[(usize, Option<usize>)]) -> Vec<(&'static str, Vec<usize>)> {
        let kinds: [(&'static str, &[Edge]); 3] = [
            ("G0", &[Edge::WriteWrite]),
            ("G1c", &[Edge::WriteWrite, Edge::WriteRead]),
            ("", &[Edge::WriteWrite, Edge::WriteRead, Edge::ReadWrite]),
        ];
        let mut found = Vec::new();
        for (name, edges) in kinds {
            for component in self.components(edges, self.count) {
                let name = if name.is_empty() { self.classify_anti_dependency(&component) } else { name };
                found.push((name, component));
            }
            if !found.is_empty() {
                return found;
            }
        }
        let nodes = self.count + self.add_time(times);
        let all = [Edge::WriteWrite, Edge::WriteRead, Edge::ReadWrite, Edge::Time];
        let components = self.components(&all, nodes).into_iter();
        components
            .map(|mut component| {
                component.retain(|node| *node < self.count);
                ("real-time order violation", component)
            })
            .collect()
    }

    /// Adds real-time order to the graph, with one extra node per completion time instead of an edge per pair
    /// of transactions. Returns the number of nodes added.
    fn add_time(&mut self, times: &[(usize, Option<usize>)]) -> usize {
        let mut ends: Vec<(usize, usize)> =
            times.iter().enumerate().filter_map(|(index, (_, end))| Some(((*end)?, index))).collect();
        ends.sort_unstable();
        for (position, (_, transaction)) in ends.iter().enumerate() {
            self.edge(*transaction, self.count + position, Edge::Time);
            if position + 1 < ends.len() {
                self.edge(self.count + position, self.count + position + 1, Edge::Time);
            }
        }
        for (index, (begin, _)) in times.iter().enumerate() {
            let before = ends.partition_point(|(end, _)| end < begin);
            if before > 0 {
                self.edge(self.count + before - 1, index, Edge::Time);
            }
        }
        ends.len()
    }

    /// Names the anomaly of a component with read-write (anti-dependency) edges: G-single if some cycle has
    /// exactly one such edge, otherwise G2.
    fn classify_anti_dependency(&self, component: &[usize]) -> &'static str {
        let others = [Edge::WriteWrite, Edge::WriteRead];
        for from in component {
            for (to, edge) in self.edges.get(from).into_iter().flatten() {
                if *edge == Edge::ReadWrite && component.contains(to) && self.reaches(*to, *from, &others) {
                    return "G-single";
                }
            }
        }
        "G2"
    }

    fn reaches(&self, from: usize, to: usize, allowed: &[Edge]) -> bool {
        let mut seen = std::collections::BTreeSet::from([from]);
        let mut left = vec![from];
        while let Some(node) = left.pop() {
            if node == to {
                return true;
            }
            for (next, edge) in self.edges.get(&node).into_iter().flatten() {
                if allowed.contains(edge) && seen.insert(*next) {
                    left.push(*next);
                }
            }
        }
        false
    }

    /// Returns the strongly connected components with two or more nodes. Uses Tarjan's algorithm with an
    /// explicit stack, because a cycle may be as long as the history.
    fn components(&self, allowed: &[Edge], nodes: usize) -> Vec<Vec<usize>> {
        const UNSEEN: usize = usize::MAX;
        let mut order = vec![UNSEEN; nodes];
        let mut low = vec![0; nodes];
        let mut is_open = vec![false; nodes];
        let (mut open, mut components, mut count) = (Vec::new(), Vec::new(), 0);
        let none = Vec::new();
        for root in 0..nodes {
            if order[root] != UNSEEN {
                continue;
            }
            let mut path = vec![(root, 0)];
            while let Some((node, next)) = path.last_mut() {
                let node = *node;
                if *next == 0 {
                    (order[node], low[node]) = (count, count);
                    count += 1;
                    open.push(node);
                    is_open[node] = true;
                }
                let edges = self.edges.get(&node).unwrap_or(&none);
                match edges.get(*next) {
                    Some((to, edge)) => {
                        *next += 1;
                        if !allowed.contains(edge) {
                            // Ignore edges of other kinds.
                        } else if order[*to] == UNSEEN {
                            path.push((*to, 0));
                        } else if is_open[*to] {
                            low[node] = low[node].min(order[*to]);
                        }
                    }
                    None => {
                        path.pop();
                        if let Some((above, _)) = path.last() {
                            low[*above] = low[*above].min(low[node]);
                        }
                        if low[node] == order[node] {
                            let from = open.iter().rposition(|other| *other == node).unwrap_or(0);
                            let component = open.split_off(from);
                            component.iter().for_each(|node| is_open[*node] = false);
                            if component.len() > 1 {
                                components.push(component);
                            }
                        }
                    }
                }
            }
        }
        components
    }
}
