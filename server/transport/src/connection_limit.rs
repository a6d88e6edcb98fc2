//! Divides the process's file descriptors between the kinds of listeners, and limits the connections per
//! client IP address.
//!
//! Some descriptors are reserved for the log, checkpoints and peers, so that clients cannot make the member
//! fail by using them all. The HTTP port and the admin socket have limits of their own, so that clients
//! cannot lock out probes and operators. Authentication and authorization happen elsewhere.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_core::access::teams::Payer;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::log_throttle::LogThrottle;
use quorate_runtime::pool::{Exhausted, Pool, Reservation};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::permit::Permit;
use crate::security::metrics::{RejectedConnections, RejectionReason};

/// The default limit on the client connections from one address.
pub const PER_ADDRESS_DEFAULT: usize = 10_000;

/// The connection limits of all of a member's listeners. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ConnectionLimits {
    /// The limit shared by all client protocols and the console. When it is reached, a new connection replaces the
    /// oldest one that has not been [admitted](crate::permit::Admission).
    pub clients: ConnectionLimit,
    /// The number of client connections that may be admitted. `clients` has room for more, so that a new connection
    /// can always show that it is an admin's.
    pub admitted_clients: usize,
    /// The limit for the HTTP port (metrics and probes). When it is reached, a new connection replaces the
    /// oldest one.
    pub http: ConnectionLimit,
    /// The limit for connections from other members. When it is reached, a new connection replaces the oldest
    /// one that has not completed its handshake.
    pub peers: ConnectionLimit,
    /// The limit for the admin socket. When it is reached, a new connection is closed at once.
    pub admin: ConnectionLimit,
    /// The number of descriptors that are set aside for DNS over TCP.
    pub dns: usize,
    /// The number of descriptors that are set aside for the probes of health checks.
    pub health_checks: usize,
    /// The maximum number of concurrent calls that this member makes to one peer on behalf of clients. Each
    /// such call needs its own connection, and therefore a file descriptor.
    pub calls_per_peer: usize,
}

impl ConnectionLimits {
    /// Derives the connection limits from the process's file descriptor limit (`RLIMIT_NOFILE`). `clients`
    /// and `per_address` are the configured limits on client connections, in total and per IP address. Both
    /// are lowered if there are too few descriptors.
    pub fn new(clients: Option<usize>, per_address: usize) -> ConnectionLimits {
        let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
        ConnectionLimits::for_file_limit(files.unwrap_or(usize::MAX), clients, per_address)
    }

    fn for_file_limit(files: usize, configured: Option<usize>, per_address: usize) -> ConnectionLimits {
        let reserve = (files / 4).clamp(64, 2048);
        let (peers, http) = (reserve / 2, (files / 32).clamp(8, 1024));
        let [admin, dns, closing] = [(files / 64).clamp(4, 256); 3];
        let health_checks = (files / 8).clamp(16, 1024);
        let available = files.saturating_sub(reserve + http + admin + dns + health_checks + closing).max(1);
        // An eighth more may be open: half of that for admins, and half for connections that are not admitted yet.
        let admitted_clients = configured.unwrap_or(usize::MAX).min(available - available / 9).max(1);
        let clients = (admitted_clients + (admitted_clients / 8).max(2)).min(available);
        let per_address = per_address.min(admitted_clients - admitted_clients / 10);
        let closing = Arc::new(Semaphore::new(closing));
        let limit = |name, max: usize, per_address: usize, replaces| {
            // One address may never take the last tenth.
            let slots = Pool::new(max, per_address.min(max - max / 10));
            let (closing, table, log) = (closing.clone(), Mutex::default(), LogThrottle::default());
            ConnectionLimit {
                shared: Arc::new(Shared { name, slots, replaces, closing, table, log }),
                port: None,
            }
        };
        ConnectionLimits {
            clients: limit("client", clients, per_address, Replaces::Unadmitted),
            admitted_clients,
            http: limit("HTTP", http, http / 2, Replaces::Any),
            peers: limit("peer", peers, peers, Replaces::InHandshake),
            admin: limit("admin socket", admin, admin, Replaces::None),
            dns,
            health_checks,
            calls_per_peer: (peers / 16).max(4),
        }
    }
}

/// A limit on the connections of one or more listeners. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ConnectionLimit {
    shared: Arc<Shared>,
    /// The port's metric label, and the counter of rejected connections. `None` if rejections are not
    /// counted.
    port: Option<(&'static str, RejectedConnections)>,
}

#[derive(Debug)]
struct Shared {
    name: &'static str,
    slots: Pool,
    replaces: Replaces,
    /// Limits how many connections may be waiting to close after they were rejected or evicted by a newer
    /// connection. Each of them still holds a file descriptor.
    closing: Arc<Semaphore>,
    table: Mutex<Table>,
    log: LogThrottle,
}

/// Which open connections a new one may replace when the limit is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replaces {
    None,
    Unadmitted,
    InHandshake,
    Any,
}

#[derive(Debug, Default)]
struct Table {
    /// The open connections by id, oldest first.
    open: BTreeMap<u64, Entry>,
    last_id: u64,
}

#[derive(Debug)]
struct Entry {
    slot: Reservation,
    /// The channel that signals the connection to close when a newer one replaces it. `None` if the connection
    /// may not be replaced.
    close: Option<oneshot::Sender<OwnedSemaphorePermit>>,
}

impl ConnectionLimit {
    /// Returns a limit that admits every connection.
    pub fn unlimited() -> ConnectionLimit {
        ConnectionLimits::for_file_limit(usize::MAX, None, usize::MAX).clients
    }

    /// Returns a handle to the same limit that counts its rejected connections in the metric `rejections`,
    /// under the label `port`.
    #[must_use]
    pub fn counted_as(self, port: &'static str, rejections: RejectedConnections) -> ConnectionLimit {
        ConnectionLimit { port: Some((port, rejections)), ..self }
    }

    /// Counts a rejected connection in the metrics.
    fn count(&self, reason: RejectionReason) {
        if let Some((port, rejections)) = &self.port {
            rejections.count(port, reason);
        }
    }

    /// Accepts connections until one fits within the limit, and returns it. Connections that exceed the limit
    /// are closed.
    ///
    /// # Cancel safety
    /// No connection is lost if the future is dropped.
    pub async fn accept(&self, listener: &TcpListener) -> (TcpStream, SocketAddr, Permit) {
        let mut backoff = Backoff::default();
        loop {
            match listener.accept().await {
                Ok((stream, address)) => {
                    if let Some(permit) = self.admit(Some(address.ip().to_canonical())) {
                        return (stream, address, permit);
                    }
                }
                Err(error) => {
                    // Pause, to avoid a busy loop when file descriptors run out.
                    tracing::debug!(%error, "failed to accept a connection");
                    backoff.wait().await;
                }
            }
        }
    }

    /// Counts a new connection from `address`. Returns `None` if the connection must be closed.
    pub(crate) fn admit(&self, address: Option<IpAddr>) -> Option<Permit> {
        let (shared, mut table) = (&self.shared, self.shared.table.lock());
        let address = address.map(Payer::from);
        let slot = shared.slots.acquire(address.clone()).or_else(|full| {
            self.replace_oldest(&mut table, full.owner.as_ref()).ok_or(full)?;
            shared.slots.acquire(address)
        });
        let slot = slot.inspect_err(|full| self.record_rejection(full.clone())).ok()?;
        let (close, replaced) = (shared.replaces != Replaces::None).then(oneshot::channel).unzip();
        table.last_id += 1;
        let id = table.last_id;
        table.open.insert(id, Entry { slot, close });
        Some(Permit::new(self.clone(), id, replaced))
    }

    /// Records that a connection has left a `stage`, in which it could be replaced.
    pub(crate) fn establish(&self, id: u64, stage: Replaces) {
        if self.shared.replaces == stage
            && let Some(entry) = self.shared.table.lock().open.get_mut(&id)
        {
            entry.close = None;
        }
    }

    /// Stops counting a connection. Has no effect if it was replaced or released before.
    pub(crate) fn release(&self, id: u64) {
        self.shared.table.lock().open.remove(&id);
    }

    /// Reserves a slot for a rejected or replaced connection until it is closed. Returns `None` if too many
    /// connections are already waiting to close.
    pub(crate) fn closing(&self) -> Option<OwnedSemaphorePermit> {
        self.shared.closing.clone().try_acquire_owned().ok()
    }

    /// Frees a slot for a new connection by closing the oldest one that may be replaced. If `address` is
    /// given, only connections from that address are considered. Returns `None` if no connection was closed.
    fn replace_oldest(&self, table: &mut Table, address: Option<&Payer>) -> Option<()> {
        if self.shared.replaces == Replaces::None {
            return None;
        }
        let may_go =
            |entry: &Entry| entry.close.is_some() && (address.is_none() || entry.slot.owner() == address);
        let id = *table.open.iter().find(|(_, entry)| may_go(entry))?.0;
        let closing = self.closing()?;
        // Sending fails only if the connection is being dropped anyway.
        drop(table.open.remove(&id)?.close?.send(closing));
        self.count(RejectionReason::Replaced);
        Some(())
    }

    /// Counts and logs a connection that was rejected because a limit is reached.
    pub fn record_rejection(&self, Exhausted { owner, limit }: Exhausted) {
        self.count(owner.as_ref().map_or(RejectionReason::Limit, |_| RejectionReason::AddressLimit));
        let name = self.shared.name;
        match owner {
            _ if !self.shared.log.admit() => {}
            Some(address) => tracing::warn!(
                %address,
                limit,
                "too many {name} connections from one address or team, so new ones are rejected"
            ),
            None => {
                tracing::warn!(limit, "{name} connections have reached their limit, so new ones are rejected")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime::metrics::Metrics;

    use super::*;

    fn host(number: u8) -> Option<IpAddr> {
        Some([10, 0, 0, number].into())
    }

    #[test]
    fn all_listeners_together_stay_below_the_reserve() {
        for (files, reserve) in [(256, 64), (1024, 256), (65_536, 2048)] {
            let limits = ConnectionLimits::for_file_limit(files, None, PER_ADDRESS_DEFAULT);
            let listeners =
                [&limits.clients, &limits.http, &limits.admin].map(|limit| limit.shared.slots.capacity());
            let closing = limits.clients.shared.closing.available_permits();
            let others = limits.dns + limits.health_checks + closing;
            assert_eq!(listeners.iter().sum::<usize>() + others, files - reserve);
        }
    }

    #[test]
    fn one_address_leaves_connections_for_others() {
        let clients = ConnectionLimits::for_file_limit(1024, Some(10), PER_ADDRESS_DEFAULT).clients;
        let metrics = Metrics::new();
        let clients = clients.counted_as("client", RejectedConnections::new(&metrics));
        let pool = Pool::default();
        let admitted = |number| {
            let permit = clients.admit(host(number))?;
            permit.admission().accept(pool.reservation(None));
            Some(permit)
        };
        let mut greedy: Vec<Permit> = std::iter::from_fn(|| admitted(1)).collect();
        assert_eq!(greedy.len(), 9);
        let others: Vec<Permit> = std::iter::from_fn(|| admitted(2)).collect();
        assert_eq!(others.len(), 3, "the last tenth and the reserve are for other addresses");
        greedy.pop();
        let _silent = clients.admit(host(3)).expect("a slot is free");
        assert!(clients.admit(host(4)).is_some(), "a connection that was not admitted is replaced");
        for reason in ["address_limit", "limit"] {
            let line =
                format!("quorate_connections_refused_total{{port=\"client\",reason=\"{reason}\"}} 1\n");
            assert!(metrics.show().contains(&line), "{reason}");
        }
    }

    #[test]
    fn a_peer_replaces_only_connections_that_are_in_their_handshake() {
        let peers = ConnectionLimits::for_file_limit(256, None, PER_ADDRESS_DEFAULT).peers;
        let open: Vec<Permit> = (0..32).map(|number| peers.admit(host(number)).expect("a slot")).collect();
        open[1..].iter().for_each(Permit::establish);
        let member = peers.admit(host(100)).expect("it replaces the first connection");
        member.establish();
        assert!(peers.admit(host(101)).is_none());
    }
}
