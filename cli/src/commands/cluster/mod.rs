//! `quorate cluster`: cluster status and membership. Each subcommand has its own file; shared code is here.

mod add;
mod can_stop;
mod check;
mod digest;
mod events;
pub mod health;
mod promote;
mod reconcile;
mod remove;
mod replace;
pub mod status;
mod transfer;
mod upgrade;
mod waiting;

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_proto::v1;
use serde::Serialize;

use crate::context::Context;
use crate::failure::Outcome;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::parse_address;

/// Show cluster status and manage membership.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    Status(status::StatusArguments),
    /// Check the cluster's health and suggest remedies. Exits with 1 if the cluster is unhealthy.
    Check,
    Events(events::EventsArguments),
    CanStop(can_stop::CanStopArguments),
    Reconcile(reconcile::ReconcileArguments),
    Add(add::AddArguments),
    Promote(promote::PromoteArguments),
    Remove(remove::RemoveArguments),
    Replace(replace::ReplaceArguments),
    Transfer(transfer::TransferArguments),
    Digest(digest::DigestArguments),
    Upgrade(upgrade::UpgradeArguments),
}

pub async fn run(command: ClusterCommand, context: &mut Context) -> Outcome {
    match command {
        ClusterCommand::Status(arguments) => status::run(arguments, context).await,
        ClusterCommand::Check => check::run(context).await,
        ClusterCommand::Events(arguments) => events::run(arguments, context).await,
        ClusterCommand::CanStop(arguments) => can_stop::run(arguments, context).await,
        ClusterCommand::Reconcile(arguments) => reconcile::run(arguments, context).await,
        ClusterCommand::Add(arguments) => add::run(arguments, context).await,
        ClusterCommand::Promote(arguments) => promote::run(arguments, context).await,
        ClusterCommand::Remove(arguments) => remove::run(arguments, context).await,
        ClusterCommand::Replace(arguments) => replace::run(arguments, context).await,
        ClusterCommand::Transfer(arguments) => transfer::run(arguments, context).await,
        ClusterCommand::Digest(arguments) => digest::run(arguments, context).await,
        ClusterCommand::Upgrade(arguments) => upgrade::run(arguments, context).await,
    }
}

/// Reports that a result lacks the share of these members.
pub(super) fn omit_members(context: &Context, members: &[u64]) {
    for id in members {
        context
            .output
            .omit(crate::failure::UNAVAILABLE, &format!("member {id} is not included: it does not respond"));
    }
}

/// How long the cluster may wait for a learner to catch up before promoting it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(160);

/// The addresses of a new member.
#[derive(Args, Debug)]
struct Addresses {
    /// Peer address of the new member, used by other members.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    peer: String,
    /// Client address of the new member.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    client: String,
}

#[derive(Clone, Debug, Serialize)]
struct MemberJson {
    id: u64,
    role: &'static str,
    peer: String,
    client: String,
}

impl From<&v1::Member> for MemberJson {
    fn from(member: &v1::Member) -> MemberJson {
        MemberJson {
            id: member.id,
            role: role(member),
            peer: member.peer_address.clone(),
            client: member.client_address.clone(),
        }
    }
}

/// The membership after a change, and the operator's next steps.
#[derive(Debug, Serialize)]
struct MembershipJson {
    members: Vec<MemberJson>,
    /// The settings for the new member's quorate.toml, if a member must be started.
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<String>,
    next: Vec<String>,
}

impl MembershipJson {
    fn show(&self, context: &Context) -> Outcome {
        context.output.show(self, |style| {
            let mut text = members_table(style, &self.members);
            if !self.next.is_empty() {
                let steps = steps_text(&self.next, self.settings.as_deref());
                text.push_str(&format!("\n{}\n{steps}", style.bold("Next:")));
            }
            text
        })
    }
}

fn members_table(style: &Style, members: &[MemberJson]) -> String {
    let mut table = Table::new(&["ID", "ROLE", "PEERS", "CLIENTS"]);
    for member in members {
        table.row(vec![
            Cell::number(member.id),
            Cell::text(member.role),
            Cell::text(&member.peer),
            Cell::text(&member.client),
        ]);
    }
    table.render(style)
}

fn role(member: &v1::Member) -> &'static str {
    match member.role() {
        v1::MemberRole::Voter => "voter",
        v1::MemberRole::Learner => "learner",
        v1::MemberRole::Unspecified => "unknown",
    }
}

/// Returns the quorate.toml settings with which a new member joins the existing ones.
fn settings_of(id: u64, addresses: &Addresses, members: &[MemberJson]) -> String {
    let running: Vec<String> = members
        .iter()
        .filter(|member| member.id != id)
        .map(|member| format!("{}={}/{}", member.id, member.peer, member.client))
        .collect();
    format!(
        "member_id = {id}\njoin = true\ninitial_cluster = \"{}\"\npeer_listen = \"{}\"\nclient_listen = \"{}\"\n\
         data_dir = \"/var/lib/quorate\"  # must be empty",
        running.join(","),
        addresses.peer,
        addresses.client,
    )
}

/// Returns the steps that the operator performs on a new member's host.
fn start_steps() -> Vec<String> {
    vec![
        "On the new host, copy an existing member's quorate.toml, so that cluster_name, admin_access and TLS match, and set:".into(),
        "Start the member: quorated serve --config quorate.toml".into(),
    ]
}

/// Formats numbered steps, with `settings` printed under the first step.
fn steps_text(steps: &[String], settings: Option<&str>) -> String {
    let mut text = String::new();
    for (index, step) in steps.iter().enumerate() {
        text.push_str(&format!("{}. {step}\n", index + 1));
        if let (0, Some(settings)) = (index, settings) {
            let lines: String = settings.lines().map(|line| format!("     {line}\n")).collect();
            text.push_str(&format!("\n{lines}\n"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_settings_list_only_existing_members() {
        let member =
            |id: u64| MemberJson { id, role: "voter", peer: format!("p{id}:1"), client: format!("c{id}:2") };
        let addresses = Addresses { peer: "p4:1".into(), client: "c4:2".into() };
        let settings = settings_of(4, &addresses, &[member(1), member(2), member(4)]);
        assert!(settings.starts_with("member_id = 4\njoin = true\n"), "{settings}");
        assert!(settings.contains("initial_cluster = \"1=p1:1/c1:2,2=p2:1/c2:2\"\n"), "{settings}");
        assert!(settings.contains("peer_listen = \"p4:1\"\nclient_listen = \"c4:2\"\n"), "{settings}");
    }

    #[test]
    fn membership_json_is_stable() {
        let members = vec![MemberJson { id: 1, role: "voter", peer: "p:1".into(), client: "c:2".into() }];
        let document = MembershipJson { members, settings: None, next: vec!["rest".into()] };
        assert_eq!(
            serde_json::to_string(&document).expect("serializes"),
            r#"{"members":[{"id":1,"role":"voter","peer":"p:1","client":"c:2"}],"next":["rest"]}"#
        );
    }
}
