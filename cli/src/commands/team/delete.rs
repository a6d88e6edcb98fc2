//! `quorate team delete`: retires a team without opening its data.

use quorate_core::access::acl::Permissions;
use quorate_core::access::roles::{self, Line, Role};
use quorate_core::access::teams;
use quorate_core::error::ErrorKind;
use quorate_proto::v1;

use super::budget::places_by_team;
use crate::api::{Call, ZnodesClient};
use crate::commands::quota;
use crate::commands::role::{add_lines, lines_of, would_open};
use crate::commands::set::update;
use crate::context::Context;
use crate::failure::{Failure, Outcome};

pub(super) async fn run(name: &str, context: &mut Context) -> Outcome {
    let Some(places) = places_by_team(context, false).await?.remove(name) else {
        return Err(Failure::not_found(format!("no such team: {name}")));
    };
    // A path without a rule is open unless the cluster denies by default, so the admins take the team's rules over.
    let mut inherited = Vec::new();
    for line in lines_of(context, name).await? {
        if let Line::Allows { path, .. } = line
            && would_open(context, &path, |role, _| role == name).await?
        {
            inherited.push(path);
        }
    }
    let rule = |path: &String| Line::Allows { permissions: Permissions::ALL, path: path.clone() };
    add_lines(context, Role::Admin.name(), &Vec::from_iter(inherited.iter().map(rule))).await?;
    // A member does not delete a role that has rules.
    let role = format!("{}/{name}", roles::ROOT);
    update(context, &role, |lines| lines.map(|_| String::new())).await?;
    delete_if_present(context, role).await?;
    // The budget goes last, because a repetition of an interrupted command finds the team by it.
    for place in places.iter().filter(|place| !place.ends_with('*')) {
        quota::remove(context, place).await?;
    }
    delete_if_present(context, format!("{}/{name}", teams::ROOT)).await?;
    let document = serde_json::json!({ "team": name, "paths": places, "admin_rules": inherited });
    context
        .output
        .show(&document, |_| format!("deleted the team {name}; its data stays in {}", places.join(", ")))
}

async fn delete_if_present(context: &mut Context, path: String) -> Outcome {
    let request = v1::DeleteRequest {
        path,
        request_id: context.api.request_id().await?,
        credentials: context.api.credentials(),
        ..Default::default()
    };
    match context.api.call(Call::IdempotentWrite, ZnodesClient::delete, &request).await {
        Err(failure) if !failure.is(ErrorKind::NoNode) => Err(failure),
        _ => Ok(()),
    }
}
