//! `quorate team`: sets up everything that one team of a shared cluster needs.

pub(super) mod budget;
mod delete;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use quorate_core::access::acl::{AclEntry, Identity, Permissions};
use quorate_core::access::roles::{Line, Role};
use quorate_core::access::teams::{QUOTA_PREFIX, Resource, is_place, overlap};
use quorate_core::kv;
use quorate_core::registry::names::check_label;
use quorate_core::registry::{configuration, layout};
use quorate_core::tree::znode::CreateMode;
use serde::Serialize;

use self::budget::{places_by_team, set_limits};
use super::create::{create, create_parents};
use super::policy::denies_by_default;
use super::quota::{Amount, amount};
use super::role::{add_lines, identity, is_rule_for, lines_of};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::table::{Cell, Table};
use crate::values::Secret;

/// The parent znode of the reports that `quorate service demand` writes, with one child per service
/// namespace. Each report says how many requests are waiting for a service.
const DEMAND: &str = "/quorate/demand";

/// Set up the teams of a shared cluster.
#[derive(Debug, Subcommand)]
pub enum TeamCommand {
    /// Give a team its own role, subtree, service namespace, prefix for Consul's keys, and budget.
    ///
    /// The team also gets a name prefix for its `quorate config` values. If the team already exists, the
    /// command adds the given identities to the team's role and changes only the limits that are given. Use
    /// `quorate role` and `quorate team set` for other changes.
    #[command(mut_args(with_default))]
    Create(CreateArguments),
    /// Change a team's budget. Omitted limits are unchanged; `none` removes a limit.
    Set(SetArguments),
    /// Remove a team's role and budget. Its data stays, and only admins can reach it.
    Delete {
        /// Name of the team.
        #[arg(value_parser = team_name)]
        name: String,
    },
    /// List the teams' budgets and their usage. A team's member sees its own.
    List,
}

#[derive(Args, Debug)]
pub struct SetArguments {
    /// Name of the team.
    #[arg(value_parser = team_name)]
    name: String,
    /// Give the team this subtree, which then counts for its budget. This grants no access.
    #[arg(long, value_name = "PATH", value_parser = place)]
    add_path: Vec<String>,
    /// Take this subtree out of the team's budget. Its quota stays.
    #[arg(long, value_name = "PATH")]
    remove_path: Vec<String>,
    #[command(flatten)]
    limits: Limits,
}

#[derive(Args, Debug)]
pub struct CreateArguments {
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
    #[command(flatten)]
    limits: Limits,
}

#[derive(Debug, Args)]
struct Limits {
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

/// The limits of a new team, in the order of [`Resource::ALL`].
const DEFAULTS: [&str; 7] = ["100000", "64MiB", "10000", "100000", "10000", "128MiB", "1000"];

impl Limits {
    fn given(self) -> BTreeMap<Resource, Amount> {
        let Limits { nodes, bytes, sessions, watches, connections, ring_bytes, writes } = self;
        let all =
            Resource::ALL.into_iter().zip([nodes, bytes, sessions, watches, connections, ring_bytes, writes]);
        all.filter_map(|(resource, limit)| Some((resource, limit?))).collect()
    }
}

/// Adds a limit's default to its help. It is not clap's default, which would also apply to an existing team.
fn with_default(option: clap::Arg) -> clap::Arg {
    let Some(index) = Resource::ALL.iter().position(|resource| option.get_id() == resource.name()) else {
        return option;
    };
    let help = format!("{} [default: {}]", option.get_help().cloned().unwrap_or_default(), DEFAULTS[index]);
    option.help(help)
}

/// Returns a team's three subtrees, and then the places of its configuration values and its keys.
fn places(name: &str, path: &str, kv_prefix: &str) -> Vec<String> {
    vec![
        path.into(),
        format!("{}/{name}", layout::ROOT),
        format!("{DEMAND}/{name}"),
        format!("{}/{name}.*", configuration::ROOT),
        kv::layout::path_of(kv_prefix.as_bytes()),
    ]
}

fn place(text: &str) -> Result<String, String> {
    is_place(text)
        .then(|| text.into())
        .ok_or_else(|| "must be a path outside /zookeeper and /quorate/roles".into())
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
    match text.split('/').any(|segment| matches!(segment, "" | "." | "..")) || text.contains('*') {
        true => {
            Err("must be segments of a key, without wildcards or a slash at either end, such as service/db"
                .into())
        }
        false => Ok(text.into()),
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

pub async fn run(command: TeamCommand, context: &mut Context) -> Outcome {
    match command {
        TeamCommand::Create(arguments) => return create_team(arguments, context).await,
        TeamCommand::Delete { name } => return delete::run(&name, context).await,
        TeamCommand::Set(arguments) => set(arguments, context).await?,
        TeamCommand::List => {}
    }
    budget::list(context).await
}

async fn set(arguments: SetArguments, context: &mut Context) -> Outcome {
    let SetArguments { name, add_path, remove_path, limits } = arguments;
    let teams = places_by_team(context, false).await?;
    let Some(owned) = teams.get(&name).cloned() else {
        return Err(Failure::not_found(format!("no such team: {name}")));
    };
    check_places(teams, &name, &add_path)?;
    let mut places = owned.clone();
    if let Some(other) = remove_path.iter().find(|path| !places.contains(path)) {
        return Err(Failure::not_found(format!(
            "team {name} does not own {other}, but {}",
            places.join(", ")
        )));
    }
    places.retain(|place| !remove_path.contains(place));
    places.extend(add_path);
    context.output.note(&format!("team {name} owns {}; --add-path gives it more", places.join(", ")));
    set_limits(context, &name, &owned, &places, limits.given()).await
}

/// Fails if one of the `places` is new to the team `name`, and overlaps one of another team.
fn check_places(mut teams: BTreeMap<String, Vec<String>>, name: &str, places: &[String]) -> Outcome {
    let owned = teams.remove(name).unwrap_or_default();
    for place in places.iter().filter(|place| !owned.contains(place)) {
        for (team, theirs) in &teams {
            if let Some(taken) = theirs.iter().find(|taken| overlap(place, taken)) {
                let hint = "choose another path or --kv-prefix; to share data, use `quorate role allow`";
                return Err(Failure::conflict(format!(
                    "{place} overlaps {taken}, which belongs to team {team}"
                ))
                .with_hint(hint));
            }
        }
    }
    Ok(())
}

async fn create_team(arguments: CreateArguments, context: &mut Context) -> Outcome {
    let CreateArguments { name, members, path, kv_prefix, limits } = arguments;
    let mut teams = places_by_team(context, false).await?;
    let is_first_team = teams.is_empty();
    let owned = teams.remove(&name);
    // An existing team gets no further place unless one is given.
    let own_subtree = owned.iter().flatten().find(|place| subtree(place).is_ok()).cloned();
    let own_prefix =
        owned.iter().flatten().find_map(|place| String::from_utf8(kv::layout::key_of(place)?).ok());
    let given = Vec::from_iter(
        path.clone().into_iter().chain(kv_prefix.iter().map(|key| kv::layout::path_of(key.as_bytes()))),
    );
    let path = path.or(own_subtree).unwrap_or_else(|| format!("/apps/{name}"));
    let kv_prefix = kv_prefix.or(own_prefix).unwrap_or_else(|| name.clone());
    let places = places(&name, &path, &kv_prefix);
    // The KV store creates and removes its node together with the keys.
    let subtrees = &places[..3];
    // This command grants access, so it also stays clear of what only may belong to another team.
    check_places(places_by_team(context, true).await?, &name, &places)?;

    // A caller that is no admin fails here, before it has created any node.
    add_lines(context, &name, &Vec::from_iter(members.into_iter().map(Line::Holder))).await?;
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
    let lines = lines_of(context, &name).await?;
    let has_rules = lines.iter().any(|line| matches!(line, Line::Allows { .. }));
    // An admin may have narrowed or removed the rule on a place that the team owns.
    let is_settled = |place: &String| {
        lines.iter().any(|line| is_rule_for(line, place))
            || has_rules && !given.contains(place) && owned.iter().flatten().any(|owned| owned == place)
    };
    let new_places = places.iter().filter(|place| !is_settled(place));
    let rules = new_places.map(|path| Line::Allows { permissions: Permissions::ALL, path: path.clone() });
    add_lines(context, &name, &Vec::from_iter(rules)).await?;
    let mut limits = limits.given();
    // An existing team keeps its limits. It has none yet if this command was interrupted.
    let quotas = context.api.admin.list_quotas().await?.quotas;
    if owned.is_none()
        || !quotas
            .iter()
            .any(|quota| places.contains(&quota.path) || quota.path == format!("{QUOTA_PREFIX}{name}"))
    {
        for (resource, default) in Resource::ALL.into_iter().zip(DEFAULTS) {
            limits.entry(resource).or_insert(amount(default).expect("the defaults are valid"));
        }
    }
    let owned = owned.unwrap_or_default();
    set_limits(context, &name, &owned, &[&owned[..], &places].concat(), limits).await?;
    if is_first_team && !denies_by_default(context).await {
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
