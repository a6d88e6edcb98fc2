//! `quorate kubernetes`: syncs pods into the registry, and lists and removes their sources.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_sources::Options as CommonOptions;
use quorate_sources::kubernetes::Options;

use super::sources::{self, SourceCommand, label};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::values::parse_duration;

/// Keep the pods of Kubernetes Services in the registry.
#[derive(Debug, Subcommand)]
pub enum KubernetesCommand {
    /// Follow a Kubernetes cluster's Services, until Ctrl-C. Their instances stay when the command ends.
    ///
    /// The API server is the one in KUBECONFIG or ~/.kube/config, or else that of this pod. Of several replicas
    /// with the same --source, one syncs at a time.
    Sync(SyncArguments),
    #[command(flatten)]
    Source(SourceCommand),
}

#[derive(Args, Debug)]
pub struct SyncArguments {
    /// Name that marks this Kubernetes cluster's instances. Each cluster needs its own.
    #[arg(long, value_name = "NAME", value_parser = label)]
    source: String,
    /// Sync only these namespaces. Default: all.
    #[arg(long, alias = "namespace", value_name = "NAME", value_delimiter = ',', value_parser = label)]
    namespaces: Vec<String>,
    /// New namespaces that may join the services of the team with their name.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = label, conflicts_with = "namespaces")]
    team_namespaces: Vec<String>,
    /// Sync only the Services that match this label selector, such as tier=backend.
    #[arg(long, value_name = "LABELS")]
    selector: Option<String>,
    /// Sync only the Services with the annotation quorate/sync: "true".
    #[arg(long)]
    annotated: bool,
    /// After this long without a working syncer, the instances are used only if a service has no others.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_duration)]
    stale_after: Duration,
}

pub async fn run(command: KubernetesCommand, context: &mut Context) -> Outcome {
    match command {
        KubernetesCommand::Sync(arguments) => sync(arguments, context).await,
        KubernetesCommand::Source(command) => sources::run(command, "kubernetes", context).await,
    }
}

async fn sync(arguments: SyncArguments, context: &mut Context) -> Outcome {
    let common = CommonOptions {
        source: arguments.source,
        replica: sources::replica_name(),
        namespaces: arguments.namespaces.into_iter().collect(),
        team_namespaces: arguments.team_namespaces.into_iter().collect(),
        stale_after: arguments.stale_after,
    };
    let selector = arguments.selector.unwrap_or_default();
    let options = Options { common, selector, is_opt_in: arguments.annotated };
    let kubernetes = quorate_sources::kubernetes::connect(&options).await.map_err(Failure::usage)?;
    sources::sync(&options.common.source, context, async |client, reporter| {
        quorate_sources::kubernetes::run(client, &kubernetes, &options, reporter).await
    })
    .await
}
