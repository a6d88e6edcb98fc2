//! Metrics for certificates and rejected connections.

use prometheus::{IntCounterVec, IntGauge, Opts};

use quorate_runtime::metrics::Metrics;

/// The reason why a connection was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionReason {
    /// The client used plaintext on a port that requires TLS.
    PlainText,
    /// The client used TLS on a plaintext port.
    NoTls,
    /// The TLS handshake failed, for example because the client's certificate was invalid or missing.
    Handshake,
    /// The port accepts no clients.
    Closed,
    /// The listener has reached its limit on connections.
    Limit,
    /// The client's address has reached its limit on connections.
    AddressLimit,
    /// The connection was closed to admit a newer one.
    Replaced,
}

impl RejectionReason {
    fn label(self) -> &'static str {
        match self {
            RejectionReason::PlainText => "plain_text",
            RejectionReason::NoTls => "tls_at_plain_port",
            RejectionReason::Handshake => "handshake",
            RejectionReason::Closed => "closed",
            RejectionReason::Limit => "limit",
            RejectionReason::AddressLimit => "address_limit",
            RejectionReason::Replaced => "replaced",
        }
    }
}

/// Counts rejected connections by port and reason. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RejectedConnections(IntCounterVec);

impl RejectedConnections {
    /// Registers the counter.
    pub fn new(metrics: &Metrics) -> RejectedConnections {
        let options = Opts::new(
            "quorate_connections_refused_total",
            "Connections rejected for a connection limit, a failed TLS handshake or the wrong TLS mode.",
        );
        RejectedConnections(metrics.add(IntCounterVec::new(options, &["port", "reason"])))
    }

    /// Counts one rejected connection.
    pub fn count(&self, port: &str, why: RejectionReason) {
        self.0.with_label_values(&[port, why.label()]).inc();
    }
}

/// Certificate metrics. A member without a certificate does not register them, because alerts would read an
/// expiry time of 0 as an expired certificate.
#[derive(Clone, Debug)]
pub struct CertificateMetrics {
    /// When the member's certificate expires, in seconds since the Unix epoch.
    ends: IntGauge,
    begins: IntGauge,
    /// The earliest upcoming expiry of any CA certificate, in seconds since the Unix epoch.
    ca_expiry: IntGauge,
    /// 1 while the certificate files cannot be reloaded.
    pub reload_failed: IntGauge,
}

impl CertificateMetrics {
    /// Registers the gauges.
    pub fn new(metrics: &Metrics) -> CertificateMetrics {
        CertificateMetrics {
            ends: metrics.add(IntGauge::new(
                "quorate_certificate_end_timestamp_seconds",
                "Expiry time of this member's certificate, or of its issuer if that is sooner.",
            )),
            begins: metrics.add(IntGauge::new(
                "quorate_certificate_start_timestamp_seconds",
                "Start of the validity of this member's certificate.",
            )),
            ca_expiry: metrics.add(IntGauge::new(
                "quorate_authority_end_timestamp_seconds",
                "Expiry time of the next CA certificate to expire, or of the member's certificate if there is no CA.",
            )),
            reload_failed: metrics.add(IntGauge::new(
                "quorate_certificate_files_refused",
                "1 while the certificate files cannot be reloaded and the previous certificate remains in use.",
            )),
        }
    }

    /// Sets the expiry times of the active certificates.
    pub fn set_expiry(&self, begins: i64, ends: i64, ca_expiry: Option<i64>) {
        self.begins.set(begins);
        self.ends.set(ends);
        self.ca_expiry.set(ca_expiry.unwrap_or(ends));
    }
}
