//! Opens a replacement for an expired session, with the same options and credentials.
//!
//! The new session starts without ephemeral nodes, locks and watches: they ended with the old one.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::{Handle, SessionState, open};
use crate::connector::Connector;
use crate::error::{Error, Result};
use crate::options::Options;

/// Holds what is needed to open a replacement session. The `Debug` output is empty because of the
/// credentials.
pub(crate) struct Opening {
    options: Options,
    connector: Connector,
    /// The replacement session, as long as a client still holds it.
    successor: Mutex<Weak<Handle>>,
}

impl Opening {
    pub(super) fn new(options: Options, connector: Connector) -> Opening {
        Opening { options, connector, successor: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, Weak<Handle>> {
        self.successor.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Opening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opening").finish_non_exhaustive()
    }
}

impl Handle {
    /// Returns this handle unless its session has expired. Otherwise returns the replacement that all callers
    /// share, and opens it if necessary.
    pub(crate) async fn successor(self: &Arc<Handle>) -> Result<Arc<Handle>> {
        let mut handle = self.clone();
        loop {
            let state = *handle.state.borrow();
            match state {
                SessionState::Closed => return Err(Error::Closed),
                SessionState::Expired => {}
                SessionState::Connected | SessionState::Suspended => return Ok(handle),
            }
            let known = handle.opening.known().upgrade();
            handle = match known {
                Some(known) => known,
                None => handle.open_successor().await?,
            };
        }
    }

    async fn open_successor(&self) -> Result<Arc<Handle>> {
        let mut options = self.opening.options.clone();
        for credential in self.facts.proved() {
            if !options.credentials.contains(&credential) {
                options.credentials.push(credential);
            }
        }
        let opened = Arc::new(open(options, self.opening.connector.clone()).await?);
        let mut known = self.opening.known();
        // If a concurrent caller opened a replacement first, use that one. Dropping `opened` closes its
        // session.
        if let Some(other) = known.upgrade() {
            return Ok(other);
        }
        *known = Arc::downgrade(&opened);
        Ok(opened)
    }
}
