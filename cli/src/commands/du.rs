//! `quorate du`: lists the largest subtrees.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use futures_util::TryStreamExt;
use quorate_core::error::ErrorKind;
use quorate_core::tree::path::{is_within, parent};
use quorate_core::tree::znode::memory_of;
use quorate_migrate::mirror::Connection;
use serde::Serialize;

use crate::context::Context;
use crate::failure::{DENIED, Outcome};
use crate::output::human::size;
use crate::output::listing::Listing;
use crate::output::table::{Cell, Table};
use crate::values::parse_node_path;
use crate::walk::{Page, Walk};

/// List the largest subtrees of a node, by the memory that they take in a member.
///
/// A subtree that you may not read counts as one node, and makes the exit code 6.
#[derive(Args, Debug)]
pub struct DuArguments {
    /// Path of the subtree's root.
    #[arg(default_value = "/", value_parser = parse_node_path)]
    path: String,
    /// Consider subtrees down to this many levels.
    #[arg(long, default_value_t = 1)]
    depth: usize,
    /// List at most this many subtrees.
    #[arg(long, default_value_t = 20)]
    limit: usize,
    /// Sort by the number of nodes.
    #[arg(long)]
    nodes: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Usage {
    path: String,
    bytes: u64,
    nodes: u64,
    /// An estimate that includes the nodes' names and metadata.
    memory: u64,
}

/// Adds up nodes that arrive in tree order.
struct Tally<'a> {
    arguments: &'a DuArguments,
    /// The root and those of the current node's ancestors that are within `--depth`.
    open: Vec<Usage>,
    largest: BTreeSet<(Reverse<(u64, u64)>, Usage)>,
    /// The number of smaller subtrees.
    omitted: u64,
}

impl Tally<'_> {
    fn add(&mut self, path: &str, bytes: u64) {
        self.close(|open| !is_within(path, open));
        if self.open.len() <= self.arguments.depth {
            self.open.push(Usage { path: path.into(), ..Usage::default() });
        }
        for usage in &mut self.open {
            usage.bytes += bytes;
            usage.nodes += 1;
            usage.memory += memory_of(path, bytes);
        }
    }

    /// Ranks the open subtrees that are complete, except the root.
    fn close(&mut self, is_complete: impl Fn(&str) -> bool) {
        while self.open.len() > 1
            && let Some(usage) = self.open.pop_if(|usage| is_complete(&usage.path))
        {
            let rank =
                if self.arguments.nodes { (usage.nodes, usage.bytes) } else { (usage.memory, usage.nodes) };
            self.largest.insert((Reverse(rank), usage));
            if self.largest.len() > self.arguments.limit {
                self.largest.pop_last();
                self.omitted += 1;
            }
        }
    }
}

/// Returns whether a listing omits children, as it does those that lead only to other teams' nodes. A walk cannot tell
/// these from children that were deleted meanwhile, but one page is read atomically.
async fn has_hidden_children(context: &mut Context, path: &str) -> Outcome<bool> {
    match Page::read(context, path, None, false).await {
        Ok(page) => Ok(page.next.is_none() && page.children.len() < page.stat.num_children as usize),
        Err(failure) if failure.is(ErrorKind::NoNode) => Ok(false),
        Err(failure) => Err(failure),
    }
}

pub async fn run(arguments: DuArguments, context: &mut Context) -> Outcome {
    let (top, listing) = (&arguments.path, Listing::new(context.output));
    let mut tally = Tally { arguments: &arguments, open: Vec::new(), largest: BTreeSet::new(), omitted: 0 };
    // An admin's reads need no request for each parent.
    if let Some(admin) = Connection::exact(context.api.admin.duplicate()).await? {
        let top = context.api.path(top);
        let mut nodes = admin.tree().scan(&top);
        while let Some(node) = nodes.try_next().await? {
            listing.advance();
            let path = context.api.chroot.to_client_path(node.path().into());
            tally.add(&path, node.image.data.as_ref().map_or(0, |data| data.len() as u64));
        }
    }
    if tally.open.is_empty() {
        let mut walk = Walk::start(context, top, usize::MAX, false).await?;
        tally.add(top, walk.start.0.data_length.unsigned_abs().into());
        // The nodes with children that the walk has not reached.
        let mut unlisted = BTreeMap::from([(top.clone(), walk.start.0.num_children)]);
        while let Some(visit) = walk.next(context).await? {
            listing.advance();
            tally.add(&visit.path, visit.node.stat.map_or(0, |stat| stat.data_length.unsigned_abs().into()));
            if let Some((path, count @ 2..)) = unlisted.remove_entry(parent(&visit.path)) {
                unlisted.insert(path, count - 1);
            }
            if visit.is_denied {
                listing.omit_denied(&visit.path);
            } else if visit.children() > 0 {
                unlisted.insert(visit.path.clone(), visit.children());
            }
        }
        for path in unlisted.keys() {
            if has_hidden_children(context, path).await? {
                listing.omit(
                    DENIED,
                    &format!("children of {path} are hidden from you; the role admin sees all"),
                );
            }
        }
    }
    drop(listing);
    tally.close(|_| true);
    let (total, subtrees) = (&tally.open[0], Vec::from_iter(tally.largest.iter().map(|(_, usage)| usage)));
    let document = serde_json::json!({
        "path": top,
        "bytes": total.bytes,
        "nodes": total.nodes,
        "memory": total.memory,
        "subtrees": subtrees,
        "omitted": tally.omitted,
    });
    context.output.show(&document, |style| {
        let mut table = Table::new(&["MEMORY", "DATA", "NODES", "PATH"]);
        for usage in [total].iter().chain(&subtrees) {
            table.row(vec![
                Cell::number(size(usage.memory)),
                Cell::number(size(usage.bytes)),
                Cell::number(usage.nodes),
                Cell::text(&usage.path),
            ]);
        }
        match tally.omitted {
            0 => table.render(style),
            omitted => {
                table.render(style)
                    + &style.dim(&format!("{omitted} smaller subtrees are not shown; see --limit"))
            }
        }
    })
}
