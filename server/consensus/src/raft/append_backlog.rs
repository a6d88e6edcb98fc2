//! Merges the requests of an append stream that Raft has not taken yet.
//!
//! openraft takes 64 requests of a stream, and further ones only as it syncs those. A follower with a slow disk
//! would therefore fall ever further behind a leader that sends each small entry on its own.

use std::collections::VecDeque;

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use quorate_storage::types::{LogId, TypeConfig};

type Request = AppendEntriesRequest<TypeConfig>;

/// The stream is not read while the backlog has this many bytes.
const BYTES_MAX: usize = 1 << 20;

/// The requests that wait for Raft. There is a second one only if it does not continue the first.
#[derive(Default)]
pub(super) struct Backlog {
    /// Each with its encoded size.
    requests: VecDeque<(Request, usize)>,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.requests.len() > 1 || self.requests.front().is_some_and(|(_, bytes)| *bytes >= BYTES_MAX)
    }

    pub fn push(&mut self, request: Request, bytes: usize) {
        match self.requests.back_mut() {
            Some((queued, size))
                if queued.vote == request.vote && queued.last_log_id() == request.prev_log_id =>
            {
                queued.entries.extend(request.entries);
                queued.leader_commit = request.leader_commit;
                *size += bytes;
            }
            _ => self.requests.push_back((request, bytes)),
        }
    }

    pub fn pop(&mut self) -> Option<Request> {
        self.requests.pop_front().map(|(request, _)| request)
    }
}

/// The last log ids of the requests for which the leader expects a response. It counts the responses, so each
/// part of a merged request gets its own. A request that only advances the commit index gets none.
#[derive(Default)]
pub(super) struct Expected(Mutex<Ends>);

#[derive(Default)]
struct Ends {
    pending: VecDeque<Option<LogId>>,
    /// The last log id of the latest request, or `None` before the first request.
    newest: Option<Option<LogId>>,
}

impl Expected {
    pub fn push(&self, last: Option<LogId>) {
        let mut ends = self.0.lock();
        if ends.newest.replace(last) != Some(last) {
            ends.pending.push_back(last);
        }
    }

    /// Removes the oldest id, if the log matches the leader's at least that far.
    pub fn pop_through(&self, matching: Option<LogId>) -> Option<Option<LogId>> {
        self.0.lock().pending.pop_front_if(|last| *last <= matching)
    }
}
