//! `quorate cluster events`: shows what has happened to the cluster.

use std::time::Duration;

use clap::Args;
use quorate_core::id::Timestamp;
use quorate_proto::convert::diagnostics::EventsJson;

use super::omit_members;
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::human::now_ms;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::parse_duration;

/// Show recent changes of leader and membership, faults, shortages and repairs.
///
/// Each member keeps at least its last 1,000 events in its data directory. The command collects them from all
/// members that respond, and needs no quorum.
#[derive(Args, Debug)]
pub struct EventsArguments {
    /// Show only the events of this recent period, such as 12h.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    since: Option<Duration>,
}

pub async fn run(arguments: EventsArguments, context: &mut Context) -> Outcome {
    let mut document = EventsJson::from(context.api.admin.list_events().await?);
    if let Some(since) = arguments.since {
        let start = now_ms().saturating_sub(i64::try_from(since.as_millis()).unwrap_or(i64::MAX));
        document.events.retain(|event| event.time_ms >= start);
    }
    omit_members(context, &document.missing_members);
    context.output.show(&document, |style| {
        if document.events.is_empty() {
            return style.dim("no events");
        }
        let mut table = Table::new(&["TIME (UTC)", "KIND", "SEEN BY", "EVENT"]);
        for event in &document.events {
            let kind = Cell::text(&event.kind);
            let reporters: Vec<String> = event.reporters.iter().map(u64::to_string).collect();
            table.row(vec![
                Cell::text(Timestamp(event.time_ms).in_utc()),
                if event.resolved { kind.painted(Style::good) } else { kind },
                Cell::text(reporters.join(",")),
                Cell::text(&event.message),
            ]);
        }
        table.render(style)
    })
}
