//! `quorate stat`: prints a node's metadata.

use clap::Args;
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;

use crate::api::{Call, ZnodesClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::{now_ms, size, time};
use crate::output::json::{DataJson, NodeJson};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::parse_node_path;

/// Print a node's metadata.
#[derive(Args, Debug)]
pub struct StatArguments {
    /// Path of the node.
    #[arg(value_parser = parse_node_path)]
    path: String,
}

pub async fn run(arguments: StatArguments, context: &mut Context) -> Outcome {
    let StatArguments { path } = arguments;
    let (Some(stat), zxid) = read_stat(context, &path).await? else {
        return Err(Failure::not_found(format!("no such node: {path}")));
    };
    let document = NodeJson { path, zxid, data: DataJson::default(), stat: Some((&stat).into()) };
    context.output.show(&document, |style| facts(style, &document.path, &stat))
}

/// Returns a node's metadata (`None` if it does not exist) and the zxid of the read.
pub(super) async fn read_stat(context: &mut Context, path: &str) -> Outcome<(Option<Stat>, u64)> {
    let request = v1::ExistsRequest {
        path: context.api.path(path),
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    let response = context.api.call_on(path, Call::Read, ZnodesClient::exists, &request).await?;
    context.api.observe_zxid(response.zxid);
    Ok((response.stat.map(Stat::from), response.zxid))
}

/// Formats a node's metadata as a key-value table.
pub fn facts(style: &Style, path: &str, stat: &Stat) -> String {
    let now = now_ms();
    let mut facts = vec![("path", Cell::text(path).painted(Style::bold))];
    if stat.ephemeral_owner.0 != 0 {
        let owner = format!("session {} (ephemeral)", stat.ephemeral_owner);
        facts.push(("owner", Cell::text(owner).painted(Style::ephemeral)));
    }
    let bytes = u64::try_from(stat.data_length).unwrap_or_default();
    let plain = [
        ("data", size(bytes)),
        ("children", stat.num_children.to_string()),
        ("created", format!("{}, zxid {}", time(stat.ctime, now), stat.czxid)),
        ("modified", format!("{}, zxid {}", time(stat.mtime, now), stat.mzxid)),
        ("child change", format!("zxid {}", stat.pzxid)),
        ("version", format!("{} (children {}, ACL {})", stat.version, stat.cversion, stat.aversion)),
    ];
    facts.extend(plain.map(|(name, value)| (name, Cell::text(value))));
    Table::facts(style, &facts)
}
