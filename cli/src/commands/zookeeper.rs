//! `quorate zookeeper`: syncs the instances that ZooKeeper clients register into the registry.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate::ErrorKind;
use quorate_core::tree::path::{is_within, validate};
use quorate_sources::Options;
use quorate_sources::zookeeper::ZooKeeper;

use super::sources::{self, SourceCommand, label};
use crate::context::Context;
use crate::failure::Outcome;
use crate::values::parse_duration;

/// The parent of the registry and the sources.
const OWN_ROOT: &str = "/quorate";
/// The bounds of the time between scans, which is a quarter of `--stale-after`.
const RESCAN_MIN: Duration = Duration::from_secs(1);
const RESCAN_MAX: Duration = Duration::from_secs(15);

/// Keep the instances of Curator, Spring Cloud Zookeeper and Dubbo in the registry.
#[derive(Debug, Subcommand)]
pub enum ZookeeperCommand {
    /// Follow the instances below a path of this cluster, until Ctrl-C. They stay when the command ends.
    ///
    /// Each node PATH/SERVICE/NODE becomes an instance of NAMESPACE/SERVICE. Of several replicas with the same
    /// --source, one syncs at a time.
    Sync(SyncArguments),
    #[command(flatten)]
    Source(SourceCommand),
}

#[derive(Args, Debug)]
pub struct SyncArguments {
    /// Path below which the services register.
    #[arg(default_value = "/services", value_parser = base_path)]
    path: String,
    /// Namespace that gets the services. A client that may create nodes below the path can attract its traffic.
    #[arg(long, value_name = "NAME", value_parser = label)]
    namespace: String,
    /// Name that marks these instances. Each path needs its own.
    #[arg(long, value_name = "NAME", default_value = "zookeeper", value_parser = label)]
    source: String,
    /// After this long without a working syncer, the instances are used only if a service has no others.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_duration)]
    stale_after: Duration,
}

fn base_path(text: &str) -> Result<String, String> {
    let path = text.to_owned();
    validate(&path).map_err(|error| error.detail)?;
    // The syncer must not follow its own writes.
    if is_within(&path, OWN_ROOT) || is_within(OWN_ROOT, &path) {
        return Err(format!("the path must neither contain {OWN_ROOT} nor be in it"));
    }
    Ok(path)
}

pub async fn run(command: ZookeeperCommand, context: &mut Context) -> Outcome {
    match command {
        ZookeeperCommand::Sync(arguments) => sync(arguments, context).await,
        ZookeeperCommand::Source(command) => sources::run(command, "zookeeper", context).await,
    }
}

async fn sync(arguments: SyncArguments, context: &mut Context) -> Outcome {
    let SyncArguments { path, namespace, source, stale_after } = arguments;
    // The syncer retries after a denial, but one from the start is a mistake.
    if let Err(failure) = super::get::read(context, &path).await
        && !failure.is(ErrorKind::NoNode)
    {
        return Err(failure);
    }
    let options = Options {
        source: source.clone(),
        replica: sources::replica_name(),
        namespaces: [namespace.clone()].into(),
        stale_after,
        ..Options::default()
    };
    let rescan_interval = (stale_after / 4).clamp(RESCAN_MIN, RESCAN_MAX);
    let zookeeper = ZooKeeper { source, path, namespace, rescan_interval };
    sources::sync(&options.source, context, async |client, reporter| {
        quorate_sources::run(client, &zookeeper, &options, reporter).await
    })
    .await
}
