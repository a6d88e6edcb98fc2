//! Decides for how long a process may rely on its session.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::client::Client;
use crate::session::{SessionState, SharedState};

/// Tracks a session without keeping it open.
#[derive(Clone, Debug)]
pub(crate) struct Liveness {
    state: watch::Receiver<SessionState>,
    deadline: watch::Receiver<Instant>,
    shared: Arc<SharedState>,
    /// The time that an owner gets to stop before another can start.
    pub(super) margin: Duration,
}

impl Liveness {
    pub(super) fn of(client: &Client) -> Liveness {
        let margin = client.session_timeout() / 10;
        Liveness {
            state: client.state(),
            deadline: client.deadline(),
            shared: client.handle.shared.clone(),
            margin,
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        *self.state.borrow() == SessionState::Connected
    }

    /// Returns whether the session can be relied on. Reads the clock, and so is right immediately after a pause.
    pub(super) fn is_live(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns how long the session stays live without another heartbeat.
    pub(super) fn remaining(&self) -> Duration {
        if self.shared.closing.get().is_some() || self.shared.ended.get().is_some() {
            return Duration::ZERO;
        }
        self.deadline.borrow().saturating_duration_since(Instant::now() + self.margin)
    }
}
