//! Metrics for certificates and rejected connections.

use prometheus::{IntCounterVec, IntGauge, Opts};

use quorate_runtime::metrics::Metrics;

/// The reason why a connection was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The client used plaintext on a port that requires TLS.
    PlainText,
    /// The client used TLS on a plaintext port.
    NoTls,
    /// The handshake failed: a wrong certificate, or none.
    Handshake,
}

impl Refusal {
    fn label(self) -> &'static str {
        match self {
            Refusal::PlainText => "plain_text",
            Refusal::NoTls => "tls_at_plain_port",
            Refusal::Handshake => "handshake",
        }
    }
}

/// Counts rejected connections by port and reason. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Refusals(IntCounterVec);

impl Refusals {
    /// Registers the counter.
    pub fn new(metrics: &Metrics) -> Refusals {
        let told = Opts::new(
            "quorate_connections_refused_total",
            "Connections rejected for a failed TLS handshake or the wrong TLS mode.",
        );
        Refusals(metrics.add(IntCounterVec::new(told, &["port", "reason"])))
    }

    /// Counts one rejected connection.
    pub fn count(&self, port: &str, why: Refusal) {
        self.0.with_label_values(&[port, why.label()]).inc();
    }
}

/// Certificate metrics. A member without a certificate does not register them, so that no alert mistakes it
/// for expired.
#[derive(Clone, Debug)]
pub struct CertificateMeters {
    /// When the member's certificate expires, in seconds since the Unix epoch.
    ends: IntGauge,
    /// When the next CA certificate expires, in seconds since the Unix epoch.
    authority_ends: IntGauge,
    /// 1 while the certificate files cannot be reloaded.
    pub is_refused: IntGauge,
}

impl CertificateMeters {
    /// Registers the gauges.
    pub fn new(metrics: &Metrics) -> CertificateMeters {
        CertificateMeters {
            ends: metrics.add(IntGauge::new(
                "quorate_certificate_end_timestamp_seconds",
                "Expiry time of this member's certificate.",
            )),
            authority_ends: metrics.add(IntGauge::new(
                "quorate_authority_end_timestamp_seconds",
                "Expiry time of the next CA certificate to expire, or of the member's certificate if there is no CA.",
            )),
            is_refused: metrics.add(IntGauge::new(
                "quorate_certificate_files_refused",
                "1 while the certificate files cannot be reloaded and the previous certificate remains in use.",
            )),
        }
    }

    /// Sets the expiry times of the active certificates.
    pub fn show(&self, ends: i64, authority_ends: Option<i64>) {
        self.ends.set(ends);
        self.authority_ends.set(authority_ends.unwrap_or(ends));
    }
}
