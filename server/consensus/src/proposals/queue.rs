//! The bounded queue of commands that wait for the [proposer](crate::proposals::proposer).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_core::access::tenants::Tenants;
use quorate_core::error::{Error, ErrorKind};
use quorate_runtime::handoff::Handoff;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Semaphore, mpsc, watch};

use super::fair_queue::{FairQueue, is_large};
use super::window::ENTRIES_IN_FLIGHT;
use super::{ENTRY_BYTES, Group};

/// The capacity of the proposal queue, in groups of commands that were submitted together. Further writes wait.
const QUEUE_GROUPS: usize = 8192;
/// The capacity of the proposal queue, in bytes. Further writes wait.
const QUEUE_BYTES: usize = 64 << 20;
/// The maximum number of queued commands that the leader has issued itself, such as session expiries. Further
/// ones are rejected, and the caller retries later.
const QUEUE_LEADER_ONLY: usize = 8192;
/// The maximum number of items dequeued at once. Each item is a group of commands that were submitted
/// together.
const TAKE_GROUPS: usize = 1024;
/// The proposer fills a batch by dequeuing this many items (groups of commands) at a time, and checks the
/// batch's size after each step.
const TAKE_STEP: usize = 16;
/// The maximum number of bytes dequeued at once. Further commands stay in the queue, where they count towards
/// its size limit.
const TAKE_BYTES: usize = ENTRIES_IN_FLIGHT * ENTRY_BYTES;

/// The queue's sending end.
#[derive(Clone, Debug)]
pub struct ProposalQueue {
    sender: mpsc::Sender<Group>,
    /// The number of commands that the receiving end has moved from the channel to its per-tenant queues,
    /// where they still wait to be proposed.
    in_fair_queue: Arc<AtomicUsize>,
    permits: Arc<Semaphore>,
    leader_only: mpsc::Sender<LeaderCommand>,
    handoff: Arc<Handoff>,
}

/// The queue's receiving end.
pub struct ProposalReceiver {
    pub(super) groups: Groups,
    /// Per-tenant queues that keep one tenant's commands, or large commands, from delaying all others. They
    /// are bypassed when no quotas exist and no large command is waiting.
    queues: FairQueue,
    /// The size in bytes of the commands that wait in the per-tenant queues. These bytes still count towards
    /// the proposal queue's capacity.
    held: usize,
    tenants: watch::Receiver<Arc<Tenants>>,
    /// The free capacity of the proposal queue, as one permit per byte. Dequeuing commands releases their
    /// permits.
    permits: Arc<Semaphore>,
    pub(super) leader_only: mpsc::Receiver<LeaderCommand>,
}

/// The receiving end of the channel that carries groups of commands to the proposer.
///
/// A send does not wake the proposer at once. The sending thread first runs its other ready tasks (see
/// [`Handoff`]), which may send more commands. Writes from many sessions can thus share one log entry.
pub(super) struct Groups {
    channel: mpsc::Receiver<Group>,
    handoff: Arc<Handoff>,
    in_fair_queue: Arc<AtomicUsize>,
}

/// A command that the leader has issued itself, such as a session expiry, and the term in which it did so.
/// The command is dropped unless this member is still the leader in that term.
pub struct LeaderCommand {
    pub(super) term: u64,
    pub(super) command: Bytes,
}

impl ProposalQueue {
    /// Queues a group, waiting while the queue is full.
    pub async fn push(&self, group: Group) -> Result<(), Error> {
        let permits = tokio::select! {
            biased;
            permits = self.permits.acquire_many(queue_bytes(&group)) => permits.map_err(|_| stopped())?,
            () = self.sender.closed() => return Err(stopped()),
        };
        self.sender.send(group).await.map_err(|_| stopped())?;
        permits.forget();
        self.handoff.notify();
        Ok(())
    }

    /// Queues a group without waiting.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full. Retry with backoff.
    pub fn try_push(&self, group: Group) -> Result<(), Error> {
        let Ok(permits) = self.permits.try_acquire_many(queue_bytes(&group)) else {
            return Err(Error::new(
                ErrorKind::Overloaded,
                format!("proposal queue is full ({} MiB); retry with backoff", QUEUE_BYTES >> 20),
            ));
        };
        self.sender.try_send(group).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Error::new(
                ErrorKind::Overloaded,
                format!(
                    "proposal queue is full ({QUEUE_GROUPS} batches of writes are waiting); retry with \
                     backoff"
                ),
            ),
            mpsc::error::TrySendError::Closed(_) => stopped(),
        })?;
        permits.forget();
        self.handoff.notify();
        Ok(())
    }

    /// Queues a command that this member has issued as the leader of `term`, such as a session expiry. Does
    /// not wait.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full. The caller should check later whether the command is still needed.
    pub fn try_push_as_leader(&self, term: u64, command: Bytes) -> Result<(), Error> {
        self.leader_only.try_send(LeaderCommand { term, command }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Error::new(
                ErrorKind::Overloaded,
                format!(
                    "proposal queue is full ({QUEUE_LEADER_ONLY} of the leader's internal commands are \
                     waiting)"
                ),
            ),
            mpsc::error::TrySendError::Closed(_) => stopped(),
        })
    }

    /// Returns the length of the queue: the number of command groups in the channel, plus the number of
    /// commands that have moved on to the per-tenant queues.
    pub fn depth(&self) -> usize {
        self.sender.max_capacity() - self.sender.capacity() + self.in_fair_queue.load(Ordering::Relaxed)
    }
}

impl ProposalReceiver {
    /// Dequeues waiting groups of commands and appends them to `taken`, up to a limit on their number and
    /// total size. The groups in `taken` then no longer count towards the queue's capacity.
    pub(super) fn take_more(&mut self, taken: &mut Vec<Group>) {
        let tenants = self.tenants.borrow_and_update().clone();
        if !tenants.is_empty() || self.queues.count() > 0 {
            return self.take_fairly(&tenants, taken);
        }
        let mut bytes = 0;
        let mut counted = 0;
        loop {
            if taken[counted..].iter().flatten().any(is_large) {
                return self.take_fairly(&tenants, taken);
            }
            bytes += taken[counted..].iter().map(|group| queue_bytes(group) as usize).sum::<usize>();
            counted = taken.len();
            if bytes >= TAKE_BYTES || counted >= TAKE_GROUPS || !self.groups.take_ready(taken) {
                break;
            }
        }
        self.permits.add_permits(bytes);
    }

    /// Dequeues commands into `taken`, in round-robin order across tenants. First moves all waiting commands
    /// from the channel to the per-tenant queues, to avoid head-of-line blocking.
    fn take_fairly(&mut self, tenants: &Tenants, taken: &mut Vec<Group>) {
        loop {
            for group in taken.drain(..) {
                self.held += queue_bytes(&group) as usize;
                group.into_iter().for_each(|command| self.queues.push(tenants, command));
            }
            if !self.groups.take_ready(taken) {
                break;
            }
        }
        let batch = self.queues.take(TAKE_BYTES);
        // A group holds at most `QUEUE_BYTES` permits, so its commands may be larger than what it holds.
        let released = match self.queues.count() {
            0 => self.held,
            _ => self.held.min(batch.iter().map(|proposal| proposal.command.len()).sum()),
        };
        self.held -= released;
        self.permits.add_permits(released);
        self.groups.in_fair_queue.store(self.queues.count(), Ordering::Relaxed);
        taken.push(batch);
    }
}

impl Groups {
    /// Waits until there are commands to propose. Returns at once if the per-tenant queues hold any;
    /// otherwise receives one group of commands from the channel and adds it to `taken`. Returns false if the
    /// channel is closed.
    ///
    /// # Cancel safety
    /// Cancel safe: no group is lost.
    pub(super) async fn next(&mut self, taken: &mut Vec<Group>) -> bool {
        while self.in_fair_queue.load(Ordering::Relaxed) == 0 {
            match self.channel.try_recv() {
                Ok(group) => {
                    taken.push(group);
                    break;
                }
                Err(TryRecvError::Empty) => self.handoff.notified().await,
                Err(TryRecvError::Disconnected) => return false,
            }
        }
        true
    }

    /// Adds a few more groups to `taken` without waiting. Returns false if there are none.
    fn take_ready(&mut self, taken: &mut Vec<Group>) -> bool {
        self.channel.recv_many(taken, TAKE_STEP).now_or_never().is_some_and(|count| count > 0)
    }
}

/// Returns how many bytes of queue capacity a command group needs. The result is capped at the total
/// capacity, so that any group fits an empty queue.
fn queue_bytes(group: &Group) -> u32 {
    group.iter().map(|proposal| proposal.command.len()).sum::<usize>().min(QUEUE_BYTES) as u32
}

fn stopped() -> Error {
    Error::new(ErrorKind::Unavailable, "this member is stopping")
}

/// Creates the proposal queue. Its receiving end goes to the proposer.
pub fn proposal_queue(
    tenants: watch::Receiver<Arc<Tenants>>,
    handoff: Arc<Handoff>,
) -> (ProposalQueue, ProposalReceiver) {
    let (sender, channel) = mpsc::channel(QUEUE_GROUPS);
    let (leader_only, leader_only_receiver) = mpsc::channel(QUEUE_LEADER_ONLY);
    let permits = Arc::new(Semaphore::new(QUEUE_BYTES));
    let in_fair_queue = Arc::new(AtomicUsize::new(0));
    let queued = ProposalReceiver {
        groups: Groups { channel, handoff: handoff.clone(), in_fair_queue: in_fair_queue.clone() },
        queues: FairQueue::default(),
        held: 0,
        tenants,
        permits: permits.clone(),
        leader_only: leader_only_receiver,
    };
    (ProposalQueue { sender, in_fair_queue, permits, leader_only, handoff }, queued)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn no_tenants() -> watch::Receiver<Arc<Tenants>> {
        watch::channel(Arc::default()).1
    }

    fn group(bytes: usize) -> Group {
        vec![Bytes::from(vec![0; bytes]).into()]
    }

    #[tokio::test(start_paused = true)]
    async fn full_queue_blocks_senders_and_resumes_in_order() {
        const PIECE: usize = 64 << 10;
        let (queue, mut queued) = proposal_queue(no_tenants(), Arc::default());
        for _ in 0..QUEUE_BYTES / PIECE {
            queue.push(group(PIECE)).await.expect("the queue has capacity");
        }
        let rejected = queue.try_push(group(1)).map_err(|error| error.kind);
        assert_eq!(rejected, Err(ErrorKind::Overloaded));
        let mut next = std::pin::pin!(queue.push(group(7)));
        assert!(tokio::time::timeout(Duration::from_secs(60), &mut next).await.is_err());
        let mut taken = Vec::new();
        queued.take_more(&mut taken);
        assert_eq!(taken.len(), TAKE_BYTES / PIECE, "dequeuing stops at the in-flight limit");
        next.await.expect("capacity was released");
        queue.try_push(group(8)).expect("capacity remains for other senders");
        while taken.len() < QUEUE_BYTES / PIECE + 2 {
            let mut more = Vec::new();
            queued.take_more(&mut more);
            taken.append(&mut more);
        }
        assert_eq!(taken[taken.len() - 2..].iter().map(queue_bytes).collect::<Vec<_>>(), [7, 8]);
        assert_eq!(queue.permits.available_permits(), QUEUE_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn fair_queue_commands_hold_capacity_until_dequeued() {
        let tenants = Arc::new(Tenants::from([("/a".into(), Default::default())]));
        let (queue, mut queued) = proposal_queue(watch::channel(tenants).1, Arc::default());
        for _ in 0..QUEUE_BYTES / ENTRY_BYTES {
            queue.push(group(ENTRY_BYTES)).await.expect("the queue has capacity");
        }
        let (mut taken, mut count) = (Vec::new(), 0);
        queued.take_more(&mut taken);
        assert!(
            queue.try_push(group(TAKE_BYTES + ENTRY_BYTES)).is_err(),
            "most commands still hold queue capacity"
        );
        while queue.depth() > 0 {
            count += taken.drain(..).flatten().count();
            queued.take_more(&mut taken);
            tokio::task::yield_now().await;
        }
        count += taken.drain(..).flatten().count();
        assert_eq!((count, queue.permits.available_permits()), (QUEUE_BYTES / ENTRY_BYTES, QUEUE_BYTES));
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_push_leaks_no_capacity() {
        let (queue, mut queued) = proposal_queue(no_tenants(), Arc::default());
        for _ in 0..QUEUE_GROUPS {
            queue.try_push(group(1)).expect("the queue has capacity");
        }
        assert!(tokio::time::timeout(Duration::from_secs(1), queue.push(group(1))).await.is_err());
        queue.try_push(group(1)).expect_err("the group limit is reached");
        while queue.depth() > 0 {
            queued.take_more(&mut Vec::new());
            tokio::task::yield_now().await;
        }
        assert_eq!(queue.permits.available_permits(), QUEUE_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_push_fails_when_the_queue_closes() {
        let (queue, queued) = proposal_queue(no_tenants(), Arc::default());
        queue.push(group(QUEUE_BYTES + 1)).await.expect("an empty queue accepts a group of any size");
        let waits = queue.push(group(1));
        let ends = async { drop(queued) };
        assert_eq!(tokio::join!(waits, ends).0.map_err(|error| error.kind), Err(ErrorKind::Unavailable));
    }
}
