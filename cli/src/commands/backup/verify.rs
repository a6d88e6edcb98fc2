//! `quorate backup verify`: replays a whole backup, and prints the verdict.

use clap::Args;
use quorate_backup::objects::ClusterIds;
use quorate_backup::ranges::describe;
use quorate_backup::store::Store;
use quorate_backup::verify::{Verified, verify};

use super::keys::Decryption;
use super::location::{self, PROGRESS_TEMPLATE};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::reporter::Reporter;

/// Verify a backup by replaying it and comparing digests with those recorded from the cluster.
#[derive(Args, Debug)]
pub struct VerifyArguments {
    /// Backup location.
    #[arg(long, value_name = "DIRECTORY|s3://…")]
    from: String,
    /// Also check that the backup with this name, as `cluster status` shows it, has not lost its newest
    /// files. The files must reach the latest point that the running cluster has recorded for the backup.
    /// Without this option, such a loss cannot be detected.
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    decryption: Decryption,
}

pub async fn run(arguments: &VerifyArguments, context: &mut Context) -> Outcome {
    let store = location::open(&arguments.from, arguments.decryption.keys()?, &context.output).await?;
    // Fetch the report before the files are listed, because a running backup advances both.
    let reported_ms = match &arguments.name {
        Some(name) => Some(reported_time(context, &store, name).await?),
        None => None,
    };
    let mut verified = verify(&store, &Reporter::new(context.output, PROGRESS_TEMPLATE)).await?;
    if let Some(reported_ms) = reported_ms {
        verified.require(reported_ms);
    }
    verified.verdict()?;
    context.output.show(&verified, |style| {
        let Verified { snapshots, entries, digests, gaps, .. } = &verified;
        let mut lines = vec![
            format!(
                "{}: {snapshots} snapshot(s), {entries} entries; all checksums and {digests} digest(s) of replayed state match",
                style.good("valid")
            ),
            format!("restorable: {}", describe(&verified.ranges)),
        ];
        lines.extend(verified.encryption.iter().flat_map(|protection| protection.lines()));
        if *gaps > 0 {
            lines.push(style.warn(&format!("the backup has {gaps} gaps, in which no point can be restored:")));
            lines.extend(verified.gap_descriptions.iter().map(|gap| format!("  {gap}")));
        }
        lines.join("\n")
    })
}

/// Asks the cluster for the latest restorable time of the backup `name`, in Unix milliseconds. The cluster
/// knows it because `backup run` regularly reports its progress.
async fn reported_time(context: &mut Context, store: &Store, name: &str) -> Outcome<i64> {
    let status = context.api.admin.status().await?;
    let ids = ClusterIds::new(&status.cluster_id, &status.unique_id);
    if let Some((found, expected)) = ids.difference(&store.cluster()) {
        return Err(Failure::conflict(format!(
            "the endpoints belong to cluster {found}, but the backup is of cluster {expected}"
        )));
    }
    let report = status.backups.iter().find(|backup| backup.name == name && !backup.is_inherited);
    report.map(|backup| backup.time_ms).ok_or_else(|| {
        Failure::not_found(format!("no backup is registered as {name}"))
            .with_hint("only the role reader can see the backups; `quorate cluster status` then lists them")
    })
}
