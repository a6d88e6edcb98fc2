//! Ends an open connection when the certificate that opened it is no longer trusted.
//!
//! The chain is verified again when one of its certificates expires, and whenever the CAs or the revocation
//! lists change. An idle connection costs nothing in between.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use quorate_ca::rejection::Rejection;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::names::Names;
use super::trust::{Remote, Trust};

/// The maximum time between two verifications of a chain. The cap keeps a distant certificate expiry from
/// exceeding the range of tokio's timers.
const INTERVAL_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// Tracks whether the certificate chain of one connection is still trusted.
pub(super) struct Validity {
    remote: Remote,
    chain: Vec<CertificateDer<'static>>,
    trust: watch::Receiver<Arc<Trust>>,
    /// When the chain must be verified again: at the earliest upcoming expiry of one of its certificates, or
    /// after `INTERVAL_MAX` if that is sooner.
    due: Instant,
    /// Why the chain is no longer trusted. Once set, it stays set.
    failure: Option<Rejection>,
    /// Completes when the next verification is due, to wake the connection's reader.
    alarm: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl Validity {
    /// Starts tracking a certificate chain that the TLS handshake has verified. `trust` reports changes to
    /// the CAs and revocation lists. To avoid missing a change, the caller must subscribe to `trust` before
    /// it reads the TLS configuration for the handshake.
    pub fn new(
        remote: Remote,
        chain: &[CertificateDer<'static>],
        trust: watch::Receiver<Arc<Trust>>,
    ) -> Validity {
        // Look one second back, so that a certificate that has expired since the handshake is due at once.
        let due = next_expiry(chain, &trust.borrow(), UnixTime::now().as_secs().saturating_sub(1));
        Validity { remote, chain: chain.to_vec(), trust, due, failure: None, alarm: None }
    }

    /// Verifies the chain again if that is due.
    ///
    /// # Errors
    /// The chain is no longer trusted.
    pub fn check(&mut self) -> io::Result<()> {
        if self.failure.is_none() && (self.trust.has_changed().unwrap_or(false) || Instant::now() >= self.due)
        {
            let (trust, now) = (self.trust.borrow_and_update().clone(), UnixTime::now());
            self.failure = trust.verify(&self.remote, &self.chain, now).err();
            self.due = next_expiry(&self.chain, &trust, now.as_secs());
            if let Some(error) = &self.failure {
                let subject = self.chain.first().and_then(|own| Names::of(own)?.subject).unwrap_or_default();
                tracing::info!(?subject, %error, "closing a connection whose certificate is no longer trusted");
            }
        }
        match &self.failure {
            Some(error) => Err(io::Error::new(io::ErrorKind::PermissionDenied, error.clone())),
            None => Ok(()),
        }
    }

    /// Like [`Validity::check`], and also wakes the task when the next verification is due.
    pub fn check_and_watch(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        loop {
            self.check()?;
            let alarm = self.alarm.get_or_insert_with(|| Box::pin(until_due(self.trust.clone(), self.due)));
            if alarm.as_mut().poll(context).is_pending() {
                return Ok(());
            }
            self.alarm = None;
        }
    }
}

impl fmt::Debug for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validity").field("due", &self.due).finish_non_exhaustive()
    }
}

async fn until_due(mut trust: watch::Receiver<Arc<Trust>>, due: Instant) {
    tokio::select! {
        Ok(()) = trust.changed() => {}
        () = sleep_until(due) => {}
    }
}

/// Returns the earliest expiry in `chain` or of a trusted CA, at most `INTERVAL_MAX` from now. Ignores
/// certificates that expired before `since` (Unix seconds), because a valid chain may include extra
/// certificates that have long expired.
fn next_expiry(chain: &[CertificateDer<'_>], trust: &Trust, since: u64) -> Instant {
    let ends = chain.iter().filter_map(|certificate| Some(Names::of(certificate)?.valid.1));
    let ends = ends.chain(trust.ca_expiries()).filter_map(|end| u64::try_from(end).ok());
    // A certificate is valid through the whole second of its expiry.
    let first = ends.filter(|end| *end >= since).min().map_or(u64::MAX, |end| end + 1);
    Instant::now() + Duration::from_secs(first.saturating_sub(UnixTime::now().as_secs())).min(INTERVAL_MAX)
}
