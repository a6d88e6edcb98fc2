//! `quorate migrate back`: writes a ZooKeeper data directory from the cluster or a backup.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use quorate_backup::{replay, snapshot_file};
use quorate_migrate::back::{self, Options, Written};
use quorate_migrate::in_place::Directory;

use crate::commands::backup::keys::Decryption;
use crate::commands::backup::location;
use crate::commands::backup::restore::{At, parse_restore_point};
use crate::context::Context;
use crate::failure::{CONFLICT, Failure, Outcome};
use crate::reporter::Reporter;

const UNREACHABLE_HINT: &str =
    "start this host's member and run the command again as root, or pass --endpoints";

/// Write a ZooKeeper server's data directory from the cluster or a backup.
///
/// Run it on all voters' hosts at once, then stop the members and start ZooKeeper. It waits out the sessions that
/// cannot resume, sets ZooKeeper's outdated files aside, restores myid, and lists what ZooKeeper cannot represent.
/// Without --endpoints, it uses the admin socket of the member that has moved from --data-dir.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("source").required(true).args(["retire", "backup", "snapshot"])))]
pub struct BackArguments {
    /// The server's dataDir.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The server's dataLogDir, if it has one. A move in place remembers it.
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,
    /// Retire the cluster for good, and write its final state.
    #[arg(long)]
    retire: bool,
    /// Write the state in this backup. Later writes are lost.
    #[arg(long, value_name = "DIRECTORY|s3://…")]
    backup: Option<String>,
    /// The backup's restore point: a UTC time, an age or a zxid. Defaults to the latest point.
    #[arg(long, value_name = "TIME|ZXID", value_parser = parse_restore_point, conflicts_with_all = ["retire", "snapshot"])]
    at: Option<At>,
    /// Write the state in this snapshot file. Later writes are lost.
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
    #[command(flatten)]
    decryption: Decryption,
    /// ZooKeeper's epoch, for a backup or snapshot. Must exceed the live cluster's zxid divided by 2^32.
    #[arg(long, conflicts_with = "retire")]
    epoch: Option<u64>,
    /// Continue although nodes lose the protection of roles and the access policy.
    #[arg(long)]
    drop_roles: bool,
    /// Check and try everything, but retire nothing and replace no files.
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(arguments: BackArguments, context: &Context, progress: &Reporter) -> Outcome {
    let keys = arguments.decryption.keys()?;
    let BackArguments { data_dir, log_dir, backup, at, snapshot, epoch, drop_roles, dry_run, .. } = arguments;
    let directory = Directory { data_dir, log_dir };
    let options = Options { directory, epoch, is_dry_run: dry_run, drops_roles: drop_roles };
    let saved = match backup {
        Some(backup) => {
            let store = location::open(&backup, keys, &context.output).await?;
            Some(replay::state_at(&store, At::point(at, context), progress).await?)
        }
        None => snapshot.map(|file| snapshot_file::read(&file, &keys)).transpose()?.map(|file| file.state),
    };
    let mut admin = context.preferring(back::local_socket(&options.directory).as_deref())?.api.admin;
    let written = match saved {
        Some(state) => {
            let live = admin.current_member().await.ok().map(|(_, zxid)| zxid);
            if live.is_none() {
                context.output.warn(
                    "cannot read the live cluster's epoch, so --epoch is checked only against the backup",
                );
            }
            back::from_backup(&state, live, &options, progress).await?
        }
        None => back::from_cluster(admin, &options, progress).await.map_err(|error| {
            match error.is_unavailable() {
                true => Failure::from(error).with_hint(UNREACHABLE_HINT),
                false => error.into(),
            }
        })?,
    };
    let Written { data_dir, nodes, sessions, epoch, findings, .. } = &written;
    let (verb, findings) = (if dry_run { "would write" } else { "wrote" }, super::check::list(findings));
    progress.show(&written, |_| {
        format!(
            "{findings}{verb} {nodes} nodes and {sessions} sessions to {}, in epoch {epoch}",
            data_dir.display()
        )
    })?;
    if written.findings.iter().any(|finding| finding.blocking) {
        Err(Failure::Silent(CONFLICT))
    } else {
        Ok(())
    }
}
