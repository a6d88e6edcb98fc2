//! The kinds of [health check](super::health_check), and their protocol settings.

use serde::{Deserialize, Serialize};

use super::instance::TEXT_BYTES_MAX;
use super::names::{bad, check_address, check_bytes, check_count, check_range, check_text};
use crate::error::Error;

/// The maximum number of request headers in an HTTP probe. The same limit applies to its list of accepted
/// status code ranges.
pub const LIST_ENTRIES_MAX: usize = 64;
/// The maximum length in bytes of an HTTP probe's path, header value or body.
pub const VALUE_BYTES_MAX: usize = 8192;
/// The maximum length in bytes of a probe's CA certificates.
pub const CA_BYTES_MAX: usize = 8192;

/// How a health check determines an instance's health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Probe {
    /// Passes if a connection can be opened.
    Tcp,
    /// Passes if an HTTP/1.1 request returns an accepted status.
    Http(HttpProbe),
    /// Passes if the grpc.health.v1 service returns SERVING.
    Grpc {
        /// The gRPC service to check; empty means the whole server.
        service: String,
    },
    /// The instance reports its own health with heartbeats, and becomes critical if they stop.
    Ttl {
        /// The longest time between two heartbeats, in milliseconds.
        ttl_ms: u32,
    },
}

/// The request of an HTTP probe, and the responses that pass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HttpProbe {
    /// The path and query, starting with a slash.
    pub path: String,
    /// The request method; empty means `GET`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub method: String,
    /// Request headers. `Host` and `User-Agent` replace the defaults.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<(String, String)>,
    /// The request body.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub body: String,
    /// The inclusive ranges of status codes that pass; empty means 200 to 299. Status 429 is a warning unless
    /// it is listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub statuses: Vec<(u16, u16)>,
    /// Whether to follow redirects to the same host.
    pub follows_redirects: bool,
    /// Whether the probe acts like Consul's: it sends Consul's default headers, may be redirected to other hosts,
    /// and reports the body of a response that fails.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub emulates_consul: bool,
}

/// The TLS settings of a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProbeTls {
    /// The name to send with SNI and to verify; empty means the `Host` header, or else the instance's address.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub server_name: String,
    /// The CA certificates to trust, as PEM; empty means the system's.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ca_pem: String,
    /// Whether to accept any certificate.
    pub skips_verification: bool,
}

impl Probe {
    /// Returns the lowercase name of the kind of probe.
    pub fn name(&self) -> &'static str {
        match self {
            Probe::Tcp => "tcp",
            Probe::Http(_) => "http",
            Probe::Grpc { .. } => "grpc",
            Probe::Ttl { .. } => "ttl",
        }
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        match self {
            Probe::Tcp | Probe::Ttl { .. } => Ok(()),
            Probe::Http(http) => http.validate(),
            Probe::Grpc { service } => check_text("instance.checks.grpc.service", service, TEXT_BYTES_MAX),
        }
    }
}

impl HttpProbe {
    /// Creates a probe that sends a GET for `path` and accepts any 2xx status.
    pub fn new(path: impl Into<String>) -> HttpProbe {
        HttpProbe { path: path.into(), ..HttpProbe::default() }
    }

    /// Returns whether a response with this status passes.
    pub fn accepts(&self, status: u16) -> bool {
        let ranges: &[(u16, u16)] = if self.statuses.is_empty() { &[(200, 299)] } else { &self.statuses };
        ranges.iter().any(|(first, last)| (*first..=*last).contains(&status))
    }

    /// Returns the value of the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    pub(super) fn uses_consul_options(&self) -> bool {
        self.emulates_consul
            || self.path.len() > TEXT_BYTES_MAX
            || !["", "GET", "HEAD", "POST"].contains(&self.method.as_str())
            || self.headers.len().max(self.statuses.len()) > 16
            || self.headers.iter().map(|(_, value)| value).chain([&self.body]).any(|text| text.len() > 2048)
            || self.header("connection").is_some()
    }

    fn validate(&self) -> Result<(), Error> {
        check_text("instance.checks.http.path", &self.path, VALUE_BYTES_MAX)?;
        if !self.path.starts_with('/') || self.path.contains(' ') {
            return Err(bad("instance.checks.http.path", "must start with a slash and contain no spaces"));
        }
        let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        if !self.method.bytes().all(is_token) {
            return Err(bad("instance.checks.http.method", "must be an HTTP method, such as GET"));
        }
        check_bytes("instance.checks.http.body", self.body.len(), VALUE_BYTES_MAX)?;
        let field = "instance.checks.http.headers";
        check_count(field, self.headers.len(), LIST_ENTRIES_MAX)?;
        for (name, value) in &self.headers {
            check_text(field, name, TEXT_BYTES_MAX)?;
            check_text(field, value, VALUE_BYTES_MAX)?;

            if name.is_empty() || !name.bytes().all(is_token) {
                return Err(bad(field, &format!("has the invalid name {name:?}")));
            }
            if ["content-length", "transfer-encoding"].contains(&&*name.to_ascii_lowercase()) {
                return Err(bad(field, &format!("must not set {name}")));
            }
        }
        let field = "instance.checks.http.statuses";
        check_count(field, self.statuses.len(), LIST_ENTRIES_MAX)?;
        self.statuses.iter().try_for_each(|&(first, last)| {
            check_range(field, first.into(), 200, 599)?;
            check_range(field, last.into(), first.into(), 599)
        })
    }
}

impl ProbeTls {
    pub(super) fn validate(&self) -> Result<(), Error> {
        if !self.server_name.is_empty() {
            check_address("instance.checks.tls.server_name", &self.server_name)?;
        }
        check_bytes("instance.checks.tls.ca_pem", self.ca_pem.len(), CA_BYTES_MAX)?;
        let is_certificates =
            self.ca_pem.contains("BEGIN CERTIFICATE") && !self.ca_pem.contains("PRIVATE KEY");
        match self.ca_pem.is_empty() || is_certificates {
            true => Ok(()),
            false => Err(bad("instance.checks.tls.ca_pem", "must contain only certificates in PEM format")),
        }
    }
}
