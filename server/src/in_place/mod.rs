//! Runs the [move in place](quorate_migrate::in_place) for a member that starts from a zoo.cfg.
//!
//! [`Move::prepare`] runs before bootstrap, and [`Move::complete`] before the member serves clients.

mod bulk;
pub mod check;
pub mod finish;
mod preflight;
mod progress;
mod survey;

use quorate_frontends::Backend;
use quorate_migrate::in_place::{
    Condition, Directory, History, Loaded, Marker, Plan, Source, Stage, is_complete,
};
use quorate_migrate::{Error, Loader, Report, Result};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::threads::blocking_io;
use quorate_storage::bootstrap_file;
use quorate_storage::files::DiskFiles;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use self::bulk::LocalBulk;
use self::progress::Progress;
use self::survey::Offer;
use crate::config::Config;
use crate::member::Platform;

/// A move that the voters have agreed on.
pub(crate) struct Move {
    source: Source,
    /// `None` if there is nothing to import.
    plan: Option<Plan>,
    /// The data, if this member imports it and has read it already.
    loaded: Option<Loaded>,
}

impl Move {
    /// Checks that this member may start, and agrees with the other voters of a new cluster on what to import.
    pub async fn prepare(config: &Config, platform: &Platform) -> Result<Option<Move>> {
        let Some(source) = config.zookeeper_source.clone() else { return Ok(None) };
        let (replica, directory) = (&config.replica, &source.directory);
        let (is_new, marker) = check_directory(config, directory)?;
        let (mut plan, mut loaded) = (marker.as_ref().map(|marker| marker.plan), None);
        if is_new {
            if let Some(problem) = preflight::directory_problems(config, directory).into_iter().next() {
                return Err(problem);
            }
            let progress = Progress::new(&platform.switch);
            let (own, limits, report) = (source.clone(), bulk::describe(&config.limits), progress.clone());
            let (condition, data) = blocking_io(move || own.inspect(&limits, &report)).await?;
            if let Some(problem) = condition.problem() {
                progress.warn(&problem.to_string());
            }
            if condition != Condition::Empty {
                preflight::check_disk(config, data.as_ref())?;
                preflight::check_memory()?;
            }
            plan = survey::agree(replica, platform, &source, condition, plan).await?;
            if let Some(plan) = plan {
                tracing::info!(
                    "member {} has ZooKeeper's newest files ({}), and imports them",
                    plan.member,
                    plan.history
                );
                directory.mark(Stage::Importing, plan)?;
                loaded = data.filter(|_| plan.member == replica.member.0);
            }
        } else {
            Offer::Member(plan).publish(&platform.switch);
        }
        let is_pending = is_new || marker.is_some_and(|marker| marker.stage == Stage::Importing);
        if plan.is_some() {
            match directory.take_over((replica.initial_members.len() == 1).then_some(replica.member.0)) {
                // Stopping a member that has served clients would not keep ZooKeeper out.
                Err(error) if !is_pending => tracing::error!("cannot keep ZooKeeper from starting: {error}"),
                fenced => fenced?,
            }
        } else if directory.history().is_ok_and(|history| history != History::default()) {
            tracing::warn!(
                "ZooKeeper's files in {} are not imported into an existing cluster",
                directory.data_dir.display()
            );
        }
        if is_unfinished(config) {
            tracing::warn!(
                "purging ZooKeeper's package would delete this member's data or settings; run `quorate migrate finish` first"
            );
        }
        Ok(is_pending.then_some(Move { source, plan, loaded }))
    }

    /// Imports the files, or waits until another member has.
    pub async fn complete(self, backend: &Backend, platform: &Platform) -> Result {
        Offer::Member(self.plan).publish(&platform.switch);
        let Some(plan) = self.plan else { return Ok(()) };
        let bulk = LocalBulk { backend: backend.clone(), environment: platform.environment.clone() };
        let (progress, workers) =
            (Progress::new(&platform.switch), platform.threads.workers.enter(Handle::current));
        // The import computes for seconds between awaits, so it gets a thread. It ends when this future is dropped.
        let (_running, cancelled) = oneshot::channel::<()>();
        blocking_io(move || {
            workers.block_on(async {
                tokio::select! {
                    biased;
                    _ = cancelled => Ok(()),
                    outcome = self.run(plan, bulk, &progress) => outcome,
                }
            })
        })
        .await
    }

    async fn run(mut self, plan: Plan, bulk: LocalBulk, progress: &Progress) -> Result {
        let (coordinator, mut backoff) = (&bulk.backend.coordinator, Backoff::default());
        let is_done = || coordinator.view().with_state(|state| is_complete(state, plan));
        while !is_done() {
            if plan.member != coordinator.member().0 {
                let nodes = coordinator.view().with_state(|state| state.counts().znodes);
                progress.set_status(&format!("waiting for member {}; {nodes} nodes so far", plan.member));
            } else if let Err(error) = self.import(plan, &bulk, progress).await {
                // The last write of an earlier attempt may have been applied meanwhile.
                if !error.is_unavailable() && !is_done() {
                    return Err(error);
                }
                progress.set_status(&format!("retrying: {error}"));
            }
            backoff.wait().await;
        }
        self.source.directory.mark(Stage::Imported(coordinator.view().cluster_id()), plan)
    }

    async fn import(&mut self, plan: Plan, bulk: &LocalBulk, progress: &Progress) -> Result {
        let coordinator = &bulk.backend.coordinator;
        let mut cluster = Loader::connect_for_migration(bulk.clone()).await?;
        // Connecting has brought this member up to date.
        if coordinator.view().with_state(|state| is_complete(state, plan)) {
            return Ok(());
        }
        if self.loaded.is_none() {
            let (condition, loaded) = self.source.inspect(&bulk::describe(coordinator.limits()), progress)?;
            if let Some(problem) = condition.problem() {
                return Err(Error::other(format!("cannot resume the import: {problem}")));
            }
            self.loaded = loaded.filter(|_| condition.history() == plan.history);
        }
        let changed = || {
            Error::conflict(format!("cannot resume the import: the files no longer end at {}", plan.history))
        };
        let summary = self.loaded.as_ref().ok_or_else(changed)?.import(&mut cluster, plan, progress).await?;
        tracing::info!(
            nodes = summary.nodes,
            sessions = summary.sessions,
            digest = ?summary.digest,
            "imported and verified ZooKeeper's data"
        );
        Ok(())
    }
}

/// Returns whether the member has its data in a ZooKeeper server's `dataDir`, or has imported from there and still
/// starts from its zoo.cfg.
pub(crate) fn is_unfinished(config: &Config) -> bool {
    config.zookeeper_source.as_ref().is_some_and(|Source { directory, .. }| {
        config.replica.data_dir.starts_with(&directory.data_dir) || directory.marker_path().exists()
    })
}

/// Fails if a start would serve outdated data. Returns whether the member would bootstrap a new cluster, and
/// the marker of the current move.
fn check_directory(config: &Config, directory: &Directory) -> Result<(bool, Option<Marker>)> {
    let record = bootstrap_file::read(&DiskFiles, &config.replica.data_dir);
    let has_data =
        record.map_err(|error| Error::other(error.to_string()))?.is_some_and(|record| record.is_member);
    let is_new = !has_data && !config.replica.join;
    let (own, theirs) = (config.replica.data_dir.display(), directory.data_dir.display());
    let start_over = "run `quorate migrate reset` on every host";
    if finish::has_left(&config.replica.data_dir) {
        return Err(Error::conflict(format!("`quorate migrate finish` has moved this member out of {own}")).with_hint(
            "start it with its own configuration, or repeat that command if it was interrupted. To move again \
             after `quorate migrate back`, remove that directory",
        ));
    }
    let outdated = || {
        Error::conflict(format!(
            "ZooKeeper's files in {theirs} were imported before and are outdated, but {own} is empty"
        ))
        .with_hint(format!(
            "replace this member (`quorate cluster replace`), or restore a backup. To import them again and \
                 lose all later writes, {start_over}"
        ))
    };
    let Some(marker) = directory.marker()? else {
        return if is_new && directory.is_taken_over() { Err(outdated()) } else { Ok((is_new, None)) };
    };
    match marker.stage {
        Stage::Returned if has_data => {
            Err(Error::conflict(format!("{own} is retired: its data has moved back to ZooKeeper"))
                .with_hint("to move to Quorate again, remove that directory on every host"))
        }
        Stage::Returned => Ok((is_new, None)),
        Stage::Imported(_) if is_new => Err(outdated()),
        Stage::Importing if is_new => Ok((is_new, Some(marker))),
        Stage::Importing | Stage::Imported(_) => {
            let (found, imported) = (directory.history()?, marker.plan.history);
            if found <= imported {
                return Ok((is_new, Some(marker)));
            }
            Err(Error::conflict(format!(
                "ZooKeeper has run since the import: its files in {theirs} ({found}) are newer than the imported ones \
                 ({imported})"
            ))
            .with_hint(format!(
                "to keep Quorate's data, move version-2 out of dataDir and dataLogDir. To keep ZooKeeper's, {start_over}"
            )))
        }
    }
}
