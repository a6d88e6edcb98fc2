//! `quorate team`: sets up everything that one team of a shared cluster needs.

pub(super) mod budget;

use clap::{Args, Subcommand};
use quorate_core::access::acl::{AclEntry, Identity, Permissions};
use quorate_core::access::roles::{Line, Role};
use quorate_core::access::teams::{Resource, overlap};
use quorate_core::kv;
use quorate_core::registry::names::check_label;
use quorate_core::registry::{configuration, layout};
use quorate_core::tree::znode::CreateMode;
use serde::Serialize;

use self::budget::{places_by_team, set_limits};
use super::create::{create, create_parents};
use super::policy::denies_by_default;
use super::quota::{Amount, amount};
use super::role::{add_lines, identity};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::table::{Cell, Table};
use crate::values::Secret;

/// The parent znode of the reports that `quorate service demand` writes, with one child per service
/// namespace. Each report says how many requests are waiting for a service.
const DEMAND: &str = "/quorate/demand";

/// Set up the teams of a shared cluster.
#[derive(Args, Debug)]
pub struct TeamArguments {
    #[command(subcommand)]
    command: TeamCommand,
}

#[derive(Debug, Subcommand)]
enum TeamCommand {
    /// Give a team its own role, subtree, service namespace, prefix for Consul's keys, and budget.
    ///
    /// The team also gets a name prefix for its `quorate config` values. If the team already exists, the
    /// command adds the given identities to the team's role and overwrites all of the team's limits. Use
    /// `quorate role` and `quorate team set` for other changes.
    Create(CreateArguments),
    /// Change a team's budget. Omitted limits are unchanged; `none` removes a limit.
    Set(SetArguments),
    /// List the teams' budgets and their usage. A team's member sees its own.
    List,
}

#[derive(Args, Debug)]
struct SetArguments {
    /// Name of the team.
    #[arg(value_parser = team_name)]
    name: String,
    /// Maximum number of nodes in all of the team's places.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    nodes: Option<Amount>,
    /// Maximum total size of their names, data and ACLs.
    #[arg(long, value_name = "SIZE", value_parser = amount)]
    bytes: Option<Amount>,
    /// Maximum number of sessions and leases.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    sessions: Option<Amount>,
    /// Maximum number of watches on each cluster member.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    watches: Option<Amount>,
    /// Maximum number of connections to each cluster member.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    connections: Option<Amount>,
    /// Maximum size of the hash rings that each cluster member keeps for the team's services.
    #[arg(long, value_name = "SIZE", value_parser = amount)]
    ring_bytes: Option<Amount>,
    /// Maximum number of writes per second.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    writes: Option<Amount>,
}

#[derive(Args, Debug)]
struct CreateArguments {
    /// Name of the team, which also names its role and its service namespace. The team gets access to the
    /// `quorate config` values whose names match `NAME.*`.
    #[arg(value_parser = team_name)]
    name: String,
    /// Identities of the team's members, as for `role grant`.
    #[arg(value_name = "SCHEME:ID", value_parser = Secret(identity))]
    members: Vec<Identity>,
    /// Root of the team's subtree. Default: /apps/NAME.
    #[arg(long, value_parser = subtree)]
    path: Option<String>,
    /// Prefix of the team's keys in Consul's KV store, such as service/db for Patroni. Default: NAME.
    #[arg(long, value_name = "PREFIX", value_parser = kv_prefix)]
    kv_prefix: Option<String>,
    /// Maximum number of nodes in all of the team's places.
    #[arg(long, value_name = "NUMBER", default_value = "100000", value_parser = amount)]
    nodes: Amount,
    /// Maximum total size of their names, data and ACLs.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = amount)]
    bytes: Amount,
    /// Maximum number of sessions and leases.
    #[arg(long, value_name = "NUMBER", default_value = "10000", value_parser = amount)]
    sessions: Amount,
    /// Maximum number of watches on each cluster member.
    #[arg(long, value_name = "NUMBER", default_value = "100000", value_parser = amount)]
    watches: Amount,
    /// Maximum number of connections to each cluster member.
    #[arg(long, value_name = "NUMBER", default_value = "10000", value_parser = amount)]
    connections: Amount,
    /// Maximum size of the hash rings that each cluster member keeps for the team's services.
    #[arg(long, value_name = "SIZE", default_value = "128MiB", value_parser = amount)]
    ring_bytes: Amount,
    /// Maximum number of writes per second.
    #[arg(long, value_name = "NUMBER", default_value = "1000", value_parser = amount)]
    writes: Amount,
}

fn team_name(text: &str) -> Result<String, String> {
    check_label("name", text).map_err(|error| error.detail)?;
    match Role::ALL.map(Role::name).contains(&text) {
        true => Err(format!("{text} is a built-in role and cannot be used as a team name")),
        false => Ok(text.into()),
    }
}

fn subtree(text: &str) -> Result<String, String> {
    quorate_core::tree::path::validate(text).map_err(|error| error.detail)?;
    match matches!(text.split('/').nth(1), Some("" | "quorate" | "zookeeper")) || text.contains('*') {
        true => {
            Err("must be a path without wildcards, below the root and outside /quorate and /zookeeper".into())
        }
        false => Ok(text.into()),
    }
}

fn kv_prefix(text: &str) -> Result<String, String> {
    let prefix = text.trim_matches('/');
    match prefix.split('/').any(|segment| matches!(segment, "" | "." | "..")) || prefix.contains('*') {
        true => Err("must be one or more segments of a key, without wildcards, such as service/db".into()),
        false => Ok(prefix.into()),
    }
}

#[derive(Debug, Serialize)]
struct TeamJson {
    role: String,
    path: String,
    namespace: String,
    configuration_prefix: String,
    kv_prefix: String,
}

pub async fn run(arguments: TeamArguments, context: &mut Context) -> Outcome {
    match arguments.command {
        TeamCommand::Create(arguments) => return create_team(arguments, context).await,
        TeamCommand::Set(arguments) => set(arguments, context).await?,
        TeamCommand::List => {}
    }
    budget::list(context).await
}

async fn set(arguments: SetArguments, context: &mut Context) -> Outcome {
    let SetArguments { name, nodes, bytes, sessions, watches, connections, ring_bytes, writes } = arguments;
    let Some(places) = places_by_team(context).await?.remove(&name) else {
        return Err(Failure::not_found(format!("no such team: {name}")));
    };
    let given =
        Resource::ALL.into_iter().zip([nodes, bytes, sessions, watches, connections, ring_bytes, writes]);
    set_limits(
        context,
        &name,
        places,
        given.filter_map(|(resource, limit)| Some((resource, limit?))).collect(),
    )
    .await
}

/// Fails if a new place of the team `name` overlaps another team's, whose data one of the two could then change.
/// Returns the places that the team has already.
async fn check_places(context: &mut Context, name: &str, places: &[String]) -> Outcome<Vec<String>> {
    let mut others = places_by_team(context).await?;
    let owned = others.remove(name).unwrap_or_default();
    for place in places.iter().filter(|place| !owned.contains(place)) {
        for (team, theirs) in &others {
            if let Some(taken) = theirs.iter().find(|taken| overlap(place, taken)) {
                let hint = "choose another --path or --kv-prefix; to share data, use `quorate role allow`";
                return Err(Failure::conflict(format!(
                    "{place} overlaps {taken}, which belongs to team {team}"
                ))
                .with_hint(hint));
            }
        }
    }
    Ok(owned)
}

async fn create_team(arguments: CreateArguments, context: &mut Context) -> Outcome {
    let CreateArguments {
        name,
        members,
        path,
        kv_prefix,
        nodes,
        bytes,
        sessions,
        watches,
        connections,
        ring_bytes,
        writes,
    } = arguments;
    let path = path.unwrap_or_else(|| format!("/apps/{name}"));
    let subtrees = [path.clone(), format!("{}/{name}", layout::ROOT), format!("{DEMAND}/{name}")];
    let kv_prefix = kv_prefix.unwrap_or_else(|| name.clone());
    // The KV store creates and removes this node together with the keys.
    let keys = kv::layout::path_of(kv_prefix.as_bytes());
    let values = format!("{}/{name}.*", configuration::ROOT);
    let places = [&subtrees[..], &[values, keys]].concat();
    let owned = check_places(context, &name, &places).await?;
    // The team cannot create the parents that it shares with other teams. Create the nodes before the rules,
    // which exclude the admin too.
    for node in subtrees.iter().map(String::as_str).chain([configuration::ROOT]) {
        let created = match create_parents(context, node).await {
            Ok(()) => create(context, node, None, CreateMode::Persistent, AclEntry::open()).await.map(drop),
            failed => failed,
        };
        match created {
            // A rule may already cover the node. If the caller is no admin, writing the role fails below.
            Ok(()) | Err(Failure::Message { kind: "node_exists" | "no_auth", .. }) => {}
            Err(failure) => return Err(failure),
        }
    }
    let rules = places.iter().map(|path| Line::Allows { permissions: Permissions::ALL, path: path.clone() });
    let lines: Vec<Line> = members.into_iter().map(Line::Holder).chain(rules).collect();
    add_lines(context, &name, &lines).await?;
    let limits =
        Resource::ALL.into_iter().zip([nodes, bytes, sessions, watches, connections, ring_bytes, writes]);
    set_limits(context, &name, [owned, places].concat(), limits.collect()).await?;
    if !denies_by_default(context).await {
        context.output.warn(
            "teams can still interfere with each other, because paths without a role rule are open by \
             default; to prevent that, run: quorate policy set --default-access deny",
        );
    }
    let document = TeamJson {
        role: name.clone(),
        path,
        configuration_prefix: format!("{name}."),
        kv_prefix: format!("{kv_prefix}/"),
        namespace: name,
    };
    context.output.show(&document, |style| {
        let facts = [
            ("role", Cell::text(&document.role)),
            ("subtree", Cell::text(&document.path)),
            ("services", Cell::text(format!("{}/*", document.namespace))),
            ("configuration", Cell::text(format!("{}*", document.configuration_prefix))),
            ("Consul keys", Cell::text(format!("{}*", document.kv_prefix))),
        ];
        Table::facts(style, &facts)
    })
}
