//! How many clients a member takes: as many as it has file descriptors for, besides those that it needs itself.
//!
//! The log, checkpoints and other members always find a descriptor. A client beyond the bound is turned away at once;
//! it tries another member. Not here: who a client is, and what it may do.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

/// Descriptors that clients leave to the member: this part of all,
const RESERVED_PART: usize = 4;
/// but no more than this.
const RESERVED_MAX: usize = 1024;
/// Pause after a connection could not be accepted.
pub(super) const AGAIN: Duration = Duration::from_millis(100);

/// The room for clients. All doors of a process share it.
#[derive(Clone, Debug)]
pub struct Admission {
    room: Arc<Semaphore>,
    most: usize,
    is_full: Arc<AtomicBool>,
}

impl Admission {
    /// This process's.
    pub fn of_process() -> Admission {
        static ADMISSION: LazyLock<Admission> = LazyLock::new(|| {
            let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
            Admission::beside(files.unwrap_or(usize::MAX))
        });
        ADMISSION.clone()
    }

    fn beside(files: usize) -> Admission {
        let most = (files - (files / RESERVED_PART).min(RESERVED_MAX)).min(Semaphore::MAX_PERMITS);
        Admission { room: Arc::new(Semaphore::new(most)), most, is_full: Arc::default() }
    }

    /// The next client that there is room for. Others are turned away.
    ///
    /// # Cancel safety
    /// No client is lost if the future is dropped.
    pub async fn accept(&self, listener: &TcpListener) -> (TcpStream, SocketAddr, OwnedSemaphorePermit) {
        loop {
            let (stream, address) = accept(listener).await;
            if let Ok(place) = self.room.clone().try_acquire_owned() {
                if self.room.available_permits() > self.most / 10
                    && self.is_full.swap(false, Ordering::Relaxed)
                {
                    tracing::info!("there is room for clients again");
                }
                return (stream, address, place);
            }
            if !self.is_full.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    clients = self.most,
                    "this member has as many clients as it may have open files for; others are turned away. Raise the limit of \
                     open files (LimitNOFILE, ulimit -n)"
                );
            }
        }
    }
}

/// The next connection. Pauses while none can be accepted: without descriptors, trying at once would take a whole processor.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::debug!(%error, "a connection cannot be accepted");
                sleep(AGAIN).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_the_descriptors_is_left_to_the_member() {
        assert_eq!(Admission::beside(256).most, 192);
        assert_eq!(Admission::beside(1_000_000).most, 998_976);
    }
}
