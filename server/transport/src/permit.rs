//! A permit counts one connection towards its [limit](crate::connection_limit), and enforces the connection's
//! handshake and idle timeouts.
//!
//! The permit lives in the connection's socket. It ends the connection by failing a pending read or write, so
//! it works with any protocol library.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_core::access::teams::Payer;
use quorate_runtime::pool::{Exhausted, Reservation};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, Sleep, sleep};

use crate::connection_limit::{ConnectionLimit, Replaces};

/// How long a client may take to send the first bytes of its protocol.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a rejected client has to read the reason.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection stays open after the response that denies its admission.
const ERROR_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// A protocol's timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The number of bytes that the client must send within the 10 s handshake timeout.
    pub handshake_bytes: usize,
    /// After the handshake, the connection is closed once nothing has been read or written for this long.
    pub idle: Duration,
}

/// Counts a connection towards its limit until dropped.
#[derive(Debug)]
pub struct Permit {
    admission: Arc<Admission>,
    /// Signals that a newer connection has replaced this one.
    replaced: Option<oneshot::Receiver<OwnedSemaphorePermit>>,
    /// Set once the connection has been rejected, or evicted by a newer one. The connection then closes when
    /// `timer` fires. The semaphore permit limits how many connections can be waiting to close at once.
    closing: Option<OwnedSemaphorePermit>,
    /// The connection's handshake and idle timeouts, or `None` until they are started. `handshake_bytes`
    /// counts down as the client's bytes arrive, and the handshake is complete when it reaches 0.
    timeouts: Option<Timeouts>,
    timer: Option<Pin<Box<Sleep>>>,
    last_active: Instant,
}

/// Whether a connection may stay, which is decided once a request shows who its client is. All requests of the
/// connection share this.
#[derive(Debug)]
pub struct Admission {
    limit: ConnectionLimit,
    id: u64,
    /// Counts the connection for its payer.
    slot: Mutex<Option<Reservation>>,
    is_rejected: AtomicBool,
}

impl Admission {
    /// Returns who is charged for the connection, or `None` if it has not been admitted.
    pub fn payer(&self) -> Option<Payer> {
        self.slot.lock().as_ref()?.owner().cloned()
    }

    /// Admits the connection, which holds `slot` from now on.
    pub fn accept(&self, slot: Reservation) {
        *self.slot.lock() = Some(slot);
        self.limit.establish(self.id, Replaces::Unadmitted);
    }

    /// Stops counting the connection for its payer.
    pub fn release(&self) {
        *self.slot.lock() = None;
    }

    /// Closes the connection once its client has had time to read the error.
    pub fn reject(&self, full: Exhausted) {
        self.is_rejected.store(true, Ordering::Relaxed);
        self.limit.record_rejection(full);
    }
}

impl Permit {
    pub(crate) fn new(
        limit: ConnectionLimit,
        id: u64,
        replaced: Option<oneshot::Receiver<OwnedSemaphorePermit>>,
    ) -> Permit {
        Permit {
            admission: Arc::new(Admission {
                limit,
                id,
                slot: Mutex::default(),
                is_rejected: AtomicBool::new(false),
            }),
            replaced,
            closing: None,
            timeouts: None,
            timer: None,
            last_active: Instant::now(),
        }
    }

    /// Returns the connection's admission.
    pub fn admission(&self) -> &Arc<Admission> {
        &self.admission
    }

    /// Starts the timeouts of the protocol that the connection is served with.
    pub fn start_timeouts(&mut self, timeouts: Timeouts) {
        if self.closing.is_none() {
            self.timeouts = Some(timeouts);
            self.timer = Some(Box::pin(sleep(HANDSHAKE_TIMEOUT)));
        }
    }

    /// Records that the connection has completed its TLS handshake, or needs none.
    pub(crate) fn establish(&self) {
        self.admission.limit.establish(self.admission.id, Replaces::InHandshake);
    }

    /// Stops counting the connection towards its limit, and keeps it open briefly so that the client can read
    /// an error. Returns `None` if it must be closed at once, because too many connections are already
    /// waiting to close.
    pub(crate) fn reject(mut self) -> Option<Permit> {
        self.close_after(self.admission.limit.closing()?, REJECTION_TIMEOUT);
        Some(self)
    }

    /// Resolves when a newer connection has replaced this one.
    pub fn poll_replaced(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(Poll::Ready(signal)) = self.replaced.as_mut().map(|replaced| replaced.poll_unpin(context))
        else {
            return Poll::Pending;
        };
        self.replaced = None;
        let Ok(closing) = signal else { return Poll::Pending };
        self.close_after(closing, Duration::ZERO);
        Poll::Ready(())
    }

    /// Enforces the timeouts on `outcome`, the result of polling a read or write. A ready result is recorded
    /// as activity, with `bytes_read` bytes received, and returned unchanged. A pending result becomes an
    /// error if the connection has timed out or was replaced.
    pub(crate) fn supervise<T>(
        &mut self,
        context: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
        bytes_read: usize,
    ) -> Poll<io::Result<T>> {
        if self.admission.is_rejected.load(Ordering::Relaxed) && self.timeouts.take().is_some() {
            self.timer = Some(Box::pin(sleep(ERROR_FLUSH_TIMEOUT)));
            // The timer must wake this task even if nothing else does.
            context.waker().wake_by_ref();
        }
        if outcome.is_ready() {
            if let Some(timeouts) = &mut self.timeouts {
                timeouts.handshake_bytes = timeouts.handshake_bytes.saturating_sub(bytes_read);
                self.last_active = Instant::now();
            }
            return outcome;
        }
        if self.poll_replaced(context).is_pending() && self.poll_timeout(context).is_pending() {
            return Poll::Pending;
        }
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the connection timed out or was closed to free a slot for a newer connection",
        )))
    }

    fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(timer) = &mut self.timer else { return Poll::Pending };
        // Move the timer only when it fires, which is much cheaper than moving it on every read and write.
        while timer.poll_unpin(context).is_ready() {
            match self.timeouts {
                Some(Timeouts { handshake_bytes: 0, idle }) if self.last_active.elapsed() < idle => {
                    timer.as_mut().reset(self.last_active + idle);
                }
                _ => return Poll::Ready(()),
            }
        }
        Poll::Pending
    }

    fn close_after(&mut self, closing: OwnedSemaphorePermit, timeout: Duration) {
        self.admission.limit.release(self.admission.id);
        (self.closing, self.timeouts, self.timer) = (Some(closing), None, Some(Box::pin(sleep(timeout))));
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.admission.limit.release(self.admission.id);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    const IDLE: Duration = Duration::from_secs(30);

    /// Returns how long a connection stays open if its client sends one byte at each time in `bytes_at`,
    /// given in seconds after connecting.
    async fn lifetime(bytes_at: &[u64]) -> Duration {
        let (started, mut permit) =
            (Instant::now(), ConnectionLimit::unlimited().admit(None).expect("no limit"));
        permit.start_timeouts(Timeouts { handshake_bytes: 2, idle: IDLE });
        for at in bytes_at.iter().map(|at| started + Duration::from_secs(*at)).chain([started + 100 * IDLE]) {
            let waiting = poll_fn(|context| permit.supervise::<()>(context, Poll::Pending, 0));
            if tokio::time::timeout_at(at, waiting).await.is_ok() {
                break;
            }
            poll_fn(|context| permit.supervise(context, Poll::Ready(Ok(())), 1))
                .await
                .expect("a byte is read");
        }
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_after_an_incomplete_handshake_or_when_idle() {
        assert_eq!(lifetime(&[9, 11]).await, HANDSHAKE_TIMEOUT);
        assert_eq!(lifetime(&[1, 2, 25, 50]).await, Duration::from_secs(50) + IDLE);
    }
}
