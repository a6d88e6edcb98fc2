//! The builder of a client, and its options.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::operations::request::Consistency;
use tonic::codec::CompressionEncoding;

use crate::chroot::Chroot;
use crate::client::Client;
use crate::credential::Credential;
use crate::error::{Error, Result};
use crate::failover::Failover;
use crate::session::{self, Access};
use crate::tls::Tls;

/// Upper limit of [`ClientBuilder::connect_timeout`].
const CONNECT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// Upper limit of [`ClientBuilder::label`].
const LABEL_BYTES_MAX: usize = 256;
/// Upper limit of [`ClientBuilder::outstanding_max`].
const OUTSTANDING_MAX: usize = 1 << 24;

/// The options of a client. [`ClientBuilder::connect`] opens the session.
///
/// ```
/// # quorate_fake::with_endpoint(async |endpoint| {
/// use std::time::Duration;
///
/// let client = quorate::Client::builder()
///     .endpoints([endpoint])
///     .session_timeout(Duration::from_secs(10))
///     .chroot("/app")
///     .auth("digest", "alice:secret")
///     .connect()
///     .await?;
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    pub(crate) endpoints: Vec<String>,
    chroot: String,
    pub(crate) options: Options,
    tls: Tls,
}

/// The options that the session task uses.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) session_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) keep_alive_timeout: Duration,
    pub(crate) outstanding_max: usize,
    pub(crate) credentials: Vec<Credential>,
    pub(crate) consistency: Consistency,
    pub(crate) compression: Option<CompressionEncoding>,
    pub(crate) label: Option<String>,
}

impl Default for ClientBuilder {
    fn default() -> ClientBuilder {
        ClientBuilder {
            endpoints: Vec::new(),
            chroot: String::new(),
            options: Options {
                session_timeout: Duration::from_secs(10),
                connect_timeout: Duration::from_secs(15),
                heartbeat_interval: Duration::MAX,
                keep_alive_timeout: Duration::from_millis(3500),
                outstanding_max: 65_536,
                credentials: Vec::new(),
                consistency: Consistency::Linearizable,
                compression: None,
                label: None,
            },
            tls: Tls::default(),
        }
    }
}

impl ClientBuilder {
    /// Adds member addresses, each as `host:port` or a URL. The client tries them in random order, and
    /// resolves host names again for each attempt. A single name that resolves to several members is
    /// sufficient. As in ZooKeeper, an address may end in a [chroot](ClientBuilder::chroot): `host:port/app`.
    pub fn endpoints<I>(mut self, endpoints: I) -> ClientBuilder
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// Sets how long the session survives without a connection: 10 s by default. The cluster clamps the
    /// value, by default to between 4 s and 40 s. [`Client::session_timeout`] returns the granted timeout.
    pub fn session_timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.options.session_timeout = timeout;
        self
    }

    /// Sets how long [`ClientBuilder::connect`] keeps trying: 15 s by default, a year at most.
    pub fn connect_timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.options.connect_timeout = timeout.min(CONNECT_MAX);
        self
    }

    /// Sets how long a call without a session waits for a silent member: 3.5 s by default, from 1 s to an hour. A session
    /// tries another member once a heartbeat is late by 4/7 of this, or by a fifth of its own timeout if that is less.
    pub fn keep_alive_timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.options.keep_alive_timeout = timeout.clamp(Duration::from_secs(1), Duration::from_secs(3600));
        self
    }

    /// Sets the heartbeat interval, at least 100 ms. The default and maximum is a quarter of the session
    /// timeout, or 2.5 s if that is less. Each acknowledged heartbeat extends the session's [`Client::deadline`], so a shorter interval
    /// leaves more time to reconnect after a failure.
    pub fn heartbeat_interval(mut self, interval: Duration) -> ClientBuilder {
        self.options.heartbeat_interval = interval.max(Duration::from_millis(100));
        self
    }

    /// Sets the name by which operators know this client, in at most 256 bytes. The default is `program@host:pid`.
    pub fn label(mut self, label: impl Into<String>) -> ClientBuilder {
        self.options.label = Some(label.into());
        self
    }

    /// Like [`ClientBuilder::label`], but replaces only the program's name in the default.
    pub fn program(self, program: &str) -> ClientBuilder {
        let host = hostname::get().unwrap_or_default();
        let mut label = format!("{program}@{}:{}", host.to_string_lossy(), std::process::id());
        label.truncate(label.floor_char_boundary(LABEL_BYTES_MAX));
        self.label(label)
    }

    /// Resolves all paths of this client relative to `path`. Does not create the node at `path`.
    pub fn chroot(mut self, path: impl Into<String>) -> ClientBuilder {
        self.chroot = path.into();
        self
    }

    /// Adds a credential to authenticate with on every connection: `("token", TOKEN)`, `("user", "name:password")`
    /// for an account, or `("digest", "name:password")`.
    pub fn auth(self, scheme: impl Into<String>, credential: impl Into<Bytes>) -> ClientBuilder {
        self.credential(Credential::new(scheme, credential))
    }

    /// Like [`ClientBuilder::auth`], for a credential that is parsed or [read from a file](Credential::from_file).
    pub fn credential(mut self, credential: Credential) -> ClientBuilder {
        self.options.credentials.push(credential);
        self
    }

    /// Sets the default consistency of reads. Linearizable if not set.
    pub fn consistency(mut self, consistency: Consistency) -> ClientBuilder {
        self.options.consistency = consistency;
        self
    }

    /// Sets the maximum number of requests in flight: 65,536 by default, 16 million at most. The client also
    /// queues up to `limit` requests that are not yet in flight. When that queue is full, calls fail with
    /// [`Error::TooManyRequests`].
    pub fn outstanding_max(mut self, limit: usize) -> ClientBuilder {
        self.options.outstanding_max = limit.clamp(1, OUTSTANDING_MAX);
        self
    }

    /// Compresses all session traffic with gzip. This helps on slow links, and costs CPU time on both sides.
    ///
    /// For [`ClientBuilder::channel`], set
    /// compression on the generated gRPC client instead.
    pub fn gzip(mut self) -> ClientBuilder {
        self.options.compression = Some(CompressionEncoding::Gzip);
        self
    }

    /// Like [`ClientBuilder::gzip`], but uses Zstandard, which costs less CPU time. If both are called, the
    /// last call wins.
    pub fn zstd(mut self) -> ClientBuilder {
        self.options.compression = Some(CompressionEncoding::Zstd);
        self
    }

    /// Enables TLS with certificates from PEM files. Endpoints without a scheme then default to `https://`.
    #[cfg(feature = "tls")]
    pub fn tls_files(mut self, files: crate::tls::TlsFiles) -> ClientBuilder {
        self.tls = Tls::Files(files);
        self
    }

    /// Enables TLS with a fixed tonic configuration. Use [`ClientBuilder::tls_files`] to reload renewed
    /// certificates.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, config: tonic::transport::ClientTlsConfig) -> ClientBuilder {
        self.tls = Tls::Config(config);
        self
    }

    /// Connects and opens a session.
    ///
    /// # Errors
    /// [`Error::Connect`] if no member accepted the session in time, [`Error::Refused`] for an invalid
    /// credential, [`Error::BadArguments`] for an invalid endpoint or chroot.
    ///
    /// # Cancel safety
    /// If the future is dropped after the session was opened, that session expires after its timeout.
    pub async fn connect(mut self) -> Result<Client> {
        let chroot = Chroot::split_off(&mut self.endpoints)?.or(Chroot::new(&self.chroot)?)?;
        if self.options.label.is_none() {
            let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
            self = self.program(&program.file_name().unwrap_or_default().to_string_lossy());
        }
        if let Some(bytes) =
            self.options.label.as_ref().map(String::len).filter(|bytes| *bytes > LABEL_BYTES_MAX)
        {
            return Err(Error::BadArguments(format!(
                "label: has {bytes} bytes, but the limit is {LABEL_BYTES_MAX}"
            )));
        }
        let (failover, consistency) = (self.failover()?.shuffled(), self.options.consistency);
        let handle = Arc::new(session::open(self.options, failover).await?);
        let session = handle.shared.sessions.choose(0, Access::Read);
        Ok(Client { handle, session, is_pinned: false, chroot, consistency })
    }

    /// Opens a plain gRPC channel to one member, preferring a member that can reach a quorum. Use it for the
    /// sessionless services in [`crate::proto`]: `ZnodesClient::new(builder.channel().await?)`.
    ///
    /// The channel never switches to another endpoint, and never reloads its TLS certificates. Use
    /// [`ClientBuilder::failover`] if you need either.
    ///
    /// # Errors
    /// Returns [`Error::Connect`] if no member responds in time.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn channel(&self) -> Result<tonic::transport::Channel> {
        match self.failover()?.shuffled().connection(self.options.connect_timeout).await {
            Ok(connection) => Ok(connection.into_reconnecting_channel()),
            Err(error) => {
                Err(Error::Connect(format!("no member at {:?} responded: {error}", self.endpoints)))
            }
        }
    }

    /// Returns a [`Failover`] for calls without a session. It prefers the endpoints in the order given.
    ///
    /// # Errors
    /// [`Error::BadArguments`] for an invalid endpoint or certificate file.
    pub fn failover(&self) -> Result<Failover> {
        if Chroot::split_off(&mut self.endpoints.clone())? != Chroot::default() {
            return Err(Error::BadArguments(
                "calls without a session cannot apply the chroot at the end of an endpoint".into(),
            ));
        }
        Failover::new(&self.endpoints, &self.tls, self.options.keep_alive_timeout)
    }
}
