//! Administers a cluster without a session: its members, upgrades, backups, sessions and bulk writes.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let builder = quorate::Client::builder().endpoints(["127.0.0.1:7400"]);
//! let mut admin = builder.admin(std::time::Duration::from_secs(10))?;
//! for member in admin.status().await?.members {
//!     println!("{} {}", member.id, member.client_address);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Each call goes to any available member, and is retried on another one only if that is safe.

mod authorization;
mod calls;
mod error;

use std::time::Duration;

use quorate_proto::rpc::client::Client;
use quorate_proto::v1;
use tokio::time::Instant;
use tonic::Status;
use tonic::codec::CompressionEncoding;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use self::authorization::is_account;
pub use self::authorization::{Authorization, Headers};
pub use self::error::{Error, Result};
use crate::failover::{CallError, Connection, Failover, Retry, Timeouts};
use crate::{ClientBuilder, Credential, ErrorKind, Zxid};

/// Maximum size of a gRPC message, in bytes. Responses stay below this size, because members split long lists
/// into several messages and because a node's data is limited in size.
const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// A connection to a member that adds credentials to each call.
pub type Authorized = InterceptedService<Channel, Authorization>;

/// A client of one member's `Cluster` service.
pub type MemberClient = v1::cluster_client::ClusterClient<Authorized>;

/// A client for administration. [`ClientBuilder::admin`] creates one.
#[derive(Debug)]
pub struct Admin {
    failover: Failover,
    /// `failover` as it was before the first call.
    unconnected: Failover,
    endpoints: Vec<String>,
    credentials: Vec<Credential>,
    compression: Option<CompressionEncoding>,
    timeout: Duration,
    /// The timeouts of calls, which may have been extended.
    timeouts: Timeouts,
    /// The cluster time in Unix milliseconds, and the local instant at which it was fetched.
    time: Option<(i64, Instant)>,
}

impl ClientBuilder {
    /// Returns a client for administration, with this builder's endpoints, TLS, credentials and compression. It
    /// connects on first use. A call fails after `timeout` without progress.
    ///
    /// # Errors
    /// The same as [`ClientBuilder::failover`].
    pub fn admin(&self, timeout: Duration) -> crate::Result<Admin> {
        let failover = self.failover()?;
        Ok(Admin {
            unconnected: failover.clone(),
            failover,
            endpoints: self.endpoints.clone(),
            credentials: self.options.credentials.clone(),
            compression: self.options.compression,
            timeout,
            timeouts: Timeouts::new(timeout),
            time: None,
        })
    }
}

impl Admin {
    /// Returns a client with the same settings and separate connections, for concurrent work.
    pub fn duplicate(&self) -> Admin {
        Admin {
            failover: self.unconnected.clone(),
            unconnected: self.unconnected.clone(),
            endpoints: self.endpoints.clone(),
            credentials: self.credentials.iter().map(Credential::reloaded).collect(),
            timeouts: Timeouts::new(self.timeout),
            time: None,
            ..*self
        }
    }

    /// Returns the endpoints as they were given.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns the timeout that the client was created with.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Raises the timeout of later calls to at least `timeout`, for operations that block on the server.
    pub fn extend_timeout(&mut self, timeout: Duration) {
        if timeout > self.timeouts.total {
            self.timeouts = Timeouts { total: timeout, attempt: timeout / 2 };
        }
    }

    /// Adds a credential that is sent with all later calls.
    pub fn add_credential(&mut self, credential: Credential) {
        self.credentials.push(credential);
    }

    /// Returns whether no retry can succeed after an error with this cause, because the credential itself has ended, and
    /// has no file from which a new one could come.
    pub fn is_locked_out_by(&self, cause: crate::ErrorCause) -> bool {
        use crate::ErrorCause::{CredentialExpired, CredentialInvalid};
        matches!(cause, CredentialExpired | CredentialInvalid) && !self.can_renew_credentials()
    }

    /// Returns whether a credential comes from a file, so that a later call may succeed after `AuthFailed`.
    pub fn can_renew_credentials(&self) -> bool {
        self.credentials.iter().any(Credential::is_renewable)
    }

    /// Returns the value for a request's `credentials` field. Renewable accounts go only into its headers, which a
    /// retry can replace.
    pub fn request_credentials(&self) -> Vec<v1::Credential> {
        self.credentials
            .iter()
            .filter(|own| !(own.is_renewable() && is_account(own)))
            .map(Into::into)
            .collect()
    }

    /// Returns an interceptor that sends all credentials.
    pub fn authorization(&self) -> Authorization {
        Authorization::new(&self.credentials, Headers::All)
    }

    /// Fails if no member can be reached within the timeout.
    pub async fn check_reachable(&mut self) -> Result<()> {
        let connection = self.failover.connection(self.timeouts.total).await;
        connection
            .map(drop)
            .map_err(|cause| Error::unreachable(&self.endpoints, cause, self.failover.is_denied()))
    }

    /// Returns a member that has just confirmed a quorum, and its last zxid.
    pub async fn current_member(&mut self) -> Result<(Connection, Zxid)> {
        let sync =
            |member: Connection, _: MemberClient| async { member.sync().await.map(|zxid| (member, zxid)) };
        self.call_owned(Retry::Read, Headers::Accounts, sync).await
    }

    /// Returns all members that respond, with or without a quorum.
    pub async fn all_members(&self) -> Vec<Connection> {
        self.failover.connect_all().await
    }

    /// Makes later calls prefer other members. Call this after a stream from `member` has failed.
    pub fn abandon(&mut self, member: &Connection) {
        self.failover.abandon(member);
    }

    /// Returns a client that calls only `member`, for example to stream its snapshot or log.
    pub fn member_client(&self, member: &Connection) -> MemberClient {
        client(member, self.authorization(), self.compression)
    }

    /// Calls any service of [`crate::proto`]. For each attempt, `send` gets a member and a client for it. The call
    /// is repeated if a member rejects credentials whose files have been renewed.
    pub async fn call<K, T>(
        &mut self,
        retry: Retry,
        headers: Headers,
        mut send: impl AsyncFnMut(Connection, Client<K, Authorized>) -> Result<T, Status>,
    ) -> Result<T> {
        loop {
            let (authorization, compression) =
                (Authorization::new(&self.credentials, headers), self.compression);
            let attempt = async |member| {
                let client = client(&member, authorization.clone(), compression);
                send(member, client).await
            };
            match self.failover.call(retry, self.timeouts, attempt).await {
                Ok(response) => return Ok(response),
                Err(error) => self.recover(error).await?,
            }
        }
    }

    /// Like [`Admin::call`], for a `send` that borrows nothing. Only then can the compiler tell that the future is `Send`.
    async fn call_owned<K, T, F: Future<Output = Result<T, Status>>>(
        &mut self,
        retry: Retry,
        headers: Headers,
        send: impl Fn(Connection, Client<K, Authorized>) -> F + Clone,
    ) -> Result<T> {
        loop {
            let authorization = Authorization::new(&self.credentials, headers);
            let (send, compression) = (send.clone(), self.compression);
            let attempt = move |member| {
                let client = client(&member, authorization.clone(), compression);
                send(member, client)
            };
            match self.failover.call(retry, self.timeouts, attempt).await {
                Ok(response) => return Ok(response),
                Err(error) => self.recover(error).await?,
            }
        }
    }

    /// Returns the error of a call, unless renewed credentials make it worth repeating.
    async fn recover(&mut self, error: CallError) -> Result<()> {
        match error {
            CallError::Unreachable(cause) => {
                Err(Error::unreachable(&self.endpoints, cause, self.failover.is_denied()))
            }
            CallError::Failed(error) => {
                // Another member may accept the credential, so the next call starts there.
                if error.kind == ErrorKind::AuthFailed
                    && let Ok(member) = self.failover.connection(Duration::ZERO).await
                {
                    self.failover.abandon(&member);
                }
                let is_renewed =
                    error.kind == ErrorKind::AuthFailed && Credential::renew(&mut self.credentials).await;
                if is_renewed { Ok(()) } else { Err(Error::Rejected(error)) }
            }
        }
    }
}

fn client<K>(
    member: &Connection,
    authorization: Authorization,
    compression: Option<CompressionEncoding>,
) -> Client<K, Authorized> {
    let client = Client::with_interceptor(member.channel(), authorization)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    match compression {
        Some(encoding) => client.send_compressed(encoding).accept_compressed(encoding),
        None => client,
    }
}
