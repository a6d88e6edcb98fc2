//! Saves *commit notices*: appends without entries, which only advance a follower's commit index.
//!
//! A notice costs a follower more than an entry does, and the next entry would carry the same index. So while entries
//! follow each other closely, a notice waits briefly for the next one. It does not wait if the follower has recently
//! forwarded a write, whose client gets its response only after the notice. An isolated write is never delayed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use quorate_storage::types::TypeConfig;
use tokio::time::{Instant, timeout};

/// An entry follows closely if it comes this soon after a notice. A notice waits as long.
const WAIT: Duration = Duration::from_millis(1);
/// The number of close entries after which notices wait. The next write may itself depend on the notice, as when a
/// watcher at the follower causes it. Only one in this many writes then loses [`WAIT`].
const STREAK_MIN: u32 = 64;

type Request = AppendEntriesRequest<TypeConfig>;

/// The followers that have forwarded writes since their latest request. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct CommitNotices {
    forwarders: Arc<Mutex<BTreeSet<u64>>>,
}

impl CommitNotices {
    /// Records that a client of `follower` waits for a write.
    pub fn record_forwarded(&self, follower: u64) {
        self.forwarders.lock().insert(follower);
    }

    /// Passes on the `requests` for `follower`, without the notices that the next request replaces in time.
    pub fn coalesce<S>(&self, follower: u64, requests: S) -> impl Stream<Item = Request> + use<S>
    where
        S: Stream<Item = Request> + Unpin,
    {
        let coalescer = Coalescer {
            requests: requests.fuse(),
            notices: self.clone(),
            follower,
            streak: 0,
            noticed_at: None,
            is_awaited: false,
        };
        stream::unfold(coalescer, |mut coalescer| async { Some((coalescer.next().await?, coalescer)) })
    }
}

struct Coalescer<S> {
    requests: stream::Fuse<S>,
    notices: CommitNotices,
    follower: u64,
    /// The number of consecutive close entries since the follower last forwarded a write.
    streak: u32,
    /// When the latest request was sent, if it was a notice.
    noticed_at: Option<Instant>,
    /// Whether the follower has forwarded a write since the last notice.
    is_awaited: bool,
}

impl<S: Stream<Item = Request> + Unpin> Coalescer<S> {
    async fn next(&mut self) -> Option<Request> {
        let request = self.requests.next().await?;
        if self.notices.forwarders.lock().remove(&self.follower) {
            self.streak = 0;
            self.is_awaited = true;
        }
        if !request.entries.is_empty() {
            let is_close = self.noticed_at.take().is_none_or(|at| at.elapsed() <= WAIT);
            self.streak = if is_close { self.streak.saturating_add(1) } else { 0 };
            return Some(request);
        }
        if self.streak >= STREAK_MIN {
            match timeout(WAIT, self.requests.next()).await {
                // Each request carries the latest commit index.
                Ok(Some(next)) => return Some(next),
                Ok(None) | Err(_) => self.streak = 0,
            }
        } else if !std::mem::take(&mut self.is_awaited) {
            // The leader's own clients get their responses first.
            tokio::task::yield_now().await;
        }
        self.noticed_at = Some(Instant::now());
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;
    use quorate_storage::types::{CommittedLeaderId, Entry, LogId, Vote};
    use tokio::time::sleep;

    use super::*;

    const FOLLOWER: u64 = 2;
    const WRITES: u64 = 200;

    /// Commits writes that are `pause` apart, and returns the commit index of each notice that is sent.
    async fn notices_sent(pause: Duration, forwarder: u64) -> Vec<u64> {
        let notices = CommitNotices::default();
        let id = |index| LogId::new(CommittedLeaderId { term: 1, node_id: 1 }, index);
        let request = |entries, committed| Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries,
            leader_commit: Some(id(committed)),
        };
        let write = async |index| {
            sleep(pause).await;
            notices.record_forwarded(forwarder);
            stream::iter([request(vec![Entry::new_blank(id(index))], index - 1), request(Vec::new(), index)])
        };
        let requests = Box::pin(stream::iter(1..=WRITES).then(write).flatten().chain(stream::pending()));
        let sent = notices.coalesce(FOLLOWER, requests).take_until(sleep(Duration::from_secs(60)));
        let (empty, full): (Vec<_>, Vec<_>) =
            sent.collect::<Vec<_>>().await.into_iter().partition(|request| request.entries.is_empty());
        assert_eq!(full.len() as u64, WRITES, "every entry is sent");
        empty.iter().filter_map(|notice| notice.leader_commit).map(|id| id.index).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn close_entries_replace_the_notices_between_them_but_not_the_last() {
        let expected: Vec<u64> = (1..u64::from(STREAK_MIN)).chain([WRITES]).collect();
        assert_eq!(notices_sent(Duration::ZERO, FOLLOWER + 1).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn isolated_writes_and_the_followers_own_writes_keep_their_notices() {
        let all: Vec<u64> = (1..=WRITES).collect();
        assert_eq!(notices_sent(10 * WAIT, FOLLOWER + 1).await, all);
        assert_eq!(notices_sent(Duration::ZERO, FOLLOWER).await, all);
    }
}
