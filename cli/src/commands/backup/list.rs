//! `quorate backup list`: prints the time ranges that a backup can restore. Reads only file names and labels.

use clap::Args;
use quorate_backup::encryption::PrivateKeys;
use quorate_backup::objects::{ClusterIds, Object};
use quorate_backup::protection::Protection;
use quorate_backup::ranges::{Range, exact_time, gap_after_last_range, ranges};
use serde::Serialize;

use super::location;
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::human::size;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

/// List the time ranges that can be restored.
#[derive(Args, Debug)]
pub struct ListArguments {
    /// Backup location.
    #[arg(long, value_name = "DIRECTORY|s3://…")]
    from: String,
}

#[derive(Debug, Serialize)]
struct ListJson {
    #[serde(flatten)]
    cluster: ClusterIds,
    bytes: u64,
    ranges: Vec<Range>,
    snapshots: Vec<SnapshotJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption: Option<Protection>,
}

#[derive(Debug, Serialize)]
struct SnapshotJson {
    time_ms: i64,
    zxid: u64,
    bytes: u64,
}

pub async fn run(arguments: &ListArguments, context: &mut Context) -> Outcome {
    let store = location::open(&arguments.from, PrivateKeys::default(), &context.output).await?;
    let stored = store.list().await?;
    let snapshots = stored.iter().filter_map(|stored| match stored.object {
        Object::Snapshot { zxid, time_ms, .. } => Some(SnapshotJson { time_ms, zxid, bytes: stored.bytes }),
        Object::Entries { .. } => None,
    });
    let document = ListJson {
        cluster: store.cluster(),
        bytes: stored.iter().map(|stored| stored.bytes).sum(),
        ranges: ranges(&stored),
        snapshots: snapshots.collect(),
        encryption: Protection::of(&store, &stored, false).await?,
    };
    if let Some(gap) = gap_after_last_range(&stored) {
        context.output.warn(&format!("{gap}, so the backup files after the gap cannot be restored"));
    }
    context.output.show(&document, |style| render(style, &document))
}

fn render(style: &Style, document: &ListJson) -> String {
    let mut table = Table::new(&["RESTORABLE FROM", "TO", "FROM TRANSACTION"]);
    for range in &document.ranges {
        table.row(vec![
            Cell::text(exact_time(range.from_ms)),
            Cell::text(exact_time(range.to_ms)).painted(Style::good),
            Cell::number(range.from_zxid),
        ]);
    }
    let snapshots = document.snapshots.len();
    let total = format!("{snapshots} snapshot(s), {} in total; times in UTC", size(document.bytes));
    let keys: String =
        document.encryption.iter().flat_map(Protection::lines).map(|line| line + "\n").collect();
    format!("{}{keys}{}", table.render(style), style.dim(&total))
}
