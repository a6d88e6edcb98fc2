//! The builder of a client, and its options.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::request::Consistency;
use tonic::codec::CompressionEncoding;

use crate::chroot::Chroot;
use crate::client::Client;
use crate::connector::Connector;
use crate::error::{Error, Result};
use crate::failover::Failover;
use crate::session;
use crate::tls::Tls;

/// Upper limit of [`ClientBuilder::connect_timeout`].
const CONNECT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// Upper limit of [`ClientBuilder::outstanding_max`].
const OUTSTANDING_MAX: usize = 1 << 24;

/// The options of a client. [`ClientBuilder::connect`] opens the session.
///
/// ```no_run
/// # async fn example() -> quorate::Result<()> {
/// use std::time::Duration;
///
/// let client = quorate::Client::builder()
///     .endpoints(["10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.3:7400"])
///     .session_timeout(Duration::from_secs(10))
///     .chroot("/app")
///     .auth("digest", "alice:secret")
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    chroot: String,
    options: Options,
    tls: Tls,
    keep_alive_timeout: Duration,
    compression: Option<CompressionEncoding>,
}

/// What the session's task needs to know.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) session_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) outstanding_max: usize,
    pub(crate) credentials: Vec<(String, Bytes)>,
    pub(crate) consistency: Consistency,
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
                outstanding_max: 65_536,
                credentials: Vec::new(),
                consistency: Consistency::Linearizable,
            },
            tls: Tls::default(),
            keep_alive_timeout: Duration::from_millis(3500),
            compression: None,
        }
    }
}

impl ClientBuilder {
    /// Adds the addresses of members: `host:port`, or a URL. The client tries them in random order, and looks
    /// names up again at each attempt. One name that resolves to several members is enough.
    pub fn endpoints<I>(mut self, endpoints: I) -> ClientBuilder
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// Sets how long the session outlives its connection: 10 s by default. The cluster clamps it, by default
    /// to 4 s to 40 s; [`Client::session_timeout`] returns the result.
    pub fn session_timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.options.session_timeout = timeout;
        self
    }

    /// Sets how long [`ClientBuilder::connect`] keeps trying: 15 s by default, a year at most.
    pub fn connect_timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.options.connect_timeout = timeout.min(CONNECT_MAX);
        self
    }

    /// Sets how long a connection may receive nothing before its member counts as dead: 3.5 s by default, from
    /// 1 s to an hour. The client pings an idle connection, and allows extra time for data that it is uploading.
    pub fn keep_alive_timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.keep_alive_timeout = timeout.clamp(Duration::from_secs(1), Duration::from_secs(3600));
        self
    }

    /// Sends heartbeats more often than every third of the session timeout, which keeps [`Client::deadline`]
    /// further ahead. 100 ms at least.
    pub fn heartbeat_interval(mut self, interval: Duration) -> ClientBuilder {
        self.options.heartbeat_interval = interval.max(Duration::from_millis(100));
        self
    }

    /// Puts all paths of this client below this one. The node itself is not created.
    pub fn chroot(mut self, path: impl Into<String>) -> ClientBuilder {
        self.chroot = path.into();
        self
    }

    /// Proves an identity on every connection, for example `("digest", "user:password")`.
    pub fn auth(mut self, scheme: impl Into<String>, credential: impl Into<Bytes>) -> ClientBuilder {
        self.options.credentials.push((scheme.into(), credential.into()));
        self
    }

    /// Sets the default consistency of reads. Linearizable if not set.
    pub fn consistency(mut self, consistency: Consistency) -> ClientBuilder {
        self.options.consistency = consistency;
        self
    }

    /// Sets how many requests may be under way to the cluster, and how many more may wait behind them. Further
    /// calls fail with [`Error::TooManyRequests`]. 65,536 by default, 16 million at most.
    pub fn outstanding_max(mut self, limit: usize) -> ClientBuilder {
        self.options.outstanding_max = limit.clamp(1, OUTSTANDING_MAX);
        self
    }

    /// Compresses everything between this client and the members: for slow links, as it takes processor time on both ends.
    ///
    /// Members of release 0.1.0 refuse it. Clients of [`ClientBuilder::channel`] have options of their own.
    pub fn gzip(mut self) -> ClientBuilder {
        self.compression = Some(CompressionEncoding::Gzip);
        self
    }

    /// Compresses like [`ClientBuilder::gzip`], with Zstandard, which takes less processor time. The later call counts.
    pub fn zstd(mut self) -> ClientBuilder {
        self.compression = Some(CompressionEncoding::Zstd);
        self
    }

    /// Connects with TLS, by certificates in files. An endpoint without a scheme is `https://` then.
    #[cfg(feature = "tls")]
    pub fn tls_files(mut self, files: crate::tls::TlsFiles) -> ClientBuilder {
        self.tls = Tls::files(files);
        self
    }

    /// Connects with TLS, as configured. [`ClientBuilder::tls_files`] takes up renewed certificates, too.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, config: tonic::transport::ClientTlsConfig) -> ClientBuilder {
        self.tls = Tls::given(config);
        self
    }

    /// Connects and opens a session.
    ///
    /// # Errors
    /// [`Error::Connect`] if no member accepted the session in time, [`Error::Refused`] for a false
    /// credential, [`Error::BadArguments`] for an invalid endpoint or chroot.
    ///
    /// # Cancel safety
    /// A session that was already opened ends by its timeout.
    pub async fn connect(self) -> Result<Client> {
        let chroot = Chroot::new(&self.chroot)?;
        let connector = Connector::new(self.failover()?.shuffled(), self.compression);
        let consistency = self.options.consistency;
        let handle = session::open(self.options, connector).await?;
        Ok(Client::new(handle, chroot, consistency))
    }

    /// Opens a plain gRPC channel to the first member that answers, for the services without a session
    /// ([`crate::proto`]): `ZnodesClient::new(builder.channel().await?)`. The channel stays with that member:
    /// [`ClientBuilder::failover`] moves to another.
    ///
    /// # Errors
    /// [`Error::Connect`] if no member answers in time.
    ///
    /// # Cancel safety
    /// Nothing is left behind.
    pub async fn channel(&self) -> Result<tonic::transport::Channel> {
        match self.failover()?.shuffled().connection(self.options.connect_timeout).await {
            Ok(connection) => Ok(connection.channel()),
            Err(error) => Err(Error::Connect(format!("no member of {:?} answered: {error}", self.endpoints))),
        }
    }

    /// Returns a [`Failover`] for calls without a session. It prefers the endpoints in the order given.
    ///
    /// # Errors
    /// [`Error::BadArguments`] for an invalid endpoint or certificate file.
    pub fn failover(&self) -> Result<Failover> {
        Failover::new(&self.endpoints, &self.tls, self.keep_alive_timeout)
    }
}
