//! ZooKeeper's four-letter commands, in the text formats that operators' scripts and dashboards parse.
//!
//! They need no session and no quorum. They reveal counts, paths and session ids, but never node data.

use std::fmt::Write as _;
use std::sync::Arc;

use quorate_core::acl::Identity;
use quorate_core::id::SessionId;
use quorate_core::reply::ReadResult;
use quorate_core::request::ReadRequest;
use quorate_core::roles::Role;
use quorate_core::state::Caller;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Duration, timeout};

use super::{ConnectionInfo, ZooKeeperFrontend};
use quorate_coordination::serving::Serving;

/// The ZooKeeper version whose protocol is implemented, followed by Quorate's version. The date uses
/// ZooKeeper 3.6's format, the only one that the Go client can parse.
const VERSION: &str = concat!("3.9.5-quorate-", env!("CARGO_PKG_VERSION"), ", built on 11/21/2026 00:00 UTC");

/// Timeout for writing the response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Commands that require the operator role, because they reveal sessions and paths regardless of ACLs, or
/// reset counters.
const OPERATOR_COMMANDS: [&str; 6] = ["cons", "dump", "wchc", "wchp", "crst", "srst"];

/// Responds to a four-letter command and closes the connection. Unknown commands get no response.
pub async fn respond(
    frontend: &ZooKeeperFrontend,
    word: [u8; 4],
    identities: &[Identity],
    mut writer: impl AsyncWrite + Unpin,
) {
    let admitted = match OPERATOR_COMMANDS.into_iter().find(|known| known.as_bytes() == word) {
        Some(what) => {
            frontend.administration.authorise(&frontend.coordinator, what, identities, Role::Operator).await
        }
        None => Ok(()),
    };
    let response = match (admitted, &word) {
        (Err(error), _) => Some(format!("{}\n", error.detail)),
        (Ok(()), b"isro") => {
            Some(if frontend.coordinator.serving() == Serving::Current { "rw" } else { "ro" }.into())
        }
        (Ok(()), word) => text(frontend, word),
    };
    let Some(text) = response else { return };
    // Ignore errors: the client may have disconnected or stopped reading.
    let responding = async {
        writer.write_all(text.as_bytes()).await?;
        writer.shutdown().await
    };
    let _ = timeout(WRITE_TIMEOUT, responding).await;
}

fn text(frontend: &ZooKeeperFrontend, word: &[u8; 4]) -> Option<String> {
    Some(match word {
        b"ruok" => "imok".into(),
        b"envi" => environment(),
        b"conf" => configuration(frontend),
        b"srvr" => server(frontend, None),
        b"stat" => server(frontend, Some(frontend.connections.all())),
        b"mntr" => monitor(frontend),
        b"cons" => list_connections(frontend),
        b"dump" => dump(frontend),
        b"wchs" => watch_summary(frontend),
        b"wchc" => watches(frontend, true),
        b"wchp" => watches(frontend, false),
        b"dirs" => {
            format!("datadir_size: 0\nlogdir_size: {}\n", frontend.coordinator.log_bytes())
        }
        b"crst" => {
            frontend.connections.all().iter().for_each(|client| client.traffic.reset());
            "Connection stats reset.\n".into()
        }
        b"srst" => {
            frontend.traffic.reset();
            "Server stats reset.\n".into()
        }
        _ => return None,
    })
}

/// Returns `leader`, `follower`, `observer` or `standalone`, or `None` if this member is stale or knows no
/// leader.
fn mode(frontend: &ZooKeeperFrontend) -> Option<&'static str> {
    let coordinator = &frontend.coordinator;
    if coordinator.serving() != Serving::Current {
        return None;
    }
    let leader = frontend.admin.leader()?;
    let members = frontend.admin.members();
    let is_voter = members.iter().any(|member| member.id == coordinator.member() && member.is_voter);
    Some(match (leader == coordinator.member(), members.len(), is_voter) {
        (true, 1, _) => "standalone",
        (true, _, _) => "leader",
        (false, _, true) => "follower",
        (false, _, false) => "observer",
    })
}

fn environment() -> String {
    format!(
        "Environment:\nzookeeper.version={VERSION}\nos.name={}\nos.arch={}\n",
        std::env::consts::OS,
        std::env::consts::ARCH
    )
}

fn configuration(frontend: &ZooKeeperFrontend) -> String {
    let limits = frontend.coordinator.limits();
    format!(
        "serverId={}\nmaxClientCnxns={}\nminSessionTimeout={}\nmaxSessionTimeout={}\n",
        frontend.coordinator.member(),
        frontend.connections.per_address_max,
        limits.session_timeout_min_ms,
        limits.session_timeout_max_ms
    )
}

const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

fn server(frontend: &ZooKeeperFrontend, clients: Option<Vec<ConnectionInfo>>) -> String {
    let Some(mode) = mode(frontend) else { return NOT_SERVING.into() };
    let mut text = format!("Zookeeper version: {VERSION}\n");
    if let Some(clients) = clients {
        text.push_str("Clients:\n");
        for client in clients {
            let counts = client.traffic.counts();
            let _ = writeln!(
                text,
                " /{}[1](queued={},recved={},sent={})",
                client.address,
                counts.received.saturating_sub(counts.sent),
                counts.received,
                counts.sent
            );
        }
        text.push('\n');
    }
    let sizes = frontend.coordinator.sizes();
    let counts = frontend.traffic.counts();
    let _ = write!(
        text,
        "Latency min/avg/max: {}/{:.1}/{}\nReceived: {}\nSent: {}\nConnections: {}\nOutstanding: {}\nZxid: {:#x}\nMode: {mode}\nNode count: {}\n",
        counts.latency_min,
        counts.latency_mean,
        counts.latency_max,
        counts.received,
        counts.sent,
        frontend.connections.all().len(),
        sizes.in_flight,
        frontend.coordinator.last_zxid().0,
        sizes.state.znodes
    );
    text
}

fn monitor(frontend: &ZooKeeperFrontend) -> String {
    let Some(mode) = mode(frontend) else { return NOT_SERVING.into() };
    let sizes = frontend.coordinator.sizes();
    let mut text = String::new();
    let mut line = |name: &str, value: &dyn std::fmt::Display| {
        let _ = writeln!(text, "zk_{name}\t{value}");
    };
    line("version", &VERSION);
    line("server_state", &mode);
    let counts = frontend.traffic.counts();
    line("avg_latency", &format_args!("{:.4}", counts.latency_mean));
    line("min_latency", &counts.latency_min);
    line("max_latency", &counts.latency_max);
    line("packets_received", &counts.received);
    line("packets_sent", &counts.sent);
    line("num_alive_connections", &frontend.connections.all().len());
    line("outstanding_requests", &sizes.in_flight);
    line("znode_count", &sizes.state.znodes);
    line("watch_count", &sizes.watches.watches);
    line("ephemerals_count", &sizes.state.ephemerals);
    line("approximate_data_size", &sizes.state.data_bytes);
    line("global_sessions", &sizes.state.sessions);
    line("open_file_descriptor_count", &std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count));
    line("max_file_descriptor_count", &getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX));
    if mode == "leader" {
        let (members, following) = (frontend.admin.members(), frontend.admin.synced_members());
        let count = |votes| {
            members.iter().filter(|member| member.is_voter == votes && following.contains(&member.id)).count()
        };
        let (followers, observers) = (count(true), count(false));
        line("followers", &(members.iter().filter(|member| member.is_voter).count() - 1));
        line("learners", &(followers + observers));
        line("synced_followers", &followers);
        line("synced_observers", &observers);
        // Always 0: a new follower catches up through normal replication, without a separate sync phase.
        line("pending_syncs", &0);
    }
    text
}

fn list_connections(frontend: &ZooKeeperFrontend) -> String {
    let mut text = String::new();
    for client in frontend.connections.all() {
        let counts = client.traffic.counts();
        let _ = writeln!(
            text,
            " /{}[1](queued={},recved={},sent={},sid={:#x},est={},to={},minlat={},avglat={:.1},maxlat={})",
            client.address,
            counts.received.saturating_sub(counts.sent),
            counts.received,
            counts.sent,
            client.session.0,
            client.since.elapsed().as_millis(),
            client.timeout_ms,
            counts.latency_min,
            counts.latency_mean,
            counts.latency_max
        );
    }
    text
}

fn dump(frontend: &ZooKeeperFrontend) -> String {
    let superuser = [Identity::superuser()];
    let (sessions, ephemerals) = frontend.coordinator.with_state(|state| {
        let sessions: Vec<SessionId> = state.sessions().map(|view| view.session).collect();
        let request = ReadRequest::Ephemerals { prefix: String::new() };
        let mut ephemerals = Vec::new();
        for session in &sessions {
            let caller = Caller { identities: &superuser, session: Some(*session) };
            if let Ok(ReadResult::Ephemerals(paths)) = state.read(&request, &caller)
                && !paths.is_empty()
            {
                ephemerals.push((*session, paths));
            }
        }
        (sessions, ephemerals)
    });
    let mut text = format!("SessionTracker dump:\nSession Sets (1)/({}):\n", sessions.len());
    for session in sessions {
        let _ = writeln!(text, "\t{:#x}", session.0);
    }
    let _ = writeln!(text, "ephemeral nodes dump:\nSessions with Ephemerals ({}):", ephemerals.len());
    for (session, paths) in ephemerals {
        let _ = writeln!(text, "{:#x}:", session.0);
        for path in paths {
            let _ = writeln!(text, "\t{path}");
        }
    }
    text
}

fn watch_summary(frontend: &ZooKeeperFrontend) -> String {
    let by_session = frontend.coordinator.watches_by_session();
    let paths: std::collections::BTreeSet<&Arc<str>> =
        by_session.iter().flat_map(|(_, paths)| paths).collect();
    format!(
        "{} connections watching {} paths\nTotal watches:{}\n",
        by_session.len(),
        paths.len(),
        frontend.coordinator.sizes().watches.watches
    )
}

fn watches(frontend: &ZooKeeperFrontend, by_session: bool) -> String {
    let mut groups: std::collections::BTreeMap<String, Vec<String>> = Default::default();
    for (session, paths) in frontend.coordinator.watches_by_session() {
        for path in paths {
            let (head, line) = (format!("{:#x}", session.0), path.to_string());
            let (head, line) = if by_session { (head, line) } else { (line, head) };
            groups.entry(head).or_default().push(line);
        }
    }
    let mut text = String::new();
    for (head, lines) in groups {
        let _ = writeln!(text, "{head}");
        for line in lines {
            let _ = writeln!(text, "\t{line}");
        }
    }
    text
}
