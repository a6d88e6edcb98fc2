//! Runs a copy whose source does not have to be followed: checks it, writes it, and verifies it.

use quorate_core::access::roles;
use quorate_core::id::Zxid;
use quorate_subtree::{Copier, Options, Origin, Plan, Scope, Tree, Writer};

use super::bulk::Bulk;
use super::connection::Connection;
use super::history::WithHistory;
use super::outcome::{self, Copied, Summary};
use super::progress::{CopyOptions, Progress, REPAIR_ROUNDS_MAX, Steps};
use crate::{Error, Result};

pub(super) struct Job<'a> {
    pub source: &'a dyn Tree<Error>,
    pub target: &'a dyn Tree<Error>,
    pub writer: &'a dyn Writer<Error>,
    /// The target, if it is written with bulk requests.
    pub bulk: Option<&'a Bulk>,
    pub origin: Origin<'static>,
    /// The transaction at which the source was the target's state, if that is known.
    pub restore_point: Option<Zxid>,
    /// Whether the source may change, so that differences after the copy are copied too.
    pub is_source_live: bool,
}

impl<'a> Job<'a> {
    pub fn new(source: &'a dyn Tree<Error>, target: &'a Connection) -> Job<'a> {
        let (writer, bulk, target) = (target.writer(), target.bulk(), target.tree());
        Job {
            source,
            target,
            writer,
            bulk,
            origin: Origin::Quorate,
            restore_point: None,
            is_source_live: false,
        }
    }

    pub async fn run(&self, given: &CopyOptions, progress: &mut Progress<'_>) -> Result<Copied> {
        let (report, top) = (progress.report, &given.path);
        let options = given.for_copier(Scope::without_access(top), self.origin);
        let (steps, since) = (Steps(report), self.restore_point.unwrap_or_default());
        let mut source = WithHistory::read(self.source, self.bulk, top, since).await?;
        let mut plan = self.copier(&source, &options, &steps).check().await?;
        outcome::reject(report, &plan.problems, self.hint())?;
        reject_harm(&plan, given, self.restore_point.is_some())?;
        // The summary counts them.
        progress.copied.ephemerals = std::mem::take(&mut plan.ephemerals).count;
        plan.warnings().into_iter().for_each(|warning| outcome::warn(report, warning));
        if source.is_incomplete && self.restore_point.is_some() && plan.created > 0 {
            report.warn(
                "the cluster no longer retains the full change history since the restore point, so \
                 deleted nodes are recreated with the versions and sequence counters in the backup, \
                 which may be lower than the values that clients last saw",
            );
        }
        if given.dry_run {
            return Ok(Copied::Planned(plan.changes));
        }
        for _ in 0..REPAIR_ROUNDS_MAX {
            if plan.writes == 0 {
                break;
            }
            // Clients may have deleted more nodes meanwhile.
            drop(source);
            source = WithHistory::read(self.source, self.bulk, top, since).await?;
            let copier = self.copier(&source, &options, &steps);
            let conflicts = copier.write(&plan).await?;
            progress.copied.add(&plan);
            plan = copier.compare().await?;
            // Do not undo what clients have done to the copied nodes, such as taking items from a queue.
            if conflicts == 0 && !self.is_source_live {
                break;
            }
        }
        outcome::reject(report, &plan.problems, "the copy may be incomplete; run the command again")?;
        let hint = "either clients changed the subtree during the copy, or the target has ephemeral nodes, which a \
                    copy never replaces or deletes";
        Ok(Copied::Compared(Summary::new(top, plan, progress.copied, self.bulk.is_some(), hint)))
    }

    fn copier<'b>(
        &'b self,
        source: &'b WithHistory<'_>,
        options: &'b Options<'_>,
        steps: &'b Steps<'_>,
    ) -> Copier<'b, Error> {
        Copier { source, target: self.target, writer: self.writer, options, progress: steps }
    }

    fn hint(&self) -> &'static str {
        match self.bulk {
            Some(_) => "nothing was written",
            None => "nothing was written; an admin of a Quorate cluster needs no ACL's permission",
        }
    }
}

/// Fails if the copy would do more than put the source's nodes in place, and that is not confirmed.
pub(super) fn reject_harm(plan: &Plan, given: &CopyOptions, is_restore: bool) -> Result {
    if given.force || given.dry_run {
        return Ok(());
    }
    let harm = match plan.harms(is_restore).first() {
        Some(harm) => outcome::describe(harm.heading, harm.paths),
        None if !is_restore && plan.deleted > 0 && roles::is_admin_only(&given.path) => {
            format!("the copy deletes {} of the nodes in {}, which define access", plan.deleted, given.path)
        }
        None => return Ok(()),
    };
    Err(Error::conflict(harm).with_hint("nothing was written; if this is intended, pass --force"))
}
