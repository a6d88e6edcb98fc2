//! `quorate session`: lists, shows or closes client sessions.

mod show;

use clap::Subcommand;
use quorate_core::id::SessionId;
use quorate_proto::v1;
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::duration;
use crate::output::table::{Cell, Table};
use crate::values::parse_session_id;

/// List, show or close client sessions.
#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// List the sessions. A team's member sees the team's own.
    List {
        /// List only the sessions of this team.
        #[arg(long, value_name = "NAME")]
        team: Option<String>,
    },
    /// Show a session's client, its load and what it holds, or why it has ended.
    Show {
        /// Session id as shown by `session list` (0x…).
        #[arg(value_parser = parse_session_id)]
        id: SessionId,
    },
    /// Close sessions, which deletes their ephemeral nodes and releases their locks.
    Close {
        /// Session id as shown by `session list` (0x…).
        #[arg(value_parser = parse_readings, required_unless_present_any = ["team", "identity"])]
        id: Option<Readings>,
        /// Close all sessions of this team.
        #[arg(long, value_name = "NAME", conflicts_with = "id")]
        team: Option<String>,
        /// Close all sessions whose client has this identity, such as token:ci or ip:10.0.1.7.
        #[arg(long, value_name = "SCHEME:ID", conflicts_with = "id")]
        identity: Option<String>,
        /// Count the sessions of the team or identity, and close none.
        #[arg(long, conflicts_with = "id")]
        dry_run: bool,
    },
}

/// The maximum number of sessions whose clients are requested at once.
const PAGE_SIZE: usize = 2_000;

/// The sessions that an id may name. Without `0x` it is decimal, but the audit log's `session` is hexadecimal.
#[derive(Clone, Copy, Debug)]
pub struct Readings {
    id: SessionId,
    hexadecimal: Option<SessionId>,
}

fn parse_readings(text: &str) -> Result<Readings, String> {
    let hexadecimal = SessionId::from_hex(&format!("0x{text}"));
    let id = parse_session_id(text).or_else(|error| hexadecimal.ok_or(error))?;
    Ok(Readings { id, hexadecimal: hexadecimal.filter(|other| *other != id) })
}

/// The client of a session.
#[derive(Debug, Default, Serialize)]
pub(super) struct ClientJson {
    address: Option<String>,
    identities: Vec<String>,
    pub(super) label: Option<String>,
    team: Option<String>,
    connected: Option<bool>,
    /// The time since the last heartbeat.
    idle_ms: Option<u64>,
}

impl ClientJson {
    pub(super) fn name(&self) -> String {
        let names: Vec<&str> = self.address.iter().chain(&self.identities).map(String::as_str).collect();
        if names.is_empty() { "-".into() } else { names.join(" ") }
    }
}

/// Returns the clients of sessions, in their order.
pub(super) async fn clients_of(context: &mut Context, sessions: Vec<u64>) -> Outcome<Vec<ClientJson>> {
    let mut clients = Vec::new();
    for page in sessions.chunks(PAGE_SIZE) {
        let request = v1::DescribeSessionsRequest { session_ids: page.to_vec() };
        let described = context.api.admin.describe_sessions(request).await?;
        clients.extend(described.clients.into_iter().map(|client| ClientJson {
            address: Some(client.address).filter(|address| !address.is_empty()),
            identities: client.identities,
            label: Some(client.label).filter(|label| !label.is_empty()),
            team: Some(client.team).filter(|team| !team.is_empty()),
            connected: Some(client.is_connected),
            idle_ms: client.idle_ms,
        }));
    }
    Ok(clients)
}

#[derive(Debug, Serialize)]
struct SessionJson {
    id: String,
    member: u64,
    epoch: u64,
    timeout_ms: u32,
    ephemerals: u32,
    #[serde(flatten)]
    client: ClientJson,
}

pub async fn run(command: SessionCommand, context: &mut Context) -> Outcome {
    match command {
        SessionCommand::List { team } => list(context, team).await,
        SessionCommand::Show { id } => show::run(context, id).await,
        SessionCommand::Close { id: Some(id), .. } => close(context, id).await,
        SessionCommand::Close { id: None, team, identity, dry_run } => {
            let request = v1::CloseSessionsRequest {
                team: team.unwrap_or_default(),
                identity: identity.unwrap_or_default(),
                dry_run,
            };
            close_all(context, request).await
        }
    }
}

async fn list(context: &mut Context, team: Option<String>) -> Outcome {
    let response = context.api.admin.list_sessions().await?;
    let ids = response.sessions.iter().map(|session| session.session_id).collect();
    let mut clients = clients_of(context, ids).await?.into_iter();
    let session = |session: v1::SessionInfo| SessionJson {
        client: clients.next().unwrap_or_default(),
        id: SessionId(session.session_id).to_string(),
        member: session.member_id,
        epoch: session.epoch,
        timeout_ms: session.timeout_ms,
        ephemerals: session.ephemerals,
    };
    let mut sessions: Vec<SessionJson> = response.sessions.into_iter().map(session).collect();
    sessions.retain(|session| team.is_none() || session.client.team == team);
    context.output.show_field("sessions", &sessions, |style| {
        if sessions.is_empty() {
            return style.dim(if team.is_some() {
                "no sessions; `quorate team list` has the teams"
            } else {
                "no sessions"
            });
        }
        let mut table = Table::new(&[
            "ID",
            "MEMBER",
            "TIMEOUT",
            "EPHEMERALS",
            "CONNECTS",
            "HEARTBEAT",
            "CLIENT",
            "LABEL",
        ]);
        for session in &sessions {
            table.row(vec![
                Cell::text(&session.id),
                Cell::number(session.member),
                Cell::number(duration(session.timeout_ms.into())),
                Cell::number(session.ephemerals),
                Cell::number(format!("{}×", session.epoch)),
                Cell::number(
                    session.client.idle_ms.map_or("-".into(), |idle| format!("{} ago", duration(idle))),
                ),
                Cell::text(session.client.name()),
                Cell::text(session.client.label.as_deref().unwrap_or("-")),
            ]);
        }
        table.render(style)
    })
}

async fn close_all(context: &mut Context, request: v1::CloseSessionsRequest) -> Outcome {
    let dry_run = request.dry_run;
    let spinner = context.output.progress("{spinner} closing sessions  {elapsed}");
    // A leak can have a hundred thousand sessions.
    context.api.admin.extend_timeout(context.timeout().saturating_mul(10));
    let closed = context.api.admin.close_sessions(request).await;
    spinner.finish_and_clear();
    let ids: Vec<String> = closed?.session_ids.into_iter().map(|id| SessionId(id).to_string()).collect();
    if ids.is_empty() && !dry_run {
        return Err(Failure::not_found("no session matches, so none was closed")
            .with_hint("`quorate session list` shows each session's team and identities"));
    }
    context.output.show(&serde_json::json!({ "sessions": ids, "dry_run": dry_run }), |_| {
        let verb = if dry_run { "would close" } else { "closed" };
        format!("{verb} {} {}", ids.len(), if ids.len() == 1 { "session" } else { "sessions" })
    })
}

async fn close(context: &mut Context, Readings { id, hexadecimal }: Readings) -> Outcome {
    if let Some(other) = hexadecimal {
        let sessions = context.api.admin.list_sessions().await?.sessions;
        let is_live = |id: SessionId| sessions.iter().any(|session| session.session_id == id.0);
        match (is_live(id), is_live(other)) {
            (true, true) => {
                let message =
                    format!("{} names two sessions: {id} in decimal, and {other} in hexadecimal", id.0);
                let hint = format!("for the session in an audit record, run: quorate session close {other}");
                return Err(Failure::usage(message).with_hint(hint));
            }
            (false, true) => {
                let hint = format!("if the id is hexadecimal, run: quorate session close {other}");
                return Err(Failure::not_found(format!("no such session: {id}")).with_hint(hint));
            }
            (_, false) => {}
        }
    }
    let request = v1::CloseSessionRequest { session_id: id.0 };
    let response = context.api.admin.close_session(request);
    let zxid = match response.await.map_err(Failure::from) {
        Ok(response) => response.zxid,
        Err(Failure::Message { kind: "session_expired", .. }) => {
            return Err(Failure::not_found(format!("no such session: {id}")));
        }
        Err(failure) => return Err(failure),
    };
    context.api.observe_zxid(zxid);
    let document = serde_json::json!({ "id": id.to_string(), "zxid": zxid });
    context.output.show(&document, |_| format!("session {id} is closed; its ephemeral nodes are deleted"))
}
