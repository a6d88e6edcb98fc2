//! `quorate role`: manages roles, which control cluster administration and access to subtrees.

use clap::{Args, Subcommand};
use quorate_core::access::acl::{self, Identity, Permissions};
use quorate_core::access::roles::{self, Line, Role};
use quorate_core::access::validation::check_rule_path;
use quorate_core::registry::layout;
use quorate_core::tree::path;
use quorate_proto::v1;
use serde::Serialize;

use super::config::read;
use super::create::create_parents;
use super::ls::below;
use super::set::update;
use crate::api::{AccessClient, Call};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::Secret;

const PERMISSION_HINT: &str = "listing roles requires the operator role, and changing roles requires the \
                               admin role; without them, use the admin socket on a member's host: \
                               quorate --endpoints unix:DATA_DIR/admin.sock role …";

/// Manage roles and their permissions.
///
/// A rule gives a role permissions on a subtree. Once a subtree has a rule, clients can access it only
/// through a role. ACLs still apply.
///
/// Unless the members set admin_access = "anyone", the built-in roles reader, operator and admin
/// also control cluster administration; each includes the rights of the previous one. A user with access to a
/// member's data directory can always grant a role: quorate --endpoints unix:DATA_DIR/admin.sock role grant …
#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// List the roles with their identities and permissions.
    List,
    /// Grant a role to an identity.
    Grant(Holder),
    /// Revoke a role from an identity.
    Revoke(Holder),
    /// Give a role permissions on a subtree.
    Allow {
        /// Name of the role.
        #[arg(value_parser = role_name)]
        role: String,
        /// Any of c (create), d (delete), r (read), w (write) and a (admin), such as crw.
        permissions: Permissions,
        #[command(flatten)]
        scope: Scope,
        /// Restrict an open path to a role that no identity has.
        #[arg(long)]
        force: bool,
    },
    /// Show which permissions an identity has on a path, and why each is allowed or denied.
    Check {
        /// Identity in ACL syntax, as for `role grant`.
        #[arg(value_name = "IDENTITY", value_parser = Secret(identity))]
        identity: Identity,
        #[command(flatten)]
        scope: Scope,
    },
    /// Remove a role's permissions on a subtree.
    ///
    /// Fails if that would open data to every client: the last rule on a path does, unless the policy denies by default.
    Disallow {
        /// Name of the role.
        #[arg(value_parser = role_name)]
        role: String,
        #[command(flatten)]
        scope: Scope,
        /// Remove the rule although that opens the path to every client.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args, Debug)]
pub struct Holder {
    /// Name of the role: reader, operator, admin or a custom name.
    #[arg(value_parser = role_name)]
    role: String,
    /// Identity in ACL syntax: x509:CN=ann, spiffe:spiffe://example.org/ops/*, user:NAME, token:NAME,
    /// digest:USER:HASH or ip:10.0.0.0/8. For digest:USER:PASSWORD, only the hash is stored.
    #[arg(value_name = "SCHEME:ID")]
    identity: String,
    /// Treat the end of digest:USER:TEXT as a password, even if it looks like a hash.
    #[arg(long)]
    password: bool,
}

#[derive(Args, Debug)]
pub struct Scope {
    /// A path, such as /apps/*/settings, or a service, as service:NAMESPACE/SERVICE. In both, `*` matches any
    /// name, and `shop.*` matches any name that starts with `shop.`.
    #[arg(value_name = "PATH", value_parser = scope)]
    path: String,
}

impl Holder {
    fn identity(&self) -> Outcome<Identity> {
        parse_identity(&self.identity, self.password).map_err(Failure::usage)
    }
}

/// Parses an identity that a client can authenticate as.
pub(super) fn identity(text: &str) -> Result<Identity, String> {
    check_digest_parts(text)?;
    parse_identity(text, false)
}

/// Rejects a digest with an empty user or password, whose hash would look like any other.
fn check_digest_parts(text: &str) -> Result<(), String> {
    match text.trim().strip_prefix("digest:").and_then(|id| id.split_once(':')) {
        Some(("", _) | (_, "")) => {
            Err("the digest's user or password is empty, as with an unset variable".into())
        }
        _ => Ok(()),
    }
}

/// Parses and normalizes an identity, and hashes a digest's password so that it is never stored.
/// Unless `is_password` is set, a secret that is a valid hash is taken as one.
fn parse_identity(text: &str, is_password: bool) -> Result<Identity, String> {
    let needs_hash = |(_, secret): (&str, &str)| is_password || !acl::is_digest_hash(secret);
    match text.trim_start().trim_end_matches(['\r', '\n']).split_once(':') {
        Some(("digest", id)) if id.split_once(':').is_some_and(needs_hash) => quorate_ca::identity::parse(
            &format!("digest:{}", acl::digest_id(id.as_bytes()).unwrap_or_default()),
        ),
        _ => quorate_ca::identity::parse(text),
    }
}

fn role_name(text: &str) -> Result<String, String> {
    match text.is_empty() || text.contains('/') || is_reserved(text) {
        true => Err("a role name must be non-empty, must not contain /, and must not be .access".into()),
        false => Ok(text.into()),
    }
}

/// Returns whether `name` is `.access`, which cannot be used as a role name. Each role is stored in a node
/// with the role's name, and the node `.access` already holds the access policy and the accounts.
fn is_reserved(name: &str) -> bool {
    roles::name_of(quorate_core::access::ROOT) == Some(name)
}

fn scope(text: &str) -> Result<String, String> {
    let path = match text.strip_prefix("service:") {
        Some(service) if service.contains('/') => format!("{}/{service}", layout::ROOT),
        Some(service) => format!("{}/{}/{service}", layout::ROOT, layout::NAMESPACE),
        None => text.into(),
    };
    path::validate(&path).map_err(|error| error.detail)?;
    Ok(path)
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

pub async fn run(command: RoleCommand, context: &mut Context) -> Outcome {
    match command {
        RoleCommand::List => return list(context).await.map_err(with_permission_hint),
        RoleCommand::Check { identity, scope } => return check(context, identity, &scope.path).await,
        RoleCommand::Grant(holder) => {
            check_digest_parts(&holder.identity).map_err(Failure::usage)?;
            let identity = holder.identity()?;
            let is_verbatim = identity.scheme == "digest" && holder.identity.ends_with(&identity.id);
            add_lines(context, &holder.role, &[Line::Holder(identity)]).await?;
            warn_if_powerless(context, &holder.role).await;
            if is_verbatim {
                context.output.note(
                    "The secret was stored as given, because it looks like a password hash. If it is a \
                     plaintext password, revoke the role and grant it again with --password.",
                );
            }
        }
        RoleCommand::Revoke(holder) => {
            // A stored grant may have a spelling that is now normalized or rejected.
            let verbatim = roles::parse(&holder.identity).ok();
            let normal = holder.identity().or_else(|failure| verbatim.clone().ok_or(failure))?;
            let missing =
                format!("{}:{} does not have the role {}", normal.scheme, normal.user(), holder.role);
            let is_meant = |line: &Line| matches!(line, Line::Holder(known) if *known == normal || Some(known) == verbatim.as_ref());
            // The caller may lose the right to read the role.
            let is_last = holder.role == Role::Admin.name()
                && lines_of(context, &holder.role)
                    .await?
                    .iter()
                    .filter(|line| matches!(line, Line::Holder(_)))
                    .all(is_meant);
            remove(context, &holder.role, missing, is_meant).await?;
            if is_last {
                context.output.warn(
                    "no identity has the role admin now; to grant it, run on a member's host: \
                     quorate --endpoints unix:DATA_DIR/admin.sock role grant admin SCHEME:ID",
                );
            }
        }
        RoleCommand::Allow { role, permissions, scope, force } => {
            check_rule_path(&scope.path).map_err(|error| Failure::usage(error.detail))?;
            if !force {
                check_locks_nobody_out(context, &role, &scope.path).await?;
            }
            add_lines(context, &role, &[Line::Allows { permissions, path: scope.path }]).await?;
        }
        RoleCommand::Disallow { role, scope, force } => {
            let has_rule = lines_of(context, &role).await?.iter().any(|line| is_rule_for(line, &scope.path));
            let is_removed = |owner: &str, path: &str| owner == role && path == scope.path;
            if has_rule && !force && would_open(context, &scope.path, is_removed).await? {
                return Err(Failure::harm(format!(
                    "this is the last rule for {0}, so removing it would open that path to every client; to keep it \
                     closed, first run: quorate role allow admin cdrwa '{0}'",
                    scope.path
                )));
            }
            let missing = format!("the role {role} has no rule for {}", scope.path);
            remove(context, &role, missing, |line| is_rule_for(line, &scope.path)).await?;
        }
    }
    match list(context).await {
        // The change succeeded, but the caller has just lost the role required to list roles.
        Err(Failure::Message { kind: "no_auth", .. }) => Ok(()),
        listed => listed,
    }
}

/// Adds `lines` to the node that defines `role`, in one write. Each line either grants the role to an
/// identity or gives the role permissions on a path. New permissions replace the role's earlier ones on the
/// same path.
pub(super) async fn add_lines(context: &mut Context, role: &str, lines: &[Line]) -> Outcome {
    change(context, role, |known| {
        for line in lines {
            if let Line::Allows { path, .. } = line {
                known.retain(|other| {
                    !other.parse().is_ok_and(|other| other != *line && is_rule_for(&other, path))
                });
            }
            if !known.iter().any(|other| other.parse().as_ref() == Ok(line)) {
                known.push(line.to_string());
            }
        }
    })
    .await?;
    for line in lines {
        // A rule for a service does not let its holders create the namespace, which the first registration needs.
        if let Line::Allows { permissions, path } = line
            && permissions.intersects(Permissions::CREATE)
            && path::is_within(path, layout::ROOT)
            && path[layout::ROOT.len()..].matches('/').count() <= 2
            && !path::parent(path).contains('*')
            && let Err(failure) = create_parents(context, path).await
        {
            context.output.note(&format!("the rule is stored, but its path's parent is missing: {failure}"));
        }
    }
    Ok(())
}

/// Returns the holders and rules of a role. One that does not exist has none.
pub(super) async fn lines_of(context: &mut Context, role: &str) -> Outcome<Vec<Line>> {
    let lines = all_lines(context).await?.into_iter();
    Ok(lines.filter(|(name, _)| name == role).map(|(_, line)| line).collect())
}

/// Returns the holders and rules of all roles, each with its role's name.
async fn all_lines(context: &mut Context) -> Outcome<Vec<(String, Line)>> {
    let mut lines = Vec::new();
    for role in below(context, roles::ROOT, true).await.map_err(with_permission_hint)? {
        let parsed = roles::lines(role.data.as_deref().unwrap_or_default()).flatten();
        lines.extend(parsed.map(|line| (role.name.clone(), line)));
    }
    Ok(lines)
}

/// Fails if a first rule would close `path` to every client, because its role has no holder, as after a typing error.
async fn check_locks_nobody_out(context: &mut Context, role: &str, path: &str) -> Outcome {
    let lines = all_lines(context).await?;
    let is_harmless = lines.iter().any(|(name, line)| match line {
        Line::Holder(_) => name == role,
        Line::Allows { path: rule, .. } => covers(rule, path),
    });
    if is_harmless
        || Role::ALL.map(Role::name).contains(&role)
        || super::policy::denies_by_default(context).await
    {
        return Ok(());
    }
    Err(Failure::harm(format!(
        "no identity has the role {role}, so this first rule would lock every client out of {path}"
    )))
}

/// Returns whether the pattern of a `rule` matches `path` or one of its ancestors.
fn covers(rule: &str, path: &str) -> bool {
    let mut names = path.split('/').filter(|name| !name.is_empty());
    rule.split('/').filter(|pattern| !pattern.is_empty()).all(|pattern| {
        names.next().is_some_and(|name| {
            pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix))
        })
    })
}

/// Warns if a role is neither built in nor has a rule, as after a typing error.
async fn warn_if_powerless(context: &mut Context, role: &str) {
    let has_no_rule = |lines: Vec<Line>| lines.iter().all(|line| matches!(line, Line::Holder(_)));
    if [Role::Reader, Role::Operator, Role::Admin].iter().all(|known| known.name() != role)
        && lines_of(context, role).await.is_ok_and(has_no_rule)
    {
        context.output.warn(&format!(
            "the role {role} is not reader, operator or admin, and has no rule, so it permits nothing yet; \
             check its name, or add a rule with `quorate role allow`"
        ));
    }
}

/// Returns whether removing the rules that `is_removed` selects by their role and path would open data at `path` to every
/// client.
pub(super) async fn would_open(
    context: &mut Context,
    path: &str,
    is_removed: impl Fn(&str, &str) -> bool,
) -> Outcome<bool> {
    if super::policy::denies_by_default(context).await {
        return Ok(false);
    }
    let mut remaining = Vec::new();
    for (role, line) in all_lines(context).await? {
        if let Line::Allows { path, .. } = line
            && !is_removed(&role, &path)
        {
            remaining.push(path);
        }
    }
    let mut unchecked = vec![path.to_owned()];
    while let Some(path) = unchecked.pop() {
        if remaining.iter().any(|rule| covers(rule, &path)) {
            continue;
        }
        // Whatever the caller cannot list may be a secret.
        if path.contains('*') {
            return Ok(true);
        }
        let found =
            async { Ok::<_, Failure>((read(context, &path).await?, below(context, &path, false).await?)) };
        let (value, children) = match found.await {
            Err(Failure::Message { kind: "no_auth", .. }) => return Ok(true),
            found => found?,
        };
        if value.is_some_and(|(data, ..)| !data.is_empty()) {
            return Ok(true);
        }
        for child in children.iter().map(|child| path::join(&path, &child.name)) {
            // Only a node that merely leads to other rules may hide nothing.
            if !remaining.iter().any(|rule| covers(rule, &child) || path::is_within(rule, &child)) {
                return Ok(true);
            }
            unchecked.push(child);
        }
    }
    Ok(false)
}

#[derive(Debug, Serialize)]
struct CheckJson {
    path: String,
    decisions: Vec<v1::AccessDecision>,
}

async fn check(context: &mut Context, identity: Identity, path: &str) -> Outcome {
    let request =
        v1::CheckAccessRequest { identity: Some(identity.into()), path: path.into(), caller: false };
    let response = context.api.call(Call::Read, AccessClient::check_access, &request).await?;
    let document = CheckJson { path: path.into(), decisions: response.decisions };
    context.output.show(&document, |style| {
        let mut table = Table::new(&["PERMISSION", "ACCESS", "REASON"]);
        for v1::AccessDecision { permission, allowed, reason } in &document.decisions {
            let access = match allowed {
                true => Cell::text("allowed").painted(Style::good),
                false => Cell::text("denied").painted(Style::bad),
            };
            table.row(vec![Cell::text(permission), access, Cell::text(reason)]);
        }
        table.render(style)
    })
}

fn with_permission_hint(failure: Failure) -> Failure {
    match failure {
        Failure::Message { kind: "no_auth", .. } => failure.with_hint(PERMISSION_HINT),
        other => other,
    }
}

pub(super) fn is_rule_for(line: &Line, scope: &str) -> bool {
    matches!(line, Line::Allows { path, .. } if path == scope)
}

async fn list(context: &mut Context) -> Outcome {
    let known = below(context, roles::ROOT, true).await?;
    let built_in = Role::ALL.map(Role::name);
    let own = known
        .iter()
        .map(|node| node.name.as_str())
        .filter(|name| !built_in.contains(name) && !is_reserved(name));
    let mut roles = Vec::new();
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
        roles.push(role);
    }
    context.output.show_field("roles", &roles, |style| {
        let mut table = Table::new(&["ROLE", "IDENTITY", "PERMISSIONS", "PATH"]);
        for RoleJson { role, identities, allows } in &roles {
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

/// Edits the lines of a role's node, preserving comments. Retries if another client changes the node
/// concurrently.
async fn change(context: &mut Context, role: &str, mut edit: impl FnMut(&mut Vec<String>)) -> Outcome {
    let edit_lines = |text: Option<&str>| {
        let before: Vec<String> =
            text.unwrap_or_default().lines().map(|line| line.trim().to_owned()).collect();
        let mut after = before.clone();
        edit(&mut after);
        (after != before).then(|| after.join("\n"))
    };
    update(context, &format!("{}/{role}", roles::ROOT), edit_lines).await.map_err(with_permission_hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_are_normalized_and_passwords_hashed() {
        let alice = "digest:alice:aYXlLOpEooaV1cRAvUL1fp9Qt7E=";
        let web = "spiffe:spiffe://example.org/web";
        for (typed, stored) in
            [("digest:alice:secret", alice), (alice, alice), ("spiffe://example.org/web", web), (web, web)]
        {
            assert_eq!(Line::Holder(identity(typed).expect(typed)).to_string(), stored);
        }
        let hashed =
            |typed: &str, is_password| !typed.ends_with(&parse_identity(typed, is_password).expect(typed).id);
        assert!(hashed("digest:alice:correct-horse-battery-stapl=", false), "28 characters, but not base64");
        assert!(hashed(alice, true));
        assert!(identity("token:qt_0123_secret").is_err_and(|message| !message.contains("secret")));
        assert!(identity("x509:CN=dora\nworld:anyone").is_err());
    }
}
