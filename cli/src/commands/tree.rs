//! `quorate tree`: prints a subtree as a diagram.

use clap::Args;
use quorate_subtree::Visit;

use super::ls::{child_json, painted};
use crate::context::Context;
use crate::decoding::{Decoding, DecodingArguments};
use crate::failure::Outcome;
use crate::output::human::line;
use crate::output::listing::Listing;
use crate::output::style::Style;
use crate::values::parse_node_path;
use crate::walk::Walk;

/// Print a subtree as a diagram.
///
/// The tree is read in pages, so the result is not atomic. If you may not read a subtree, the exit code is 6.
#[derive(Args, Debug)]
pub struct TreeArguments {
    /// Path of the subtree's root.
    #[arg(default_value = "/", value_parser = parse_node_path)]
    path: String,
    /// Show at most this many levels.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    depth: Option<u32>,
    /// Show the beginning of each node's data. JSON output includes all of it.
    #[arg(long)]
    data: bool,
    #[command(flatten)]
    decoding: DecodingArguments,
}

/// The JSON document has `path`, the `zxid` of the first read, nested `children`, and the number of `nodes`.
pub async fn run(arguments: TreeArguments, context: &mut Context) -> Outcome {
    let TreeArguments { path, depth, data, decoding } = arguments;
    let decoding = Decoding::new(decoding, &context.output);
    let depth_max = depth.map_or(usize::MAX, |depth| depth as usize);
    let mut walk = Walk::start(context, &path, depth_max, data).await?;
    let (style, mut listing) = (context.output.style, Listing::new(context.output));
    match listing.is_json() {
        true => {
            listing.push_open("", &serde_json::json!({ "path": path, "zxid": walk.start.1 }), CHILDREN)?
        }
        false => listing.push(&format!("{}\n", style.bold(&line(&path))))?,
    }
    // For the last node and each of its ancestors, whether it is the last of its siblings.
    let (mut are_last, mut nodes) = (Vec::new(), 0_u64);
    while let Some(visit) = walk.next(context).await? {
        listing.advance();
        nodes += 1;
        if visit.is_denied {
            listing.omit_denied(&visit.path);
        }
        let ended = are_last.drain(visit.depth - 1..).len();
        if listing.is_json() {
            let before = "]}".repeat(ended) + if ended > 0 { "," } else { "" };
            listing.push_open(&before, &child_json(&visit.node, true, data, &decoding), CHILDREN)?;
        } else {
            let indent =
                String::from_iter(are_last.iter().map(|is_last| if *is_last { "    " } else { "│   " }));
            let branch = if visit.is_last { "└── " } else { "├── " };
            listing.push(&format!("{indent}{branch}{}\n", label(&style, &visit, depth_max, &decoding)))?;
        }
        are_last.push(visit.is_last);
    }
    if listing.is_json() {
        listing.push(&format!("{}],\"nodes\":{nodes}", "]}".repeat(are_last.len())))?;
        listing.push_close()?;
    } else {
        listing.push(&style.dim(&format!("{nodes} {}", if nodes == 1 { "node" } else { "nodes" })))?;
    }
    listing.flush()?;
    drop(listing);
    decoding.note_names(&context.output);
    Ok(())
}

/// Starts the list of a node's children in JSON.
const CHILDREN: &str = ",\"children\":[";

fn label(style: &Style, visit: &Visit, depth_max: usize, decoding: &Decoding) -> String {
    let Visit { node, depth, is_denied, .. } = visit;
    let mut label = painted(style, node, decoding);
    if visit.children() > 0 && *depth == depth_max {
        label.push_str(&style.dim(&format!(" … {} children", visit.children())));
    }
    if *is_denied {
        label.push_str(&style.dim(" (not readable)"));
    }
    if let Some(data) = node.data.as_deref().filter(|data| !data.is_empty()) {
        label.push_str(&style.dim(&format!("  {}", decoding.preview(data, 50))));
    }
    label
}
