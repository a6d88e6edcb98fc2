//! `quorate ls`: lists a node's children, or all nodes below it.

use clap::Args;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::reply::Child;
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, NOT_FOUND, Outcome};
use crate::output::human::{excerpt, size};
use crate::output::json::{DataJson, StatJson};
use crate::output::listing::Listing;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::parse_node_path;
use crate::walk::Walk;

/// The number of rows whose columns are aligned with each other.
const ROWS_MAX: usize = 10_000;

/// List a node's children.
///
/// Up to 10,000 children, or 1 MiB of data, are read atomically. A longer list is read in pages.
#[derive(Args, Debug)]
pub struct LsArguments {
    /// Path of the parent node.
    #[arg(default_value = "/", value_parser = parse_node_path)]
    path: String,
    /// List all descendants as paths. The result is not atomic.
    #[arg(short = 'R', short_alias = 'r', long)]
    recursive: bool,
    /// Show metadata.
    #[arg(short = 'l', short_alias = 's', long)]
    stat: bool,
    /// Show the beginning of each node's data. JSON output includes all of it.
    #[arg(long)]
    data: bool,
}

/// A child node. In a recursive list, `name` is the path relative to the parent.
#[derive(Debug, Serialize)]
pub(super) struct ChildJson {
    name: String,
    #[serde(flatten)]
    data: DataJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    stat: Option<StatJson>,
}

/// The JSON document has `path`, `children`, and the `zxid` of the first read.
pub async fn run(arguments: LsArguments, context: &mut Context) -> Outcome {
    let LsArguments { path, recursive, stat: with_stat, data: with_data } = arguments;
    let mut walk = Walk::start(context, &path, if recursive { usize::MAX } else { 1 }, with_data).await?;
    let (style, mut listing) = (context.output.style, Listing::new(context.output));
    let (mut rows, mut is_first, mut denied, mut failure) = (Vec::new(), true, Vec::new(), None);
    if listing.is_json() {
        listing.push_open(
            "",
            &serde_json::json!({ "path": path, "zxid": walk.start.1 }),
            ",\"children\":[",
        )?;
    }
    while let Some(visit) = walk.next(context).await? {
        listing.advance();
        if recursive && visit.is_denied {
            if visit.children() > 0 {
                let error = Failure::from_cluster(&Error::new(ErrorKind::NoAuth, ""), &visit.path);
                // A script gets the whole document, or the error.
                if listing.is_json() {
                    return Err(error);
                }
                failure.get_or_insert(error);
            }
            denied.extend((denied.len() < ROWS_MAX).then(|| visit.path.clone()));
        }
        let name = visit.path[path.trim_end_matches('/').len() + 1..].to_owned();
        let node = Child { name, ..visit.node };
        if listing.is_json() {
            let separator = if std::mem::take(&mut is_first) { "" } else { "," };
            listing.push_open(separator, &child_json(&node, with_stat, with_data), "}")?;
        } else if with_stat || with_data {
            // A table shows only the beginning of the data.
            let data = node.data.as_ref().map(|data| data[..data.len().min(256)].to_vec().into());
            rows.push(Child { data, ..node });
        } else {
            listing.push(&format!("{}\n", painted(&style, &node)))?;
        }
        if rows.len() == ROWS_MAX {
            listing.push(&table(&style, &std::mem::take(&mut rows), with_stat, with_data, &mut is_first))?;
        }
    }
    if listing.is_json() {
        listing.push("]}\n")?;
    } else if with_stat || with_data {
        listing.push(&table(&style, &rows, with_stat, with_data, &mut is_first))?;
    }
    listing.flush()?;
    denied.iter().for_each(|path| listing.warn_denied(path));
    failure.map_or(Ok(()), Err)
}

/// Lists all children of a node with their metadata.
pub async fn children(context: &mut Context, path: &str, with_data: bool) -> Outcome<Vec<Child>> {
    let (mut walk, mut children) = (Walk::start(context, path, 1, with_data).await?, Vec::new());
    while let Some(visit) = walk.next(context).await? {
        children.push(visit.node);
    }
    Ok(children)
}

/// Like [`children`], but returns an empty list if the node was deleted concurrently.
pub async fn below(context: &mut Context, path: &str, with_data: bool) -> Outcome<Vec<Child>> {
    match children(context, path, with_data).await {
        Err(failure) if failure.exit_code() == NOT_FOUND => Ok(Vec::new()),
        listed => listed,
    }
}

/// Returns the node's name, coloured by its kind.
pub fn painted(style: &Style, node: &Child) -> String {
    colour(node)(style, &node.name)
}

/// Returns the style for an unreadable, ephemeral, parent or leaf node.
fn colour(node: &Child) -> fn(&Style, &str) -> String {
    match node.stat {
        None => Style::dim,
        Some(stat) if stat.ephemeral_owner.0 != 0 => Style::ephemeral,
        Some(stat) if stat.num_children > 0 => Style::parent,
        Some(_) => |_, name| name.into(),
    }
}

pub(super) fn child_json(node: &Child, with_stat: bool, with_data: bool) -> ChildJson {
    ChildJson {
        name: node.name.clone(),
        data: DataJson::new(node.data.as_deref().filter(|_| with_data)),
        stat: node.stat.as_ref().filter(|_| with_stat).map(Into::into),
    }
}

/// Renders rows, with a header if they are the first.
fn table(style: &Style, nodes: &[Child], with_stat: bool, with_data: bool, is_first: &mut bool) -> String {
    let mut header = vec!["NAME"];
    if with_stat {
        header.extend(["KIND", "SIZE", "CHILDREN", "VERSION", "MODIFIED (UTC)", "ZXID"]);
    }
    if with_data {
        header.push("DATA");
    }
    let mut table = Table::new(&header);
    for node in nodes {
        let mut row = vec![Cell::text(&node.name).painted(colour(node))];
        match &node.stat {
            _ if !with_stat => {}
            Some(stat) => {
                let kind = if stat.ephemeral_owner.0 == 0 { "persistent" } else { "ephemeral" };
                row.extend([
                    Cell::text(kind),
                    Cell::number(size(u64::try_from(stat.data_length).unwrap_or_default())),
                    Cell::number(stat.num_children),
                    Cell::number(stat.version),
                    Cell::text(stat.mtime.in_utc()),
                    Cell::number(stat.mzxid),
                ]);
            }
            None => {
                row.push(Cell::text("not readable").painted(Style::dim));
                row.extend((0..5).map(|_| Cell::number("-").painted(Style::dim)));
            }
        }
        if with_data {
            row.push(Cell::text(node.data.as_deref().map(|data| excerpt(data, 60)).unwrap_or_default()));
        }
        table.row(row);
    }
    table.render(style).split_inclusive('\n').skip(usize::from(!std::mem::take(is_first))).collect()
}

#[cfg(test)]
mod tests {
    use quorate_core::tree::znode::Stat;

    use super::*;

    #[test]
    fn list_json_is_stable() {
        let node = Child {
            name: "b".into(),
            stat: Some(Stat::default()),
            data: Some(bytes::Bytes::from_static(b"x")),
        };
        let child = |with_stat, with_data| {
            serde_json::to_string(&child_json(&node, with_stat, with_data)).expect("serializes")
        };
        assert_eq!(child(false, false), r#"{"name":"b"}"#);
        assert_eq!(child(false, true), r#"{"name":"b","data":"x"}"#);
        assert!(child(true, false).starts_with(r#"{"name":"b","stat":{"czxid":0,"#));
    }
}
