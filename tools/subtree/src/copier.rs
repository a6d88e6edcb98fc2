//! Runs the passes of a copy. Each reads both trees from the start.

use std::collections::BTreeMap;

use quorate_core::id::Zxid;
use quorate_core::tree::path::{is_reserved, parent};

use crate::batch::Batch;
use crate::consul::held_keys;
use crate::headroom::Headroom;
use crate::pairs::Pairs;
use crate::planner::Planner;
use crate::probe::Probe;
use crate::write::{Edit, Write};
use crate::{Failure, Mode, Node, Plan, Scope, Tree, Writer};

/// The kind of source.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// A cluster, or a state that was restored from a backup.
    Quorate,
    /// A subtree file, which may say that some parts were not readable.
    File,
    /// A ZooKeeper ensemble. Holds the czxids of the nodes that this command has already copied, by path. Their
    /// copies are deleted once the source lacks them.
    ZooKeeper(&'a BTreeMap<String, Zxid>),
}

/// What to copy, and how.
#[derive(Clone, Debug)]
pub struct Options<'a> {
    pub scope: Scope,
    pub origin: Origin<'a>,
    /// Whether to delete the nodes that the source lacks.
    pub delete: bool,
    /// Whether to create those missing ancestors that the source lacks too.
    pub creates_parents: bool,
    /// Whether the plan lists every change, which takes memory for each.
    pub lists_changes: bool,
}

impl<'a> Options<'a> {
    pub fn new(scope: Scope, origin: Origin<'a>) -> Self {
        Options { scope, origin, delete: false, creates_parents: false, lists_changes: false }
    }
}

/// Receives the progress of a copy.
pub trait Progress: Send + Sync {
    /// Starts a pass.
    fn begin(&self, _step: &str) {}
    /// Counts one node of the pass.
    fn advance(&self) {}
    /// Reports that a failure has ended the copy after `done` of `total` writes.
    fn stopped(&self, _done: u64, _total: u64) {}
}

impl Progress for () {}

/// A copy from `source` to `target`, which `writer` changes.
pub struct Copier<'a, E> {
    pub source: &'a dyn Tree<E>,
    pub target: &'a dyn Tree<E>,
    pub writer: &'a dyn Writer<E>,
    pub options: &'a Options<'a>,
    pub progress: &'a dyn Progress,
}

/// What a pass does with the writes that it plans.
enum Pass<'p, 'a, E> {
    Compare,
    Check { quotas: &'p mut [Headroom], probe: Option<&'p mut Probe<'a, E>> },
    Write { batch: &'p mut Batch<'a, E>, deletes: bool },
}

impl<'a, E: Failure> Copier<'a, E> {
    /// Compares the trees.
    pub async fn compare(&self) -> Result<Plan, E> {
        self.progress.begin("comparing");
        self.pass(Pass::Compare).await
    }

    /// Compares the trees, and finds out whether the target would accept the writes. Changes nothing.
    pub async fn check(&self) -> Result<Plan, E> {
        self.progress.begin("checking");
        let is_client = matches!(self.writer.mode(), Mode::Client { .. });
        let quotas = self.writer.quotas(&self.options.scope.top).await?;
        let mut quotas: Vec<Headroom> = quotas.into_iter().map(Headroom::new).collect();
        let mut probe = Probe::new(self.writer, self.options.delete);
        let mut plan =
            self.pass(Pass::Check { quotas: &mut quotas, probe: is_client.then_some(&mut probe) }).await?;
        for excess in quotas.iter().filter_map(Headroom::excess) {
            // A bulk write bypasses quotas, so that an admin can always restore what was there.
            if is_client { plan.problems.push(excess) } else { plan.over_quota.push(excess.detail) }
        }
        if plan.problems.is_empty() {
            probe.flush().await?;
            plan.problems = probe.problems;
        }
        Ok(plan)
    }

    /// Writes the differences that `plan` has found, as they are now. Returns the number of writes that were left
    /// out, because other clients changed their nodes meanwhile.
    ///
    /// # Errors
    /// Fails without a write if `plan` has a problem, and stops at one that has arisen since.
    pub async fn write(&self, plan: &Plan) -> Result<u64, E> {
        if let Some(problem) = plan.problems.items.first() {
            return Err(problem.clone().into());
        }
        let mut batch = Batch::new(self.writer);
        // Deletions come first, because they make room in quotas, and for the nodes that replace them.
        for (deletes, is_needed) in [(true, plan.has_deletes), (false, plan.writes > 0)] {
            if !is_needed {
                continue;
            }
            self.progress.begin(if deletes { "deleting" } else { "writing" });
            let passed = self.pass(Pass::Write { batch: &mut batch, deletes }).await.map(drop);
            if let Err(failure) = if passed.is_ok() { batch.flush().await } else { passed } {
                self.progress.stopped(batch.done, plan.writes.max(batch.done));
                return Err(failure);
            }
        }
        Ok(batch.conflicts)
    }

    async fn pass(&self, mut pass: Pass<'_, 'a, E>) -> Result<Plan, E> {
        let scope = &self.options.scope;
        let mut planner = Planner::new(self.options, self.writer, held_keys(self.target, &scope.top).await?);
        // A scan of `/` reaches the quotas too.
        for root in scope.roots().into_iter().filter(|root| *root == scope.top || scope.top != "/") {
            let mut pairs = Pairs::new(self.source.scan(root), self.target.scan(root));
            let mut next = pairs.next().await?;
            if let Some(first) = &next {
                self.visit_ancestors(&mut planner, root, first.source.is_some()).await?;
            }
            while let Some(pair) = next {
                planner.visit(pair);
                self.progress.advance();
                pass.take(&mut planner).await?;
                next = pairs.next().await?;
            }
            planner.leave_all();
            pass.take(&mut planner).await?;
        }
        Ok(planner.plan)
    }

    /// Visits the nearest ancestor of `root` that the target has, and, if they are needed, those that it lacks.
    /// The caller need not be allowed to read any of them.
    async fn visit_ancestors(
        &self,
        planner: &mut Planner<'a, E>,
        root: &str,
        are_needed: bool,
    ) -> Result<(), E> {
        let (mut missing, mut path) = (Vec::new(), root);
        while path != "/" {
            path = parent(path);
            let live = self.target.node(path).await?;
            if let Some(live) = live.or_else(|| is_reserved(path).then(|| Node::denied(path.into()))) {
                planner.existing_ancestor(live);
                break;
            }
            missing.push(path);
        }
        while let Some(path) = missing.pop().filter(|_| are_needed) {
            let source = self.source.node(path).await?;
            planner.missing_ancestor(path, source);
        }
        Ok(())
    }
}

impl<E: Failure> Pass<'_, '_, E> {
    /// Takes the writes that the planner has queued.
    async fn take(&mut self, planner: &mut Planner<'_, E>) -> Result<(), E> {
        let writes: Vec<Write> = std::mem::take(&mut planner.writes);
        match (self, planner.plan.problems.items.first()) {
            (Pass::Compare, _) | (Pass::Check { .. }, Some(_)) => {}
            (Pass::Write { .. }, Some(problem)) => return Err(problem.clone().into()),
            (Pass::Check { quotas, probe }, None) => {
                for write in writes {
                    quotas.iter_mut().for_each(|quota| quota.count(&write));
                    if let Some(probe) = probe {
                        probe.push(write).await?;
                    }
                }
            }
            (Pass::Write { batch, deletes }, None) => {
                for write in writes {
                    if matches!(write.edit, Edit::Delete(_)) == *deletes {
                        batch.push(write).await?;
                    }
                }
            }
        }
        Ok(())
    }
}
