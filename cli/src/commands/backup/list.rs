//! `quorate backup list`: prints the time ranges that a backup can restore. Reads only file names.

use clap::Args;
use quorate_core::id::Timestamp;
use serde::Serialize;

use super::objects::Object;
use super::store::{Store, StoredObject};
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::human::{instant, size};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

/// List the time ranges that can be restored.
#[derive(Args, Debug)]
pub struct ListArguments {
    /// Backup location.
    #[arg(long, value_name = "DIRECTORY|s3://…")]
    from: String,
}

/// A time range in which every point can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Range {
    /// The start of the range, in milliseconds since the Unix epoch.
    pub from_ms: i64,
    pub to_ms: i64,
    /// The zxid at the start of the range.
    pub from_zxid: u64,
    /// The first log index of the range.
    #[serde(skip)]
    pub first: u64,
    #[serde(skip)]
    pub last: u64,
}

#[derive(Debug, Serialize)]
struct ListJson {
    cluster_id: String,
    bytes: u64,
    ranges: Vec<Range>,
    snapshots: Vec<SnapshotJson>,
}

#[derive(Debug, Serialize)]
struct SnapshotJson {
    time_ms: i64,
    zxid: u64,
    bytes: u64,
}

pub async fn run(arguments: &ListArguments, context: &mut Context) -> Outcome {
    let (store, archive) = Store::open(&arguments.from).await?;
    let stored = store.list().await?;
    let snapshots = stored.iter().filter_map(|stored| match stored.object {
        Object::Snapshot { zxid, time_ms, .. } => Some(SnapshotJson { time_ms, zxid, bytes: stored.bytes }),
        Object::Entries { .. } => None,
    });
    let document = ListJson {
        cluster_id: archive.cluster_id,
        bytes: stored.iter().map(|stored| stored.bytes).sum(),
        ranges: ranges(&stored),
        snapshots: snapshots.collect(),
    };
    context.output.show(&document, |style| render(style, &document))
}

/// Returns the restorable ranges. Each starts at a snapshot and extends to the next gap in the log.
pub fn ranges(stored: &[StoredObject]) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for snapshot in stored {
        let Object::Snapshot { index, zxid, time_ms } = snapshot.object else { continue };
        if ranges.last().is_some_and(|range| range.last >= index) {
            continue; // the previous range already covers this snapshot
        }
        let mut range =
            Range { from_ms: time_ms, to_ms: time_ms, from_zxid: zxid, first: index, last: index };
        for entries in stored {
            if let Object::Entries { first, last, time_ms } = entries.object
                && first <= range.last + 1
                && last > range.last
            {
                (range.last, range.to_ms) = (last, range.to_ms.max(time_ms));
            }
        }
        ranges.push(range);
    }
    ranges
}

fn render(style: &Style, document: &ListJson) -> String {
    let mut table = Table::new(&["RESTORABLE FROM", "TO", "FROM TRANSACTION"]);
    for range in &document.ranges {
        table.row(vec![
            Cell::text(instant(Timestamp(range.from_ms))),
            Cell::text(instant(Timestamp(range.to_ms))).painted(Style::good),
            Cell::number(range.from_zxid),
        ]);
    }
    let snapshots = document.snapshots.len();
    let total = format!("{snapshots} snapshot(s), {} in total; times in UTC", size(document.bytes));
    format!("{}{}", table.render(style), style.dim(&total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_log_gaps_split_restorable_ranges() {
        let snapshot = |index: u64| Object::Snapshot { index, zxid: index, time_ms: index as i64 };
        let entries = |first, last| Object::Entries { first, last, time_ms: last as i64 };
        let objects = [
            snapshot(10),
            snapshot(25),
            snapshot(50),
            entries(11, 20),
            entries(18, 30),
            entries(45, 60),
            entries(61, 70),
        ];
        let stored: Vec<StoredObject> =
            objects.into_iter().map(|object| StoredObject { object, bytes: 1 }).collect();
        let found: Vec<(i64, i64)> =
            ranges(&stored).iter().map(|range| (range.from_ms, range.to_ms)).collect();
        assert_eq!(found, [(10, 30), (50, 70)]);
    }
}
