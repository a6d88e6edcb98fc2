//! `quorate backup restore`: restores a point in time into a new cluster, a snapshot file, or a subtree of a
//! running cluster.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_backup::destination::Destination;
use quorate_backup::replay::{keep_irreversible_changes, state_at};
use quorate_backup::restore_point::RestorePoint;
use quorate_backup::store::LOST_AND_FOUND;

use super::keys::Decryption;
use super::location::{self, PROGRESS_TEMPLATE};
use crate::commands::mirror;
use crate::commands::snapshot::restore::restore_state;
use crate::context::Context;
use crate::failure::{CONFLICT, Failure, Outcome};
use crate::output::human::now_ms;
use crate::reporter::Reporter;
use crate::values::parse_duration;

/// The file names to ignore when checking that a data directory is empty. `LOCK` is included because a failed
/// restore leaves that file behind.
const IGNORED: [&str; 2] = [LOST_AND_FOUND, "LOCK"];
/// The directory that marks the files of a killed restore, which the server removes.
const UNFINISHED: &str = "unfinished-restore";

/// Restore a backup to a point in time.
///
/// With --data-dir, create the first member of a new cluster (runs `quorated restore`). The new cluster has a
/// new id, no sessions and no ephemeral nodes. With --subtree, write one subtree into the running cluster.
#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("target").required(true).args(["data_dir", "snapshot", "subtree"])))]
pub struct RestoreArguments {
    /// Backup location.
    #[arg(long, value_name = "DIRECTORY|s3://…")]
    from: String,
    /// Restore point: a UTC time (2026-01-31 13:05:00), an age (10m) or a zxid. Defaults to the latest point.
    #[arg(long, value_name = "TIME|ZXID", value_parser = parse_restore_point)]
    at: Option<At>,
    /// Data directory of the new member. Must be empty or not exist.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Restore into a snapshot file, or - for standard output.
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
    /// Restore this node and its descendants into the running cluster, except ephemeral nodes.
    #[arg(long, value_name = "PATH")]
    subtree: Option<String>,
    /// With --subtree, delete nodes that did not exist at the restore point.
    #[arg(long, requires = "subtree")]
    delete: bool,
    /// With --subtree, check permissions and list what would be written, without writing anything.
    #[arg(long, requires = "subtree", conflicts_with_all = ["data_dir", "snapshot"])]
    dry_run: bool,
    /// Also undo later revocations of tokens, passwords and roles, and let sequence numbers and versions repeat.
    #[arg(long, requires = "at", conflicts_with = "subtree")]
    exact: bool,
    /// With --subtree, restore another cluster's backup, a wider ACL, or a queue without its counter.
    #[arg(long, requires = "subtree")]
    force: bool,
    #[command(flatten)]
    decryption: Decryption,
    /// Additional options for `quorated restore`, such as --member-id 1 --config quorate.toml.
    #[arg(last = true, requires = "data_dir")]
    options: Vec<String>,
}

pub async fn run(arguments: RestoreArguments, context: &mut Context) -> Outcome {
    let RestoreArguments {
        from,
        at,
        data_dir,
        snapshot,
        subtree,
        delete,
        dry_run,
        force,
        exact,
        decryption,
        options,
    } = arguments;
    let keys = decryption.keys()?;
    if delete && subtree.is_none() || !options.is_empty() && data_dir.is_none() {
        return Err(Failure::usage(
            "--delete applies only to --subtree, and the options after -- only to --data-dir",
        ));
    }
    let destination = snapshot.as_ref().map(|file| Destination::open(file, false)).transpose();
    let destination = destination.map_err(|error| match Failure::from(error) {
        failure if failure.exit_code() == CONFLICT => {
            failure.with_hint("it may hold another restore point: delete it, or choose another name")
        }
        failure => failure,
    })?;
    if let Some(directory) = data_dir.as_ref().filter(|directory| is_non_empty(directory)) {
        let what = format!("{} is not empty: restore into an empty or new directory", directory.display());
        return Err(Failure::conflict(what));
    }
    let store = location::open(&from, keys, &context.output).await?;
    let point = At::point(at, context);
    let mut state = state_at(&store, point, &Reporter::new(context.output, PROGRESS_TEMPLATE)).await?;
    let (restored_time, zxid) = (state.time().in_utc(), state.zxid());
    context.output.note(&format!("restoring the state as of {restored_time} UTC, transaction {zxid}"));
    if let Some(path) = subtree {
        return mirror::write_subtree(context, state, &store.cluster(), path, delete, dry_run, force).await;
    }
    if point != RestorePoint::Newest && !exact {
        keep_irreversible_changes(&store, &mut state, &Reporter::new(context.output, PROGRESS_TEMPLATE))
            .await?;
    }
    if let Some((file, destination)) = snapshot.zip(destination) {
        let is_stdout = destination.is_stdout();
        destination.save(&state)?;
        let document =
            serde_json::json!({ "file": file.to_string_lossy(), "zxid": zxid.0, "time_ms": state.time().0 });
        return context.output.show_beside(is_stdout, &document, |_| format!("wrote {}", file.display()));
    }
    let Some(data_dir) = data_dir else { return Ok(()) };
    let hint = "write the restore point to a file with --snapshot FILE, and restore that with `quorated restore` \
                    on a host where the server is installed";
    restore_state(state, &data_dir, &options, hint, context)
}

fn is_non_empty(directory: &Path) -> bool {
    let is_content = |entry: std::fs::DirEntry| IGNORED.iter().all(|name| entry.file_name() != *name);
    !directory.join(UNFINISHED).is_dir()
        && std::fs::read_dir(directory).is_ok_and(|entries| entries.flatten().any(is_content))
}

/// The value of `--at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At {
    point: RestorePoint,
    lacks_zone: bool,
}

impl At {
    /// Returns the point to restore, and notes if its time zone was assumed.
    pub fn point(at: Option<At>, context: &Context) -> RestorePoint {
        if at.is_some_and(|at| at.lacks_zone) {
            context.output.note("--at names no time zone, so it is taken as UTC; for another zone, add an offset such as +02:00");
        }
        at.map_or(RestorePoint::Newest, |at| at.point)
    }
}

/// Parses a time, an age or a zxid.
pub fn parse_restore_point(text: &str) -> Result<At, &'static str> {
    let text = text.trim();
    let point = match parse_duration(text.strip_suffix("ago").unwrap_or(text).trim()) {
        Ok(age) => RestorePoint::Time(now_ms().saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX))),
        Err(_) => text
            .parse()
            .map_err(|_| "expected a UTC time (2026-01-31 13:05:00), one with an offset (+02:00), an age (10m) or a zxid")?,
    };
    Ok(At { point, lacks_zone: RestorePoint::lacks_zone(text) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_counts_back_from_now() {
        let before = now_ms();
        let Ok(RestorePoint::Time(time)) = parse_restore_point("10m ago").map(|at| at.point) else {
            panic!("expected a time")
        };
        assert!((before..=now_ms()).contains(&(time + 600_000)));
        assert_eq!(parse_restore_point("10").map(|at| at.point), Ok(RestorePoint::Zxid(10)));
    }
}
