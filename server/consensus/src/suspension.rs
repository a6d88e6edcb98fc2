//! State shared by Raft's network and the watchdog: whether this member may send Raft messages, and which
//! peers are still in contact with it.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use crate::serving::StaleReason;

/// The maximum number of peers whose requests are recorded between two polls of the watchdog.
const PEERS_MAX: usize = 1024;

/// Tracks whether this member is suspended because of a fault that would block writes. A suspended member
/// sends no appends, heartbeats or vote requests, so the others elect a new leader. It still votes and
/// accepts entries.
#[derive(Debug, Default)]
pub struct Suspension {
    reason: watch::Sender<Option<StaleReason>>,
    contacts: Mutex<Contacts>,
}

/// The peers that were in contact with this member since the watchdog's last poll.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// Peers that responded to a heartbeat. A follower responds only after syncing the entries it has received.
    pub responded: BTreeSet<u64>,
    /// Peers that sent a request, on a connection that they opened.
    pub requested: BTreeSet<u64>,
}

impl Suspension {
    /// Returns why this member is suspended, if it is.
    pub(super) fn reason(&self) -> Option<StaleReason> {
        *self.reason.borrow()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<StaleReason>> {
        self.reason.subscribe()
    }

    pub(super) fn set(&self, reason: Option<StaleReason>) {
        self.reason.send_replace(reason);
    }

    pub(super) fn record_response(&self, peer: u64) {
        self.contacts().responded.insert(peer);
    }

    pub(super) fn record_request(&self, peer: u64) {
        let mut contacts = self.contacts();
        // Limit the size of the set, because it is emptied only on a leader, and handshakes may come from any
        // member id.
        if contacts.requested.len() < PEERS_MAX {
            contacts.requested.insert(peer);
        }
    }

    /// Returns the peers that were in contact since the last call, and clears the record.
    pub(super) fn take_contacts(&self) -> Contacts {
        std::mem::take(&mut self.contacts())
    }

    fn contacts(&self) -> MutexGuard<'_, Contacts> {
        self.contacts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
