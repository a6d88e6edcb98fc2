//! `quorate config`: manages named configuration values and their revision history.

use std::io::IsTerminal;

use bytes::Bytes;
use clap::Subcommand;
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Guard, MultiOperation};
use quorate_core::registry::configuration::{self, ROOT};
use quorate_proto::v1;
use serde::Serialize;

use super::create::create_parents;
use super::ls::{below, readable_below};
use super::watch::{self, WatchArguments};
use crate::commands::ATTEMPTS_MAX;
use crate::context::Context;
use crate::failure::{CONFLICT, Failure, Outcome};
use crate::output::human::{block, excerpt};
use crate::output::json::DataJson;
use crate::output::table::{Cell, Table};
use crate::values::ValueArguments;

/// Manage versioned configuration values.
///
/// NAME is a dot-separated list of DNS labels, for example orders.timeouts. The last 32 revisions are kept.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Set a value.
    #[command(alias = "set")] // the alias mirrors `quorate set`, which writes a node
    #[command(mut_arg("data", |data| data.value_name("VALUE")))]
    Put {
        /// Name of the configuration value.
        name: String,
        #[command(flatten)]
        value: ValueArguments,
        /// Set the value only if this is the current revision. 0 means that the value must not exist.
        #[arg(long)]
        revision: Option<u32>,
    },
    /// Print a value.
    ///
    /// Bytes that are not UTF-8, and control characters, are printed as escapes in a table and as base64 in
    /// JSON (field data_base64).
    Get {
        /// Name of the configuration value.
        name: String,
        /// Print this revision.
        #[arg(long)]
        revision: Option<u32>,
        /// Print only the raw bytes.
        #[arg(long)]
        raw: bool,
    },
    /// Edit a value in $VISUAL or $EDITOR.
    ///
    /// If another client changes the value meanwhile, or the write fails, the edited text is kept in a file.
    Edit {
        /// Name of the configuration value.
        name: String,
    },
    /// Delete a value with all its revisions. On a terminal, ask first.
    Delete {
        /// Name of the configuration value.
        name: String,
        /// Delete the value only if this is the current revision.
        #[arg(long)]
        revision: Option<u32>,
        /// Do not ask.
        #[arg(short, long)]
        force: bool,
    },
    /// List all configuration values.
    List,
    /// Print a value whenever it changes, until Ctrl-C.
    Watch {
        /// Name of the configuration value.
        #[arg(required_unless_present = "recursive")]
        name: Option<String>,
        /// Also watch the values below NAME, or all values without a NAME. Those that you may not read are left out.
        #[arg(short, long)]
        recursive: bool,
    },
    /// List a value's revisions and their changes.
    History {
        /// Name of the configuration value.
        name: String,
    },
    /// Export a value to a linked cluster. Exporting `orders` also exports `orders.*`.
    Export {
        /// Name of the configuration value.
        name: String,
        /// Name of the importing cluster, which its operator chose with `link create --as`.
        #[arg(long, value_name = "NAME")]
        to: String,
        /// Stop exporting the value.
        #[arg(long)]
        stop: bool,
    },
    /// Roll back to an earlier revision by writing its value as a new revision.
    Rollback {
        /// Name of the configuration value.
        name: String,
        /// Revision to restore.
        #[arg(long)]
        to: u32,
    },
}

#[derive(Debug, Serialize)]
struct ValueJson {
    name: String,
    revision: u32,
    zxid: u64,
    #[serde(flatten)]
    data: DataJson,
}

#[derive(Debug, Serialize)]
struct RevisionJson {
    revision: u32,
    zxid: u64,
    time_ms: i64,
    #[serde(flatten)]
    data: DataJson,
    /// The lines that this revision removed (-) and added (+).
    changes: Vec<String>,
}

pub async fn run(command: ConfigCommand, context: &mut Context) -> Outcome {
    match command {
        ConfigCommand::Put { name, value, revision } => {
            let value = value.required()?.read()?;
            put(context, &name, value, revision).await
        }
        ConfigCommand::Get { name, revision, raw } => get(context, &name, revision, raw).await,
        ConfigCommand::List => list(context).await,
        ConfigCommand::Edit { name } => edit(context, &name).await,
        ConfigCommand::Delete { name, revision, force } => delete(context, &name, revision, force).await,
        ConfigCommand::Watch { name, recursive } => {
            let arguments = match name.as_deref().map(configuration::path).transpose()? {
                Some(path) if !recursive => WatchArguments::of(path),
                _ => WatchArguments::of_values_below(name.unwrap_or_default()),
            };
            watch::run(arguments, context).await
        }
        ConfigCommand::History { name } => history(context, &name).await,
        ConfigCommand::Export { name, to, stop } => {
            let request = v1::ExportRequest { configuration: name, to, stop, ..Default::default() };
            super::link::export(context, request).await
        }
        ConfigCommand::Rollback { name, to } => {
            let (value, _, _) = read(context, &configuration::revision_path(&name, to)?)
                .await?
                .ok_or_else(|| Failure::not_found(format!("{name} has no revision {to}")))?;
            put(context, &name, value, None).await
        }
    }
}

/// Reads a node's data and `Stat`, with the zxid of the read. Returns `None` if the node does not exist.
pub(super) async fn read(context: &mut Context, path: &str) -> Outcome<Option<(Bytes, v1::Stat, u64)>> {
    match super::get::read(context, path).await {
        Ok(response) => {
            Ok(Some((response.data.unwrap_or_default(), response.stat.unwrap_or_default(), response.zxid)))
        }
        Err(Failure::Message { kind: "no_node", .. }) => Ok(None),
        Err(failure) => Err(failure),
    }
}

async fn put(context: &mut Context, name: &str, value: Bytes, expected: Option<u32>) -> Outcome {
    let path = configuration::path(name)?;
    for _ in 0..ATTEMPTS_MAX {
        let current = read(context, &path).await?.map(|(_, stat, _)| stat.version);
        let current_revision = current.map_or(0, configuration::revision_of);
        check_revision(name, current_revision, expected)?;
        let stored = below(context, &path, false).await?;
        let stored = stored.iter().map(|child| child.name.as_str());
        let (revision, operations) = configuration::put(name, value.clone(), current, stored)?;
        match context.api.multi(&path, operations).await {
            Ok(v1::MultiResponse { zxid, .. }) => {
                let document = ValueJson { name: name.into(), revision, zxid, data: DataJson::default() };
                return context.output.show(&document, |_| format!("{name} is at revision {revision}"));
            }
            // The parent node of all configuration values does not exist until the first value is set. Create
            // it and retry.
            Err(Failure::Message { kind: "no_node", .. }) if current.is_none() => {
                create_parents(context, &path).await?;
            }
            // Another client changed the value after it was read. Retry with the new revision.
            Err(Failure::Message { kind: "bad_version" | "node_exists" | "no_node", .. }) => {}
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure::conflict(format!("cannot update {name}: too many concurrent changes; try again")))
}

fn check_revision(name: &str, current: u32, expected: Option<u32>) -> Outcome {
    match expected {
        Some(expected) if expected != current => {
            Err(Failure::conflict(format!("{name} is at revision {current}, not {expected}")))
        }
        _ => Ok(()),
    }
}

async fn edit(context: &mut Context, name: &str) -> Outcome {
    let path = configuration::path(name)?;
    let (old, stat, _) = read(context, &path).await?.ok_or_else(|| no_such_value(name))?;
    let store = async |new: Vec<u8>| {
        let stored = below(context, &path, false).await?;
        let stored = stored.iter().map(|child| child.name.as_str());
        let (revision, operations) = configuration::put(name, new.into(), Some(stat.version), stored)?;
        commit_if_unchanged(context, name, &stat, operations).await.map(|_| revision)
    };
    let saved = super::edit::edit(&path, &old, store).await?;
    let revision = saved.unwrap_or(configuration::revision_of(stat.version));
    let document = serde_json::json!({ "name": name, "revision": revision, "changed": saved.is_some() });
    context.output.show(&document, |_| match saved {
        Some(_) => format!("{name} is at revision {revision}"),
        None => format!("{name} is unchanged"),
    })
}

async fn delete(context: &mut Context, name: &str, expected: Option<u32>, force: bool) -> Outcome {
    let path = configuration::path(name)?;
    let (_, stat, _) = read(context, &path).await?.ok_or_else(|| no_such_value(name))?;
    let revision = configuration::revision_of(stat.version);
    check_revision(name, revision, expected)?;
    let stored = below(context, &path, false).await?;
    if !force && std::io::stdin().is_terminal() {
        super::rm::confirm_deletion(&format!("{name} and its history"))?;
    }
    let stored = stored.iter().map(|child| child.name.as_str());
    let operations = configuration::remove(name, Some(stat.version), stored)?;
    let zxid = commit_if_unchanged(context, name, &stat, operations).await?;
    let document = ValueJson { name: name.into(), revision, zxid, data: DataJson::default() };
    context.output.show(&document, |_| format!("deleted {name}"))
}

/// Applies `operations` unless the value has changed since `seen` was read, and returns their zxid. A revision would
/// not show that the value was deleted and created again.
async fn commit_if_unchanged(
    context: &mut Context,
    name: &str,
    seen: &v1::Stat,
    mut operations: Vec<MultiOperation>,
) -> Outcome<u64> {
    let path = configuration::path(name)?;
    operations
        .insert(0, MultiOperation::Guard(Guard::Modified { path: path.clone(), zxid: Zxid(seen.mzxid) }));
    match context.api.multi(&path, operations).await {
        Err(failure) if failure.exit_code() == CONFLICT => Err(Failure::conflict(format!(
            "another client has changed or deleted {name}, so nothing was written"
        ))),
        response => Ok(response?.zxid),
    }
}

fn no_such_value(name: &str) -> Failure {
    Failure::not_found(format!("no such configuration value: {name}"))
}

async fn get(context: &mut Context, name: &str, revision: Option<u32>, raw: bool) -> Outcome {
    let path = match revision {
        None => configuration::path(name)?,
        Some(revision) => configuration::revision_path(name, revision)?,
    };
    let Some((data, stat, zxid)) = read(context, &path).await? else {
        return Err(match revision {
            None => no_such_value(name),
            Some(revision) => Failure::not_found(format!("{name} has no revision {revision}")),
        });
    };
    if raw {
        return context.output.raw(&data);
    }
    let revision = revision.unwrap_or(configuration::revision_of(stat.version));
    let document = ValueJson { name: name.into(), revision, zxid, data: DataJson::new(Some(&data)) };
    context.output.show(&document, |_| block(&data))
}

async fn list(context: &mut Context) -> Outcome {
    let values: Vec<ValueJson> = readable_below(context, ROOT, true)
        .await?
        .into_iter()
        .map(|child| {
            let stat = child.stat.unwrap_or_default();
            let data = DataJson::new(child.data.as_deref());
            ValueJson {
                name: child.name,
                revision: configuration::revision_of(stat.version),
                zxid: stat.mzxid.0,
                data,
            }
        })
        .collect();
    context.output.show(&values, |style| {
        if values.is_empty() {
            return style.dim("no values");
        }
        let mut table = Table::new(&["NAME", "REVISION", "ZXID"]);
        for value in &values {
            table.row(vec![Cell::text(&value.name), Cell::number(value.revision), Cell::number(value.zxid)]);
        }
        table.render(style)
    })
}

async fn history(context: &mut Context, name: &str) -> Outcome {
    let revisions_kept = readable_below(context, &configuration::path(name)?, true).await?;
    if revisions_kept.is_empty() {
        return Err(no_such_value(name));
    }
    let mut revisions = Vec::new();
    let mut before: Option<Bytes> = None;
    for child in revisions_kept {
        let Some(revision) = configuration::parse_revision(&child.name) else { continue };
        let (data, stat) = (child.data.unwrap_or_default(), child.stat.unwrap_or_default());
        revisions.push(RevisionJson {
            revision,
            zxid: stat.czxid.0,
            time_ms: stat.ctime.0,
            data: DataJson::new(Some(&data)),
            changes: changes(before.as_deref().unwrap_or_default(), &data),
        });
        before = Some(data);
    }
    context.output.show(&revisions, |style| {
        let mut text = String::new();
        for revision in revisions.iter().rev() {
            text += &format!(
                "revision {}  {}\n",
                revision.revision,
                style.dim(&format!("zxid {}", revision.zxid))
            );
            for line in &revision.changes {
                let line = excerpt(line.as_bytes(), 100);
                text += &match line.starts_with('+') {
                    true => style.good(&line),
                    false => style.bad(&line),
                };
                text.push('\n');
            }
        }
        text
    })
}

/// Returns a simple line diff: the removed lines, then the added lines. Leading and trailing lines that both
/// versions share are omitted.
fn changes(before: &[u8], after: &[u8]) -> Vec<String> {
    let (before, after) = (String::from_utf8_lossy(before), String::from_utf8_lossy(after));
    let (old, new): (Vec<&str>, Vec<&str>) = (before.lines().collect(), after.lines().collect());
    let head = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let (old, new) = (&old[head..], &new[head..]);
    let tail = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
    let removed = old[..old.len() - tail].iter().map(|line| format!("-{line}"));
    let added = new[..new.len() - tail].iter().map(|line| format!("+{line}"));
    removed.chain(added).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_contains_only_changed_lines() {
        assert_eq!(changes(b"a\nb\nc", b"a\nx\nc"), ["-b", "+x"]);
        assert_eq!(changes(b"", b"a"), ["+a"]);
        assert_eq!(changes(b"a\na", b"a"), ["-a"]);
        assert!(changes(b"a", b"a").is_empty());
    }
}
