//! `quorate watchers`: lists the clients that watch a node, on all members.

use clap::Args;
use quorate::admin::Headers;
use quorate_core::id::SessionId;
use quorate_proto::v1;
use serde::Serialize;

use super::cluster::health::STATUS_TIMEOUT;
use super::cluster::omit_members;
use super::session::{ClientJson, clients_of};
use crate::api::{Call, MemberClient};
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::parse_node_path;

/// List the clients that watch a node. Needs the role operator.
///
/// This includes watches on the node's children, and recursive watches on its ancestors.
#[derive(Args, Debug)]
pub struct WatchersArguments {
    /// Path of the node, which need not exist.
    #[arg(value_parser = parse_node_path)]
    path: String,
}

#[derive(Debug, Default, Serialize)]
struct WatchersJson {
    watchers: Vec<WatcherJson>,
    /// The number of further watchers: those without a session, and a member's sessions beyond 10,000.
    unnamed: u64,
    missing_members: Vec<u64>,
}

#[derive(Debug, Serialize)]
struct WatcherJson {
    session: String,
    member: u64,
    #[serde(flatten)]
    client: ClientJson,
}

pub async fn run(WatchersArguments { path }: WatchersArguments, context: &mut Context) -> Outcome {
    let request = v1::ListWatchersRequest { path: context.api.path(&path) };
    let list = async |mut client: MemberClient| client.list_watchers(request.clone()).await;
    // This call reports a denial, and may use an admin socket, whose rights do not apply on the client port.
    let first = context.api.admin.call(Call::Read, Headers::All, async |_, client| list(client).await);
    let first = first.await?.into_inner();
    let mut members = context.api.admin.status().await?.members;
    members.retain(|member| member.id != first.member_id);
    let mut responses = context.api.ask_each(&members, STATUS_TIMEOUT, list).await;
    responses.push((first.member_id, Some(first)));
    responses.sort_by_key(|(member, _)| *member);

    let mut document = WatchersJson::default();
    for (member, response) in responses {
        let Some(v1::ListWatchersResponse { count, session_ids, .. }) = response else {
            document.missing_members.push(member);
            continue;
        };
        document.unnamed += count.saturating_sub(session_ids.len() as u64);
        let mut clients = clients_of(context, session_ids.clone()).await?.into_iter();
        document.watchers.extend(session_ids.into_iter().map(|id| WatcherJson {
            session: SessionId(id).to_string(),
            member,
            client: clients.next().unwrap_or_default(),
        }));
    }
    omit_members(context, &document.missing_members);
    context.output.show(&document, |style| table(style, &document))
}

fn table(style: &Style, WatchersJson { watchers, unnamed, .. }: &WatchersJson) -> String {
    let mut table = Table::new(&["SESSION", "MEMBER", "CLIENT"]);
    for WatcherJson { session, member, client } in watchers {
        table.row(vec![Cell::text(session), Cell::number(member), Cell::text(client.name())]);
    }
    let rows = if watchers.is_empty() { String::new() } else { table.render(style) };
    match unnamed {
        0 if watchers.is_empty() => style.dim("no watchers"),
        0 => rows,
        _ => format!(
            "{rows}other watchers, such as `quorate watch` or gRPC streams without a session: {unnamed}"
        ),
    }
}
