//! A minimal ZooKeeper client. It supports only what a [tree copy](crate::mirror) needs of an ensemble.
//!
//! - [`Client`] is a session with an ensemble and offers the node operations.
//! - [`address`] parses connect strings, [`connection`] handles one socket, and [`session`] keeps the session
//!   alive across connections.
//! - [`security`] holds the credentials and TLS settings.
//! - [`request`] encodes requests, [`watch`] delivers events, and [`error`] defines the errors.
//!
//! One-shot watches, ephemeral and sequential nodes, transactions and Kerberos are not supported. The
//! encoding is in [`quorate_proto::zookeeper`], which the server's ZooKeeper frontend also uses.

mod address;
mod connection;
mod error;
mod request;
mod security;
mod session;
mod watch;

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate::{AclEntry, ErrorKind, Stat, Zxid};
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::tree::path::is_within;
use quorate_proto::zookeeper::jute::Reader;
use quorate_proto::zookeeper::records::{read_acl, read_stat};
use tokio::sync::{OnceCell, mpsc, oneshot};
use tokio::task::JoinHandle;

use address::ConnectString;
pub use error::Error;
use request::Request;
pub use security::{Credential, Security, Tls};
use session::{QueuedRequest, Session};
use watch::Watch;
pub use watch::{Changes, Event};

/// The subtree in which ClickHouse Keeper announces its protocol extensions. It is not copied, because
/// ClickHouse would then try to use those extensions with Quorate.
pub(crate) const KEEPER_ROOT: &str = "/keeper";

/// The capacity of the request queue. Callers wait when it is full.
const REQUESTS_MAX: usize = 256;
/// How long [`Client::close`] waits.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A session with an ensemble. Dropping it closes the session.
///
/// A request that is in flight when the connection fails returns [`Error::Connection`]. A request made while
/// disconnected waits for the next connection.
#[derive(Debug)]
pub struct Client {
    requests: mpsc::Sender<QueuedRequest>,
    /// The error that ended the session. Empty while the session is alive.
    ended: Arc<OnceLock<Error>>,
    /// The highest zxid in any reply.
    last_zxid: Arc<AtomicI64>,
    /// The chroot that is prepended to every path, or empty if there is none.
    root: String,
    task: JoinHandle<()>,
    is_keeper: OnceCell<bool>,
}

impl Client {
    /// Opens a session at one of `servers` ("HOST:PORT,HOST:PORT/ROOT"), each of which is tried once.
    ///
    /// # Errors
    /// Returns [`Error::NoHosts`] or [`Error::Timeout`] if no server accepts the session, and
    /// [`Error::AuthFailed`] if a credential is rejected.
    pub async fn connect(servers: &str, security: Security) -> Result<Client, Error> {
        let ConnectString { servers, root } = ConnectString::parse(servers, security.tls.is_some())?;
        let mut session = Session::new(servers, security);
        let connection = session.open().await?;
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let (ended, last_zxid) = (session.ended.clone(), session.last_zxid.clone());
        let task = tokio::spawn(session.run(connection, queue));
        Ok(Client { requests, ended, last_zxid, root, task, is_keeper: OnceCell::new() })
    }

    /// Closes the session, and waits briefly for the server to confirm. An unclosed session expires.
    pub async fn close(self) {
        drop(self.requests);
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.task).await;
    }

    /// Waits until the server has caught up with its leader. Returns the last zxid that the session has seen.
    pub async fn sync(&self) -> Result<Zxid, Error> {
        self.call(Request::sync(), None).await?;
        Ok(Zxid(self.last_zxid.load(Ordering::Relaxed).unsigned_abs()))
    }

    /// Returns a node's data, which is `None` if it is null, and its Stat.
    pub async fn data(&self, path: &str) -> Result<(Option<Bytes>, Stat), Error> {
        let mut reply = self.call(Request::data(&self.full(path)), None).await?;
        // Copy the data, which would otherwise keep the connection's much larger read buffer in memory.
        Ok((reply.buffer()?.map(|data| Bytes::copy_from_slice(&data)), read_stat(&mut reply)?))
    }

    /// Returns the names of a node's children.
    pub async fn children(&self, path: &str) -> Result<Vec<String>, Error> {
        let mut reply = self.call(Request::children(&self.full(path)), None).await?;
        Ok(reply.vector(4, Reader::string)?)
    }

    /// Returns a node's ACL and its Stat. An empty ACL, which ClickHouse Keeper reports for an open node, becomes
    /// `world:anyone`.
    pub async fn acl(&self, path: &str) -> Result<(Vec<AclEntry>, Stat), Error> {
        let mut reply = self.call(Request::acl(&self.full(path)), None).await?;
        let acl = read_acl(&mut reply)?;
        Ok((if acl.is_empty() { AclEntry::open() } else { acl }, read_stat(&mut reply)?))
    }

    /// Returns whether the servers are ClickHouse Keeper. They have either its system nodes, outside any chroot, or
    /// an empty ACL on the root, which ZooKeeper does not allow.
    pub async fn is_keeper(&self) -> Result<bool, Error> {
        let read = async |request| match self.call(request, None).await {
            Err(Error::Rejected(ErrorKind::NoNode | ErrorKind::NoAuth)) => Ok(None),
            reply => reply.map(Some),
        };
        let detect = async || {
            if let Some(mut reply) = read(Request::children(KEEPER_ROOT)).await?
                && has_keeper_nodes(&reply.vector(4, Reader::string)?)
            {
                return Ok(true);
            }
            let Some(mut reply) = read(Request::acl("/")).await? else { return Ok(false) };
            Ok(read_acl(&mut reply)?.is_empty())
        };
        self.is_keeper.get_or_try_init(detect).await.copied()
    }

    /// Creates a persistent node.
    pub async fn create(&self, path: &str, data: Option<&[u8]>, acl: &[AclEntry]) -> Result<(), Error> {
        self.call(Request::create(&self.full(path), data, acl), None).await.map(drop)
    }

    /// Sets a node's data, whatever its version.
    pub async fn set_data(&self, path: &str, data: Option<&[u8]>) -> Result<(), Error> {
        self.call(Request::set_data(&self.full(path), data), None).await.map(drop)
    }

    /// Sets a node's ACL, whatever its version.
    pub async fn set_acl(&self, path: &str, acl: &[AclEntry]) -> Result<(), Error> {
        self.call(Request::set_acl(&self.full(path), acl), None).await.map(drop)
    }

    /// Deletes a node, whatever its version.
    pub async fn delete(&self, path: &str) -> Result<(), Error> {
        self.call(Request::delete(&self.full(path)), None).await.map(drop)
    }

    /// Watches a node and all nodes below it, until the [`Changes`] are dropped.
    pub async fn watch(&self, path: &str) -> Result<Changes, Error> {
        let path = self.full(path);
        let (watch, changes) = Watch::new(&path, self.root.clone(), self.ended.clone());
        self.call(Request::watch(&path), Some(watch)).await?;
        Ok(changes)
    }

    async fn call(&self, request: Request, watch: Option<Watch>) -> Result<Reader, Error> {
        let (respond, response) = oneshot::channel();
        let sent = self.requests.send(QueuedRequest { request, watch, respond }).await;
        sent.map_err(|_| self.end())?;
        response.await.unwrap_or_else(|_| Err(self.end()))
    }

    fn end(&self) -> Error {
        self.ended.get().cloned().unwrap_or(Error::Closed)
    }

    /// Converts a client path to a server path by prepending the chroot. For a path under `/zookeeper/quota`,
    /// the chroot is inserted after that prefix instead, because that is where ZooKeeper stores all quotas.
    fn full(&self, path: &str) -> String {
        match (self.root.as_str(), path) {
            ("", path) => path.to_owned(),
            (root, path) if is_within(path, QUOTA_ROOT) => {
                format!("{QUOTA_ROOT}{root}{}", &path[QUOTA_ROOT.len()..])
            }
            (root, "/") => root.to_owned(),
            (root, path) => format!("{root}{path}"),
        }
    }
}

/// Returns whether these children of [`KEEPER_ROOT`] are ClickHouse Keeper's, and not an application's.
pub(crate) fn has_keeper_nodes(names: &[String]) -> bool {
    names.iter().any(|name| matches!(name.as_str(), "feature_flags" | "api_version"))
}
