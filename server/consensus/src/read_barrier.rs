//! The read barrier for linearizable reads. All waiting reads share one round of Raft's ReadIndex protocol.
//!
//! Reads that arrive while a round is in flight wait for the next one, because a round that began before a
//! read arrived may miss a write that the read must see. On the leader, a round confirms the leadership with
//! a majority (see `leadership_check`). On a follower, a round requests the read index from the leader, which
//! serves the requests of all members from its own shared rounds.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::leadership_check::LeadershipCheck;
use crate::messages::{PeerRequest, PeerResponse};
use crate::{Inner, Leadership, Replica};

/// The maximum number of reads that wait for a read index round. Further reads are rejected.
const WAITING_MAX: usize = 200_000;

/// The queue of reads that wait for the next read index round.
#[derive(Debug, Default)]
pub struct Barrier {
    waiting: Mutex<Vec<oneshot::Sender<u64>>>,
    ready: Notify,
}

impl Barrier {
    /// Waits for a read index and returns it. Once this member has applied the log up to that index, it may
    /// serve any read that arrived before this call.
    ///
    /// # Cancel safety
    /// Cancel safe: other waiting reads are not affected.
    pub async fn index(&self) -> Result<u64, Error> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
            if waiting.len() >= WAITING_MAX {
                return Err(Error::new(
                    ErrorKind::Overloaded,
                    format!(
                        "too many linearizable reads: {WAITING_MAX} are already waiting for the leader's \
                         read index; retry with backoff"
                    ),
                ));
            }
            waiting.push(sender);
        }
        self.ready.notify_one();
        receiver.await.map_err(|_| Error::new(ErrorKind::Unavailable, "this member is stopping"))
    }

    fn take(&self) -> Vec<oneshot::Sender<u64>> {
        std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Runs read index rounds on demand until shutdown.
pub(super) async fn run(inner: Arc<Inner>, mut leadership: watch::Receiver<Leadership>) {
    let mut confirmation = LeadershipCheck::new(inner.clone());
    loop {
        inner.barrier.ready.notified().await;
        let (mut waiting, mut backoff) = (inner.barrier.take(), Backoff::default());
        while !waiting.is_empty() {
            let leader = leadership.borrow_and_update().leader;
            let index = tokio::select! {
                biased;
                // A deposed leader may never respond, so retry with the new one.
                Ok(()) = leadership.changed() => None,
                index = round(&inner, &mut confirmation, leader) => index,
            };
            match index {
                Some(index) => {
                    backoff.reset();
                    inner.lease.confirm();
                    inner.serving.is_removed.send_if_modified(std::mem::take);
                    for reader in waiting.drain(..) {
                        let _ = reader.send(index);
                    }
                }
                None => {
                    if leadership.borrow().leader == leader {
                        tokio::select! {
                            biased;
                            Ok(()) = leadership.changed() => backoff.reset(),
                            () = backoff.wait() => {}
                        }
                    }
                    waiting.retain(|reader| !reader.is_closed());
                }
            }
            waiting.extend(inner.barrier.take());
        }
    }
}

async fn round(inner: &Inner, confirmation: &mut LeadershipCheck, leader: Option<MemberId>) -> Option<u64> {
    let (leader, limit) = (leader?, inner.timing.of_quorum().quorum_round());
    if leader == inner.member {
        return timeout(limit, confirmation.round()).await.ok().flatten();
    }
    if is_injected(InjectedBug::FollowersSkipReadIndex) {
        return Some(inner.local.progress_now().index);
    }
    match inner.call_member(leader.0, &PeerRequest::ReadIndex, limit).await {
        Ok(PeerResponse::ReadIndex(index)) => Some(index),
        Ok(PeerResponse::NotMember) => {
            inner.serving.is_removed.send_replace(true);
            sleep(limit / 2).await;
            None
        }
        Ok(_) | Err(_) => None,
    }
}

impl Replica {
    /// Returns once this member has applied everything committed anywhere before the call.
    ///
    /// # Errors
    /// `Overloaded` if too many reads are waiting; `Unavailable` if the member is stopping. Without a quorum,
    /// the call keeps waiting instead of failing.
    pub async fn read_barrier(&self) -> Result<(), Error> {
        self.inner.read_barrier().await
    }
}

impl Inner {
    pub(crate) async fn read_barrier(&self) -> Result<(), Error> {
        let index = self.barrier.index().await?;
        if is_injected(InjectedBug::ReadsDoNotWait) {
            return Ok(());
        }
        self.local.wait_applied(index).await
    }
}
