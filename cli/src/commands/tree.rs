//! `quorate tree`: prints a subtree as a diagram.

use clap::Args;
use quorate_core::tree::path::join;
use serde::Serialize;

use super::ls::{ListedNode, below, children, painted};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::{excerpt, line};
use crate::output::json::{DataJson, StatJson};
use crate::output::outline::Outline;
use crate::output::style::Style;

/// Print a subtree as a diagram.
///
/// The tree is read level by level, so the result is not atomic. Subtrees that you may not read are skipped.
#[derive(Args, Debug)]
pub struct TreeArguments {
    /// Path of the subtree's root.
    #[arg(default_value = "/")]
    path: String,
    /// Show at most this many levels.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    depth: Option<u32>,
    /// Show the beginning of each node's data. JSON output includes all of it.
    #[arg(long)]
    data: bool,
}

/// A node and its descendants.
#[derive(Debug)]
struct Branch {
    node: ListedNode,
    children: Vec<Branch>,
    /// Whether the node's children were omitted because of `--depth`.
    is_cut: bool,
    /// Whether the caller may not read the node.
    is_denied: bool,
}

#[derive(Debug, Serialize)]
struct BranchJson {
    name: String,
    #[serde(flatten)]
    data: DataJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    stat: Option<StatJson>,
    children: Vec<BranchJson>,
}

#[derive(Debug, Serialize)]
struct TreeJson {
    path: String,
    zxid: u64,
    nodes: usize,
    children: Vec<BranchJson>,
}

pub async fn run(arguments: TreeArguments, context: &mut Context) -> Outcome {
    let TreeArguments { path, depth, data } = arguments;
    let depth = depth.unwrap_or(u32::MAX);
    let (top, zxid) = children(context, &path, data).await?;
    let branches = read_branches(context, &path, top, depth - 1, data).await?;
    let nodes = count(&branches);
    let document =
        TreeJson { path: path.clone(), zxid, nodes, children: branches.iter().map(json).collect() };
    context.output.show(&document, |style| {
        let children = branches.iter().map(|branch| outline(style, branch)).collect();
        let picture = Outline { label: style.bold(&line(&path)), children }.render();
        let noun = if nodes == 1 { "node" } else { "nodes" };
        format!("{picture}{}", style.dim(&format!("{nodes} {noun}")))
    })
}

async fn read_branches(
    context: &mut Context,
    path: &str,
    listed: Vec<ListedNode>,
    depth: u32,
    with_data: bool,
) -> Outcome<Vec<Branch>> {
    let mut branches = Vec::with_capacity(listed.len());
    for node in listed {
        let has_children = node.children() > 0;
        let (is_cut, is_denied) = (has_children && depth == 0, node.stat.is_none());
        let mut branch = Branch { node, children: Vec::new(), is_cut, is_denied };
        if has_children && depth > 0 {
            let path = join(path, &branch.node.name);
            let listed = match below(context, &path, with_data).await {
                Err(Failure::Message { kind: "no_auth", .. }) => {
                    branch.is_denied = true;
                    Vec::new()
                }
                listed => listed?,
            };
            branch.children = Box::pin(read_branches(context, &path, listed, depth - 1, with_data)).await?;
        }
        branches.push(branch);
    }
    Ok(branches)
}

fn count(branches: &[Branch]) -> usize {
    branches.iter().map(|branch| 1 + count(&branch.children)).sum()
}

fn outline(style: &Style, branch: &Branch) -> Outline {
    let mut label = painted(style, &branch.node);
    if branch.is_cut {
        label.push_str(&style.dim(&format!(" … {} children", branch.node.children())));
    }
    if branch.is_denied {
        label.push_str(&style.dim(" (not readable)"));
    }
    if let Some(data) = branch.node.data.as_deref().filter(|data| !data.is_empty()) {
        label.push_str(&style.dim(&format!("  {}", excerpt(data, 50))));
    }
    Outline { label, children: branch.children.iter().map(|branch| outline(style, branch)).collect() }
}

fn json(branch: &Branch) -> BranchJson {
    BranchJson {
        name: branch.node.name.clone(),
        data: DataJson::new(branch.node.data.as_deref()),
        stat: branch.node.stat.as_ref().map(Into::into),
        children: branch.children.iter().map(json).collect(),
    }
}
