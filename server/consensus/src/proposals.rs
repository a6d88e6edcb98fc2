//! The methods of [`Replica`] that submit commands. [`crate::proposer`] turns them into log entries.

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::error::Error;
use quorate_transport::peer::StreamKind;
use tokio::sync::watch;

use crate::Replica;
use crate::proposer::{Capacity, Group};

impl Replica {
    /// Queues a group of commands in order, waiting while the queue is full.
    pub async fn propose(&self, group: Group) -> Result<(), Error> {
        self.inner.queue.push(group).await
    }

    /// Queues one command, or fails with `Overloaded` if the queue is full.
    pub fn try_propose(&self, command: Bytes) -> Result<(), Error> {
        self.inner.queue.try_push(vec![command])
    }

    /// Queues a command that this member has issued as the leader of `term`, such as a session expiry. The
    /// command is dropped if the member is no longer the leader of that term when it is dequeued. Fails with
    /// `Overloaded` if the queue is full.
    pub fn try_propose_as_leader(&self, term: u64, command: Bytes) -> Result<(), Error> {
        self.inner.queue.try_push_as_leader(term, command)
    }

    /// Subscribes to a counter that increases whenever proposed commands may have been lost.
    pub fn lost(&self) -> watch::Receiver<u64> {
        self.inner.lost.subscribe()
    }

    /// Returns whether commands are still queued, being forwarded or being replicated, as far as this member can see.
    pub fn has_commands_in_flight(&self) -> bool {
        let inner = &self.inner;
        let leader = inner.leadership.borrow().leader;
        let last = inner.raft.metrics().borrow_watched().last_log_index;
        inner.queue.depth() > 0
            || last > Some(inner.local.progress_now().index)
            || inner.lease.is_receiving()
            || leader.is_some_and(|leader| inner.stream_progress(leader.0, StreamKind::Propose).in_flight > 0)
    }

    /// Returns the number of command groups waiting to be proposed.
    pub fn proposal_queue_depth(&self) -> usize {
        self.inner.queue.depth()
    }

    /// Returns why the leader currently rejects all writes, if it does.
    pub fn write_rejection(&self) -> Option<String> {
        self.inner.write_rejection.borrow().clone()
    }

    /// Records whether this machine is low on disk space or memory. That determines which writes this member
    /// rejects while it is the leader.
    pub fn set_capacity(&self, capacity: Capacity) {
        self.inner.capacity.send_if_modified(|known| std::mem::replace(known, capacity) != capacity);
    }
}
