//! Decides when to terminate the child process that `quorate lock` or `quorate elect` runs. The child must
//! exit before the session that holds the lock or leadership can expire. For a session timeout of 10 s, the
//! schedule is:
//!
//! ```text
//! last confirmed heartbeat        SIGTERM          SIGKILL   earliest session expiry
//! |-------------------------------|----------------|---------|
//!                 6 s (60 %)         3.5 s (35 %)   0.5 s (5 %)
//! ```
//!
//! The grace period between SIGTERM and SIGKILL is at most [`GRACE`]. If this process is killed or suspended,
//! a separate [`Supervisor`] process sends both signals instead.

use std::time::{Duration, Instant};

use quorate::{Client, ClientBuilder};
use tokio::sync::watch;

use crate::failure::Outcome;
use crate::supervisor::Supervisor;

/// The longest time between SIGTERM and SIGKILL.
pub const GRACE: Duration = Duration::from_secs(5);

/// Configures the timeout, heartbeat and keep-alive of a session that holds a lock or leadership for a child
/// process. The settings make the client leave an unresponsive member well before the child would have to be
/// terminated.
pub fn session_options(builder: ClientBuilder, timeout: Duration) -> ClientBuilder {
    builder
        .session_timeout(timeout)
        .heartbeat_interval(timeout / 10)
        .keep_alive_timeout(Duration::from_secs(10).min(timeout) * 35 / 100)
}

/// Tracks when a child process must receive SIGTERM and SIGKILL so that it exits before the client's session
/// can expire. If the fence is dropped without [`Fence::release`], a separate supervisor process terminates
/// the child.
pub struct Fence {
    deadlines: watch::Receiver<Instant>,
    /// The most recently read deadline of the session: the earliest time at which the session could expire.
    deadline: Instant,
    grace: Duration,
    /// How long before the session's deadline SIGKILL is sent. This allows for clock drift and for the signal
    /// to take effect.
    margin: Duration,
    supervisor: Supervisor,
}

impl Fence {
    /// Creates a fence that tracks the deadline of `client`'s session, and starts a supervisor process.
    pub fn new(client: &Client) -> Outcome<Fence> {
        let supervisor = Supervisor::start()?;
        let (mut deadlines, timeout) = (client.deadline(), client.session_timeout());
        let deadline = *deadlines.borrow_and_update();
        let grace = GRACE.min(timeout * 35 / 100);
        let mut fence = Fence { deadlines, deadline, grace, margin: timeout / 20, supervisor };
        fence.send_deadline();
        Ok(fence)
    }

    /// Returns whether it is time to send SIGTERM to the child process, because the session is close to
    /// expiry. If this returns true before the child has started, the caller must not start the child.
    pub fn is_due(&self) -> bool {
        self.terminate_at() <= Instant::now()
    }

    /// Returns the helper process that terminates the child if this process is killed or suspended.
    pub fn supervisor(&mut self) -> &mut Supervisor {
        &mut self.supervisor
    }

    /// Waits until SIGTERM is due.
    ///
    /// # Cancel safety
    /// Cancel safe: no deadline update is lost.
    pub async fn due(&mut self) {
        // Once the time for SIGTERM has passed, ignore newer session deadlines. This process may have been
        // suspended, and the supervisor has then already signalled the command.
        while !self.is_due() {
            let terminate_at = self.terminate_at();
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(terminate_at.into()) => {}
                Ok(()) = self.deadlines.changed() => if !self.is_due() {
                    self.deadline = *self.deadlines.borrow_and_update();
                    self.send_deadline();
                },
            }
        }
    }

    /// Records that this process has sent SIGTERM to the child process. Returns how long to wait before
    /// sending SIGKILL.
    pub fn terminated(&mut self) -> Duration {
        self.supervisor.terminated();
        GRACE.min(self.kill_at().saturating_duration_since(Instant::now()))
    }

    /// Stops the supervisor, the helper process that would terminate the child process if this process died.
    /// Call this after the child has exited.
    pub fn release(self) {
        self.supervisor.release();
    }

    fn send_deadline(&mut self) {
        let (terminate_at, kill_at) = (self.terminate_at(), self.kill_at());
        self.supervisor.set_deadline(terminate_at, kill_at);
    }

    fn kill_at(&self) -> Instant {
        self.deadline - self.margin
    }

    fn terminate_at(&self) -> Instant {
        self.kill_at() - self.grace
    }
}
