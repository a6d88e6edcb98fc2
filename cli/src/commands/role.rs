//! `quorate role`: who may look after the cluster, and who may do what below which path.

use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate_core::acl::{AclEntry, Identity, Permissions};
use quorate_core::path;
use quorate_core::registry::layout;
use quorate_core::roles::{self, Line, Role};
use quorate_core::znode::CreateMode;
use serde::Serialize;

use super::config::read;
use super::create::{create, create_parents};
use super::ls::children;
use super::set::set;
use crate::context::Context;
use crate::failure::{CONFLICT, Failure, NOT_FOUND, Outcome};
use crate::output::table::{Cell, Table};

const WHO_MAY: &str = "the role operator sees roles, and only the role admin gives them; a member's socket needs \
                       neither: quorate --endpoints unix:DATA_DIR/admin.sock role …";

/// A change that lost a race looks again so often.
const TRIES: usize = 8;

/// Say who may look after the cluster, and who may do what below which path.
///
/// A role that names a path closes it, and all below it, to everybody who has no role there. ACLs are judged as before.
///
/// The roles reader, operator and admin also let their holders look after the cluster, each like those before it, if the
/// members are configured so (admin_access = "roles"). Whoever may read a member's data directory can always give one:
/// quorate --endpoints unix:DATA_DIR/admin.sock role grant …
#[derive(Args, Debug)]
pub struct RoleArguments {
    #[command(subcommand)]
    command: RoleCommand,
}

#[derive(Debug, Subcommand)]
enum RoleCommand {
    /// Print who has which role, and what it allows.
    List,
    /// Give a role.
    Grant(Holder),
    /// Take a role away.
    Revoke(Holder),
    /// Let a role do something with a node and all below it.
    Allow {
        #[arg(value_parser = role_name)]
        role: String,
        /// c (create), d (delete), r (read), w (write), a (admin), such as crw.
        permissions: Permissions,
        #[command(flatten)]
        place: Place,
    },
    /// Take back what a role allows. A path that no role names is open to everybody whom the ACLs let in.
    Disallow {
        #[arg(value_parser = role_name)]
        role: String,
        #[command(flatten)]
        place: Place,
    },
}

#[derive(Args, Debug)]
struct Holder {
    /// reader, operator, admin, or a name of your own.
    #[arg(value_parser = role_name)]
    role: String,
    /// As ACLs name it: x509:CN=ann, spiffe:spiffe://example.org/ops/*, digest:USER:HASH, ip:10.0.0.0/8. Of
    /// digest:USER:PASSWORD only the hash is stored.
    #[arg(value_name = "SCHEME:ID", value_parser = identity)]
    identity: Identity,
}

#[derive(Args, Debug)]
struct Place {
    /// A path, such as /apps/*/settings, or service:NAMESPACE/SERVICE. * stands for any name.
    #[arg(value_name = "PATH", value_parser = place)]
    path: String,
}

/// Also takes a SPIFFE id without its scheme, and a password in place of its hash: a role must not store that.
fn identity(text: &str) -> Result<Identity, String> {
    // SHA-1 in base64.
    let is_hash = |secret: &str| secret.len() == 28 && secret.ends_with('=');
    let text = match text.split_once(':') {
        Some(("spiffe", id)) if id.starts_with("//") => format!("spiffe:{text}"),
        Some(("digest", id)) if id.split_once(':').is_some_and(|(_, secret)| !is_hash(secret)) => {
            format!("digest:{}", quorate_core::acl::digest_id(id.as_bytes()).unwrap_or_default())
        }
        _ => text.into(),
    };
    roles::parse(&text).map_err(|error| error.detail)
}

fn role_name(text: &str) -> Result<String, String> {
    match text.is_empty() || text.contains('/') {
        true => Err("a role's name is the name of a node: no /".into()),
        false => Ok(text.into()),
    }
}

fn place(text: &str) -> Result<String, String> {
    let path = match text.strip_prefix("service:") {
        Some(service) if service.contains('/') => format!("{}/{service}", layout::ROOT),
        Some(service) => format!("{}/{}/{service}", layout::ROOT, layout::NAMESPACE),
        None => text.into(),
    };
    path::validate(&path).map_err(|error| error.detail)?;
    Ok(path)
}

#[derive(Debug, Serialize)]
struct RolesJson {
    roles: Vec<RoleJson>,
}

#[derive(Debug, Serialize)]
struct RoleJson {
    role: String,
    identities: Vec<String>,
    allows: Vec<AllowsJson>,
}

#[derive(Debug, Serialize)]
struct AllowsJson {
    permissions: String,
    path: String,
}

pub async fn run(arguments: RoleArguments, context: &mut Context) -> Outcome {
    match arguments.command {
        RoleCommand::List => return list(context).await.map_err(with_who_may),
        RoleCommand::Grant(Holder { role, identity }) => {
            let line = Line::Holder(identity);
            change(context, &role, |known| {
                if !known.iter().any(|other| other.parse().as_ref() == Ok(&line)) {
                    known.push(line.to_string());
                }
            })
            .await?;
        }
        RoleCommand::Revoke(Holder { role, identity }) => {
            let meant = Line::Holder(identity);
            let missing = format!("{meant} has not the role {role}");
            remove(context, &role, missing, |line| *line == meant).await?;
        }
        RoleCommand::Allow { role, permissions, place } => {
            let line = Line::Allows { permissions, path: place.path.clone() };
            change(context, &role, |known| {
                known.retain(|other| !other.parse().is_ok_and(|other| names(&other, &place.path)));
                known.push(line.to_string());
            })
            .await?;
        }
        RoleCommand::Disallow { role, place } => {
            let missing = format!("the role {role} says nothing of {}", place.path);
            remove(context, &role, missing, |line| names(line, &place.path)).await?;
        }
    }
    match list(context).await {
        // The caller has given up the role that it needs to see the result.
        Err(Failure::Told { kind: "no_auth", .. }) => Ok(()),
        listed => listed,
    }
}

fn with_who_may(failure: Failure) -> Failure {
    match failure {
        Failure::Told { kind: "no_auth", .. } => failure.with_hint(WHO_MAY),
        other => other,
    }
}

fn names(line: &Line, place: &str) -> bool {
    matches!(line, Line::Allows { path, .. } if path == place)
}

async fn list(context: &mut Context) -> Outcome {
    let known = match children(context, roles::ROOT, true).await {
        Ok((known, _)) => known,
        Err(failure) if failure.exit_code() == NOT_FOUND => Vec::new(),
        Err(failure) => return Err(failure),
    };
    let built_in = Role::ALL.map(Role::name);
    let own = known.iter().map(|node| node.name.as_str()).filter(|name| !built_in.contains(name));
    let mut document = RolesJson { roles: Vec::new() };
    for name in built_in.into_iter().chain(own) {
        let data = known.iter().find(|node| node.name == name).and_then(|node| node.data.as_deref());
        let mut role = RoleJson { role: name.into(), identities: Vec::new(), allows: Vec::new() };
        for line in roles::lines(data.unwrap_or_default()).flatten() {
            match line {
                Line::Holder(_) => role.identities.push(line.to_string()),
                Line::Allows { permissions, path } => {
                    role.allows.push(AllowsJson { permissions: permissions.to_string(), path });
                }
            }
        }
        document.roles.push(role);
    }
    context.output.show(&document, |style| {
        let mut table = Table::new(&["ROLE", "IDENTITY", "MAY", "BELOW"]);
        for RoleJson { role, identities, allows } in &document.roles {
            for row in 0..identities.len().max(allows.len()) {
                let allowed = allows.get(row);
                table.row(vec![
                    Cell::text(if row == 0 { role } else { "" }),
                    Cell::text(identities.get(row).map_or("", String::as_str)),
                    Cell::text(allowed.map_or("", |allowed| &allowed.permissions)),
                    Cell::text(allowed.map_or("", |allowed| &allowed.path)),
                ]);
            }
        }
        table.render(style)
    })
}

async fn remove(
    context: &mut Context,
    role: &str,
    missing: String,
    is_meant: impl Fn(&Line) -> bool,
) -> Outcome {
    let mut was_known = false;
    change(context, role, |known| {
        let before = known.len();
        known.retain(|line| !line.parse().is_ok_and(|line| is_meant(&line)));
        was_known = known.len() < before;
    })
    .await?;
    if was_known { Ok(()) } else { Err(Failure::not_found(missing)) }
}

/// Changes the lines of a role, and keeps its comments. Somebody else may do the same at the same time.
async fn change(context: &mut Context, role: &str, mut edit: impl FnMut(&mut Vec<String>)) -> Outcome {
    let path = format!("{}/{role}", roles::ROOT);
    for _ in 0..TRIES {
        let known = read(context, &path).await.map_err(with_who_may)?;
        let text = known.as_ref().map_or("".into(), |(data, ..)| String::from_utf8_lossy(data));
        let before: Vec<String> = text.lines().map(|line| line.trim().to_owned()).collect();
        let mut after = before.clone();
        edit(&mut after);
        if after == before {
            return Ok(());
        }
        let data = Bytes::from(after.join("\n"));
        let written = match known {
            Some((_, stat, _)) => set(context, &path, data, Some(stat.version)).await.map(|_| ()),
            None => {
                let made = create(context, &path, Some(data), CreateMode::Persistent, AclEntry::open());
                made.await.map(|_| ())
            }
        };
        match written {
            Err(failure) if failure.exit_code() == NOT_FOUND => create_parents(context, &path).await?,
            Err(failure) if failure.exit_code() == CONFLICT => {}
            other => return other.map_err(with_who_may),
        }
    }
    Err(Failure::conflict(format!("{path} keeps changing: try again")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_are_taken_as_other_commands_print_and_take_them() {
        let alice = "digest:alice:aYXlLOpEooaV1cRAvUL1fp9Qt7E=";
        let web = "spiffe:spiffe://example.org/web";
        for (typed, stored) in
            [("digest:alice:secret", alice), (alice, alice), ("spiffe://example.org/web", web), (web, web)]
        {
            assert_eq!(Line::Holder(identity(typed).expect(typed)).to_string(), stored);
        }
    }
}
