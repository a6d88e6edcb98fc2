//! Opens the connection to one instance: in plaintext, or with TLS if the instance or its service asks for that.

use std::time::Duration;

use tonic::transport::{Channel, Endpoint};

#[cfg(feature = "tls")]
use super::tls::InstanceTls;
use crate::error::with_sources;
use crate::registry::{Instance, Service, ServiceIdentity};

/// The timeout for connecting to an instance.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The idle time before TCP keepalive probes start, and the timeout of HTTP/2 pings.
pub(super) const KEEPALIVE: Duration = Duration::from_secs(10);
/// The number of unanswered TCP keepalive probes that end a connection. They take another [`KEEPALIVE`].
pub(super) const KEEPALIVE_PROBES: u32 = 4;
/// The HTTP/2 ping interval. It is just over 5 minutes, because gRPC servers close a connection that pings
/// more often than that.
const PING: Duration = Duration::from_secs(310);

/// What an instance must prove before it gets requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Security {
    /// Nothing: the connection is plaintext.
    Plaintext,
    /// The service's host name, because the instance has registered a protocol with TLS.
    Host,
    /// The identity in the service's policy.
    Identity(ServiceIdentity),
}

impl Security {
    pub(super) fn of(service: &Service, instance: &Instance) -> Security {
        match service.identity() {
            Some(identity) => Security::Identity(identity.clone()),
            None if instance.uses_tls() => Security::Host,
            None => Security::Plaintext,
        }
    }
}

/// Why an instance has no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ConnectFailure {
    /// The channel cannot secure the connection, so waiting is of no use.
    Unverifiable(&'static str),
    /// The last attempt failed.
    Attempt(String),
}

/// A channel's settings for its connections.
#[derive(Clone, Debug, Default)]
pub(super) struct DialOptions {
    #[cfg(feature = "tls")]
    pub(super) tls: Option<std::sync::Arc<InstanceTls>>,
}

/// Connects to one instance.
#[derive(Debug)]
pub(super) struct Dialer {
    endpoint: Endpoint,
    #[cfg(feature = "tls")]
    tls: Option<super::tls::Connector>,
}

impl Dialer {
    /// Creates the dialer for the instance of `service` at `address`.
    #[cfg_attr(not(feature = "tls"), expect(unused_variables))]
    pub(super) fn new(
        options: &DialOptions,
        service: &Service,
        address: &str,
        security: &Security,
    ) -> Result<Dialer, ConnectFailure> {
        let invalid = || ConnectFailure::Attempt(format!("the address {address} is invalid"));
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| invalid())?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .tcp_keepalive(Some(KEEPALIVE))
            .tcp_keepalive_interval(Some(KEEPALIVE / KEEPALIVE_PROBES))
            .tcp_keepalive_retries(Some(KEEPALIVE_PROBES))
            // While calls are in flight, pings detect a dead connection sooner than TCP retransmission does.
            .http2_keep_alive_interval(PING)
            .keep_alive_timeout(KEEPALIVE)
            .keep_alive_while_idle(false);
        match security {
            Security::Plaintext => Ok(Dialer {
                endpoint,
                #[cfg(feature = "tls")]
                tls: None,
            }),
            Security::Identity(identity) if identity.names().is_empty() => {
                Err(ConnectFailure::Unverifiable("the service's stored identity is damaged; set it again"))
            }
            #[cfg(feature = "tls")]
            _ => {
                let missing =
                    "the service requires TLS, but the channel has no TLS files; set them with Builder::tls";
                let files = options.tls.as_ref().ok_or(ConnectFailure::Unverifiable(missing))?;
                // The connector secures the connection, so only the requests name the real scheme.
                let origin = format!("https://{address}").parse().map_err(|_| invalid())?;
                let tls = files.connector(service.name(), security).map_err(ConnectFailure::Attempt)?;
                Ok(Dialer { endpoint: endpoint.origin(origin), tls: Some(tls) })
            }
            #[cfg(not(feature = "tls"))]
            _ => Err(ConnectFailure::Unverifiable(
                "the service requires TLS, which needs the crate feature \"tls\"",
            )),
        }
    }

    pub(super) fn uri(&self) -> &http::Uri {
        self.endpoint.uri()
    }

    pub(super) async fn connect(&self) -> Result<Channel, ConnectFailure> {
        let failure = |error: tonic::transport::Error| ConnectFailure::Attempt(with_sources(&error));
        #[cfg(feature = "tls")]
        if let Some(connector) = self.tls.clone() {
            let connector = tower::service_fn(move |uri| connector.clone().connect(uri));
            return self.endpoint.connect_with_connector(connector).await.map_err(failure);
        }
        self.endpoint.connect().await.map_err(failure)
    }
}
