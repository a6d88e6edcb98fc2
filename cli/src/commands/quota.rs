//! `quorate quota`: manages resource limits for subtrees.

use clap::{Args, Subcommand};
use quorate_core::access::tenants::{LIMITS, Limits, QUOTA_ROOT};
use quorate_core::health::{Unit, is_near_limit};
use quorate_proto::v1;
use serde::Serialize;

use super::config::read;
use super::set::update;
use super::team::budget::make_room;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::table::{Cell, Table};

/// The name of the node in which ZooKeeper stores the limits of a quota.
const ZOOKEEPER_LIMITS: &str = "zookeeper_limits";
const ZOOKEEPER_STATS: &str = "zookeeper_stats";

/// Manage resource quotas for subtrees.
///
/// A subtree with a quota also gets a fair share of write throughput when the cluster is busy.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// List the quotas and the teams' budgets, with their usage.
    List,
    /// Set limits for a subtree. Omitted limits are unchanged; `none` removes a limit.
    Set(SetArguments),
    /// Remove all limits from a subtree.
    Delete {
        /// Path of the subtree that the quota limits.
        path: String,
    },
}

#[derive(Args, Debug)]
pub struct SetArguments {
    /// Path of the subtree that the quota limits.
    pub path: String,
    /// Maximum number of nodes.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    pub nodes: Option<Amount>,
    /// Maximum total size of node data and ACLs, such as 64MiB.
    #[arg(long, value_name = "SIZE", value_parser = amount)]
    pub bytes: Option<Amount>,
    /// Maximum number of sessions with ephemeral nodes in the subtree.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    pub sessions: Option<Amount>,
    /// Maximum number of watches in the subtree, counted separately on each member.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    pub watches: Option<Amount>,
    /// Maximum number of writes per second.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    pub writes: Option<Amount>,
}

/// A limit given on the command line. `None` removes the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Amount(pub Option<u64>);

pub(super) fn amount(text: &str) -> Result<Amount, String> {
    if text == "none" {
        return Ok(Amount(None));
    }
    let (digits, unit) =
        text.split_at(text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len()));
    let factor = match unit {
        "" => Some(0),
        "KiB" => Some(10),
        "MiB" => Some(20),
        "GiB" => Some(30),
        _ => None,
    };
    let parsed = factor.zip(digits.parse::<u64>().ok());
    let whole = parsed.and_then(|(shift, number)| number.checked_mul(1 << shift));
    let whole = whole.filter(|whole| *whole <= i64::MAX as u64);
    whole
        .map(|whole| Amount(Some(whole)))
        .ok_or_else(|| "expected a number, a size such as 64MiB, or none".into())
}

#[derive(Debug, Serialize)]
struct QuotaJson {
    path: String,
    kind: String,
    used: Option<u64>,
    most: Option<u64>,
}

pub async fn run(command: QuotaCommand, context: &mut Context) -> Outcome {
    match command {
        QuotaCommand::List => {}
        QuotaCommand::Set(limits) => {
            limit(context, &limits).await?;
            make_room(context, &limits).await?;
        }
        QuotaCommand::Delete { path } => {
            if !remove(context, &path).await? {
                return Err(Failure::not_found(format!("{path} has no quota")));
            }
            make_room(context, &unlimited(&path)).await?;
        }
    }
    list(context).await
}

/// Lifts all limits of the quota on `path`. Returns false if there is none.
pub(super) async fn remove(context: &mut Context, path: &str) -> Outcome<bool> {
    let quota_path = quota_path(path)?;
    if read(context, &format!("{quota_path}/{LIMITS}")).await?.is_none()
        && read(context, &format!("{quota_path}/{ZOOKEEPER_LIMITS}")).await?.is_none()
    {
        return Ok(false);
    }
    limit(context, &unlimited(path)).await.map(|()| true)
}

fn unlimited(path: &str) -> SetArguments {
    let lifted = Some(Amount(None));
    SetArguments {
        path: path.into(),
        nodes: lifted,
        bytes: lifted,
        sessions: lifted,
        watches: lifted,
        writes: lifted,
    }
}

fn quota_path(path: &str) -> Outcome<String> {
    quorate_core::tree::path::validate(path).map_err(|error| Failure::from_cluster(&error, path))?;
    Ok(format!("{QUOTA_ROOT}{}", path.trim_end_matches('/')))
}

pub(super) async fn limit(context: &mut Context, requested: &SetArguments) -> Outcome {
    let quota_path = quota_path(&requested.path)?;
    if requested.nodes.is_some() || requested.bytes.is_some() {
        let edit = |stored: Option<&str>| Some(zookeeper_limits(stored.unwrap_or_default(), requested));
        update(context, &format!("{quota_path}/{ZOOKEEPER_LIMITS}"), edit).await?;
        // Create ZooKeeper's quota statistics node with empty data. The cluster fills in the current usage.
        let create = |stored: Option<&str>| stored.is_none().then(String::new);
        update(context, &format!("{quota_path}/{ZOOKEEPER_STATS}"), create).await?;
    }
    if requested.sessions.is_some() || requested.watches.is_some() || requested.writes.is_some() {
        let edit = |stored: Option<&str>| {
            let mut limits: Limits = stored.unwrap_or_default().parse().unwrap_or_default();
            let new = |known: &mut Option<u64>, requested: Option<Amount>| {
                *known = requested.map_or(*known, |Amount(most)| most);
            };
            new(&mut limits.sessions, requested.sessions);
            new(&mut limits.watches, requested.watches);
            new(&mut limits.writes, requested.writes);
            Some(limits.to_string())
        };
        update(context, &format!("{quota_path}/{LIMITS}"), edit).await?;
    }
    Ok(())
}

/// Returns the `stored` limits in ZooKeeper's format, with the requested ones changed.
fn zookeeper_limits(stored: &str, requested: &SetArguments) -> String {
    let amount_of = |name: &str, requested: Option<Amount>| match requested {
        Some(Amount(most)) => most.map_or(-1, |most| most as i64),
        None => {
            let pairs =
                stored.split([',', ';']).filter_map(|pair| pair.trim_end_matches('=').split_once('='));
            pairs.filter(|(key, _)| *key == name).find_map(|(_, amount)| amount.parse().ok()).unwrap_or(-1)
        }
    };
    let (nodes, bytes) =
        (amount_of("countHardLimit", requested.nodes), amount_of("byteHardLimit", requested.bytes));
    // Keep the soft limits that ZooKeeper's tools have set.
    let (soft_nodes, soft_bytes) = (amount_of("count", None), amount_of("bytes", None));
    format!("count={soft_nodes},bytes={soft_bytes}=;byteHardLimit={bytes};countHardLimit={nodes}")
}

async fn list(context: &mut Context) -> Outcome {
    let response = context.api.admin.list_quotas().await?;
    let quotas = response.quotas.into_iter().filter(|quota| quota.most.is_some());
    let quotas: Vec<QuotaJson> = quotas
        .map(|v1::QuotaUse { path, kind, used, most, .. }| QuotaJson { path, kind, used, most })
        .collect();
    context.output.show_field("quotas", &quotas, |style| {
        let mut table = Table::new(&["PATH", "QUOTA", "USED", "LIMIT"]);
        for QuotaJson { path, kind, used, most } in &quotas {
            table.row(usage_row(path, kind, *used, *most));
        }
        table.render(style)
    })
}

/// Returns the cells for one limit of a quota or team. Usage near the limit is highlighted.
pub(super) fn usage_row(owner: &str, kind: &str, used: Option<u64>, limit: Option<u64>) -> Vec<Cell> {
    let unit = Unit::of(kind);
    let cell = |amount: Option<u64>| Cell::number(amount.map_or("-".into(), |amount| unit.format(amount)));
    let usage = match used.zip(limit).is_some_and(|(used, limit)| is_near_limit(used, limit)) {
        true => cell(used).painted(|style, text| style.warn(text)),
        false => cell(used),
    };
    vec![Cell::text(owner), Cell::text(kind), usage, cell(limit)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_have_units() {
        assert_eq!(amount("64MiB"), Ok(Amount(Some(64 << 20))));
        assert_eq!((amount("7"), amount("none")), (Ok(Amount(Some(7))), Ok(Amount(None))));
        for bad in ["", "MiB", "-1", "1mb", "99999999999GiB", "1.5"] {
            assert!(amount(bad).is_err(), "{bad}");
        }
    }
}
