//! Starts a member in a ZooKeeper server's place: reads its [`zoo_cfg`], and runs the
//! [move in place](quorate_migrate::in_place).
//!
//! [`configure`] turns a start's settings into its configuration. [`Move::prepare`] then runs before bootstrap, and
//! [`Move::complete`] before the member serves clients. For any other member they do nothing.
//! [`check`] and [`finish`] do the member's part of `quorate migrate`.

mod bulk;
pub mod check;
pub mod finish;
mod preflight;
mod progress;
pub mod recorded;
mod survey;
pub mod zoo_cfg;

use std::path::Path;

use quorate_config::{Config, ConfigError, Settings};
use quorate_consensus::Platform;
use quorate_frontends::Backend;
use quorate_grpc::bulk::describe;
use quorate_migrate::in_place::{
    Command, Condition, Directory, History, Host, Loaded, MemberRecord, Phase, Plan, Source, Stage,
    is_complete, member_dir,
};
use quorate_migrate::{Error, Loader, Report, Result};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::threads::blocking_io;
use quorate_transport::security::files::TlsError;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use self::bulk::LocalBulk;
use self::progress::Progress;
use self::survey::Offer;

/// What a repeated move cannot ensure, and the remedy.
const REPEATED: (&str, &str) = (
    "an abandoned move has imported these files before: its writes and locks are lost, and no session resumes",
    "locks stay exclusive only if its members have been stopped for one session timeout",
);

/// Why a member cannot take a ZooKeeper server's place.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A certificate or key is unreadable or invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// ZooKeeper's files cannot be imported, or contradict this member's.
    #[error("{}{}", .0, .0.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default())]
    Migration(#[from] Error),
}

/// What is left to do for a member that came from ZooKeeper, before it serves clients.
pub struct Move {
    record: MemberRecord,
    /// ZooKeeper's directory, unless the member has left it.
    directory: Option<Directory>,
    /// `None` if there was nothing to import.
    plan: Option<Plan>,
    import: Option<Import>,
}

/// An import that is not complete on this member.
struct Import {
    source: Source,
    /// The data, if this member imports it and has read it already.
    loaded: Option<Loaded>,
    is_repeated: bool,
}

impl Move {
    /// Checks that this member may start, and agrees with the other voters of a new cluster on what to import.
    pub async fn prepare(config: &Config, platform: &Platform) -> Result<Option<Move>> {
        let Some(record) = config.member_record.clone() else { return Ok(None) };
        // Only now does the member hold the lock that keeps other commands from changing the phase.
        let Some((host, source)) = admit_start(config)?.zip(config.zookeeper_source.clone()) else {
            return Ok(Some(Move { record, directory: None, plan: None, import: None }));
        };
        let directory = &host.directory;
        let mut plan = host.plan();
        let mut loaded = None;
        let mut is_repeated = host.marker.as_ref().is_some_and(|marker| marker.is_repeated);
        let is_new = is_new(config);
        if is_new {
            (plan, loaded) = choose_files(config, platform, &source, &host).await?;
            if let Some(plan) = plan {
                is_repeated = host.would_repeat(plan.history);
                if is_repeated {
                    tracing::warn!("{}; {}", REPEATED.0, REPEATED.1);
                }
                // A reset must find the member, even if it never completes the import.
                MemberRecord { served: host.record.served, ..record.clone() }.write(&directory.data_dir)?;
                directory.begin_import(plan, is_repeated)?;
            }
        } else {
            // Voters that start later must adopt this plan, instead of comparing their files again.
            Offer::Member(plan).publish(&platform.switch);
        }
        let is_pending = is_new || host.phase == Phase::Importing;
        match plan {
            Some(_) => keep_zookeeper_out(config, directory, is_pending)?,
            None => skip_import(&host)?,
        }
        warn_of_risks(config, &host, &record);
        let import = is_pending.then_some(Import { source, loaded, is_repeated });
        Ok(Some(Move { record, directory: Some(host.directory), plan, import }))
    }

    /// Completes the import, and records the settings with which the member will serve clients.
    pub async fn complete(self, backend: &Backend, platform: &Platform) -> Result {
        let Move { record, directory, plan, import } = self;
        Offer::Member(plan).publish(&platform.switch);
        if let Some((import, plan)) = import.zip(plan) {
            import.complete(plan, backend, platform).await?;
        }
        blocking_io(move || recorded::store(&record, directory.as_ref(), plan)).await;
        Ok(())
    }
}

/// Keeps ZooKeeper from starting on the imported files, where it would grant the same locks as Quorate.
fn keep_zookeeper_out(config: &Config, directory: &Directory, is_import_pending: bool) -> Result {
    let is_standalone = config.replica.initial_members.len() == 1;
    match directory.take_over(is_standalone.then_some(config.replica.member.0)) {
        // Stopping a member that has served clients would not keep ZooKeeper out.
        Err(error) if !is_import_pending => {
            tracing::error!("cannot keep ZooKeeper from starting: {error}");
            Ok(())
        }
        fenced => fenced,
    }
}

/// Prepares a member whose cluster imports nothing, and warns if that leaves data behind.
fn skip_import(host: &Host) -> Result {
    host.remove_obsolete_marker()?;
    let has_data = host.directory.history().is_ok_and(|history| history != History::default());
    if has_data {
        tracing::warn!(
            "ZooKeeper's files in {} are not imported into an existing cluster",
            host.directory.data_dir.display()
        );
    }
    Ok(())
}

fn warn_of_risks(config: &Config, host: &Host, record: &MemberRecord) {
    if let Some(keys) = recorded::opening_changes(&host.record, record) {
        tracing::warn!(
            "these settings have changed since the last start, and may make the member more open: {keys}"
        );
    }
    if is_unfinished(config) {
        tracing::warn!(
            "purging ZooKeeper's package would delete this member's data or settings; run `quorate migrate finish` first"
        );
    }
}

/// Inspects this server's files, and agrees with the other voters. Also returns the data if this member imports it.
async fn choose_files(
    config: &Config,
    platform: &Platform,
    source: &Source,
    host: &Host,
) -> Result<(Option<Plan>, Option<Loaded>)> {
    let progress = Progress::new(&platform.switch);
    let (own, limits, report) = (source.clone(), describe(&config.limits), progress.clone());
    let (mut condition, data) = blocking_io(move || own.inspect(&limits, &report)).await?;
    if let Some(problem) = condition.problem() {
        progress.warn(&problem.to_string());
    }
    if condition != Condition::Empty {
        preflight::check_disk(config, data.as_ref())?;
        preflight::check_memory()?;
    }
    // Fencing tokens must exceed those that an abandoned move has given out.
    if let (Condition::Intact { accepted_epoch, .. }, Some(served)) = (&mut condition, host.record.served) {
        *accepted_epoch = (*accepted_epoch).max(served.accepted_epoch.saturating_add(1));
    }
    let Some(plan) = survey::agree(&config.replica, platform, source, condition, host.plan()).await? else {
        return Ok((None, None));
    };
    tracing::info!(
        "member {} has ZooKeeper's newest files ({}), and imports them",
        plan.member,
        plan.history
    );
    Ok((Some(plan), data.filter(|_| plan.member == config.replica.member.0)))
}

impl Import {
    /// Imports the files, or waits until another member has.
    async fn complete(self, plan: Plan, backend: &Backend, platform: &Platform) -> Result {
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
        self.source.directory.mark(Stage::Imported(coordinator.view().cluster_id()))
    }

    async fn import(&mut self, plan: Plan, bulk: &LocalBulk, progress: &Progress) -> Result {
        let coordinator = &bulk.backend.coordinator;
        let mut cluster = Loader::connect_for_migration(bulk.clone()).await?;
        // Connecting has brought this member up to date.
        if coordinator.view().with_state(|state| is_complete(state, plan)) {
            return Ok(());
        }
        if self.loaded.is_none() {
            let (condition, loaded) = self.source.inspect(&describe(coordinator.limits()), progress)?;
            if let Some(problem) = condition.problem() {
                return Err(Error::other(format!("cannot resume the import: {problem}")));
            }
            self.loaded = loaded.filter(|_| condition.history() == plan.history);
        }
        let Some(loaded) = &self.loaded else {
            let problem = format!("cannot resume the import: the files no longer end at {}", plan.history);
            return Err(Error::conflict(problem));
        };
        let summary = loaded.import(&mut cluster, plan, self.is_repeated, progress).await?;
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
pub fn is_unfinished(config: &Config) -> bool {
    config.zookeeper_source.as_ref().is_some_and(|Source { directory, .. }| {
        config.replica.data_dir.starts_with(&directory.data_dir) || directory.marker_path().exists()
    })
}

/// Returns whether the member would bootstrap a new cluster.
fn is_new(config: &Config) -> bool {
    !member_dir::has_data(&config.replica.data_dir) && !config.replica.join
}

/// Completes the `given` settings from a zoo.cfg if there is one, and else from `base`. Also returns warnings about what
/// is ignored.
pub fn complete_settings(
    given: Settings,
    base: Settings,
    zoo_cfg: Option<&Path>,
) -> Result<(Settings, Vec<String>), ConfigError> {
    given.completed_by(|given| {
        let Some(path) = zoo_cfg else { return Ok((given.or(base), Vec::new())) };
        let (settings, ignored) = zoo_cfg::read(path, given)?;
        Ok((settings, ignored.iter().map(|warning| format!("zoo.cfg: {warning}")).collect()))
    })
}

/// Validates the settings of a start, and makes the checks that come before a member takes ZooKeeper's ports, or creates
/// its data directory.
pub fn configure(settings: Settings) -> Result<Config, SetupError> {
    let config = recorded::into_config(settings)?;
    if let Some(host) = admit_start(&config)?.filter(|_| is_new(&config))
        && let Some(problem) = preflight::directory_problems(&config, &host.directory).into_iter().next()
    {
        return Err(problem.into());
    }
    Ok(config)
}

/// Fails if a start would serve outdated data, or lacks the restrictions of the last one. It changes no file. Returns
/// the state of the host if the member starts in ZooKeeper's place.
pub fn admit_start(config: &Config) -> Result<Option<Host>> {
    let own = &config.replica.data_dir;
    let Some(Source { directory, .. }) = &config.zookeeper_source else {
        return Host::check_usable(own).map(|()| None);
    };
    if is_new(config) {
        // A forgotten --data-dir must not create a second member beside the recorded one.
        let recorded = Host::read(directory)?;
        if recorded.phase == Phase::Moved {
            return Err(recorded.reason());
        }
    }
    let host = Host::for_member(directory, own)?;
    host.admit(if config.replica.join { Command::Join } else { Command::Serve })?;
    Host::check_usable(own)?;
    if let Some(record) = &config.member_record {
        recorded::check_variables(&host.record, record)?;
    }
    // A new member compares its files with the other voters' again.
    if !is_new(config)
        && let Some(plan) = host.plan()
    {
        check_no_later_writes(directory, plan.history)?;
    }
    Ok(Some(host))
}

/// Fails if ZooKeeper has accepted writes since the import, because a start would silently discard them.
fn check_no_later_writes(directory: &Directory, imported: History) -> Result {
    let found = directory.history()?;
    if found <= imported {
        return Ok(());
    }
    Err(Error::conflict(format!(
        "ZooKeeper has run since the import: its files in {} ({found}) are newer than the imported ones ({imported})",
        directory.data_dir.display()
    ))
    .with_hint(
        "to keep Quorate's data, move version-2 out of dataDir and dataLogDir. To keep ZooKeeper's, run `quorate \
         migrate reset` on every host",
    ))
}
