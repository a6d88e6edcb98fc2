//! Leader-only work, fenced by term.
//!
//! The leader bases some writes on its own observations. Examples are health check results, data imported
//! from linked clusters, and the published member list. Such a write is valid only in that leader's term,
//! because the next leader may already have written something newer.
//!
//! This work runs on a *fenced* [`Coordinator`]: every write through that handle is appended to the log in
//! that term or not at all. The write is never forwarded to another leader and never resent. The
//! [`write`](mod@crate::write) module attaches the term to each write, and the proposer in
//! [`quorate_consensus`] enforces it.

use quorate_consensus::Leadership;
use quorate_runtime::backoff::Backoff;

use crate::{Coordinator, System};

impl System<'_> {
    /// If this member is the leader, returns a fenced handle, whose writes are appended only in the current
    /// term.
    pub fn as_leader(self) -> Option<Coordinator> {
        let Leadership { leader, term } = *self.0.replica().leadership().borrow();
        (leader == Some(self.0.member())).then(|| self.0.fenced(term))
    }

    /// Runs `task` with a fenced handle in every term in which this member is the leader, and cancels it when the term
    /// ends. The task starts once all entries of earlier terms are applied.
    pub async fn while_leader<F: Future<Output = ()>>(self, task: impl Fn(Coordinator) -> F) {
        let mut leadership = self.0.replica().leadership();
        loop {
            leadership.mark_unchanged();
            let work = async {
                if let Some(leader) = self.as_leader() {
                    let mut backoff = Backoff::default();
                    while self.0.replica().read_barrier().await.is_err() {
                        backoff.wait().await;
                    }
                    task(leader).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = work => {}
            }
        }
    }
}
