//! The read-only commands of ZooKeeper's AdminServer, which the HTTP port serves under `/commands`.
//!
//! The field names and the layout of the JSON are ZooKeeper's, because probes match them as text.

use std::sync::{Arc, OnceLock};

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse};
use quorate_core::text::HostPort;
use serde_json::{Value, json};

use super::ZooKeeperFrontend;
use super::statistics::{NOT_SERVING, VERSION};

/// The name of each command, followed by its aliases.
const COMMANDS: [&[&str]; 7] = [
    &["configuration", "conf", "config"],
    &["is_read_only", "isro"],
    &["leader", "lead"],
    &["monitor", "mntr"],
    &["ruok"],
    &["server_stats", "srvr"],
    &["stats", "stat"],
];

/// Lists the commands as links.
pub async fn list() -> Html<String> {
    Html(COMMANDS.map(|names| format!("<a href=\"/commands/{0}\">{0}</a>\n<br/>\n", names[0])).concat())
}

/// Runs one command. As in ZooKeeper, a member that is not serving reports that in the field `error`.
pub async fn run(
    State(frontend): State<Arc<OnceLock<ZooKeeperFrontend>>>,
    Path(name): Path<String>,
) -> impl IntoResponse {
    let command = COMMANDS.iter().find(|names| names.contains(&name.as_str())).map(|names| names[0]);
    let (status, fields) = match (command, frontend.get()) {
        (None, _) => (StatusCode::NOT_FOUND, Err("Unknown command: see /commands")),
        (Some(command), Some(frontend)) => {
            (StatusCode::OK, fields(frontend, command).await.ok_or(NOT_SERVING))
        }
        (Some(_), None) => (StatusCode::OK, Err(NOT_SERVING)),
    };
    let error = fields.as_ref().err().copied();
    let mut document = fields.unwrap_or_else(|_| json!({}));
    document["command"] = json!(command);
    document["error"] = json!(error);
    // ZooKeeper writes a space before each colon.
    let text: String =
        format!("{document:#}").lines().map(|line| line.replacen("\": ", "\" : ", 1) + "\n").collect();
    (status, [(header::CONTENT_TYPE, "application/json")], text)
}

/// Returns the JSON fields of the response to `command`, or `None` if the command needs a quorum and this
/// member cannot reach one.
async fn fields(frontend: &ZooKeeperFrontend, command: &str) -> Option<Value> {
    let coordinator = &frontend.coordinator;
    Some(match command {
        "configuration" => json!({
            "client_port": frontend.settings.client_port.map_or(-1, i32::from),
            "data_dir": frontend.settings.data_dir.to_string_lossy(),
            "data_log_dir": frontend.settings.data_dir.to_string_lossy(),
            "tick_time": frontend.tick_time_ms(),
            "max_client_cnxns": frontend.connections_per_address(),
            "min_session_timeout": coordinator.limits().session_timeout_min_ms,
            "max_session_timeout": coordinator.limits().session_timeout_max_ms,
            "server_id": coordinator.member().0,
            "client_port_listen_backlog": -1,
        }),
        "is_read_only" => json!({ "read_only": frontend.mode().is_none() }),
        "leader" => {
            let leader = frontend.mode().and(frontend.admin.membership.leader())?;
            let member =
                frontend.admin.membership.members().into_iter().find(|member| member.id == leader)?;
            let host = HostPort::with_optional_host(&member.address.peer).bare_host();
            json!({ "is_leader": leader == coordinator.member(), "leader_id": leader.0, "leader_ip": host })
        }
        "monitor" => frontend.monitor(frontend.mode()?).into_iter().collect(),
        "server_stats" => server(frontend).await?,
        "stats" => {
            let mut fields = server(frontend).await?;
            fields["connections"] = connections(frontend, false);
            fields["secure_connections"] = connections(frontend, true);
            fields
        }
        _ => json!({}),
    })
}

async fn server(frontend: &ZooKeeperFrontend) -> Option<Value> {
    let monitor: Value = frontend.monitor(frontend.mode()?).into_iter().collect();
    let same = [
        "packets_sent",
        "packets_received",
        "outstanding_requests",
        "server_state",
        "uptime",
        "auth_failed_count",
    ];
    let same = same.into_iter().chain(["avg_latency", "min_latency", "max_latency"]);
    let mut statistics: Value = same.map(|name| (name, monitor[name].clone())).collect();
    statistics["num_alive_client_connections"] = monitor["num_alive_connections"].clone();
    statistics["last_processed_zxid"] = json!(frontend.coordinator.view().last_zxid().0);
    statistics["log_dir_size"] = json!(frontend.coordinator.view().log_bytes());
    let data_bytes = frontend.data_bytes().await;
    statistics["data_dir_size"] = json!(data_bytes);
    statistics["provider_null"] = json!(false);
    Some(
        json!({ "version": VERSION, "read_only": false, "server_stats": statistics, "node_count": monitor["znode_count"] }),
    )
}

fn connections(frontend: &ZooKeeperFrontend, is_encrypted: bool) -> Value {
    // This port authenticates no caller, so it does not reveal the clients of a cluster that requires roles.
    let shows_addresses = !frontend.coordinator.authorizer().requires_roles();
    let clients =
        frontend.connections.all().into_iter().filter(|client| client.traffic.is_encrypted == is_encrypted);
    clients
        .map(|client| {
            let counts = client.traffic.counts();
            json!({
                "remote_socket_address": if shows_addresses { client.remote_address().to_string() } else { String::new() },
                "interest_ops": 1,
                "outstanding_requests": counts.received.saturating_sub(counts.sent),
                "packets_received": counts.received,
                "packets_sent": counts.sent,
            })
        })
        .collect()
}
