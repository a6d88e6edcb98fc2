//! `quorated dev`: runs a whole cluster in one process, by default on loopback, without any configuration.
//!
//! Each member has its own thread, runtime, ports and data directory, and syncs to disk as it does under
//! `serve`. The members share only the process.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::thread;

use futures_util::future::try_join_all;
use quorate_config::Settings;
use quorate_runtime::environment::Environment;
use quorate_runtime::logging;
use quorate_transport::security::development::Development;
use quorate_transport::security::{AdminAccess, TlsMode};
use rustix::process::{Pid, getppid, test_kill_process};
use tokio::sync::{oneshot, watch};

use crate::error::ServerError;
use crate::stdout::print_output;
use crate::{process, server};

/// The `cluster_name` of a development cluster.
const CLUSTER: &str = "dev";
/// The console's port is the first member's client port plus this offset.
const CONSOLE_PORT_OFFSET: u16 = 85;
/// The standard port of Consul's HTTP API.
const CONSUL_PORT: u16 = 8500;
/// The default base port of `quorated dev`.
const DEV_PORT: u16 = 7400;
/// The maximum size of a `dev` cluster. A ninth member's client port would collide with the first member's
/// HTTP port.
const MEMBERS_MAX: u64 = 8;
/// ZooKeeper's standard client port.
const ZOOKEEPER_PORT: u16 = 2181;

/// The options of `quorated dev`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Number of members.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=MEMBERS_MAX))]
    members: u64,
    /// Keep the data in this directory. Default: a temporary directory that is deleted on exit.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// gRPC client port of the first member. The peer port is PORT+1, the HTTP port PORT+80 and the
    /// console port PORT+85. Each further member's ports are 10 higher.
    #[arg(long, default_value_t = DEV_PORT)]
    port: u16,
    /// ZooKeeper port of the first member; further members use consecutive ports. 0 disables ZooKeeper.
    /// Default: 2181 with the default --port, otherwise 0.
    #[arg(long)]
    zookeeper_port: Option<u16>,
    /// DNS port of the first member; further members use consecutive ports. 0 disables DNS.
    #[arg(long, default_value_t = 0)]
    dns_port: u16,
    /// Port on which the first member serves Consul's discovery API. 0 disables it. Default: 8500 if that is free.
    #[arg(long)]
    consul_port: Option<u16>,
    /// IP address on which to accept clients. 0.0.0.0 opens the cluster to the network, as a container needs.
    #[arg(long, env = "QUORATE_DEV_LISTEN", default_value = "127.0.0.1", value_parser = parse_listen)]
    listen: IpAddr,
    /// Require TLS, using certificates generated for this cluster.
    #[arg(long)]
    tls: bool,
}

/// Returns the client, peer and HTTP ports of member `index`, counted from 1.
fn ports(base: u16, index: u64) -> Result<(u16, u16, u16), ServerError> {
    let first = u64::from(base) + 10 * (index - 1);
    let port = |offset: u64| u16::try_from(first + offset).map_err(|_| ServerError::DevPorts { base });
    Ok((port(0)?, port(1)?, port(80)?))
}

/// Returns the port on which the first member serves the console. The offset is chosen so that the port
/// differs from every member's client, peer and HTTP port.
fn console_port(base: u16) -> Result<u16, ServerError> {
    base.checked_add(CONSOLE_PORT_OFFSET).ok_or(ServerError::DevPorts { base })
}

/// Returns the port of member `index` (counted from 1) when members use consecutive ports from `base`.
/// Returns `None` if `base` is 0, which disables the listener.
fn consecutive_port(base: u16, index: u64) -> Result<Option<u16>, ServerError> {
    let port = u16::try_from(u64::from(base) + index - 1).map_err(|_| ServerError::DevPorts { base })?;
    Ok((base > 0).then_some(port))
}

/// The first member's client-facing ports. The other members' ports are derived from these.
#[derive(Clone, Copy, Debug)]
struct Ports {
    /// The gRPC port.
    base: u16,
    /// The ZooKeeper port; 0 disables ZooKeeper.
    zookeeper_base: u16,
    /// The DNS port; 0 disables DNS.
    dns_base: u16,
    /// The port for Consul's API, which only the first member serves.
    consul: Option<u16>,
}

/// Reserves Consul's standard port if it is free. The returned UDP socket acts as a lock: if several
/// development clusters start at once, only the one that binds it goes on to listen on the TCP port.
fn reserve_consul_port() -> Option<UdpSocket> {
    let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, CONSUL_PORT)).ok()?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, CONSUL_PORT)).is_ok().then_some(reservation)
}

/// Parses `--listen`. The members advertise 127.0.0.1, so the address must include that one.
fn parse_listen(text: &str) -> Result<IpAddr, &'static str> {
    let address = text.parse::<IpAddr>().ok().filter(|ip| ip.is_unspecified() || *ip == Ipv4Addr::LOCALHOST);
    address.ok_or("expected 127.0.0.1, 0.0.0.0 or ::")
}

/// Completes when the process whose id is in `QUORATE_DEV_PARENT` has ended, and never without that variable. The
/// SDKs' test fixture sets it. Linux's signal for a parent's death cannot serve, because it follows one thread.
async fn parent_exit() {
    let parent =
        std::env::var("QUORATE_DEV_PARENT").ok().and_then(|id| Pid::from_raw(id.parse::<i32>().ok()?.max(0)));
    // Behind a wrapper that starts a container, the process is not visible.
    let Some(parent) = parent.filter(|parent| test_kill_process(*parent).is_ok()) else {
        return std::future::pending().await;
    };
    // A process that is not reaped yet still exists, but has lost its children.
    let direct = getppid();
    while getppid() == direct && test_kill_process(parent).is_ok() {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
}

/// Runs a cluster until SIGINT or SIGTERM.
pub fn run(options: Options) -> Result<(), ServerError> {
    let Options { members, data_dir, listen, tls, .. } = options;
    let (base, dns_base, consul) = (options.port, options.dns_port, options.consul_port);
    let zookeeper_base = options.zookeeper_port.unwrap_or(if base == DEV_PORT { ZOOKEEPER_PORT } else { 0 });
    let reservation = if consul.is_none() { reserve_consul_port() } else { None };
    let consul = consul.or(reservation.as_ref().map(|_| CONSUL_PORT)).filter(|port| *port > 0);
    let first_ports = Ports { base, zookeeper_base, dns_base, consul };
    logging::install(false, &format!("warn,{}", quorate_consensus::LOG_FILTER));
    if !listen.is_loopback() {
        let risk = if tls { "" } else { ": any client that reaches it can read and change everything" };
        tracing::warn!("this development cluster listens on {listen}{risk}");
    }
    let at = |port| SocketAddr::new(listen, port).to_string();
    if let Some(directory) = &data_dir {
        quorate_config::check_literal("--data-dir", directory)?;
    }
    let temp_directory;
    let directory = match &data_dir {
        Some(directory) => directory,
        None => {
            temp_directory = TempDirectory::new().map_err(ServerError::TempDirectory)?;
            &temp_directory.path
        }
    };
    let mut initial_members = Vec::new();
    for index in 1..=members {
        let (client, peer, _) = ports(base, index)?;
        initial_members.push(format!("{index}=127.0.0.1:{peer}/127.0.0.1:{client}"));
    }
    let initial_members = initial_members.join(",");
    let certificates = match tls {
        true => Some(Development::prepare(&directory.join("tls"), CLUSTER, members)?),
        false => None,
    };
    let console = console_port(base)?;
    let (stop, stopped) = watch::channel(false);
    let mut threads = Vec::new();
    let mut readies = Vec::new();
    for index in 1..=members {
        let (client, peer, http) = ports(base, index)?;
        let config = Settings {
            member_id: Some(index),
            data_dir: Some(directory.join(format!("member-{index}"))),
            initial_cluster: Some(initial_members.clone()),
            cluster_name: Some(CLUSTER.into()),
            // A cluster for trying things out needs no roles. It listens on loopback, unless --listen says otherwise.
            admin_access: Some(AdminAccess::Anyone),
            client_listen: Some(at(client)),
            peer_listen: Some(format!("127.0.0.1:{peer}")),
            http_listen: Some(at(http)),
            console_listen: (index == 1).then(|| at(console)),
            console_writes: Some(true),
            // Guard against DNS rebinding, as on loopback.
            http_hosts: Some(String::new()),
            consul_hosts: Some(String::new()),
            client_advertise: Some(format!("127.0.0.1:{client}")),
            consul_listen: consul.filter(|_| index == 1).map(at),
            zookeeper_listen: consecutive_port(zookeeper_base, index)?.map(at),
            // In a container, clients come through published ports. Curator would adopt the inner ones.
            zookeeper_advertise: (!listen.is_loopback()).then(|| "none".into()),
            dns_listen: consecutive_port(dns_base, index)?.map(at),
            ..Settings::default()
        };
        let config = match &certificates {
            Some(certificates) => with_tls(config, certificates, index),
            None => config,
        }
        .into_config()?;
        let (ready, is_ready) = oneshot::channel();
        let mut stopped = stopped.clone();
        let member = thread::Builder::new()
            .name(format!("member-{index}"))
            .spawn(move || {
                process::new_runtime()?.block_on(async {
                    let shutdown = async move {
                        // An error means that the main thread has exited, so stop as well.
                        let _ = stopped.wait_for(|stop| *stop).await;
                    };
                    server::serve(config, Environment::system(), shutdown, ready).await
                })
            })
            .map_err(ServerError::Runtime)?;
        threads.push(member);
        readies.push(is_ready);
    }
    let runtime = process::new_runtime()?;
    runtime.block_on(async {
        let mut stop = std::pin::pin!(async {
            tokio::select! {
                () = process::stop_signal() => {}
                () = parent_exit() => {}
            }
        });
        // Wait for all members concurrently: one that fails to start can keep the others from becoming ready.
        tokio::select! {
            all = try_join_all(readies) => if all.is_ok() {
                let note = if data_dir.is_none() { "  (deleted on exit; use --data-dir DIR to keep data)" } else { "" };
                let data = format!("{}{note}", directory.display());
                // The cluster is of use without its banner.
                let _ = print_output(&banner(members, first_ports, &data, &quorate_command(), certificates.as_ref()));
                stop.await;
            },
            () = &mut stop => {}
        }
    });
    stop.send_replace(true);
    let mut outcome = Ok(());
    for member in threads {
        match member.join() {
            Ok(Ok(())) => {}
            Ok(Err(error)) => outcome = outcome.and(Err(error)),
            Err(_) => outcome = outcome.and(Err(ServerError::Stopped("a member's thread panicked".into()))),
        }
    }
    outcome
}

/// Returns `settings` changed to require TLS and roles, using member `id`'s development certificate.
fn with_tls(settings: Settings, certificates: &Development, id: u64) -> Settings {
    let (certificate, key) = certificates.member(id);
    Settings {
        client_tls: Some(TlsMode::Required),
        peer_tls: Some(TlsMode::Required),
        http_tls: Some(TlsMode::Required),
        zookeeper_tls_listen: settings.zookeeper_listen,
        zookeeper_listen: None,
        tls_certificate: Some(certificate),
        tls_key: Some(key),
        tls_client_ca: Some(certificates.ca()),
        tls_peer_ca: Some(certificates.ca()),
        admin_access: Some(AdminAccess::Roles),
        super_identities: Some(certificates.client_identity()),
        ..settings
    }
}

/// Returns the startup banner: the members' addresses and some example commands.
fn banner(
    members: u64,
    Ports { base, zookeeper_base, dns_base, consul }: Ports,
    data: &str,
    quorate: &str,
    certificates: Option<&Development>,
) -> String {
    let row = |name: &str, base: u64, step: u64| {
        let addresses = (0..members).map(|index| format!("127.0.0.1:{}", base + step * index));
        format!("  {name:<10}{}\n", addresses.collect::<Vec<_>>().join("  "))
    };
    let first = u64::from(base);
    let zookeeper = match zookeeper_base {
        0 => "  ZooKeeper off; enable it with --zookeeper-port PORT\n".to_owned(),
        base => row("ZooKeeper", base.into(), 1),
    };
    let dns = if dns_base == 0 { String::new() } else { row("DNS", dns_base.into(), 1) };
    let consul = match consul {
        None => "  Consul    off; enable it with --consul-port PORT\n".to_owned(),
        Some(port) => format!("  Consul    127.0.0.1:{port}\n"),
    };
    let (grpc, http, peers) =
        (row("gRPC", first, 10), row("HTTP", first + 80, 10), row("peers", first + 1, 10));
    let (version, metrics, console) =
        (env!("CARGO_PKG_VERSION"), first + 80, first + u64::from(CONSOLE_PORT_OFFSET));
    let (scheme, variables) = match certificates {
        None => ("http", String::new()),
        Some(certificates) => {
            let (certificate, key) = certificates.client();
            let [authority, certificate, key] =
                [certificates.ca(), certificate, key].map(|path| path.display().to_string());
            let variables = format!(
                "  export QUORATE_TLS_CA={authority}\n  export QUORATE_TLS_CERT={certificate}\n  export QUORATE_TLS_KEY={key}\n"
            );
            ("https", variables)
        }
    };
    let browser = match certificates {
        None => "open it in a browser",
        Some(_) => "requires a client certificate; see docs/operate/console.md",
    };
    let endpoints = if base == DEV_PORT { String::new() } else { format!(" --endpoints 127.0.0.1:{base}") };
    let quorate = format!("{quorate}{endpoints}");
    format!(
        "\
Quorate {version}: {members} members run.

{grpc}{zookeeper}{dns}{consul}{http}{peers}  metrics   {scheme}://127.0.0.1:{metrics}/metrics
  console   {scheme}://127.0.0.1:{console}  ({browser})
  data      {data}

Try in another terminal:

{variables}  {quorate} create /a hello
  {quorate} get /a
  {quorate} cluster status

Press Ctrl-C to stop the cluster.
"
    )
}

/// Returns the command that runs the CLI: the path of the sibling `quorate` binary if this program was
/// started by a path such as `target/release/quorated`, otherwise just `quorate`.
fn quorate_command() -> String {
    let started_as = std::env::args_os().next().map(PathBuf::from).unwrap_or_default();
    let beside = started_as.with_file_name("quorate");
    let is_path = started_as.parent().is_some_and(|directory| !directory.as_os_str().is_empty());
    if is_path && beside.is_file() { beside.display().to_string() } else { "quorate".into() }
}

/// A temporary directory, removed when dropped.
struct TempDirectory {
    path: PathBuf,
}

impl TempDirectory {
    fn new() -> std::io::Result<TempDirectory> {
        let path = std::env::temp_dir().join(format!(
            "quorate-dev-{}-{:08x}",
            std::process::id(),
            Environment::system().random_u64() as u32
        ));
        std::fs::create_dir_all(&path)?;
        Ok(TempDirectory { path })
    }
}

impl Drop for TempDirectory {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove the temporary directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_banner_lists_addresses_and_example_commands() {
        let output = banner(
            2,
            Ports { base: 7400, zookeeper_base: 2181, dns_base: 0, consul: Some(8500) },
            "/tmp/x",
            "target/release/quorate",
            None,
        );
        for line in [
            "  gRPC      127.0.0.1:7400  127.0.0.1:7410\n",
            "  ZooKeeper 127.0.0.1:2181  127.0.0.1:2182\n",
            "  Consul    127.0.0.1:8500\n",
            "  HTTP      127.0.0.1:7480  127.0.0.1:7490\n",
            "  peers     127.0.0.1:7401  127.0.0.1:7411\n",
            "  console   http://127.0.0.1:7485  (open it in a browser)\n",
            "  target/release/quorate create /a hello\n",
        ] {
            assert!(output.contains(line), "{output}");
        }
        let output = banner(
            1,
            Ports { base: 9000, zookeeper_base: 0, dns_base: 5300, consul: None },
            "/tmp/x",
            "quorate",
            None,
        );
        assert!(output.contains("  quorate --endpoints 127.0.0.1:9000 get /a\n"), "{output}");
        assert!(output.contains("ZooKeeper off") && output.contains("DNS       127.0.0.1:5300"), "{output}");
    }
}
