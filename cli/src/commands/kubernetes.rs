//! `quorate kubernetes`: syncs pods into the registry, and lists and removes their sources.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate::{Child, Client, ErrorKind};
use quorate_core::operations::command::queue_number;
use quorate_core::registry::names::check_label;
use quorate_core::registry::source::{self, SourceRecord};
use quorate_core::text::escape;
use quorate_kubernetes::Options;
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::job::Signals;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::reporter::Reporter;
use crate::values::parse_duration;

/// Keep the pods of Kubernetes Services in the registry.
#[derive(Debug, Subcommand)]
pub enum KubernetesCommand {
    /// Follow a Kubernetes cluster's Services, until Ctrl-C. Their instances stay when the command ends.
    ///
    /// The API server is the one in KUBECONFIG or ~/.kube/config, or else that of this pod. Of several replicas
    /// with the same --source, one syncs at a time.
    Sync(SyncArguments),
    /// List the sources, with their syncers and what those could not sync.
    List,
    /// Let a source belong to another Kubernetes cluster: the one of the next syncer. Stop its old syncers first.
    Rebind {
        /// Name of the source.
        #[arg(value_parser = label)]
        source: String,
    },
    /// Delete a source and all its instances. Stop its syncers first.
    Remove {
        /// Name of the source.
        #[arg(value_parser = label)]
        source: String,
    },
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

fn label(text: &str) -> Result<String, String> {
    check_label("the name", text).map(|()| text.into()).map_err(|error| error.detail)
}

#[derive(Debug, Serialize)]
struct SourceJson {
    name: String,
    state: &'static str,
    /// The host names of the replicas, beginning with the one that syncs.
    replicas: Vec<String>,
    failures: Vec<String>,
    notes: Vec<String>,
}

pub async fn run(command: KubernetesCommand, context: &mut Context) -> Outcome {
    match command {
        KubernetesCommand::Sync(arguments) => sync(arguments, context).await,
        KubernetesCommand::List => {
            let sources = list(&context.session().await?).await;
            let sources = sources.map_err(|error| Failure::from_client(&error, source::ROOT))?;
            context.output.show_field("sources", &sources, |style| render(style, &sources))
        }
        KubernetesCommand::Rebind { source } => {
            edit_stopped(&context.session().await?, &source, |record| record.cluster.clear()).await?;
            context.output.show(&serde_json::json!({ "unbound": source }), |_| {
                format!(
                    "the next syncer binds the source {source} to its cluster, and replaces its instances"
                )
            })
        }
        KubernetesCommand::Remove { source } => remove(&source, context).await,
    }
}

async fn sync(arguments: SyncArguments, context: &mut Context) -> Outcome {
    let options = Options {
        source: arguments.source,
        replica: rustix::system::uname().nodename().to_string_lossy().into_owned(),
        namespaces: arguments.namespaces.into_iter().collect(),
        team_namespaces: arguments.team_namespaces.into_iter().collect(),
        selector: arguments.selector.unwrap_or_default(),
        is_opt_in: arguments.annotated,
        stale_after: arguments.stale_after,
    };
    let kubernetes = quorate_kubernetes::connect(&options).await.map_err(Failure::usage)?;
    let mut client = context.open_session(|builder| builder).await?;
    let mut signals = Signals::new()?;
    let reporter = Reporter::new(context.output, "");
    let outcome = tokio::select! {
        error = quorate_kubernetes::run(&mut client, &kubernetes, &options, &reporter) => {
            Err(Failure::from_client(&error, &source::path(&options.source)))
        }
        _ = signals.next() => Ok(()),
    };
    // This lets another replica take over at once. If it fails, the session expires.
    let _ = tokio::time::timeout(Duration::from_secs(2), client.close()).await;
    outcome
}

async fn list(client: &Client) -> quorate::Result<Vec<SourceJson>> {
    let mut sources = Vec::new();
    for Child { name, stat, data } in children(client, source::ROOT).await? {
        let record = SourceRecord::decode(&data.unwrap_or_default()).unwrap_or_default();
        let replicas = if stat.is_some() { replicas(client, &name).await? } else { Vec::new() };
        let state = match record {
            _ if stat.is_none() => "denied",
            _ if !replicas.is_empty() => "syncing",
            SourceRecord { is_removed: true, .. } => "removing",
            SourceRecord { is_stale: true, .. } => "stale",
            _ => "stopped",
        };
        sources.push(SourceJson { name, state, replicas, failures: record.failures, notes: record.notes });
    }
    Ok(sources)
}

fn running(name: &str) -> Failure {
    Failure::conflict(format!("the source {name} has a syncer, which would undo this"))
        .with_hint("stop all its replicas first; `quorate kubernetes list` names them")
}

/// Changes the record of a source that has no syncer.
async fn edit_stopped(client: &Client, name: &str, edit: fn(&mut SourceRecord)) -> Outcome {
    let path = source::path(name);
    let failed = |error: quorate::Error| match error.kind() {
        ErrorKind::NoNode => {
            Failure::not_found(format!("there is no source {name}; see `quorate kubernetes list`"))
        }
        _ => Failure::from_client(&error, &path),
    };
    let node = client.get(&path).await.map_err(failed)?;
    if !replicas(client, name).await.map_err(failed)?.is_empty() {
        return Err(running(name));
    }
    let mut record = SourceRecord::decode(&node.data.unwrap_or_default()).unwrap_or_default();
    edit(&mut record);
    client.set(&path, record.encode()).version(node.stat.version).await.map(drop).map_err(failed)
}

/// Asks the leader to delete the source, and waits for that. The caller may lack the rights to the teams' services.
async fn remove(name: &str, context: &mut Context) -> Outcome {
    let client = context.session().await?;
    let path = source::path(name);
    let failed = |error| Failure::from_client(&error, &path);
    edit_stopped(&client, name, |record| record.is_removed = true).await?;
    context.output.note("waiting for the leader to delete the instances");
    let (stat, changed) = client.exists(&path).and_watch().await.map_err(failed)?;
    if stat.is_some() && tokio::time::timeout(context.timeout(), changed).await.is_err() {
        return Err(Failure::unavailable(format!("the source {name} is not removed yet")).with_hint(
            "a leader of release 0.6.0 or later continues the removal; `quorate kubernetes list` shows it",
        ));
    }
    if client.exists(&path).await.map_err(failed)?.is_some() {
        return Err(running(name));
    }
    context.output.show_field("removed", &name, |_| format!("removed the source {name} and its instances"))
}

async fn replicas(client: &Client, name: &str) -> quorate::Result<Vec<String>> {
    let mut contenders = children(client, &source::lock_path(name)).await?;
    contenders.sort_by_key(|contender| queue_number(&contender.name));
    let host = |contender: Child| String::from_utf8_lossy(&contender.data.unwrap_or_default()).into_owned();
    Ok(contenders.into_iter().map(host).collect())
}

async fn children(client: &Client, path: &str) -> quorate::Result<Vec<Child>> {
    match client.list(path).with_stat().with_data().await {
        Err(error) if error.kind() == ErrorKind::NoNode => Ok(Vec::new()),
        listed => Ok(listed?.children),
    }
}

fn render(style: &Style, sources: &[SourceJson]) -> String {
    let mut table = Table::new(&["SOURCE", "STATE", "SYNCER", "STANDBY"]);
    let mut details = String::new();
    for SourceJson { name, state, replicas, failures, notes } in sources {
        let (syncer, standby) = replicas.split_at(replicas.len().min(1));
        table.row(vec![
            Cell::text(name),
            Cell::text(state),
            Cell::text(syncer.concat()),
            Cell::text(standby.join(", ")),
        ]);
        details
            .extend(failures.iter().chain(notes).map(|text| format!("\n{}: {}", escape(name), escape(text))));
    }
    table.render(style) + &details
}
