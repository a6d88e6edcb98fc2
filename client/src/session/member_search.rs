//! Decides when a session leaves a member that is late with its acknowledgements.
//!
//! A session stays with its member while bytes arrive and the session is renewed. The socket checks the bytes. If a
//! heartbeat's acknowledgement is overdue, a [`MemberSearch`] renews the session on another connection. The session
//! moves there, unless the acknowledgement only waits behind data or, for a while, if the other member is slow too.

use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use quorate_proto::v1::Lease;
use tokio::time::Instant;

use super::heartbeats::Heartbeats;
use crate::connector::{Alternative, Connector};
use crate::failover::Connection;

/// The search for a better member. It is replaced whenever the session's deadline moves.
pub(super) struct MemberSearch {
    /// The renewal on another connection, while it is in flight.
    renewal: Option<BoxFuture<'static, Alternative>>,
    started: Instant,
    /// The bytes that the current connection had received when the session was last renewed.
    received_at_renewal: u64,
    renewed: Instant,
}

impl MemberSearch {
    /// Returns an idle search, for a session that has just been renewed.
    pub(super) fn new(current: &Connection) -> MemberSearch {
        let now = Instant::now();
        MemberSearch { renewal: None, started: now, received_at_renewal: current.received(), renewed: now }
    }

    pub(super) fn is_running(&self) -> bool {
        self.renewal.is_some()
    }

    pub(super) fn start(
        &mut self,
        connector: &Connector,
        current: &Connection,
        lease: Lease,
        session_timeout: Duration,
    ) {
        self.started = Instant::now();
        self.renewal = Some(connector.renew_elsewhere(current, lease, session_timeout));
    }

    /// Waits for the response of another member. Returns `None` at once if the search is idle. It is cancel safe.
    pub(super) async fn finish(&mut self) -> Option<Alternative> {
        let alternative = OptionFuture::from(self.renewal.as_mut()).await?;
        self.renewal = None;
        Some(alternative)
    }

    /// Returns whether the session should leave `current` for the member that the search has just found.
    pub(super) fn should_move(
        &self,
        current: &Connection,
        found: &Alternative,
        heartbeats: &Heartbeats,
    ) -> bool {
        // The renewal was rejected for good. Resuming the session there shows whether it still exists.
        if found.renewed_at.is_none() {
            return true;
        }
        // A new connection would start the transfer over, and might never complete it.
        if current.has_progressed_since(self.received_at_renewal, self.renewed.elapsed()) {
            return false;
        }
        // A session that only renewals keep alive gets no events, so as a waiter it would block its lock for good.
        let overdue_for = heartbeats.acknowledgement_overdue_at().map(|at| at.elapsed()).unwrap_or_default();
        if overdue_for >= heartbeats.session_timeout() {
            return true;
        }
        // If the other member is slow too, the session could expire while it attaches there.
        self.started.elapsed() < heartbeats.acknowledgement_timeout() / 2
    }
}
