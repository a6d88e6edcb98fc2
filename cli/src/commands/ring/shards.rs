//! Shows the shards of a sharded service in `ring show` and `ring locate`.

use std::collections::BTreeMap;

use quorate_proto::v1;
use serde::Serialize;

use super::LocationJson;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

/// The number of moves that a table lists.
const MOVES_MAX: usize = 20;

#[derive(Debug, Serialize)]
pub(super) struct ShardJson {
    number: u32,
    ring_key: String,
    holder: Option<String>,
    token: Option<u64>,
    moving_to: Option<String>,
}

impl From<v1::Shard> for ShardJson {
    fn from(shard: v1::Shard) -> ShardJson {
        let token = Some(shard.token).filter(|token| *token != 0);
        ShardJson {
            number: shard.number,
            ring_key: shard.ring_key,
            holder: token.map(|_| shard.holder_id),
            token,
            moving_to: Some(shard.moving_to).filter(|id| !id.is_empty()),
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct ShardsJson {
    count: u32,
    holders: BTreeMap<String, Vec<u32>>,
    unheld: u32,
    moving: u32,
    moves: Vec<ShardJson>,
    placement: &'static str,
    loading: Vec<String>,
    failed_loads: BTreeMap<String, u32>,
}

impl From<v1::ShardSummary> for ShardsJson {
    fn from(summary: v1::ShardSummary) -> ShardsJson {
        let placement = match summary.placement() {
            v1::ShardPlacement::Ring => "ring",
            v1::ShardPlacement::Even => "even",
        };
        ShardsJson {
            placement,
            loading: summary.loading,
            failed_loads: summary.failed_loads.into_iter().collect(),
            count: summary.count,
            holders: summary.holders.into_iter().map(|holder| (holder.instance_id, holder.shards)).collect(),
            unheld: summary.unheld,
            moving: summary.moving,
            moves: summary.moves.into_iter().map(Into::into).collect(),
        }
    }
}

impl ShardsJson {
    pub(super) fn render(&self, style: &Style) -> String {
        let mut text = String::from("\n");
        if !self.holders.is_empty() {
            let mut table = Table::new(&["HOLDER", "SHARDS"]);
            for (id, shards) in &self.holders {
                table.row(vec![Cell::text(id), Cell::number(shards.len())]);
            }
            text += &table.render(style);
        }
        let totals =
            format!("{} shards, {} without a holder, {} moving\n", self.count, self.unheld, self.moving);
        text += &if self.unheld > 0 { style.warn(&totals) } else { style.dim(&totals) };
        text += &style.dim(&format!("placement: {}\n", self.placement));
        if !self.loading.is_empty() {
            text += &style.dim(&format!("still loading shards: {}\n", self.loading.join(", ")));
        }
        for (id, failures) in &self.failed_loads {
            text += &style.warn(&format!("{id} died while loading shards ({failures} in a row)\n"));
        }
        if !self.moves.is_empty() {
            let mut table = Table::new(&["SHARD", "HOLDER", "MOVING TO"]);
            for shard in self.moves.iter().take(MOVES_MAX) {
                table.row(vec![
                    Cell::number(shard.number),
                    optional(shard.holder.as_ref()),
                    optional(shard.moving_to.as_ref()),
                ]);
            }
            text += &format!("\n{}", table.render(style));
        }
        if self.moving as usize > MOVES_MAX {
            text += &style.dim(&format!("and {} more\n", self.moving as usize - MOVES_MAX));
        }
        text
    }
}

pub(super) fn render_locations(locations: &[LocationJson], style: &Style) -> String {
    let mut table = Table::new(&["KEY", "SHARD", "HOLDER", "ENDPOINT", "TOKEN", "MOVING TO"]);
    for location in locations {
        let shard = location.shard.as_ref();
        table.row(vec![
            Cell::text(&location.key),
            optional(shard.map(|shard| shard.number)),
            optional(shard.and_then(|shard| shard.holder.as_ref())).painted(Style::good),
            optional(location.holder.as_ref().map(|holder| &holder.endpoint)),
            optional(shard.and_then(|shard| shard.token)),
            optional(shard.and_then(|shard| shard.moving_to.as_ref())),
        ]);
    }
    table.render(style)
}

fn optional(value: Option<impl ToString>) -> Cell {
    Cell::text(value.map_or("-".into(), |value| value.to_string()))
}
