//! `quorate top`: shows which clients and paths cause the cluster's load.

use std::cmp::Reverse;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_proto::convert::diagnostics::{LoadJson, TopJson};
use quorate_proto::v1;

use super::cluster::omit_members;
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::human::size;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::{milliseconds, parse_duration};

/// Show the busiest clients and paths.
///
/// All members count their requests for a while. The table shows rates per second, and JSON shows the totals. A team's
/// member sees the team's own load.
#[derive(Args, Debug)]
pub struct TopArguments {
    /// How long to count, from 100ms to 1m.
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    duration: Duration,
    /// How many names of a path form its prefix. Paths below /quorate get two more.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=32))]
    depth: u32,
    /// What puts a row first.
    #[arg(long, value_enum, default_value = "total")]
    sort: Order,
    /// Number of clients and of paths to show.
    #[arg(long, short = 'n', default_value_t = 10)]
    limit: usize,
    /// Show each session instead of each client, to tell the programs of one host apart.
    #[arg(long)]
    sessions: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Order {
    /// Reads, writes and events together.
    Total,
    Reads,
    Writes,
    Events,
    Bytes,
}

impl Order {
    fn key(self, row: &LoadJson) -> u64 {
        match self {
            Order::Total => row.reads + row.writes + row.events,
            Order::Reads => row.reads,
            Order::Writes => row.writes,
            Order::Events => row.events,
            Order::Bytes => row.bytes,
        }
    }
}

pub async fn run(
    TopArguments { duration, depth, sort, limit, sessions }: TopArguments,
    context: &mut Context,
) -> Outcome {
    let duration_ms = milliseconds(duration).max(1);
    // One attempt gets half of this.
    context.api.admin.extend_timeout(context.timeout().saturating_add(duration).saturating_mul(2));
    let mut document = TopJson::from(context.api.admin.top(v1::TopRequest { duration_ms, depth }).await?);
    let clients = if sessions { document.sessions.len() } else { document.clients.len() };
    let omitted = clients.saturating_sub(limit) + document.paths.len().saturating_sub(limit);
    for rows in [&mut document.clients, &mut document.sessions, &mut document.paths] {
        rows.sort_by_key(|row| Reverse(sort.key(row)));
        rows.truncate(limit);
    }
    omit_members(context, &document.missing_members);
    context.output.show(&document, |style| {
        if document.clients.is_empty() {
            return style.dim("no requests");
        }
        let clients = if sessions { ("SESSION", &document.sessions) } else { ("CLIENT", &document.clients) };
        let tables = [clients, ("PATH", &document.paths)];
        tables.map(|(heading, rows)| table(style, heading, rows, document.duration_ms)).join("\n")
    })?;
    if omitted > 0 {
        context.output.note(&format!("{omitted} less busy rows are not shown; see --limit"));
    }
    Ok(())
}

fn table(style: &Style, heading: &'static str, rows: &[LoadJson], duration_ms: u32) -> String {
    let rate = |total: u64| total.saturating_mul(1000).div_ceil(duration_ms.max(1).into());
    let mut table = Table::new(&[heading, "READS/S", "WRITES/S", "EVENTS/S", "BYTES/S"]);
    for row in rows {
        let counts = [row.reads, row.writes, row.events].map(|total| Cell::number(rate(total)));
        table.row(
            [Cell::text(format!("{} {}", row.name, row.label).trim_end())]
                .into_iter()
                .chain(counts)
                .chain([Cell::number(size(rate(row.bytes)))])
                .collect(),
        );
    }
    table.render(style)
}
