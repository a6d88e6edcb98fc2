//! Disconnects clients whose credentials are no longer valid.

use quorate_core::access::accounts;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::state::State;

use super::LocalState;
use super::watches::Watcher;

impl LocalState {
    /// Revalidates every connection that authenticated with a password or token, whether or not it has a
    /// session. Calls `check` with each connection's identities, and closes the connection if that returns an
    /// error.
    pub fn close_watchers(&self, check: impl Fn(&State, &[Identity]) -> Result<(), Error>) {
        let revocable = |watcher: &&Watcher| accounts::are_revocable(&watcher.identities);
        let handles = |watcher: &Watcher| (watcher.identities.clone(), watcher.outbox.clone());
        let watchers: Vec<_> = self.lock().watchers.values().filter(revocable).map(handles).collect();
        // Lock the state for each watcher separately, so that a long sweep does not delay writes.
        for (identities, outbox) in watchers {
            if let Err(error) = self.with_state(|state| check(state, &identities)) {
                outbox.close(error);
            }
        }
    }
}
