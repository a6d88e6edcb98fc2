//! The read barrier for linearizable reads. All waiting reads share one round of Raft's ReadIndex protocol.
//!
//! Reads that arrive while a round is in flight wait for the next one, because a round that began before a
//! read arrived may miss a write that the read must see. Slow rounds overlap, to shorten that wait. On the
//! leader, a round confirms the leadership with a majority (see `leadership_check`). On a follower, a round requests the
//! read index from the leader, which serves the requests of all members from its own shared rounds, unless the two
//! are a quorum (see `follower_quorum`).
//!
//! `rounds` runs them. [`serving`] uses them to track whether this member is current, and `session_touches` to
//! acknowledge session heartbeats.

pub(crate) mod follower_quorum;
mod leadership_check;
pub(crate) mod rounds;
pub mod serving;
pub(crate) mod session_touches;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_state::local_state::LocalState;
use tokio::sync::{Notify, oneshot};

use crate::raft::Node;

/// The maximum number of reads that wait for a read index round. Further reads are rejected.
const WAITING_MAX: usize = 200_000;

/// The queue of reads that wait for the next read index round.
pub(crate) struct Reads {
    node: Node,
    local: Arc<LocalState>,
    /// Whether the leader's last response said that this member is not in the membership.
    is_removed: AtomicBool,
    waiting: Mutex<Vec<Reader>>,
    ready: Notify,
}

/// A caller that waits for a read index.
struct Reader {
    purpose: Purpose,
    index: oneshot::Sender<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Read,
    /// The caller also needs to know that the leader's own requests reach a quorum.
    Probe,
}

impl Reads {
    pub fn new(node: Node, local: Arc<LocalState>) -> Reads {
        Reads {
            node,
            local,
            is_removed: AtomicBool::new(false),
            waiting: Mutex::default(),
            ready: Notify::new(),
        }
    }

    /// Returns once this member has applied everything committed anywhere before the call.
    pub async fn barrier(&self) -> Result<(), Error> {
        loop {
            let known = *self.node.leadership.borrow();
            let index = self.index_for(Purpose::Read).await?;
            if is_injected(InjectedBug::ReadsDoNotWait) {
                return Ok(());
            }
            // The index may be that of an uncommitted entry, which the next leader may not have.
            let replaced = async { self.node.leadership.clone().wait_for(|now| *now != known).await.is_ok() };
            tokio::select! {
                biased;
                applied = self.local.wait_applied(index) => return applied,
                true = replaced => {}
            }
        }
    }

    /// Waits for a read index and returns it. Once this member has applied the log up to that index, it may
    /// serve any read that arrived before this call.
    ///
    /// # Cancel safety
    /// Cancel safe: other waiting reads are not affected.
    pub async fn index(&self) -> Result<u64, Error> {
        self.index_for(Purpose::Probe).await
    }

    async fn index_for(&self, purpose: Purpose) -> Result<u64, Error> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            if waiting.len() >= WAITING_MAX {
                return Err(Error::new(
                    ErrorKind::Overloaded,
                    format!(
                        "too many linearizable reads: {WAITING_MAX} are already waiting for the leader's \
                         read index; retry with backoff"
                    ),
                ));
            }
            waiting.push(Reader { purpose, index: sender });
        }
        self.ready.notify_one();
        receiver.await.map_err(|_| Error::new(ErrorKind::Unavailable, "this member is stopping"))
    }

    fn take(&self) -> Vec<Reader> {
        std::mem::take(&mut *self.waiting.lock())
    }
}
