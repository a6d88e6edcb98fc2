//! `quorate migrate`: moves a ZooKeeper ensemble with its sessions. [`quorate_migrate`] does the work.

mod back;
mod check;
mod finish;
mod host;

use std::path::PathBuf;
use std::sync::Arc;

use clap::Subcommand;
use quorate_backup::Report;
use quorate_core::id::Timestamp;
use quorate_migrate::{
    CutoverOptions, DigestCheck, FollowOptions, ImportOptions, Loader, Phase, Record, ServerFiles, Summary,
};
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::table::{Cell, Table};
use crate::output::{Output, human};
use crate::reporter::Reporter;
use crate::values::parse_address;

/// Move a ZooKeeper ensemble to an empty cluster, with its sessions and ephemeral nodes, or back.
///
/// The cluster serves no clients until the migration is complete or aborted. Rerun an interrupted command to
/// resume.
#[derive(Debug, Subcommand)]
pub enum MigrateCommand {
    Check(check::CheckArguments),
    Finish(finish::FinishArguments),
    Back(back::BackArguments),
    Fence(host::FenceArguments),
    Reset(host::ResetArguments),
    /// Import the snapshots and transaction logs of a stopped server: the last leader, if it had followers.
    Files {
        /// The dataDir of the stopped ZooKeeper server. For an ensemble, use the dataDir of the last leader.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// The server's dataLogDir, if it has one.
        #[arg(long, value_name = "DIR")]
        log_dir: Option<PathBuf>,
        /// Import the newest snapshot without the transactions after it.
        #[arg(long, conflicts_with = "log_dir")]
        snapshot_only: bool,
        /// The ensemble ran with enforceQuota=true. Without this flag, hard quotas become soft ones.
        #[arg(long)]
        enforce_quota: bool,
        /// Continue if the tree does not match ZooKeeper's digest.
        #[arg(long)]
        ignore_digest: bool,
    },
    /// Join a running ensemble as an observer, and copy its changes until `migrate cutover` is run.
    Follow {
        /// The servers' quorum addresses, comma-separated: the host and first port of each server.N line.
        #[arg(long, required = true, value_delimiter = ',', value_name = "HOST:PORT", value_parser = parse_address)]
        from: Vec<String>,
        /// Continue if the tree does not match ZooKeeper's digest.
        #[arg(long)]
        ignore_digest: bool,
    },
    /// Show the state and the lag of the migration.
    Status,
    /// Finish the migration: import the last changes from the stopped ensemble's files, and start serving
    /// clients.
    ///
    /// Before you run this, rename the file myid to myid.retired on every ZooKeeper server, so that none can
    /// restart. Then stop the followers, and finally the leader. Afterwards, run `migrate fence` on every server.
    Cutover {
        /// The dataDir of the last leader. If the leader is unknown, repeat this option to pass the dataDirs
        /// of a majority of the servers.
        #[arg(long, required = true, value_name = "DIR")]
        data_dir: Vec<PathBuf>,
        /// The dataLogDir, if the servers have one. Pass one for each --data-dir, in the same order.
        #[arg(long, value_name = "DIR")]
        log_dir: Vec<PathBuf>,
        /// Confirm that the followers stopped before the leader, and that no server can start again.
        #[arg(long)]
        confirm_stopped: bool,
        /// The ensemble ran with enforceQuota=true. Without this flag, hard quotas become soft ones.
        #[arg(long)]
        enforce_quota: bool,
        /// Continue if the tree does not match ZooKeeper's digest.
        #[arg(long)]
        ignore_digest: bool,
    },
    /// Delete what an unfinished migration has copied, and serve clients again.
    Abort,
}

#[derive(Debug, Serialize)]
struct MigrationJson {
    phase: Phase,
    zxid: u64,
    lag: u64,
    leader: Option<u64>,
    epoch: u64,
    updated_ms: i64,
}

pub async fn run(command: MigrateCommand, context: &mut Context) -> Outcome {
    let progress = Arc::new(Reporter::new(context.output, "{spinner} {elapsed}  {msg}").ticking());
    let outcome = execute(command, context, &progress).await;
    progress.finish();
    outcome
}

async fn execute(command: MigrateCommand, context: &Context, progress: &Arc<Reporter>) -> Outcome {
    let connect = async || Loader::connect_for_migration(context.api.admin.duplicate()).await;
    match command {
        MigrateCommand::Check(arguments) => check::run(&arguments, progress),
        MigrateCommand::Finish(arguments) => finish::run(&arguments, progress),
        MigrateCommand::Fence(arguments) => host::fence(arguments, context.output),
        MigrateCommand::Reset(arguments) => host::reset(arguments, progress),
        MigrateCommand::Back(arguments) => back::run(arguments, context, progress).await,
        MigrateCommand::Files { data_dir, log_dir, snapshot_only, ignore_digest, enforce_quota } => {
            let files = ServerFiles::open(&data_dir, log_dir.as_deref())?;
            let mut cluster = connect().await?;
            let options = ImportOptions { snapshot_only, ignore_digest, enforce_quota };
            let summary = quorate_migrate::import_files(&mut cluster, &files, options, &**progress).await?;
            show_summary(progress, &summary)
        }
        MigrateCommand::Follow { from, ignore_digest } => {
            let options = FollowOptions { addresses: from, timeout: context.timeout(), ignore_digest };
            quorate_migrate::follow(&mut connect().await?, options, progress.clone()).await?;
            progress.note("another command has taken over the migration");
            Ok(())
        }
        MigrateCommand::Status => {
            show_status(context.output, quorate_migrate::status(&mut connect().await?).await?)
        }
        MigrateCommand::Cutover { data_dir, log_dir, confirm_stopped, ignore_digest, enforce_quota } => {
            if !log_dir.is_empty() && log_dir.len() != data_dir.len() {
                return Err(Failure::usage("pass one --log-dir for each --data-dir, or omit --log-dir"));
            }
            let mut log_dirs = log_dir.iter().map(PathBuf::as_path);
            let servers = data_dir.iter().map(|directory| ServerFiles::open(directory, log_dirs.next()));
            let servers = servers.collect::<Result<Vec<_>, _>>()?;
            let mut cluster = connect().await?;
            let options = CutoverOptions { is_stop_confirmed: confirm_stopped, ignore_digest, enforce_quota };
            let summary = quorate_migrate::cut_over(&mut cluster, &servers, options, &**progress).await?;
            show_summary(progress, &summary)
        }
        MigrateCommand::Abort => {
            quorate_migrate::abort(&mut connect().await?, &**progress).await?;
            progress.finish();
            let text = "the migration is aborted; the cluster is empty and serves clients";
            context.output.show_field("migration", &None::<MigrationJson>, |_| text.into())
        }
    }
}

fn show_summary(progress: &Reporter, summary: &Summary) -> Outcome {
    progress.finish();
    let Summary { nodes, sessions, zxid, digest } = summary;
    let digest = match digest {
        DigestCheck::Verified => "the tree matches ZooKeeper's digest",
        DigestCheck::Absent => "the tree was not verified: ZooKeeper's data files contain no digest",
        DigestCheck::Mismatch => "the tree does NOT match ZooKeeper's digest",
    };
    progress.show(summary, |_| {
        format!("imported {nodes} nodes and {sessions} sessions up to zxid {zxid:#x}\n{digest}")
    })
}

fn show_status(output: Output, record: Option<Record>) -> Outcome {
    let migration = record.map(|Record { phase, seen, lag, leader, epoch, updated_ms, .. }| MigrationJson {
        phase,
        zxid: seen,
        lag,
        leader,
        epoch,
        updated_ms,
    });
    output.show_field("migration", &migration, |style| {
        let Some(migration) = &migration else { return style.dim("no migration is in progress") };
        let phase = match migration.phase {
            Phase::Copying => "copying the tree",
            Phase::Following => "following",
            Phase::Searching => "looking for ZooKeeper's leader",
            Phase::Stopped => "the ZooKeeper ensemble has stopped; ready for the cutover",
            Phase::Aborting => "aborting",
        };
        let leader =
            migration.leader.map_or("unknown".into(), |id| format!("server {id}, epoch {}", migration.epoch));
        let facts = [
            ("phase", phase.into()),
            ("leader", leader),
            ("zxid", format!("{:#x}", migration.zxid)),
            ("lag", format!("{} transactions", migration.lag)),
            ("updated", human::time(Timestamp(migration.updated_ms), human::now_ms())),
        ];
        Table::facts(style, &facts.map(|(name, value)| (name, Cell::text(value))))
    })
}
