//! `quorate xds clients`: lists the xDS clients connected to each member.

use std::collections::BTreeMap;

use quorate_core::id::Timestamp;
use quorate_core::text::escape;
use quorate_proto::v1;
use serde::Serialize;

use crate::api::MemberClient;
use crate::commands::cluster::health::STATUS_TIMEOUT;
use crate::context::Context;
use crate::failure::{Outcome, UNAVAILABLE};
use crate::output::table::{Cell, Table};

#[derive(Debug, Serialize)]
pub struct ClientsJson {
    pub clients: Vec<ClientJson>,
    /// Ids of the members that did not respond.
    pub silent: Vec<u64>,
}

#[derive(Debug, Serialize)]
pub struct ClientJson {
    member: u64,
    pub node: String,
    pub program: String,
    address: String,
    connected_ms: i64,
    subscriptions: BTreeMap<String, u64>,
    accepted_ms: Option<i64>,
    refusals: BTreeMap<String, String>,
    left_out: BTreeMap<String, u64>,
    warnings: Vec<String>,
    #[serde(skip)]
    pub services_without_id_hashing: Vec<String>,
}

impl ClientJson {
    /// Returns whether the client's user agent is Envoy. Members treat any other client as gRPC.
    pub fn is_envoy(&self) -> bool {
        self.program.split(' ').next() == Some("envoy")
    }
}

/// Asks each member for its clients.
pub async fn list(context: &mut Context) -> Outcome<ClientsJson> {
    let v1::StatusResponse { members, member_id, .. } = context.api.admin.status().await?;
    // This call reports a denial. The admin socket's rights do not apply on the client port, so its result is kept.
    let first = context.api.admin.list_xds_clients().await?.clients;
    let mut own = matches!(&context.api.names()[..], [only] if only.starts_with("unix:")).then_some(first);
    let list = async |mut client: MemberClient| client.list_xds_clients(v1::ListXdsClientsRequest {}).await;
    let responses = context.api.ask_each(&members, STATUS_TIMEOUT, list).await;
    let mut document = ClientsJson { clients: Vec::new(), silent: Vec::new() };
    for (member, response) in responses {
        let clients = response.map(|response| response.clients);
        let Some(clients) = own.take_if(|_| member == member_id).or(clients) else {
            document.silent.push(member);
            continue;
        };
        document.clients.extend(clients.into_iter().map(|client| ClientJson {
            member,
            node: client.node,
            program: client.program,
            address: client.address,
            connected_ms: client.connected_ms,
            subscriptions: client.subscriptions.into_iter().collect(),
            accepted_ms: client.accepted_ms,
            refusals: client.refusals.into_iter().collect(),
            warnings: client.warnings,
            services_without_id_hashing: client.services_without_id_hashing,
            left_out: client.left_out.into_iter().collect(),
        }));
    }
    Ok(document)
}

pub(super) async fn run(context: &mut Context) -> Outcome {
    let document = list(context).await?;
    for member in &document.silent {
        let text = format!("member {member} is not included: it does not respond, or denies access");
        context.output.omit(UNAVAILABLE, &text);
    }
    context.output.show(&document, |style| {
        let mut table = Table::new(&["NODE", "PROGRAM", "ADDRESS", "MEMBER", "CONNECTED", "LAST ACK"]);
        let mut further = String::new();
        for client in &document.clients {
            let moment = |at: Option<i64>| Cell::text(at.map_or("never".into(), |at| Timestamp(at).in_utc()));
            table.row(vec![
                Cell::text(&client.node),
                Cell::text(&client.program),
                Cell::text(&client.address),
                Cell::number(client.member),
                moment(Some(client.connected_ms)),
                moment(client.accepted_ms),
            ]);
            let node = escape(&client.node);
            for (resource_type, reason) in &client.refusals {
                further +=
                    &style.bad(&format!("{node} rejected (NACK) its {resource_type}: {}", escape(reason)));
                further.push('\n');
            }
            for warning in &client.warnings {
                further += &style.warn(&format!("{node}: {}\n", escape(warning)));
            }
            for (service, count) in &client.left_out {
                let cause = "they have host names instead of IP addresses, or lack the named port that \
                             the service's policy selects";
                further += &style.warn(&format!(
                    "{node} does not receive {count} instances of {}: {cause}",
                    escape(service)
                ));
                further.push('\n');
            }
        }
        format!("{}{further}", table.render(style))
    })
}
