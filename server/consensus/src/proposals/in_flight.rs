//! The entries that the leader has submitted to Raft and not yet applied.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use quorate_storage::types::TypeConfig;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Group;
use super::window::Load;

/// Raft's response to an entry. `None` if Raft has dropped it.
type Response = BoxFuture<'static, Option<ClientWriteResult<TypeConfig>>>;

/// The entries in flight, in log order.
pub(super) struct InFlight {
    entries: VecDeque<Entry>,
    bytes: usize,
    earliest_deadline: watch::Sender<Option<Instant>>,
}

struct Entry {
    proposals: Group,
    bytes: usize,
    proposed_at: Instant,
    earliest_deadline: Option<Instant>,
    response: Response,
}

/// What became of an entry.
pub(super) enum Outcome {
    Applied {
        bytes: usize,
        took: Duration,
    },
    /// Raft did not append the entry, so it is safe to propose its commands again.
    Rejected(Group),
    Unknown,
}

impl InFlight {
    pub fn new(earliest_deadline: watch::Sender<Option<Instant>>) -> InFlight {
        earliest_deadline.send_replace(None);
        InFlight { entries: VecDeque::new(), bytes: 0, earliest_deadline }
    }

    pub fn load(&self) -> Load {
        let oldest = self.entries.front().map_or(0, |entry| entry.bytes);
        Load { entries: self.entries.len(), bytes: self.bytes - oldest }
    }

    pub fn push(&mut self, proposals: Group, bytes: usize, proposed_at: Instant, response: Response) {
        let earliest_deadline = proposals.iter().filter_map(|proposal| proposal.deadline).min();
        self.entries.push_back(Entry { proposals, bytes, proposed_at, earliest_deadline, response });
        self.bytes += bytes;
        if earliest_deadline.is_some() {
            self.publish();
        }
    }

    /// Waits for the outcome of the oldest entry. Returns `None` if there is none.
    ///
    /// # Cancel safety
    /// Cancel safe: the entry stays until its outcome is returned.
    pub async fn next(&mut self) -> Option<Outcome> {
        let response = (&mut self.entries.front_mut()?.response).await;
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.bytes;
        if entry.earliest_deadline.is_some() {
            self.publish();
        }
        Some(match response {
            Some(Ok(_)) => Outcome::Applied { bytes: entry.bytes, took: entry.proposed_at.elapsed() },
            Some(Err(ClientWriteError::ForwardToLeader(_))) => Outcome::Rejected(entry.proposals),
            Some(Err(_)) | None => Outcome::Unknown,
        })
    }

    fn publish(&self) {
        self.earliest_deadline
            .send_replace(self.entries.iter().filter_map(|entry| entry.earliest_deadline).min());
    }
}
