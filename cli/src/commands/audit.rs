//! `quorate audit`: shows who has changed a node.

use clap::Args;
use quorate_core::id::Timestamp;
use quorate_proto::v1;
use serde_json::{Value, json};

use crate::context::Context;
use crate::failure::Outcome;
use crate::output::table::{Cell, Table};
use crate::values::parse_node_path;

/// Show who has changed a node, from a member's audit log. Needs the role admin.
#[derive(Debug, Args)]
pub struct AuditArguments {
    /// Path of the node, which need not exist any more.
    #[arg(value_parser = parse_node_path)]
    path: String,
    /// Show this many of the latest changes, at most 1000.
    #[arg(short = 'n', long, default_value_t = 20)]
    limit: u32,
}

pub async fn run(AuditArguments { path, limit }: AuditArguments, context: &mut Context) -> Outcome {
    let request = v1::ListChangesRequest { path: context.api.path(&path), limit };
    let v1::ListChangesResponse { entries, gaps } = context.api.admin.list_changes(request).await?;
    for gap in &gaps {
        context.output.warn(gap);
    }
    let changes: Vec<Value> = entries.iter().flat_map(|entry| serde_json::from_str(entry)).collect();
    context.output.show(&json!({ "changes": changes, "gaps": gaps }), |style| {
        if changes.is_empty() {
            return style.dim("this member's audit log has no change of the node");
        }
        let mut table = Table::new(&["TIME (UTC)", "ZXID", "CHANGE", "WHO"]);
        for change in &changes {
            let names = |field: &str| {
                Vec::from_iter(change[field].as_array().into_iter().flatten().filter_map(Value::as_str))
                    .join(" ")
            };
            let unverified = if change["unverified"].is_null() {
                String::new()
            } else {
                format!(" (unverified: {})", names("unverified"))
            };
            table.row(vec![
                Cell::text(Timestamp(change["time_ms"].as_i64().unwrap_or_default()).in_utc()),
                Cell::number(&change["zxid"]),
                Cell::text(describe(change)),
                Cell::text(names("who") + &unverified),
            ]);
        }
        table.render(style)
    })
}

/// Returns what an entry has done to the node.
fn describe(change: &Value) -> String {
    let whole = change["what"].as_str().unwrap_or_default();
    let parts = change["operations"].as_array().into_iter().flatten();
    let mut steps = Vec::from_iter(parts.filter_map(|part| Some(part["what"].as_str()?.to_owned())));
    for (list, step) in [
        ("created", "create".into()),
        ("changed", format!("set ({whole})")),
        ("deleted", format!("delete ({whole})")),
    ] {
        steps.extend(change[list][0].is_string().then_some(step));
    }
    steps.dedup();
    let what = if steps.is_empty() { whole.into() } else { steps.join(", ") };
    if change["before_restore"].is_null() { what } else { format!("{what} (before a restore)") }
}
