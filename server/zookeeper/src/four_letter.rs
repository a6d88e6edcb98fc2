//! ZooKeeper's four-letter commands, in the text formats that operators' scripts and dashboards parse.
//!
//! They need no session and no quorum. They reveal counts, paths and session ids, but never node data.

use std::fmt::Write as _;
use std::sync::Arc;

use quorate_coordination::serving::Serving;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::id::SessionId;
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::Caller;
use quorate_core::text::{HostPort, escape};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Duration, timeout};

use super::statistics::{NOT_SERVING, VERSION};
use super::{ConnectionInfo, ZooKeeperFrontend, reconfig};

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
    let Some(text) = response(frontend, &String::from_utf8_lossy(&word), identities).await else { return };
    // Ignore errors: the client may have disconnected or stopped reading.
    let responding = async {
        writer.write_all(text.as_bytes()).await?;
        writer.shutdown().await
    };
    let _ = timeout(WRITE_TIMEOUT, responding).await;
}

async fn response(frontend: &ZooKeeperFrontend, word: &str, identities: &[Identity]) -> Option<String> {
    if frontend.settings.commands.as_ref().is_some_and(|enabled| !enabled.iter().any(|known| known == word)) {
        return Some(format!("{word} is not executed because it is not in the whitelist.\n"));
    }
    if let Some(what) = OPERATOR_COMMANDS.into_iter().find(|known| *known == word)
        && let Err(error) = frontend.administration.authorise(what, identities, Role::Operator).await
    {
        return Some(format!("{}\n", error.detail));
    }
    Some(match word.as_bytes() {
        // This is what a ZooKeeper server responds while it serves neither reads nor writes.
        b"isro" if frontend.is_closed() => "null".into(),
        b"isro" => {
            if frontend.coordinator.availability().serving() == Serving::Current { "rw" } else { "ro" }.into()
        }
        b"ruok" => "imok".into(),
        b"envi" => environment(),
        b"conf" => configuration(frontend, identities).await,
        b"srvr" => server(frontend, None),
        b"stat" => server(frontend, Some(frontend.connections.all())),
        b"mntr" => monitor(frontend),
        b"cons" => list_connections(frontend),
        b"dump" => dump(frontend),
        b"wchs" => watch_summary(frontend),
        b"wchc" => watches(frontend, true),
        b"wchp" => watches(frontend, false),
        b"dirs" => {
            let data_bytes = frontend.data_bytes().await;
            format!("datadir_size: {data_bytes}\nlogdir_size: {}\n", frontend.coordinator.view().log_bytes())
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

fn environment() -> String {
    format!(
        "Environment:\nzookeeper.version={VERSION}\nos.name={}\nos.arch={}\n",
        std::env::consts::OS,
        std::env::consts::ARCH
    )
}

async fn configuration(frontend: &ZooKeeperFrontend, identities: &[Identity]) -> String {
    let data_bytes = frontend.data_bytes().await;
    let (coordinator, settings) = (&frontend.coordinator, &frontend.settings);
    let mut text = format!(
        "clientPort={}\nsecureClientPort={}\ndataDir={data_dir}\ndataDirSize={data_bytes}\ndataLogDir={data_dir}\ndataLogSize={}\n\
         tickTime={}\nmaxClientCnxns={}\nminSessionTimeout={}\nmaxSessionTimeout={}\nclientPortListenBacklog=-1\nserverId={}\n",
        settings.client_port.map_or(-1, i32::from),
        settings.secure_client_port.map_or(-1, i32::from),
        coordinator.view().log_bytes(),
        frontend.tick_time_ms(),
        frontend.connections_per_address(),
        coordinator.limits().session_timeout_min_ms,
        coordinator.limits().session_timeout_max_ms,
        coordinator.member(),
        data_dir = settings.data_dir.display(),
    );
    let members = frontend.admin.membership.members();
    // A standalone ZooKeeper server reports nothing more.
    let Some(own) = members.iter().find(|member| member.id == coordinator.member() && members.len() > 1)
    else {
        return text;
    };
    let port = |address: &str| HostPort::with_optional_host(address).port.to_owned();
    let (election, quorum, peer_type) =
        (port(&own.address.client), port(&own.address.peer), u8::from(!own.is_voter));
    let _ =
        writeln!(text, "electionPort={election}\nquorumPort={quorum}\npeerType={peer_type}\nmembership: ");
    let caller = Caller { identities, session: None };
    if let Ok(ReadResult::Data { data: Some(data), .. }) =
        coordinator.view().with_state(|state| state.read(&reconfig::configuration(), &caller))
    {
        let published = String::from_utf8_lossy(&data);
        for line in
            published.lines().filter(|line| line.starts_with("server.") || line.starts_with("version="))
        {
            let _ = writeln!(text, "{line}");
        }
    }
    text
}

fn server(frontend: &ZooKeeperFrontend, clients: Option<Vec<ConnectionInfo>>) -> String {
    let Some(mode) = frontend.mode() else { return format!("{NOT_SERVING}\n") };
    let mut text = format!("Zookeeper version: {VERSION}\n");
    if let Some(clients) = clients {
        text.push_str("Clients:\n");
        for client in clients {
            let counts = client.traffic.counts();
            let _ = writeln!(
                text,
                " /{}[1](queued={},recved={},sent={})",
                client.remote_address(),
                counts.received.saturating_sub(counts.sent),
                counts.received,
                counts.sent
            );
        }
        text.push('\n');
    }
    let sizes = frontend.coordinator.view().sizes();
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
        frontend.coordinator.view().last_zxid().0,
        sizes.state.znodes
    );
    text
}

fn monitor(frontend: &ZooKeeperFrontend) -> String {
    let Some(mode) = frontend.mode() else { return format!("{NOT_SERVING}\n") };
    let mut text = String::new();
    for (name, value) in frontend.monitor(mode) {
        let _ =
            writeln!(text, "zk_{name}\t{}", value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    }
    text
}

fn list_connections(frontend: &ZooKeeperFrontend) -> String {
    let now = frontend.environment.wall_clock().0;
    let ago = |elapsed: Duration| now - elapsed.as_millis() as i64;
    let mut text = String::new();
    for client in frontend.connections.all() {
        let (counts, last) = (client.traffic.counts(), client.traffic.last());
        // The mean is a whole number, because the Go client's parser accepts no other.
        let _ = writeln!(
            text,
            " /{}[1](queued={},recved={},sent={},sid={:#x},lop={},est={},to={},lcxid={:#x},lzxid={:#x},lresp={},llat={},\
             minlat={},avglat={:.0},maxlat={})",
            client.remote_address(),
            counts.received.saturating_sub(counts.sent),
            counts.received,
            counts.sent,
            client.session.0,
            last.operation,
            ago(client.since.elapsed()),
            client.timeout_ms,
            last.xid,
            last.zxid,
            ago(last.idle),
            last.latency,
            counts.latency_min,
            counts.latency_mean,
            counts.latency_max
        );
    }
    text + "\n"
}

fn dump(frontend: &ZooKeeperFrontend) -> String {
    let superuser = [Identity::superuser()];
    let (sessions, ephemerals) = frontend.coordinator.view().with_state(|state| {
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
            let _ = writeln!(text, "\t{}", escape(&path));
        }
    }
    text
}

fn watch_summary(frontend: &ZooKeeperFrontend) -> String {
    let by_session = frontend.coordinator.view().watches_by_session();
    let paths: std::collections::BTreeSet<&Arc<str>> =
        by_session.iter().flat_map(|(_, paths)| paths).collect();
    format!(
        "{} connections watching {} paths\nTotal watches:{}\n",
        by_session.len(),
        paths.len(),
        frontend.coordinator.view().session_watch_count()
    )
}

fn watches(frontend: &ZooKeeperFrontend, by_session: bool) -> String {
    let mut groups: std::collections::BTreeMap<String, Vec<String>> = Default::default();
    for (session, paths) in frontend.coordinator.view().watches_by_session() {
        for path in paths {
            let (head, line) = (format!("{:#x}", session.0), escape(&path).into_owned());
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
