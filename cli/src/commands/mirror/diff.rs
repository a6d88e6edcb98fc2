//! `quorate diff`: lists the differences between two subtrees.

use clap::Args;
use futures_util::TryStreamExt;
use quorate_core::operations::bulk::NodeImage;
use quorate_migrate::mirror::Location;
use quorate_subtree::file::{acl_text, kind_text};
use quorate_subtree::{Difference, Scope, differences};
use serde_json::{Value, json};

use super::place::{Place, close};
use crate::context::Context;
use crate::failure::{CONFLICT, DENIED, Failure, Outcome};
use crate::output::Output;
use crate::output::human::{excerpt, line};
use crate::output::json::DataJson;

const EXCERPT_CHARS: usize = 40;

/// Compare the data, ACLs and kinds of two subtrees, without their ephemeral nodes.
///
/// Exits with 4 if they differ, and with 6 if a part is not readable. JSON output has one line for each node.
#[derive(Args, Debug)]
pub struct DiffArguments {
    /// /PATH, CLUSTER:/PATH of a named cluster, @FILE from `export file`, or @SNAPSHOT:/PATH.
    first: Place,
    /// Likewise. A snapshot without a path uses the other's.
    second: Place,
}

pub async fn run(DiffArguments { first, second }: DiffArguments, context: &mut Context) -> Outcome {
    let top = first.path().or(second.path()).unwrap_or("/");
    let [mut left, mut right] = [first.context()?, second.context()?];
    let outcome = async {
        let first = first.open(left.as_mut().unwrap_or(context), top).await?;
        let second = second.open(right.as_mut().unwrap_or(context), top).await?;
        compare(&first, &second, top, context.output).await
    }
    .await;
    close([left, right]).await;
    outcome
}

async fn compare(first: &Location, second: &Location, top: &str, output: Output) -> Outcome {
    for location in [first, second] {
        location.require().await?;
    }
    let (first, second, scope) = (first.at(top), second.at(top), Scope::without_access(top));
    let bar = output.progress("{spinner} comparing  {human_pos} nodes  {per_sec}  {elapsed}");
    let (advance, mut code) = (|| bar.inc(1), 0);
    let mut found = differences(&*first, &*second, &scope, &advance);
    while let Some(difference) = found.try_next().await? {
        code = code.max(if matches!(difference, Difference::Denied(_)) { DENIED } else { CONFLICT });
        let (document, text) = match difference {
            Difference::Removed(node) => {
                (describe("removed", Some(&node), None), format!("- {}", line(&node.path)))
            }
            Difference::Added(node) => {
                (describe("added", None, Some(&node)), format!("+ {}", line(&node.path)))
            }
            Difference::Changed { before, after, fields } => {
                let skipped = common_start(&before, &after);
                let change = |name: &&str| {
                    format!("  {name}: {} -> {}", field(&before, name, skipped), field(&after, name, skipped))
                };
                let text = format!("~ {}{}", line(&after.path), String::from_iter(fields.iter().map(change)));
                let mut document = describe("changed", Some(&before), Some(&after));
                document["fields"] = fields.into();
                (document, text)
            }
            Difference::Denied(path) => {
                (json!({ "change": "denied", "path": path }), format!("? {}  not readable", line(&path)))
            }
        };
        match bar.suspend(|| output.show(&document, |_| text)) {
            // The exit code must still say that the trees differ.
            Err(Failure::ClosedPipe) => break,
            shown => shown?,
        }
    }
    bar.finish_and_clear();
    if code == 0 { Ok(()) } else { Err(Failure::Silent(code)) }
}

fn describe(change: &str, before: Option<&NodeImage>, after: Option<&NodeImage>) -> Value {
    let side = |node: &NodeImage| {
        let mut side = json!(DataJson::new(node.data.as_deref()));
        (side["acl"], side["kind"]) = (node.acl.iter().map(acl_text).collect(), kind_text(node.kind).into());
        side
    };
    json!({ "change": change, "path": before.or(after).map(|node| &node.path), "before": before.map(side), "after": after.map(side) })
}

/// Returns how many bytes of both values to skip, so that an excerpt shows their first difference.
fn common_start(before: &NodeImage, after: &NodeImage) -> usize {
    let [before, after] = [before, after].map(|node| node.data.as_deref().unwrap_or_default());
    let common = before.iter().zip(after).take_while(|(one, other)| one == other).count();
    let starts_character = |index: &usize| before.get(*index).is_none_or(|byte| byte & 0xc0 != 0x80);
    if common < EXCERPT_CHARS / 2 {
        0
    } else {
        (0..=common - EXCERPT_CHARS / 4).rfind(starts_character).unwrap_or(0)
    }
}

fn field(node: &NodeImage, name: &str, skipped: usize) -> String {
    let ellipsis = if skipped > 0 { "…" } else { "" };
    match name {
        "acl" => line(&Vec::from_iter(node.acl.iter().map(acl_text)).join(",")),
        "kind" => kind_text(node.kind),
        _ => node.data.as_ref().map_or("null".into(), |data| {
            format!("\"{ellipsis}{}\"", excerpt(&data[skipped..], EXCERPT_CHARS))
        }),
    }
}
