//! The entries that the leader has submitted to Raft and not yet applied.

use std::collections::VecDeque;

use futures_util::future::BoxFuture;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use quorate_storage::types::TypeConfig;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Group;

/// Raft's response to an entry. `None` if Raft has dropped it.
type Response = BoxFuture<'static, Option<ClientWriteResult<TypeConfig>>>;

/// The entries in flight, in log order.
pub(super) struct InFlight {
    entries: VecDeque<Entry>,
    earliest_deadline: watch::Sender<Option<Instant>>,
}

struct Entry {
    proposals: Group,
    earliest_deadline: Option<Instant>,
    response: Response,
}

/// What became of an entry.
pub(super) enum Outcome {
    Applied,
    /// Raft did not append the entry, so it is safe to propose its commands again.
    Rejected(Group),
    Unknown,
}

impl InFlight {
    pub fn new(earliest_deadline: watch::Sender<Option<Instant>>) -> InFlight {
        earliest_deadline.send_replace(None);
        InFlight { entries: VecDeque::new(), earliest_deadline }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn push(&mut self, proposals: Group, response: Response) {
        let earliest_deadline = proposals.iter().filter_map(|proposal| proposal.deadline).min();
        self.entries.push_back(Entry { proposals, earliest_deadline, response });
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
        if entry.earliest_deadline.is_some() {
            self.publish();
        }
        Some(match response {
            Some(Ok(_)) => Outcome::Applied,
            Some(Err(ClientWriteError::ForwardToLeader(_))) => Outcome::Rejected(entry.proposals),
            Some(Err(_)) | None => Outcome::Unknown,
        })
    }

    fn publish(&self) {
        self.earliest_deadline
            .send_replace(self.entries.iter().filter_map(|entry| entry.earliest_deadline).min());
    }
}
