//! `quorate ls`: lists a node's children, or all nodes below it.

use bytes::Bytes;
use clap::Args;
use quorate_core::operations::reply::Child;
use serde::Serialize;

use crate::context::Context;
use crate::decoding::{DecodedJson, Decoding, DecodingArguments};
use crate::failure::{DENIED, NOT_FOUND, Outcome};
use crate::output::human::size;
use crate::output::json::{DataJson, StatJson};
use crate::output::listing::Listing;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::ranking::{Ranking, RankingArguments};
use crate::values::parse_node_path;
use crate::walk::Walk;

/// The number of rows whose columns are aligned with each other.
const ROWS_MAX: usize = 10_000;

/// List a node's children.
///
/// Up to 10,000 children, or 1 MiB of data, are read atomically. A longer list is read in pages. A
/// terminal gets names and data decoded.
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
    #[command(flatten)]
    ranking: RankingArguments,
    #[command(flatten)]
    decoding: DecodingArguments,
}

/// A child node. In a recursive list, `name` is the path relative to the parent.
#[derive(Debug, Serialize)]
pub(super) struct ChildJson {
    name: String,
    #[serde(flatten)]
    data: DataJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    stat: Option<StatJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded: Option<DecodedJson>,
}

/// Prints nodes in the selected form.
struct Printer {
    listing: Listing,
    style: Style,
    decoding: Decoding,
    with_stat: bool,
    with_data: bool,
    /// The rows that are not printed yet, each with the beginning of its data.
    rows: Vec<(Child, String)>,
    is_first: bool,
}

/// The JSON document has `path`, `children`, the `zxid` of the first read, and `more` if a limit has left nodes out.
pub async fn run(arguments: LsArguments, context: &mut Context) -> Outcome {
    let LsArguments { path, recursive, stat: with_stat, data: with_data, ranking, decoding } = arguments;
    let mut walk = Walk::start(context, &path, if recursive { usize::MAX } else { 1 }, with_data).await?;
    let mut ranking = Ranking::new(ranking);
    let mut printer = Printer {
        listing: Listing::new(context.output),
        style: context.output.style,
        decoding: Decoding::new(decoding, &context.output),
        with_stat,
        with_data,
        rows: Vec::new(),
        is_first: true,
    };
    if printer.listing.is_json() {
        let head = serde_json::json!({ "path": path, "zxid": walk.start.1 });
        printer.listing.push_open("", &head, ",\"children\":[")?;
    }
    while !ranking.is_full()
        && let Some(visit) = walk.next(context).await?
    {
        printer.listing.advance();
        // The name of an unreadable child is all that a plain list shows.
        if visit.is_denied && (recursive || with_stat || with_data) {
            printer.listing.omit_denied(&visit.path);
        }
        let name = visit.path[path.trim_end_matches('/').len() + 1..].to_owned();
        // A node that waits for its rank must not keep the buffer of its whole page.
        let data = visit.node.data.as_deref().map(Bytes::copy_from_slice);
        let stat = visit.node.stat;
        if let Some(node) = ranking.offer(stat.as_ref(), Child { name, data, stat }) {
            printer.print(node)?;
        }
    }
    ranking.finish().try_for_each(|node| printer.print(node))?;
    printer.finish(ranking.has_more())?;
    drop(printer.listing);
    printer.decoding.note_names(&context.output);
    ranking.note_omitted(&context.output);
    Ok(())
}

impl Printer {
    fn print(&mut self, node: Child) -> Outcome {
        if self.listing.is_json() {
            let separator = if std::mem::take(&mut self.is_first) { "" } else { "," };
            let json = child_json(&node, self.with_stat, self.with_data, &self.decoding);
            return self.listing.push_open(separator, &json, "}");
        }
        if !self.with_stat && !self.with_data {
            return self.listing.push(&format!("{}\n", painted(&self.style, &node, &self.decoding)));
        }
        let preview = node.data.as_deref().map(|data| self.decoding.preview(data, 60)).unwrap_or_default();
        self.rows
            .push((Child { name: self.decoding.name(&node.name), data: None, stat: node.stat }, preview));
        if self.rows.len() == ROWS_MAX { self.print_rows() } else { Ok(()) }
    }

    fn print_rows(&mut self) -> Outcome {
        let rows = std::mem::take(&mut self.rows);
        self.listing.push(&table(&self.style, &rows, self.with_stat, self.with_data, &mut self.is_first))
    }

    fn finish(&mut self, has_more: bool) -> Outcome {
        if self.listing.is_json() {
            self.listing.push(if has_more { "],\"more\":true" } else { "]" })?;
            self.listing.push_close()?;
        } else if self.with_stat || self.with_data {
            self.print_rows()?;
        }
        self.listing.flush()
    }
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

/// Like [`below`], for a command's result: reports each child that the caller may not read as omitted.
pub async fn readable_below(context: &mut Context, path: &str, with_data: bool) -> Outcome<Vec<Child>> {
    let mut children = below(context, path, with_data).await?;
    for denied in children.extract_if(.., |child| child.stat.is_none()) {
        context.output.omit(DENIED, &format!("cannot read {path}/{}: permission denied", denied.name));
    }
    Ok(children)
}

/// Returns the node's name, coloured by its kind.
pub fn painted(style: &Style, node: &Child, decoding: &Decoding) -> String {
    colour(node)(style, &decoding.name(&node.name))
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

pub(super) fn child_json(node: &Child, with_stat: bool, with_data: bool, decoding: &Decoding) -> ChildJson {
    let data = node.data.as_deref().filter(|_| with_data);
    ChildJson {
        name: node.name.clone(),
        data: DataJson::new(data),
        stat: node.stat.as_ref().filter(|_| with_stat).map(Into::into),
        decoded_name: decoding.decoded_name(&node.name),
        decoded: decoding.json(data),
    }
}

/// Renders rows, with a header if they are the first.
fn table(
    style: &Style,
    nodes: &[(Child, String)],
    with_stat: bool,
    with_data: bool,
    is_first: &mut bool,
) -> String {
    let mut header = vec!["NAME"];
    if with_stat {
        header.extend(["KIND", "SIZE", "CHILDREN", "VERSION", "MODIFIED (UTC)", "ZXID"]);
    }
    if with_data {
        header.push("DATA");
    }
    let mut table = Table::new(&header);
    for (node, preview) in nodes {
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
            row.push(Cell::text(preview));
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
        let node =
            Child { name: "b".into(), stat: Some(Stat::default()), data: Some(Bytes::from_static(b"x")) };
        let child = |with_stat, with_data| {
            serde_json::to_string(&child_json(&node, with_stat, with_data, &Decoding::default()))
                .expect("serializes")
        };
        assert_eq!(child(false, false), r#"{"name":"b"}"#);
        assert_eq!(child(false, true), r#"{"name":"b","data":"x"}"#);
        assert!(child(true, false).starts_with(r#"{"name":"b","stat":{"czxid":0,"#));
    }
}
