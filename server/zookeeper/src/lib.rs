//! The ZooKeeper frontend: serves unmodified ZooKeeper clients.
//!
//! - [`connection`] serves one client, from handshake to close;
//! - [`read_only`] serves clients that allow read-only mode, while this member cannot reach a quorum;
//! - `barrier` holds back responses that would let a client trust its session for too long;
//! - [`requests`] and [`replies`] convert between wire records and core types, using the codec in
//!   [`quorate_proto::zookeeper`];
//! - [`reconfig`] implements ZooKeeper's membership change request;
//! - [`authentication`] runs [`sasl`] exchanges, and rejects clients that have not authenticated;
//! - [`four_letter`] and [`admin_server`] implement commands such as `ruok` and `srvr`, with values from
//!   `statistics` and [`traffic`].
//!
//! The data model is in `quorate_core` and sessions are in [`quorate_coordination`], so gRPC clients see the
//! same nodes.

pub mod admin_server;
pub mod authentication;
mod barrier;
pub mod connection;
pub mod four_letter;
mod pending;
pub mod read_only;
pub mod reconfig;
mod replay;
pub mod replies;
pub mod requests;
pub mod sasl;
pub mod settings;
pub mod startup;
mod statistics;
pub mod traffic;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use quorate_admin::ClusterAdmin;
use quorate_coordination::Coordinator;
use quorate_coordination::auth::{Authenticator, merge_identities};
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_frontends::Backend;
use quorate_frontends::administration::Administration;
use quorate_frontends::requests::ResponseCounters;
use quorate_runtime::environment::Environment;
use quorate_runtime::pool::Pool;
use quorate_transport::connection_limit::ConnectionLimit;
use quorate_transport::security::acceptor::Acceptor;
use quorate_transport::security::socket::Caller;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::replay::Replay;
use crate::sasl::Exchange;
use crate::settings::ZooKeeperSettings;
use crate::traffic::Traffic;

/// The state shared by all ZooKeeper connections. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ZooKeeperFrontend {
    coordinator: Coordinator,
    admin: ClusterAdmin,
    authenticator: Authenticator,
    administration: Administration,
    connections: Connections,
    /// Statistics over all connections, including closed ones.
    traffic: Arc<Traffic>,
    responses: ResponseCounters,
    may_reconfigure: bool,
    settings: Arc<ZooKeeperSettings>,
    environment: Environment,
    started: Instant,
    failed_authentications: Arc<AtomicU64>,
    /// The state of one connection's SASL exchange. Each connection has its own clone of the frontend, so
    /// this field is not shared.
    exchange: Exchange,
    /// The state of one connection's replay of credentials.
    replay: Replay,
    /// The remote end of the connection. Each connection has its own clone of the frontend, so this field is
    /// not shared.
    caller: Caller,
}

impl ZooKeeperFrontend {
    /// Creates the frontend. All ZooKeeper listeners of a member share one.
    pub fn new(
        backend: &Backend,
        authenticator: Authenticator,
        administration: Administration,
        per_address_max: usize,
        may_reconfigure: bool,
        settings: ZooKeeperSettings,
        environment: Environment,
    ) -> ZooKeeperFrontend {
        let (coordinator, admin) = (backend.coordinator.clone(), backend.admin.clone());
        let responses = ResponseCounters::new(coordinator.metrics(), "zookeeper");
        ZooKeeperFrontend {
            coordinator,
            admin,
            authenticator,
            administration,
            connections: Connections {
                per_address_max,
                slots: Pool::new(usize::MAX, per_address_max),
                shared: Arc::default(),
            },
            traffic: Arc::default(),
            responses,
            may_reconfigure,
            settings: Arc::new(settings),
            environment,
            started: Instant::now(),
            failed_authentications: Arc::default(),
            exchange: Exchange::New,
            replay: Replay::default(),
            caller: Caller::default(),
        }
    }

    /// Handles an `auth` request. Returns the identities that the credential establishes, and merges them
    /// into `known`, the connection's list of identities.
    ///
    /// After a retryable error, the caller must close the connection without a response. Clients reconnect
    /// then, whereas they treat any error in the response as final.
    async fn authenticate(
        &mut self,
        known: &mut Vec<Identity>,
        scheme: &str,
        credential: &[u8],
    ) -> Result<Vec<Identity>, Error> {
        if scheme == "ip" {
            // The `ip` identity comes from the connection, so the credential is ignored.
            return Ok(known.iter().filter(|identity| identity.scheme == "ip").cloned().collect());
        }
        let authenticated =
            Box::pin(self.authenticator.log_in(&self.coordinator, known, scheme, credential)).await;
        if self.replay.tolerates(scheme, authenticated.as_ref().err()) {
            return Ok(Vec::new());
        }
        let authenticated = authenticated?;
        // ZooKeeper clients expect `AuthFailed` for every failed `auth` request.
        merge_identities(known, &authenticated)
            .map_err(|error| Error::new(ErrorKind::AuthFailed, error.detail))?;
        Ok(authenticated)
    }
}

/// Serves clients until the future is dropped, over TLS if an acceptor is given.
pub async fn serve(
    frontend: ZooKeeperFrontend,
    listener: TcpListener,
    acceptor: Option<Acceptor>,
    admission: ConnectionLimit,
) {
    let mut serving = JoinSet::new();
    loop {
        tokio::select! {
            (stream, address, mut permit) = admission.accept(&listener) => {
                match frontend.connections.slots.acquire(Some(address.ip().into())) {
                    Ok(slot) => {
                        let mut frontend = frontend.clone();
                        frontend.caller.admission = Some(permit.admission().clone());
                        let served = accept(frontend, stream, address, acceptor.clone());
                        serving.spawn(async move {
                            let _counted = slot;
                            tokio::select! {
                                biased;
                                () = served => {}
                                () = poll_fn(|context| permit.poll_replaced(context)) => {}
                            }
                        });
                    }
                    Err(full) => admission.record_rejection(full),
                }
            }
            Some(_) = serving.join_next(), if !serving.is_empty() => {}
        }
    }
}

/// Serves one connection, after its TLS handshake if it has one.
async fn accept(
    mut frontend: ZooKeeperFrontend,
    stream: TcpStream,
    address: SocketAddr,
    acceptor: Option<Acceptor>,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, %address, "failed to set TCP_NODELAY");
        return;
    }
    frontend.caller.address = Some(address);
    // The socket halves are boxed, so that the protocol code is compiled once instead of separately for TLS and
    // plaintext.
    let (reader, writer): (connection::SocketReader, connection::SocketWriter) = match acceptor {
        None => {
            let (reader, writer) = stream.into_split();
            (Box::new(reader), Box::new(writer))
        }
        Some(acceptor) => {
            let admitted = acceptor.admit(stream, address).await;
            let Some(socket) = admitted.filter(|socket| !socket.lacks_tls) else { return };
            let admission = frontend.caller.admission.take();
            frontend.caller = Caller { admission, ..socket.caller().clone() };
            let (reader, writer) = tokio::io::split(socket);
            (Box::new(reader), Box::new(writer))
        }
    };
    let identities = frontend.authenticator.connection_identities(&frontend.caller);
    tokio::select! {
        biased;
        _ = quorate_frontends::credentials::until_forbidden(&frontend.coordinator, frontend.caller.clone()) => {}
        () = connection::serve(frontend, reader, writer, address, identities) => {}
    }
}

/// Tracks the open ZooKeeper connections, for the per-address limit and the four-letter commands.
#[derive(Clone, Debug)]
pub struct Connections {
    per_address_max: usize,
    slots: Pool,
    shared: Arc<Mutex<ConnectionTable>>,
}

#[derive(Debug, Default)]
struct ConnectionTable {
    listed: BTreeMap<u64, ConnectionInfo>,
    last: u64,
}

/// A connection with a session.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// The client's address.
    pub address: SocketAddr,
    /// The attached session.
    pub session: SessionId,
    /// The session's timeout, in milliseconds.
    pub timeout_ms: u32,
    /// When the session was attached to this connection.
    pub since: Instant,
    /// The connection's packet and latency statistics.
    pub traffic: Arc<Traffic>,
}

/// Keeps a connection in [`Connections::all`] until dropped.
#[derive(Debug)]
pub struct ListingGuard {
    connections: Connections,
    key: u64,
}

impl Connections {
    fn list(&self, connection: ConnectionInfo) -> ListingGuard {
        let mut known = self.shared.lock();
        known.last += 1;
        let key = known.last;
        known.listed.insert(key, connection);
        ListingGuard { connections: self.clone(), key }
    }

    /// Returns all connections that have a session, oldest first.
    pub fn all(&self) -> Vec<ConnectionInfo> {
        self.shared.lock().listed.values().cloned().collect()
    }
}

impl Drop for ListingGuard {
    fn drop(&mut self) {
        self.connections.shared.lock().listed.remove(&self.key);
    }
}
