//! The active TLS certificates, which are reloaded from their files while the member runs.
//!
//! The files are polled, not watched, because Kubernetes replaces a parent symlink, which raises no file
//! event. New connections use the new certificates, and open connections are verified against the new CAs and
//! revocation lists. A removal of trust always takes effect, but a new identity only if it passes the checks
//! of its peers and clients.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quorate_runtime::environment::Environment;
use rustls::pki_types::UnixTime;
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::ClientAuth;
use super::active_config::{ActiveConfig, build};
use super::cipher_suites::CipherSuites;
use super::files::{Contents, TlsError, TlsFiles};
use super::member_names::MemberNames;
use super::metrics::CertificateMetrics;
use super::own_identity::{OwnIdentity, rejected_by_clients, rejected_by_peers};
use super::revocation_record::RevocationRecord;
use super::trust::Trust;

/// Changed CA files are read again after this delay. A file that is overwritten in place is empty for a moment,
/// which must not count as a removal of trust.
const SETTLE_DELAY: Duration = Duration::from_millis(200);
/// How often the files are checked for changes. A revocation takes effect within this time.
const RELOAD_INTERVAL: Duration = Duration::from_secs(3);
/// If the wall clock jumps ahead by more than this many milliseconds, the certificates of open connections
/// are verified again. The timers that detect a certificate's expiry use the monotonic clock, and would miss
/// the jump.
const CLOCK_JUMP_MS: i64 = 2_000;
/// A certificate that expires within this many seconds is reported as a problem, because its renewal is
/// overdue. A short-lived one is reported only in the last tenth of its life.
const EXPIRY_WARNING_SECONDS: i64 = 7 * 24 * 3600;

/// How a member uses its TLS files.
#[derive(Clone, Debug, Default)]
pub struct Uses {
    /// Whether gRPC or ZooKeeper clients connect with TLS.
    pub clients: bool,
    /// Whether clients must present a certificate.
    pub client_auth: ClientAuth,
    /// The host that this member advertises to clients.
    pub client_host: String,
    /// The name patterns of members' certificates, if peers connect with TLS.
    pub members: Option<MemberNames>,
    /// What follows at startup if peers would reject this member's certificate.
    pub peer_check: PeerCheck,
    /// The enabled cipher suites.
    pub cipher_suites: CipherSuites,
    /// Where the revocations in force are kept across restarts.
    pub record: Option<RevocationRecord>,
}

/// What a member does if it starts with a certificate that its peers would reject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerCheck {
    /// Fail, because it could not join. An expired certificate is only reported, since its renewal is reloaded.
    Fail,
    /// Report a problem. The member is alone so far, or can fall back to plaintext.
    #[default]
    Report,
    /// Only log a warning. The member replaces a standalone ZooKeeper, whose certificate was not made for peers.
    Log,
}

/// A handle to the active TLS configuration. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Certificates {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    files: TlsFiles,
    uses: Uses,
    active: RwLock<Arc<ActiveConfig>>,
    /// Publishes the active CAs and revocation lists. Every connection whose remote end has presented a
    /// certificate subscribes, and verifies that certificate again after a change.
    trust: watch::Sender<Arc<Trust>>,
    /// Held for a whole reload, including its file access.
    reloads: Mutex<Reloads>,
    /// The problems that the last reload found.
    problems: Mutex<Vec<String>>,
    metrics: CertificateMetrics,
    environment: Environment,
}

/// What one reload passes on to the next.
#[derive(Debug)]
struct Reloads {
    trust_contents: Contents,
    /// Whether peers have ever had reason to accept this member. Until then, a renewal cannot make that worse.
    was_member: bool,
    /// Whether the active revocations are in the [`RevocationRecord`].
    is_recorded: bool,
}

impl Certificates {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The error names the file and the remedy.
    pub fn load(
        files: TlsFiles,
        uses: Uses,
        metrics: CertificateMetrics,
        environment: Environment,
    ) -> Result<Certificates, TlsError> {
        let (now, trust_contents) = (unix_time(&environment), files.read_trust());
        let identity = OwnIdentity::parse(&files, files.read())?;
        let recorded = uses.record.as_ref().map(RevocationRecord::read).transpose()?.unwrap_or_default();
        let trust = Trust::remembering(recorded).updated(&files, &trust_contents);
        trust.errors.first().cloned().map_or(Ok(()), Err)?;
        let active = build(&uses, identity, Arc::new(trust), now)?;
        let as_peer = active.identity.check_as_peer(&uses, &active.trust, now);
        match (&as_peer, uses.peer_check) {
            (Err(rejection), PeerCheck::Fail) if !rejection.is_about_time() => {
                return Err(rejected_by_peers(&files, rejection));
            }
            (Err(rejection), PeerCheck::Log) => tracing::warn!("{}", rejected_by_peers(&files, rejection)),
            _ => {}
        }
        let was_member = as_peer.is_ok() || uses.peer_check == PeerCheck::Fail;
        let shared = Shared {
            files,
            uses,
            trust: watch::Sender::new(active.trust.clone()),
            active: RwLock::new(Arc::new(active)),
            reloads: Mutex::new(Reloads { trust_contents, was_member, is_recorded: false }),
            problems: Mutex::default(),
            metrics,
            environment,
        };
        let certificates = Certificates { shared: Arc::new(shared) };
        certificates.announce();
        certificates.report(Vec::new(), now);
        Ok(certificates)
    }

    /// Returns the active configuration, for new connections.
    pub fn active(&self) -> Arc<ActiveConfig> {
        self.shared.active.read().clone()
    }

    /// Returns what a new connection needs: the active TLS configuration, and a receiver that reports every
    /// later change to the trusted CAs and revocation lists.
    pub(super) fn for_connection(&self) -> (Arc<ActiveConfig>, watch::Receiver<Arc<Trust>>) {
        // Subscribe first. A reload replaces the configuration before it notifies, so no change is missed.
        let trust = self.shared.trust.subscribe();
        (self.active(), trust)
    }

    /// Returns the problems that need an operator's attention: files that are rejected or incomplete, and a
    /// certificate that is unusable or near its expiry.
    pub fn problems(&self) -> Vec<String> {
        let found = self.shared.problems.lock().clone();
        let (active, now) = (self.active(), self.shared.environment.wall_clock().0 / 1000);
        let expiry = |certificate: &str, (begins, ends): (i64, i64)| match ends - now {
            ..0 => Some(format!("{certificate} has expired")),
            left if left < EXPIRY_WARNING_SECONDS.min((ends - begins) / 10) => {
                Some(format!("{certificate} expires in {} hours", left / 3600))
            }
            _ => None,
        };
        let own = expiry("its certificate", (active.begins, active.ends));
        let ca = active.ca_periods.iter().find_map(|period| expiry("a CA certificate", *period));
        found.into_iter().chain(own).chain(ca).collect()
    }

    /// Reloads the files periodically, and at each of the `hangups`, until shutdown.
    pub async fn run_renewal(self, mut hangups: Option<Signal>) {
        let started = Instant::now();
        let clock_offset = || self.shared.environment.wall_clock().0 - started.elapsed().as_millis() as i64;
        let mut offset = clock_offset();
        loop {
            tokio::select! {
                () = sleep(RELOAD_INTERVAL) => {}
                Some(()) = async { hangups.as_mut()?.recv().await } => tracing::info!("received SIGHUP: reloading the TLS files"),
            }
            let previous = std::mem::replace(&mut offset, clock_offset());
            self.shared.trust.send_if_modified(|_| offset - previous > CLOCK_JUMP_MS);
            let reloading = self.clone();
            // Use a blocking thread, so that a hung file system does not stall the member.
            let Ok(reloaded) = spawn_blocking(move || reloading.reload()).await else { return };
            self.shared.metrics.reload_failed.set(reloaded.is_err().into());
        }
    }

    /// Reloads the files, activates what has changed, and updates [`Certificates::problems`]. Blocks.
    ///
    /// # Errors
    /// The first file that is rejected in whole or in part. The others still take effect.
    pub fn reload(&self) -> Result<(), TlsError> {
        let Shared { files, uses, .. } = &*self.shared;
        let mut reloads = self.shared.reloads.lock();
        let active = self.active();
        let mut trust = active.trust.clone();
        if files.read_trust() != reloads.trust_contents {
            std::thread::sleep(SETTLE_DELAY);
            (reloads.trust_contents, reloads.is_recorded) = (files.read_trust(), false);
            trust = Arc::new(trust.updated(files, &reloads.trust_contents));
        }
        let (now, has_trust_changed) =
            (unix_time(&self.shared.environment), !Arc::ptr_eq(&trust, &active.trust));
        let (renewed, rejected) =
            match self.renewed_identity(&active.identity, &trust, reloads.was_member, now) {
                Ok(renewed) => (renewed, None),
                Err(error) => (None, Some(error)),
            };
        if renewed.is_some() || has_trust_changed {
            let next = build(uses, renewed.unwrap_or_else(|| active.identity.clone()), trust.clone(), now)?;
            tracing::info!(ends = next.ends, "reloaded the TLS certificate, key and CAs");
            *self.shared.active.write() = Arc::new(next);
            if has_trust_changed {
                self.shared.trust.send_replace(trust.clone());
            }
            self.announce();
        }
        let mut problems: Vec<_> = rejected
            .iter()
            .map(|error| format!("{error}; the previous certificate remains in use"))
            .collect();
        if let Some(record) = uses.record.as_ref().filter(|_| !reloads.is_recorded) {
            match record.write(&trust.revocations) {
                Ok(is_written) => reloads.is_recorded = is_written,
                Err(error) => problems.push(error.to_string()),
            }
        }
        reloads.was_member |= self.report(problems, now);
        rejected.or_else(|| trust.errors.iter().chain(&trust.problems).next().cloned()).map_or(Ok(()), Err)
    }

    /// Returns the identity in the files, if it differs from `active`. A rejected one is checked again at each
    /// reload, because it may only lack its key, its CA or its start time.
    fn renewed_identity(
        &self,
        active: &OwnIdentity,
        trust: &Trust,
        was_member: bool,
        now: UnixTime,
    ) -> Result<Option<OwnIdentity>, TlsError> {
        let Shared { files, uses, .. } = &*self.shared;
        let contents = files.read();
        if contents == active.contents {
            return Ok(None);
        }
        let next = OwnIdentity::parse(files, contents)?;
        let as_peer = next.for_peers.leaf().check_time(now).and_then(|()| match was_member {
            true => next.check_as_peer(uses, trust, now),
            false => Ok(()),
        });
        if uses.members.is_some() {
            as_peer.map_err(|rejection| rejected_by_peers(files, &rejection))?;
        }
        if next.for_clients.chain != active.for_clients.chain {
            next.check_succeeds(active, uses, trust, now)
                .map_err(|rejection| rejected_by_clients(files, &rejection))?;
        }
        Ok(Some(next))
    }

    /// Publishes the metrics and warnings of a configuration that has just become active.
    fn announce(&self) {
        let (Shared { files, uses, metrics, .. }, active) = (&*self.shared, self.active());
        metrics.set_expiry(active.begins, active.ends, active.ca_periods.first().map(|(_, end)| *end));
        for warning in active.identity.warnings.iter().chain(&active.trust.warnings) {
            tracing::warn!("{warning}");
        }
        // Only a warning, because clients may be configured to expect another name.
        if uses.clients && !active.identity.for_clients.leaf().covers(&uses.client_host) {
            tracing::warn!(
                "tls_certificate does not name {}, which this member advertises to clients; add that host to the \
                 certificate, set client_advertise, or give clients --tls-server-name",
                uses.client_host
            );
        }
        let is_shared = files.peer_authorities.is_none() || active.trust.shares_member_ca();
        let Some(names) = uses.members.as_ref().filter(|_| is_shared) else { return };
        const REMEDY: &str = "set tls_peer_ca to a CA that signs only member certificates";
        if let Some(wildcard) = names.wildcard() {
            tracing::warn!(
                "any wildcard certificate for {wildcard} from a CA in tls_client_ca counts as a member's; {REMEDY}"
            );
        } else if uses.clients {
            tracing::warn!("a CA in tls_client_ca can also issue member certificates; {REMEDY}");
        }
    }

    /// Publishes `problems` together with those of the active configuration, and logs the new ones. Returns
    /// whether peers accept the active identity.
    fn report(&self, mut problems: Vec<String>, now: UnixTime) -> bool {
        let (Shared { files, uses, .. }, active) = (&*self.shared, self.active());
        let ActiveConfig { identity, trust, .. } = &*active;
        problems.extend(trust.errors.iter().chain(&trust.problems).map(ToString::to_string));
        let as_peer = identity.check_as_peer(uses, trust, now);
        let unusable = match &as_peer {
            Err(rejection) if uses.peer_check != PeerCheck::Log => Some(rejected_by_peers(files, rejection)),
            _ => identity
                .check_as_client(trust, now)
                .err()
                .map(|rejection| rejected_by_clients(files, &rejection)),
        };
        problems.extend(unusable.map(|error| format!("the certificate in use, from {error}")));
        if trust.has_overdue_list(now) {
            problems.push("a revocation list in tls_crl is overdue for an update".into());
        }
        let mut known = self.shared.problems.lock();
        for problem in problems.iter().filter(|problem| !known.contains(problem)) {
            tracing::error!("{problem}");
        }
        *known = problems;
        as_peer.is_ok()
    }
}

fn unix_time(environment: &Environment) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(environment.wall_clock().0.unsigned_abs()))
}
