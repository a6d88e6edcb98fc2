//! Owns the successive sessions of a client and its clones.
//!
//! Invariants:
//! - one attempt at a time opens the next session. All callers share it, and it goes on if they stop waiting;
//! - once the client is closed, no session is opened;
//! - a session is ended in the cluster only after its deadline, by which its holders have had to stop.

use std::fmt;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use quorate_proto::v1::ReleaseRequest;
use quorate_proto::v1::locks_client::LocksClient;
use tokio::sync::watch;

use super::{Handle, SessionState, open};
use crate::error::{Error, Result};
use crate::failover::{Connection, Retry, Timeouts};
use crate::options::Options;
use crate::sync::{OwnedTask, locked};

/// The least time for shards, and for instances that the application registers again, to move to the next session.
const MOVE_TIME_MIN: Duration = Duration::from_secs(2);

/// A client's latest session, and the attempt to replace it.
pub(crate) struct SessionOwner {
    options: Options,
    state: Mutex<State>,
}

struct State {
    latest: Arc<Handle>,
    attempt: Option<Attempt>,
    is_closed: bool,
}

struct Attempt {
    /// `None` until the attempt has opened a session or failed.
    outcome: watch::Receiver<Option<Result<()>>>,
    _task: OwnedTask,
}

impl SessionOwner {
    pub(crate) fn new(options: Options, first: Arc<Handle>) -> SessionOwner {
        SessionOwner { options, state: Mutex::new(State { latest: first, attempt: None, is_closed: false }) }
    }

    /// Returns the latest session, after replacing it if it has expired. `has_registered` says whether the client has
    /// instances that must move to the new session.
    pub(crate) async fn ensure(self: &Arc<Self>, has_registered: bool) -> Result<Arc<Handle>> {
        let mut outcome = {
            let mut state = locked(&self.state);
            let session_state = *state.latest.state.borrow();
            if state.is_closed || session_state == SessionState::Closed {
                return Err(Error::Closed);
            }
            if session_state != SessionState::Expired {
                return Ok(state.latest.clone());
            }
            // An attempt has also ended if its runtime has shut down.
            state
                .attempt
                .take_if(|last| last.outcome.borrow().is_some() || last.outcome.has_changed().is_err());
            let previous = state.latest.clone();
            state.attempt.get_or_insert_with(|| self.start_attempt(previous, has_registered)).outcome.clone()
        };
        // Closing the client ends the attempt.
        let opened = outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        opened.unwrap_or(Err(Error::Closed))?;
        Ok(locked(&self.state).latest.clone())
    }

    /// Prevents further sessions, and returns the one that remains to be closed.
    pub(crate) fn close(&self) -> Arc<Handle> {
        let mut state = locked(&self.state);
        state.is_closed = true;
        state.attempt = None;
        state.latest.clone()
    }

    fn start_attempt(self: &Arc<Self>, previous: Arc<Handle>, has_registered: bool) -> Attempt {
        let (publish, outcome) = watch::channel(None);
        let options = Options { credentials: previous.credentials(), ..self.options.clone() };
        let owner = Arc::downgrade(self);
        let task = tokio::spawn(async move {
            let session_timeout = options.session_timeout;
            let grace = session_timeout / 5;
            let opened = open(options, previous.connector.clone()).await;
            let opened =
                opened.inspect_err(|error| tracing::warn!(%error, "cannot replace the expired session"));
            let adopted = opened.and_then(|next| adopt(&owner, next));
            publish.send_replace(Some(adopted.clone()));
            if adopted.is_ok() {
                // Instances and their shards first move to the new session, so that callers never miss them.
                let move_time = if has_registered { grace.max(MOVE_TIME_MIN) } else { Duration::ZERO };
                tokio::time::sleep(move_time).await;
                // A limit on writes can delay the move. After a timeout, the cluster has ended the session anyway.
                let _ = tokio::time::timeout(session_timeout, previous.shared.instances.closed()).await;
                end_in_cluster(&previous, grace).await;
            }
        });
        Attempt { outcome, _task: OwnedTask(task) }
    }
}

/// Makes `next` the latest session. If the client was closed meanwhile, dropping `next` closes it.
fn adopt(owner: &Weak<SessionOwner>, next: Handle) -> Result<()> {
    let owner = owner.upgrade().ok_or(Error::Closed)?;
    let mut state = locked(&owner.state);
    if state.is_closed {
        return Err(Error::Closed);
    }
    state.latest = Arc::new(next);
    Ok(())
}

/// Ends a session that the cluster may have kept through an outage. Its locks would block their own client otherwise.
async fn end_in_cluster(session: &Handle, timeout: Duration) {
    let Some(lease) = session.shared.unconfirmed.get() else { return };
    let remaining = session.deadline.borrow().saturating_duration_since(Instant::now());
    tokio::time::sleep(remaining).await;
    let request = ReleaseRequest { lease: Some(lease.clone()) };
    let release = move |member: Connection| {
        let request = request.clone();
        async move { LocksClient::new(member.channel()).release(request).await }
    };
    // After a failure, the session expires by itself.
    let _ = session.failover().call(Retry::IdempotentWrite, Timeouts::new(timeout), release).await;
}

/// Omits the options, which include credentials.
impl fmt::Debug for SessionOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionOwner").finish_non_exhaustive()
    }
}
