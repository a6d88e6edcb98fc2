//! Injects network faults without root, through a TCP proxy in front of each member on a second loopback
//! address.
//!
//! ```text
//!   harness  ──┐
//!   member 1 ──┼──▶ 127.0.0.2:port (advertised) ── proxy ──▶ 127.0.0.1:port, where member 2 listens
//!   member 3 ──┘
//! ```
//!
//! The proxy identifies a connection's source through /proc: it finds the socket's inode, and then the
//! process that holds the socket.
//!
//! A proxy forwards byte streams, not Ethernet frames, so it can only approximate some faults:
//! - a partition holds data back;
//! - packet loss and reordering appear as delay;
//! - nothing is duplicated ([`super::Network::forwards_frames`]);
//! - a limit on the packet size stalls a connection as soon as one socket read exceeds the limit.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener as Bound};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::bandwidth::Uplinks;
use super::connections::{ConnectionId, Connections};
use super::routes::Routes;
use super::{HARNESS, NetworkConditions};

/// The IP address on which members listen.
pub(super) const MEMBER_IP: &str = "127.0.0.1";
/// The IP address on which the proxies listen, and which members advertise.
pub(super) const PROXY_IP: &str = "127.0.0.2";

/// The capacity of the channel that passes new listeners to the proxy thread. It exceeds the number of
/// listeners in any test cluster.
const LISTENERS_MAX: usize = 256;
/// The maximum number of bytes per read.
const CHUNK: usize = 16 << 10;
/// The maximum number of bytes per read on a rate-limited route. Small reads let the route's connections
/// share the bandwidth evenly.
const CHUNK_LIMITED: usize = 4 << 10;
/// The maximum number of buffered chunks per direction. When the buffer is full, the proxy stops reading.
const CHUNKS: usize = 64;
/// How often a blocked connection checks whether its route has been healed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The delay that simulates a lost packet: Linux's minimum TCP retransmission timeout.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
/// The delay that simulates reordering: the time for which the receiver waits for the late packet.
const REORDER_DELAY: Duration = Duration::from_millis(30);

#[derive(Debug, Default)]
struct Shared {
    routes: Mutex<Routes>,
    /// The process id of the member that runs on each simulated host. Used to find out which member opened a
    /// connection.
    processes: Mutex<HashMap<u8, u32>>,
    connections: Mutex<Connections>,
    uplinks: Mutex<Uplinks>,
}

/// The proxy listener for one port of one member.
#[derive(Debug)]
struct ProxyListener {
    host: u8,
    listener: Bound,
    address: SocketAddr,
    upstream: SocketAddr,
}

/// The proxies and the thread that runs them. Dropping this stops them all.
#[derive(Debug)]
pub(super) struct Proxies {
    shared: Arc<Shared>,
    fronts: Option<mpsc::Sender<ProxyListener>>,
    thread: Option<JoinHandle<()>>,
}

impl Proxies {
    pub(super) fn start() -> io::Result<Proxies> {
        let shared = Arc::new(Shared::default());
        let theirs = shared.clone();
        let (fronts, opened) = mpsc::channel(LISTENERS_MAX);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new()
            .name("proxies".into())
            .spawn(move || runtime.block_on(serve(theirs, opened)))?;
        Ok(Proxies { shared, fronts: Some(fronts), thread: Some(thread) })
    }

    /// Starts a proxy in front of this port of a member.
    pub(super) fn open(&self, host: u8, port: u16) -> io::Result<()> {
        let address = SocketAddr::new(parse(PROXY_IP), port);
        let listener = Bound::bind(address)?;
        listener.set_nonblocking(true)?;
        let front =
            ProxyListener { host, listener, address, upstream: SocketAddr::new(parse(MEMBER_IP), port) };
        let fronts = self.fronts.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        fronts.try_send(front).map_err(io::Error::other)
    }

    /// Records the process id of the member on this host.
    pub(super) fn set_pid(&self, host: u8, pid: u32) {
        self.shared.processes.lock().insert(host, pid);
    }

    pub(super) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.shared.routes.lock()
    }

    pub(super) fn connections(&self) -> MutexGuard<'_, Connections> {
        self.shared.connections.lock()
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        self.fronts.take();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            eprintln!("the proxy thread panicked");
        }
    }
}

impl Shared {
    fn conditions(&self, route: (u8, u8)) -> NetworkConditions {
        self.routes.lock().conditions(route)
    }

    /// Waits until a packet of this size can pass on this connection in this direction.
    async fn wait_until_passable(&self, id: ConnectionId, route: (u8, u8), bytes: usize) {
        while self.conditions(route).blocks(bytes) || self.connections.lock().is_dropped(id) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the delay for the next chunk on this route, including simulated loss and reordering.
    fn delay(&self, route: (u8, u8)) -> Duration {
        let conditions = self.conditions(route);
        let (min, max) = conditions.delay_ms;
        let mut delay = Duration::from_millis(if max > min { fastrand::u64(min..max) } else { min });
        if fastrand::u32(..1000) < conditions.loss_permille {
            delay += RETRANSMIT_DELAY;
        }
        if fastrand::u32(..1000) < conditions.reorder_permille {
            delay += REORDER_DELAY;
        }
        delay
    }

    /// Returns the number of the simulated host whose member process opened the TCP connection from `from` to
    /// `to`. If no member owns the socket, returns `HARNESS`, the number of the test process.
    fn owner(&self, from: SocketAddr, to: SocketAddr) -> u8 {
        let Some(socket) = inode(from, to).map(|inode| format!("socket:[{inode}]")) else { return HARNESS };
        let holds = |pid: u32| {
            let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files
                .filter_map(|file| std::fs::read_link(file.path()).ok())
                .any(|link| link.to_str() == Some(socket.as_str()))
        };
        let processes = self.processes.lock().clone();
        processes.into_iter().find(|(_, pid)| holds(*pid)).map_or(HARNESS, |(host, _)| host)
    }
}

/// Returns the inode of the TCP socket with local address `from` and remote address `to`.
fn inode(from: SocketAddr, to: SocketAddr) -> Option<u64> {
    let (from, to) = (kernel_form(from)?, kernel_form(to)?);
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_match = *fields.get(1)? == from && *fields.get(2)? == to;
        if is_match { fields.get(9)?.parse().ok() } else { None }
    })
}

/// Formats an address as it appears in /proc/net/tcp.
fn kernel_form(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port()))
}

async fn serve(shared: Arc<Shared>, mut opened: mpsc::Receiver<ProxyListener>) {
    let mut fronts = JoinSet::new();
    while let Some(front) = opened.recv().await {
        fronts.spawn(accept(shared.clone(), front));
    }
}

async fn accept(shared: Arc<Shared>, front: ProxyListener) {
    let ProxyListener { host, listener, address, upstream } = front;
    let Ok(listener) = TcpListener::from_std(listener) else { return };
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, from)) => {
                    let shared = shared.clone();
                    connections.spawn(async move {
                        let id = ConnectionId { route: (shared.owner(from, address), host), port: from.port() };
                        shared.connections.lock().open(id);
                        // Ignore the error: both endpoints see the failure on their own sockets.
                        let _ = proxy_connection(&shared, stream, id, upstream).await;
                        shared.connections.lock().close(id);
                    });
                }
                // Accept errors, such as running out of file descriptors, are transient. Retry after a pause.
                Err(_) => sleep(POLL_INTERVAL).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Proxies one connection until both directions are closed or one fails.
async fn proxy_connection(
    shared: &Shared,
    mut client: TcpStream,
    id: ConnectionId,
    upstream: SocketAddr,
) -> io::Result<()> {
    let (route, back) = (id.route, (id.route.1, id.route.0));
    // The TCP handshake needs both directions, so a partition in either one delays it.
    shared.wait_until_passable(id, route, 0).await;
    shared.wait_until_passable(id, back, 0).await;
    let mut member = TcpStream::connect(upstream).await?;
    client.set_nodelay(true)?;
    member.set_nodelay(true)?;
    let (client_reads, client_writes) = client.split();
    let (member_reads, member_writes) = member.split();
    tokio::try_join!(
        pump(shared, client_reads, member_writes, id, route),
        pump(shared, member_reads, client_writes, id, back)
    )?;
    Ok(())
}

/// Forwards one direction of a connection, in order, until the sender closes it.
async fn pump(
    shared: &Shared,
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    id: ConnectionId,
    route: (u8, u8),
) -> io::Result<()> {
    let (sender, mut late) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS);
    let reading = async move {
        let mut last = Instant::now();
        loop {
            let is_limited = shared.conditions(route).bits_per_second.is_some();
            let mut bytes = vec![0; if is_limited { CHUNK_LIMITED } else { CHUNK }];
            let count = match from.read(&mut bytes).await {
                Ok(0) => return Ok(()),
                Ok(count) => count,
                Err(error) => {
                    // Wait until the route is healed before failing, because a real partition would also
                    // block the TCP reset.
                    shared.wait_until_passable(id, route, 0).await;
                    return Err(error);
                }
            };
            bytes.truncate(count);
            last = last.max(Instant::now() + shared.delay(route));
            if sender.send((last, bytes)).await.is_err() {
                return Ok::<(), io::Error>(());
            }
        }
    };
    let writing = async {
        while let Some((due, bytes)) = late.recv().await {
            sleep_until(due).await;
            if route == id.route {
                shared.connections.lock().record(id, &bytes);
            }
            shared.wait_until_passable(id, route, bytes.len()).await;
            if let Some(rate) = shared.conditions(route).bits_per_second {
                let sent = shared.uplinks.lock().send(route.0, bytes.len(), rate, Instant::now().into_std());
                sleep_until(sent.into()).await;
            }
            to.write_all(&bytes).await?;
        }
        // Wait until the route is healed before closing, because a real partition would also block the FIN.
        shared.wait_until_passable(id, route, 0).await;
        to.shutdown().await
    };
    tokio::try_join!(reading, writing)?;
    Ok(())
}

fn parse(address: &str) -> IpAddr {
    address.parse().expect("a constant of this file")
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream as Stream;

    use super::*;

    /// Starts an echo server as member 1, and returns the address of the proxy in front of the server. Also
    /// registers the test process as member 2. Faults set between members 1 and 2 then affect the test's
    /// connections.
    fn start_echo_server(proxies: &Proxies) -> SocketAddr {
        let listener = Bound::bind((MEMBER_IP, 0)).expect("bind an ephemeral port");
        let port = listener.local_addr().expect("the listener is bound").port();
        proxies.open(1, port).expect("the port is also free on the proxy address");
        proxies.set_pid(2, std::process::id());
        std::thread::spawn(move || {
            while let Ok((mut stream, _)) = listener.accept() {
                let mut byte = [0];
                while stream.read_exact(&mut byte).is_ok() && stream.write_all(&byte).is_ok() {}
            }
        });
        SocketAddr::new(parse(PROXY_IP), port)
    }

    fn echoes(stream: &mut Stream, timeout: Duration) -> bool {
        stream.set_read_timeout(Some(timeout)).expect("set the read timeout");
        stream.write_all(b"x").expect("write to the proxy");
        stream.read_exact(&mut [0]).is_ok()
    }

    #[test]
    fn partition_holds_back_data_until_it_is_healed() {
        let proxies = Proxies::start().expect("start the proxy thread");
        let address = start_echo_server(&proxies);
        let mut stream = Stream::connect(address).expect("connect to the proxy");
        assert!(echoes(&mut stream, Duration::from_secs(10)));
        // A partition of another route has no effect. A partition of this route, in either direction, blocks
        // the echo.
        proxies.routes().faults.insert((HARNESS, 1), NetworkConditions::cut());
        assert!(echoes(&mut stream, Duration::from_secs(10)));
        for route in [(2, 1), (1, 2)] {
            proxies.routes().faults.insert(route, NetworkConditions::cut());
            assert!(!echoes(&mut stream, Duration::from_millis(100)));
            proxies.routes().faults.clear();
            stream.set_read_timeout(Some(Duration::from_secs(10))).expect("set the read timeout");
            stream.read_exact(&mut [0]).expect("held-back data arrives after healing");
        }
    }
}
