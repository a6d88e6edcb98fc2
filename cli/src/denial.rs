//! Explains a denial: asks the cluster which role's rule or ACL has caused it.

use std::collections::BTreeMap;

use quorate_core::access::roles;
use quorate_proto::v1;

use crate::api::{AccessClient, Call};
use crate::context::Context;
use crate::failure::Failure;

const FIRST_ADMIN: &str = "to get the role admin, run on a member's host: quorate --endpoints unix:DATA_DIR/admin.sock role grant admin SCHEME:ID";

/// If `failure` denies access to a node, replaces its hint with the permissions that the caller lacks there, and why.
pub async fn explain(failure: Failure, context: &mut Context) -> Failure {
    let Failure::Message { denied: Some(path), .. } = &failure else { return failure };
    let needs_admin = roles::is_admin_only(path);
    let request = v1::CheckAccessRequest { identity: None, path: path.to_string(), caller: true };
    let checked = context.api.call(Call::Read, AccessClient::check_access, &request);
    let decisions = checked.await.map(|response| response.decisions).unwrap_or_default();
    let mut lacking = BTreeMap::<String, Vec<String>>::new();
    for decision in decisions.into_iter().filter(|decision| !decision.allowed) {
        lacking.entry(decision.reason).or_default().push(decision.permission);
    }
    let mut lines: Vec<String> =
        lacking.iter().map(|(reason, permissions)| format!("{}: {reason}", permissions.join(", "))).collect();
    if needs_admin {
        lines.push(FIRST_ADMIN.into());
    }
    if lines.is_empty() { failure } else { failure.with_hint(lines.join("\n  ")) }
}
