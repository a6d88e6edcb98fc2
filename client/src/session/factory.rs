//! Opens a replacement for an expired session, with the same options and credentials.
//!
//! The new session starts without ephemeral nodes, locks and watches: they ended with the old one.

use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use super::{Handle, SessionState, open};
use crate::connector::Connector;
use crate::credential::Credential;
use crate::error::{Error, Result};
use crate::failover::Failover;
use crate::options::Options;
use crate::sync::locked;

/// Holds what is needed to open a replacement session. The `Debug` output omits all fields, which
/// include credentials.
pub(crate) struct SessionFactory {
    options: Options,
    connector: Connector,
    /// The session that was opened to replace the expired one, if any. The reference is weak, so that it does
    /// not keep that session open after its last `Client` is dropped.
    replacement: Mutex<Weak<Handle>>,
}

impl SessionFactory {
    pub(super) fn new(options: Options, connector: Connector) -> SessionFactory {
        SessionFactory { options, connector, replacement: Mutex::default() }
    }
}

impl fmt::Debug for SessionFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionFactory").finish_non_exhaustive()
    }
}

impl Handle {
    /// Returns this handle if its session is still alive, or a handle to a replacement session if it has
    /// expired. The first caller opens the replacement, and later callers share it. Fails if the client was
    /// closed.
    pub(crate) async fn ensure_session(self: &Arc<Handle>) -> Result<Arc<Handle>> {
        let mut handle = self.clone();
        loop {
            let state = *handle.state.borrow();
            match state {
                SessionState::Closed => return Err(Error::Closed),
                SessionState::Expired => {}
                SessionState::Connected | SessionState::Suspended => return Ok(handle),
            }
            let replacement = locked(&handle.factory.replacement).upgrade();
            handle = match replacement {
                Some(replacement) => replacement,
                None => handle.open_replacement().await?,
            };
        }
    }

    /// Returns a `Failover`, which sends RPCs to any reachable member of the cluster. It is for calls that do
    /// not go through the session's stream.
    pub(crate) fn failover(&self) -> Failover {
        self.factory.connector.failover()
    }

    /// Returns whether `error` says that members have had no capacity for a replacement session.
    pub(crate) fn lacks_capacity(&self, error: &Error) -> bool {
        matches!(error, Error::Connect(_))
            && *locked(&self.factory.connector.last_failure) == Some(crate::ErrorKind::Overloaded)
    }

    /// Returns the configured credentials, and those added to the session since.
    pub(crate) fn credentials(&self) -> Vec<Credential> {
        locked(&self.shared.credentials).clone()
    }

    async fn open_replacement(&self) -> Result<Arc<Handle>> {
        let options = Options { credentials: self.credentials(), ..self.factory.options.clone() };
        let opened = open(options, self.factory.connector.clone()).await;
        let opened = Arc::new(
            opened.inspect_err(|error| tracing::warn!(%error, "cannot replace the expired session"))?,
        );
        let mut replacement = locked(&self.factory.replacement);
        // If a concurrent caller opened a replacement first, use that one. Dropping `opened` closes its
        // session.
        if let Some(other) = replacement.upgrade() {
            return Ok(other);
        }
        *replacement = Arc::downgrade(&opened);
        Ok(opened)
    }
}
