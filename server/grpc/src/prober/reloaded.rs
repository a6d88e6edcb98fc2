//! Keeps what health checks load from files up to date, so that a renewal or a new CA needs no restart.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_transport::security::files::TlsError;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// How long the files are not read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// A value that follows its files.
#[derive(Debug)]
pub(super) struct Reloaded<F, T> {
    /// Names the value in messages.
    subject: &'static str,
    files: F,
    loaded: Mutex<Loaded<T>>,
}

#[derive(Debug)]
struct Loaded<T> {
    read_at: Option<Instant>,
    /// The last usable value. It stays in use while the files are invalid, as in the middle of a renewal.
    value: Option<Arc<T>>,
    error: Option<TlsError>,
}

impl<F: Clone + Send + 'static, T: Send + Sync + 'static> Reloaded<F, T> {
    pub(super) fn new(subject: &'static str, files: F) -> Reloaded<F, T> {
        Reloaded { subject, files, loaded: Mutex::new(Loaded { read_at: None, value: None, error: None }) }
    }

    /// Returns a recent result of `load`, or an error if the files have never been usable.
    pub(super) async fn current(
        &self,
        load: impl FnOnce(&F) -> Result<Arc<T>, TlsError> + Send + 'static,
    ) -> Result<Arc<T>, String> {
        {
            let mut loaded = self.loaded.lock();
            let is_fresh = loaded.read_at.is_some_and(|read_at| read_at.elapsed() < RELOAD_INTERVAL);
            if let Some(value) = loaded.value.clone().filter(|_| is_fresh) {
                return Ok(value);
            }
            loaded.read_at = Some(Instant::now());
        }
        let files = self.files.clone();
        let result = spawn_blocking(move || load(&files)).await.map_err(|stopped| stopped.to_string())?;
        let mut loaded = self.loaded.lock();
        if let Err(error) = &result
            && loaded.error.as_ref() != Some(error)
        {
            tracing::warn!(%error, "failed to load the {} for health checks; keeping the previous one", self.subject);
        }
        loaded.error = result.as_ref().err().cloned();
        loaded.value = result.ok().or(loaded.value.take());
        // Clients see this text, so it omits the member's paths.
        loaded.value.clone().ok_or_else(|| {
            format!("the member's {} for health checks is unusable; see its log", self.subject)
        })
    }
}
