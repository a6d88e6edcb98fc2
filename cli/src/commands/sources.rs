//! What `quorate kubernetes` and `quorate zookeeper` share: they run a syncer, and list and remove sources.

use std::time::Duration;

use clap::Subcommand;
use quorate::{Child, Client, Consistency, ErrorKind};
use quorate_core::operations::command::queue_number;
use quorate_core::registry::names::check_label;
use quorate_core::registry::source::{self, SourceRecord};
use quorate_core::text::escape;
use quorate_sources::children;
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::job::Signals;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::reporter::Reporter;

#[derive(Debug, Subcommand)]
pub enum SourceCommand {
    /// List the sources of all kinds, with their syncers and what those could not sync.
    List,
    /// Let a source belong to the Kubernetes cluster or the path of its next syncer. Stop its old syncers first.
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

#[derive(Debug, Serialize)]
struct SourceJson {
    name: String,
    state: &'static str,
    /// The host names of the replicas, beginning with the one that syncs.
    replicas: Vec<String>,
    failures: Vec<String>,
    notes: Vec<String>,
}

pub(super) fn label(text: &str) -> Result<String, String> {
    check_label("the name", text).map(|()| text.into()).map_err(|error| error.detail)
}

/// Returns the name by which operators know this replica.
pub(super) fn replica_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Runs a subcommand of `quorate PARENT`.
pub(super) async fn run(command: SourceCommand, parent: &str, context: &mut Context) -> Outcome {
    let client = context.session().await?;
    match command {
        SourceCommand::List => {
            let sources = list(&client).await.map_err(|error| Failure::from_client(&error, source::ROOT))?;
            context.output.show_field("sources", &sources, |style| render(style, &sources))
        }
        SourceCommand::Rebind { source } => {
            edit_stopped(&client, &source, parent, |record| record.cluster.clear()).await?;
            let system = if parent == "kubernetes" { "cluster" } else { "path" };
            context.output.show(&serde_json::json!({ "unbound": source }), |_| {
                format!(
                    "the next syncer binds the source {source} to its {system}, and replaces its instances"
                )
            })
        }
        SourceCommand::Remove { source } => remove(&source, parent, context).await,
    }
}

/// Runs a replica of the source `name` until it fails, or a signal arrives.
pub(super) async fn sync(
    name: &str,
    context: &mut Context,
    replica: impl AsyncFnOnce(&mut Client, &Reporter) -> quorate::Error,
) -> Outcome {
    let mut client = context.open_session(|builder| builder).await?;
    let mut signals = Signals::new()?;
    let reporter = Reporter::new(context.output, "");
    let outcome = tokio::select! {
        error = replica(&mut client, &reporter) => Err(Failure::from_client(&error, &source::path(name))),
        _ = signals.next() => Ok(()),
    };
    // This lets another replica take over at once. If it fails, the session expires.
    let _ = tokio::time::timeout(Duration::from_secs(2), client.close()).await;
    outcome
}

async fn list(client: &Client) -> quorate::Result<Vec<SourceJson>> {
    let mut sources = Vec::new();
    for Child { name, stat, data } in children(client, source::ROOT, Consistency::Linearizable).await? {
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

fn running(name: &str, parent: &str) -> Failure {
    Failure::conflict(format!("the source {name} has a syncer, which would undo this"))
        .with_hint(format!("stop all its replicas first; `quorate {parent} list` names them"))
}

/// Changes the record of a source that has no syncer.
async fn edit_stopped(client: &Client, name: &str, parent: &str, edit: fn(&mut SourceRecord)) -> Outcome {
    let path = source::path(name);
    let failed = |error: quorate::Error| match error.kind() {
        ErrorKind::NoNode => {
            Failure::not_found(format!("there is no source {name}; see `quorate {parent} list`"))
        }
        _ => Failure::from_client(&error, &path),
    };
    let node = client.get(&path).await.map_err(failed)?;
    if !replicas(client, name).await.map_err(failed)?.is_empty() {
        return Err(running(name, parent));
    }
    let mut record = SourceRecord::decode(&node.data.unwrap_or_default()).unwrap_or_default();
    edit(&mut record);
    client.set(&path, record.encode()).version(node.stat.version).await.map(drop).map_err(failed)
}

/// Asks the leader to delete the source, and waits for that. The caller may lack the rights to the teams' services.
async fn remove(name: &str, parent: &str, context: &mut Context) -> Outcome {
    let client = context.session().await?;
    let path = source::path(name);
    let failed = |error| Failure::from_client(&error, &path);
    edit_stopped(&client, name, parent, |record| record.is_removed = true).await?;
    context.output.note("waiting for the leader to delete the instances");
    let (stat, changed) = client.exists(&path).and_watch().await.map_err(failed)?;
    if stat.is_some() && tokio::time::timeout(context.timeout(), changed).await.is_err() {
        return Err(Failure::unavailable(format!("the source {name} is not removed yet"))
            .with_hint(format!("the leader continues the removal; `quorate {parent} list` shows it")));
    }
    if client.exists(&path).await.map_err(failed)?.is_some() {
        return Err(running(name, parent));
    }
    context.output.show_field("removed", &name, |_| format!("removed the source {name} and its instances"))
}

async fn replicas(client: &Client, name: &str) -> quorate::Result<Vec<String>> {
    let mut contenders = children(client, &source::lock_path(name), Consistency::Linearizable).await?;
    contenders.sort_by_key(|contender| queue_number(&contender.name));
    let host = |contender: Child| String::from_utf8_lossy(&contender.data.unwrap_or_default()).into_owned();
    Ok(contenders.into_iter().map(host).collect())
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
