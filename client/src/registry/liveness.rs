//! Decides for how long a process may rely on its session.

use std::sync::Arc;
use std::time::Duration;

use crate::client::Client;
use crate::session::{Access, Hold, Holding, Session, SessionState};

/// Tracks a session without keeping it open.
#[derive(Clone, Debug)]
pub(crate) struct Liveness {
    session: Arc<Session>,
    /// The time that an owner gets to stop before another can start.
    pub(super) margin: Duration,
}

impl Liveness {
    pub(super) fn of(client: &Client) -> Liveness {
        Liveness { session: client.chosen(Access::Read).into_owned(), margin: client.session_timeout() / 10 }
    }

    pub(crate) fn is_connected(&self) -> bool {
        *self.session.state.borrow() == SessionState::Connected
    }

    /// Returns whether the session can be relied on. Reads the clock, and so is right immediately after a pause.
    pub(super) fn is_live(&self) -> bool {
        self.session.loss().is_none()
    }

    /// Makes the client's writes fail if the session ends before the result is released.
    pub(super) fn hold(&self) -> Hold {
        self.session.hold(Holding::Guard)
    }

    /// Returns how long the session stays live without another heartbeat.
    pub(super) fn remaining(&self) -> Duration {
        if self.is_live() { self.session.remaining() } else { Duration::ZERO }
    }
}
