//! What operators see of certificates and refused connections.

use prometheus::{IntCounterVec, IntGauge, Opts};

use quorate_runtime::metrics::Metrics;

/// Why a connection was not let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It spoke plain text where TLS is required.
    PlainText,
    /// It spoke TLS where there is none.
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

/// Connections that were not let in. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Refusals(IntCounterVec);

impl Refusals {
    /// Shows them.
    pub fn new(metrics: &Metrics) -> Refusals {
        let told =
            Opts::new("quorate_connections_refused_total", "Connections refused for TLS, or for lack of it.");
        Refusals(metrics.add(IntCounterVec::new(told, &["port", "reason"])))
    }

    /// Counts one.
    pub fn count(&self, port: &str, why: Refusal) {
        self.0.with_label_values(&[port, why.label()]).inc();
    }
}

/// A member's certificate. A member without one shows none of these, so no alert mistakes it for an expired one.
#[derive(Clone, Debug)]
pub struct CertificateMeters {
    /// When it ends, in seconds since 1970.
    ends: IntGauge,
    /// The same of its authorities.
    authority_ends: IntGauge,
    /// 1 while the files hold something that cannot be taken.
    pub is_refused: IntGauge,
}

impl CertificateMeters {
    /// Shows them.
    pub fn new(metrics: &Metrics) -> CertificateMeters {
        CertificateMeters {
            ends: metrics.add(IntGauge::new(
                "quorate_certificate_end_timestamp_seconds",
                "When this member's certificate ends.",
            )),
            authority_ends: metrics.add(IntGauge::new(
                "quorate_authority_end_timestamp_seconds",
                "When the next certificate of an authority ends; without authorities, the member's own.",
            )),
            is_refused: metrics.add(IntGauge::new(
                "quorate_certificate_files_refused",
                "1 while the certificate's files hold something that cannot be taken, and the former ones stay in force.",
            )),
        }
    }

    /// Shows when the certificates in force end.
    pub fn show(&self, ends: i64, authority_ends: Option<i64>) {
        self.ends.set(ends);
        self.authority_ends.set(authority_ends.unwrap_or(ends));
    }
}
