//! `quorate policy`: shows and changes the cluster's access policy.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use quorate_proto::v1;

use crate::api::{AccessClient, Call};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::line;
use crate::output::table::{Cell, Table};

/// Show or change the access policy, which applies to all members.
///
/// Each member enforces the stricter of the policy and its own configuration.
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Show the policy.
    Show,
    /// Change the policy. Omitted keys are unchanged.
    Set(Changes),
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub struct Changes {
    /// Who may administer the cluster: any client, or only clients with a role.
    #[arg(long, value_parser = ["anyone", "roles"])]
    admin_access: Option<String>,
    /// Whether clients may access a path on which no role has been given permissions. Choosing `deny` also
    /// implies `--admin-access roles`.
    #[arg(long, value_parser = ["allow", "deny"])]
    default_access: Option<String>,
    /// What a client's connection needs: nothing, TLS, or TLS with a client certificate.
    #[arg(long, value_parser = ["any", "tls", "certificate"])]
    connections: Option<String>,
}

pub async fn run(command: PolicyCommand, context: &mut Context) -> Outcome {
    let response = match command {
        PolicyCommand::Show => fetch(context).await?,
        PolicyCommand::Set(Changes { admin_access, default_access, connections }) => {
            let changes = [
                ("admin_access", admin_access),
                ("default_access", default_access),
                ("connections", connections),
            ];
            let changes = changes.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
            let request = v1::SetAccessPolicyRequest { changes: changes.collect() };
            context.api.call(Call::IdempotentWrite, AccessClient::set_access_policy, &request).await?
        }
    };
    let policy = BTreeMap::from_iter(response.policy);
    context.output.show_field("policy", &policy, |style| {
        let facts: Vec<_> = policy.iter().map(|(key, value)| (key.as_str(), Cell::text(value))).collect();
        Table::facts(style, &facts)
    })
}

/// Returns whether the cluster's access policy has `default_access` set to `deny`. Returns false if the
/// policy cannot be fetched.
pub(super) async fn denies_by_default(context: &mut Context) -> bool {
    fetch(context)
        .await
        .is_ok_and(|known| known.policy.get("default_access").is_some_and(|value| value == "deny"))
}

/// Fetches the security settings of the member that the CLI is connected to, and formats them for a new
/// member's quorate.toml. Each setting is preceded by a newline.
pub(super) async fn security_settings(context: &mut Context) -> Outcome<String> {
    match fetch(context).await {
        Ok(known) => Ok(known.member_settings.iter().map(|setting| format!("\n{}", line(setting))).collect()),
        // The membership change is rejected too, and its error names the role that it needs.
        Err(Failure::Message { kind: "no_auth", .. }) => Ok(String::new()),
        Err(failure) => Err(failure),
    }
}

async fn fetch(context: &mut Context) -> Outcome<v1::AccessPolicyResponse> {
    context.api.call(Call::Read, AccessClient::get_access_policy, &v1::GetAccessPolicyRequest {}).await
}
