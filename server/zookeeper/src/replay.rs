//! Tolerates the outdated tokens that a client sends when it resumes or replaces its session.
//!
//! ZooKeeper's clients cannot forget a credential. They replay all of them on each connection, and give up the session
//! if one fails. So a token that fails during that replay is an error only if no other token is valid.
//!
//! That is known only at the next request, when clients no longer expect the error. The member then closes the
//! connection, and rejects the tokens of that session's next replay.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_core::access::accounts::TOKEN;
use quorate_core::error::{Error, ErrorCause, ErrorKind};
use quorate_core::id::SessionId;

use crate::requests::DecodedRequest;

/// With more failed replays than this, the oldest is forgotten, and its client needs another attempt.
const FAILED_MAX: usize = 16_384;

/// The progress of one connection's replay.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replay {
    /// The session, until its client sends a request of another kind.
    session: Option<SessionId>,
    is_new_session: bool,
    has_valid_token: bool,
    has_invalid_token: bool,
    /// The sessions whose last replay had no valid token. All connections share them.
    failed: Arc<Mutex<VecDeque<SessionId>>>,
}

impl Replay {
    /// Begins the replay of a resumed session.
    pub fn begin(&mut self, session: SessionId) {
        let mut failed = self.failed.lock();
        match failed.iter().position(|other| *other == session) {
            Some(position) => _ = failed.remove(position),
            None => self.session = Some(session),
        }
    }

    /// Begins the replay of a new session. Only an expired token may be left from an earlier one; any other error is a
    /// mistake, which the client must learn of at once.
    pub fn begin_new(&mut self, session: SessionId) {
        self.session = Some(session);
        self.is_new_session = true;
    }

    /// Records the outcome of an `auth` request, and returns whether to hide its error.
    pub fn tolerates(&mut self, scheme: &str, error: Option<&Error>) -> bool {
        if scheme != TOKEN || self.session.is_none() {
            return false;
        }
        let is_invalid = error.is_some_and(|error| match self.is_new_session {
            true => ErrorCause::of(error) == ErrorCause::CredentialExpired,
            false => error.kind == ErrorKind::AuthFailed,
        });
        self.has_valid_token |= error.is_none();
        self.has_invalid_token |= is_invalid;
        is_invalid
    }

    /// Ends the replay unless `request` is part of it. Returns whether the connection must close instead of serving it.
    pub fn fails_before(&mut self, request: &DecodedRequest) -> bool {
        if matches!(request, DecodedRequest::Auth { .. } | DecodedRequest::Sasl(_)) {
            return false;
        }
        let Some(session) = self.session.take().filter(|_| self.has_invalid_token && !self.has_valid_token)
        else {
            return false;
        };
        let mut failed = self.failed.lock();
        failed.push_front(session);
        failed.truncate(FAILED_MAX);
        true
    }
}
