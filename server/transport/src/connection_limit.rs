//! Limits the number of client connections according to the process's file descriptor limit.
//!
//! Some descriptors are reserved for the log, checkpoints and peers. A connection beyond the limit is closed
//! at once, and the client tries another member. Authentication and authorization happen elsewhere.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

/// The process's file descriptor limit is divided by this to get the number of descriptors that are reserved
/// for the log, checkpoints and peers.
const RESERVED_DIVISOR: usize = 4;
/// The maximum number of file descriptors that are reserved for the log, checkpoints and peers.
const RESERVED_MAX: usize = 1024;
/// The pause after a failed `accept`.
pub(super) const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The limit on client connections, shared by all frontends of a process.
#[derive(Clone, Debug)]
pub struct ConnectionLimit {
    permits: Arc<Semaphore>,
    max: usize,
    is_full: Arc<AtomicBool>,
}

impl ConnectionLimit {
    /// Returns the process-wide limit, derived from `RLIMIT_NOFILE`.
    pub fn of_process() -> ConnectionLimit {
        static ADMISSION: LazyLock<ConnectionLimit> = LazyLock::new(|| {
            let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
            ConnectionLimit::for_file_limit(files.unwrap_or(usize::MAX))
        });
        ADMISSION.clone()
    }

    fn for_file_limit(files: usize) -> ConnectionLimit {
        let max = (files - (files / RESERVED_DIVISOR).min(RESERVED_MAX)).min(Semaphore::MAX_PERMITS);
        ConnectionLimit { permits: Arc::new(Semaphore::new(max)), max, is_full: Arc::default() }
    }

    /// Accepts the next client connection and returns it with a permit that counts it towards the limit.
    /// While the limit is reached, new connections are closed immediately.
    ///
    /// # Cancel safety
    /// No client is lost if the future is dropped.
    pub async fn accept(&self, listener: &TcpListener) -> (TcpStream, SocketAddr, OwnedSemaphorePermit) {
        loop {
            let (stream, address) = accept(listener).await;
            if let Ok(permit) = self.permits.clone().try_acquire_owned() {
                if self.permits.available_permits() > self.max / 10
                    && self.is_full.swap(false, Ordering::Relaxed)
                {
                    tracing::info!("client connections are below the limit again");
                }
                return (stream, address, permit);
            }
            if !self.is_full.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    clients = self.max,
                    "client connections have reached the file descriptor limit, so new ones are rejected. Raise the limit of \
                     open files (LimitNOFILE, ulimit -n)"
                );
            }
        }
    }
}

/// Accepts the next connection. Pauses after an error, to avoid a busy loop when file descriptors run out.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::debug!(%error, "failed to accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_file_descriptors_are_reserved_for_the_member() {
        assert_eq!(ConnectionLimit::for_file_limit(256).max, 192);
        assert_eq!(ConnectionLimit::for_file_limit(1_000_000).max, 998_976);
    }
}
