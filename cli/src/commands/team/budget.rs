//! Reads, changes and lists the teams' budgets.
//!
//! Each of a team's subtrees also has a quota with the same limits. It gives the subtree a fair share of the writes.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_core::access::acl::Permissions;
use quorate_core::access::roles::{self, Line};
use quorate_core::access::teams::{self, Budget, QUOTA_PREFIX, Resource};
use quorate_core::error::ErrorKind;
use quorate_core::kv;
use quorate_core::registry::layout;
use serde::Serialize;

use crate::commands::ls::below;
use crate::commands::quota::{Amount, SetArguments, limit, usage_row};
use crate::commands::set::update;
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::table::Table;

#[derive(Debug, Serialize)]
struct UsageJson {
    team: String,
    kind: String,
    used: Option<u64>,
    limit: Option<u64>,
}

async fn budgets(context: &mut Context) -> Outcome<BTreeMap<String, Budget>> {
    let nodes = below(context, teams::ROOT, true).await?.into_iter();
    Ok(nodes.filter_map(|node| Some((node.name, Budget::decode(&node.data?).ok()?))).collect())
}

/// Returns the places of each team. With `includes_shared`, also returns those that an old team may own.
///
/// A team from before budgets has only its role. It owns the paths that have its name, and those that `team create`
/// has written with them. It may merely share any other path, which must be given with `team set --add-path`.
pub(super) async fn places_by_team(
    context: &mut Context,
    includes_shared: bool,
) -> Outcome<BTreeMap<String, Vec<String>>> {
    let mut teams = BTreeMap::new();
    for role in below(context, roles::ROOT, true).await? {
        let place = |line: Line| match line {
            Line::Allows { permissions: Permissions::ALL, path } if teams::is_place(&path) => Some(path),
            _ => None,
        };
        let mut places: Vec<String> =
            roles::lines(&role.data.unwrap_or_default()).flatten().filter_map(place).collect();
        let owned = owned_places(&role.name, &places);
        places.retain(|place| includes_shared || owned.contains(place));
        // Only a team's role has all rights on the namespace with its own name.
        let is_team = places.contains(&format!("{}/{}", layout::ROOT, role.name));
        if is_team {
            teams.insert(role.name, places);
        }
    }
    teams.extend(
        budgets(context).await?.into_iter().map(|(team, budget)| (team, Vec::from_iter(budget.places))),
    );
    Ok(teams)
}

/// Returns the places that `team create` gave to a team without a budget. `rules` are the paths on which its role has
/// all rights, in their order.
///
/// That command writes the rule for the team's subtree, then three that depend only on the team's name, and then the
/// rule for its keys. The operator could choose the first and the last, so only their position identifies them.
fn owned_places(team: &str, rules: &[String]) -> Vec<String> {
    const SUBTREE: usize = 0;
    const KEYS: usize = 4;
    const FIXED: Range<usize> = SUBTREE + 1..KEYS;
    let mut owned = super::places(team, &format!("/apps/{team}"), team);
    let Some(start) = rules.windows(FIXED.end).position(|window| window[FIXED] == owned[FIXED]) else {
        return owned;
    };
    let written_subtree = rules.get(start + SUBTREE);
    let written_keys = rules.get(start + KEYS).filter(|path| kv::layout::key_of(path).is_some());
    for (index, written) in [(SUBTREE, written_subtree), (KEYS, written_keys)] {
        // If the role has the default path, another rule in that position may be for a shared path.
        let has_default = rules.contains(&owned[index]);
        if !has_default && let Some(written) = written {
            owned[index].clone_from(written);
        }
    }
    owned
}

/// Changes a team's places from `old` to `new`, and the given limits of its budget and of its subtrees' quotas.
/// Whatever else another client changes meanwhile is kept.
pub(super) async fn set_limits(
    context: &mut Context,
    team: &str,
    old: &[String],
    new: &[String],
    limits: BTreeMap<Resource, Amount>,
) -> Outcome {
    for path in new.iter().filter(|place| !place.ends_with('*')).cloned() {
        let [nodes, bytes, sessions, watches, writes] =
            OF_QUOTAS.map(|resource| limits.get(&resource).copied());
        limit(context, &SetArguments { path, nodes, bytes, sessions, watches, writes }).await?;
    }
    change(context, team, |budget| {
        let is_first = *budget == Budget::default();
        budget.places.retain(|place| new.contains(place) || !old.contains(place));
        budget.places.extend(new.iter().filter(|place| is_first || !old.contains(place)).cloned());
        for (resource, Amount(limit)) in &limits {
            match limit {
                Some(limit) => budget.limits.insert(*resource, *limit),
                None => budget.limits.remove(resource),
            };
        }
    })
    .await
}

/// The resources that a subtree's quota can limit too.
const OF_QUOTAS: [Resource; 5] =
    [Resource::Nodes, Resource::Bytes, Resource::Sessions, Resource::Watches, Resource::Writes];

/// Raises a team's budget to the new quota of one of its subtrees, which would otherwise have no effect. Removing
/// a quota leaves the budget, because that also protects against the team's other leaks.
pub(in crate::commands) async fn make_room(context: &mut Context, quota: &SetArguments) -> Outcome {
    let budgets = match budgets(context).await {
        // Where every client may change quotas, budgets are still the admins' alone.
        Err(failure) if failure.is(ErrorKind::NoAuth) => return Ok(()),
        budgets => budgets?,
    };
    for (team, old) in budgets.iter().filter(|(_, budget)| budget.places.contains(&quota.path)) {
        let given = [quota.nodes, quota.bytes, quota.sessions, quota.watches, quota.writes];
        let raise = |budget: &mut Budget| {
            for (resource, given) in OF_QUOTAS.into_iter().zip(given) {
                if let Some((limit, Amount(Some(given)))) = budget.limits.get_mut(&resource).zip(given) {
                    *limit = given.max(*limit);
                }
            }
        };
        let mut new = old.clone();
        raise(&mut new);
        if given.iter().flatten().any(|given| given.0.is_none()) {
            context.output.note(&format!("the budget of team {team} still applies; see `quorate team set`"));
        }
        if new != *old {
            change(context, team, raise).await?;
            context.output.note(&format!("the budget of team {team} was raised too"));
        }
    }
    Ok(())
}

async fn change(context: &mut Context, team: &str, edit: impl Fn(&mut Budget)) -> Outcome {
    let edit_text = |text: Option<&str>| {
        let mut budget = Budget::decode(text.unwrap_or_default().as_bytes()).unwrap_or_default();
        edit(&mut budget);
        Some(budget.to_string())
    };
    update(context, &format!("{}/{team}", teams::ROOT), edit_text).await
}

pub(super) async fn list(context: &mut Context) -> Outcome {
    let quotas = context.api.admin.list_quotas().await?.quotas.into_iter();
    let rows: Vec<UsageJson> = quotas
        .filter_map(|quota| {
            let team = quota.path.strip_prefix(QUOTA_PREFIX)?.into();
            Some(UsageJson { team, kind: quota.kind, used: quota.used, limit: quota.most })
        })
        .collect();
    context.output.show(&serde_json::json!({ "budgets": rows }), |style| {
        if rows.is_empty() {
            return style.dim("no team has a budget; `quorate team set NAME` gives an existing team one");
        }
        let mut table = Table::new(&["TEAM", "RESOURCE", "USED", "LIMIT"]);
        rows.iter().for_each(|row| table.row(usage_row(&row.team, &row.kind, row.used, row.limit)));
        table.render(style)
    })
}
