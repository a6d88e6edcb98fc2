//! Loads a member's certificates, and sets up TLS for its ports.

use quorate_core::text::HostPort;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_storage::bootstrap_file;
use quorate_transport::security::TlsMode;
use quorate_transport::security::acceptor::{Acceptor, Port};
use quorate_transport::security::certificates::{Certificates, PeerCheck, Uses};
use quorate_transport::security::dialer::Dialer;
use quorate_transport::security::files::TlsError;
use quorate_transport::security::metrics::{CertificateMetrics, RejectedConnections};
use quorate_transport::security::revocation_record::RevocationRecord;
use tokio::signal::unix::{SignalKind, signal};

use crate::Config;

/// Creates the TLS acceptor of each port. All acceptors share the member's certificates.
#[derive(Clone)]
pub struct Acceptors {
    pub certificates: Option<Certificates>,
    pub rejections: RejectedConnections,
    reloads_on_hangup: bool,
}

impl Acceptors {
    pub fn new(config: &Config, metrics: &Metrics, environment: &Environment) -> Result<Acceptors, TlsError> {
        let tls = &config.tls;
        let load = |files| {
            Certificates::load(files, uses(config), CertificateMetrics::new(metrics), environment.clone())
        };
        let certificates = tls.files.clone().map(load).transpose()?;
        Ok(Acceptors {
            certificates,
            rejections: RejectedConnections::new(metrics),
            reloads_on_hangup: tls.reloads_on_hangup,
        })
    }

    pub fn for_port(&self, port: Port, mode: TlsMode) -> Acceptor {
        Acceptor::new(port, mode, self.certificates.clone(), self.rejections.clone())
    }

    pub fn dialer(&self, mode: TlsMode) -> Dialer {
        Dialer::new(mode, self.certificates.clone())
    }

    /// Spawns the task that reloads the certificates when their files change. Returns `None` if no port uses
    /// TLS.
    pub fn renewal(&self) -> Option<TaskGuard> {
        let certificates = self.certificates.clone()?;
        let hangups = self.reloads_on_hangup.then(|| signal(SignalKind::hangup()).ok()).flatten();
        Some(TaskGuard::spawn("certificates", certificates.run_renewal(hangups)))
    }
}

fn uses(config: &Config) -> Uses {
    let Config { tls, replica, .. } = config;
    let has_peers = replica.join || replica.initial_members.len() > 1 || replica.peers.len() > 1;
    Uses {
        clients: tls.clients != TlsMode::Off
            || config.zookeeper_tls_listen.is_some()
            || tls.unifies_zookeeper_port,
        client_auth: tls.client_auth,
        client_host: HostPort::with_optional_host(&replica.advertise.client).bare_host().into(),
        members: (tls.members != TlsMode::Off).then(|| tls.member_names.clone()),
        peer_check: match has_peers {
            true if tls.members == TlsMode::Required => PeerCheck::Fail,
            false if tls.is_standalone => PeerCheck::Log,
            _ => PeerCheck::Report,
        },
        cipher_suites: tls.cipher_suites.clone(),
        record: tls.files.as_ref().filter(|files| files.revocations.is_some()).map(|_| RevocationRecord {
            path: replica.data_dir.join("revocations"),
            after: replica.data_dir.join(bootstrap_file::NAME),
        }),
    }
}
