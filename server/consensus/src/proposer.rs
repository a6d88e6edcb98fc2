//! The proposer: batches commands into log entries on the leader, or forwards them to the leader.
//!
//! One task serves one queue. On the leader it batches the waiting commands, bounded by bytes and count, adds
//! a header with time and entropy, and submits them to Raft as one entry. Two entries are in flight at once,
//! so that the next batch forms while the previous one is synced. A follower forwards commands to the leader
//! in order, on one stream.
//!
//! Callers get their results when the entry is applied, not from Raft's response. When commands may have been
//! lost (a broken stream, a leader that stepped down), the `lost` counter increases, and the coordinator
//! proposes the unapplied commands again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use quorate_core::batch::BatchBuilder;
use quorate_core::breaks::{Break, is_broken};
use quorate_core::command::{Command, Operation, Stamp};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_core::tenants::Tenants;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Duration, Instant, sleep, sleep_until};

use crate::cluster_clock::ClusterClock;
use crate::fair_queue::{Lanes, is_large};
use crate::messages::{Envelope, encode};
use crate::peer_table::Acquaintances;
use crate::throttle::Throttle;
use crate::{Leadership, QuorateRaft};
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_storage::types::{CommittedLeaderId, MemberAddress, Payload, TypeConfig};
use quorate_transport::peer::{PeerError, PeerTransport, StreamKind};
use quorate_transport::rejection::Rejection;

/// The maximum number of queued groups. Beyond this, session writes wait and sessionless calls are rejected.
const QUEUE_GROUPS: usize = 8192;
/// The maximum bytes of queued groups. Beyond this, session writes wait and sessionless calls are rejected.
const QUEUE_BYTES: usize = 64 << 20;
/// The maximum number of queued leader-only commands. Beyond this, the caller retries later.
const QUEUE_JUDGED: usize = 8192;
/// The maximum number of groups dequeued at once.
const TAKE_GROUPS: usize = 1024;
/// The number of groups dequeued between size checks.
const TAKE_STEP: usize = 16;
/// The maximum number of leader-only commands dequeued at once. Each may delete a session with all its
/// ephemeral nodes.
const TAKE_JUDGED: usize = 256;
/// An entry is closed when it holds this many bytes.
const ENTRY_BYTES: usize = 512 << 10;
/// The maximum number of entries in flight: one being synced and one being sent, while new commands
/// accumulate. More entries would be smaller, and each has a fixed cost on every member.
const ENTRIES_UNDER_WAY: usize = 2;
/// Dequeuing stops at this many bytes, so that the remainder stays subject to the queue's limit.
const TAKE_BYTES: usize = ENTRIES_UNDER_WAY * ENTRY_BYTES;
/// The number of messages buffered for the leader before forwarding blocks.
const FORWARD_DEPTH: usize = 16;
/// The pause before retrying after the leader rejected proposals or was unreachable.
const RETRY: Duration = Duration::from_millis(10);
/// The pause after the leader reports a full disk. A new stream that is not rejected within this time clears
/// that condition.
const TAKEN: Duration = Duration::from_millis(200);

/// Commands that are proposed together, in order.
pub type Group = Vec<Bytes>;

/// The disk space and memory left on a member's machine. On the leader it limits writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// Both are above their reserves.
    Enough,
    /// Memory is low: writes that grow the tree are rejected.
    LittleMemory,
    /// Disk space is below the reserve: writes that grow the tree are rejected.
    LittleDisk,
    /// The disk is almost full: nothing is proposed. Queued commands wait, and new calls are rejected.
    NoDisk,
}

/// The queue's sending end.
#[derive(Clone, Debug)]
pub struct ProposalQueue {
    sender: mpsc::Sender<Group>,
    /// The number of commands that have moved from the channel to the fair queues.
    in_lanes: Arc<AtomicUsize>,
    room: Arc<Semaphore>,
    judged: mpsc::Sender<Judged>,
}

/// The queue's receiving end.
pub struct Queued {
    groups: mpsc::Receiver<Group>,
    /// Per-tenant queues, used only while quotas exist or large commands are waiting.
    lanes: Lanes,
    /// Queue bytes held by commands waiting in the per-tenant queues.
    held: usize,
    in_lanes: Arc<AtomicUsize>,
    tenants: watch::Receiver<Arc<Tenants>>,
    /// The free queue capacity in bytes. Dequeuing a group returns its permits.
    room: Arc<Semaphore>,
    judged: mpsc::Receiver<Judged>,
}

/// A leader-only command, fenced by the term in which the leader decided on it.
pub struct Judged {
    term: u64,
    command: Bytes,
}

impl ProposalQueue {
    /// Queues a group, waiting while the queue is full.
    pub async fn push(&self, group: Group) -> Result<(), Error> {
        let room = tokio::select! {
            biased;
            room = self.room.acquire_many(room_of(&group)) => room.map_err(|_| stopped())?,
            () = self.sender.closed() => return Err(stopped()),
        };
        self.sender.send(group).await.map_err(|_| stopped())?;
        room.forget();
        Ok(())
    }

    /// Queues a group without waiting.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full. Retry with backoff.
    pub fn try_push(&self, group: Group) -> Result<(), Error> {
        let Ok(room) = self.room.try_acquire_many(room_of(&group)) else {
            return Err(Error::new(
                ErrorKind::Overloaded,
                format!("proposal queue is full ({} MiB); retry with backoff", QUEUE_BYTES >> 20),
            ));
        };
        self.sender.try_send(group).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Error::new(
                ErrorKind::Overloaded,
                format!("proposal queue is full ({QUEUE_GROUPS} command groups); retry with backoff"),
            ),
            mpsc::error::TrySendError::Closed(_) => stopped(),
        })?;
        room.forget();
        Ok(())
    }

    /// Queues a leader-only command for `term` without waiting.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full. The caller should decide again later.
    pub fn try_push_as_leader(&self, term: u64, command: Bytes) -> Result<(), Error> {
        self.judged.try_send(Judged { term, command }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Error::new(
                ErrorKind::Overloaded,
                format!("proposal queue is full ({QUEUE_JUDGED} leader-only commands)"),
            ),
            mpsc::error::TrySendError::Closed(_) => stopped(),
        })
    }

    /// Returns the number of waiting groups, plus the commands in the fair queues.
    pub fn depth(&self) -> usize {
        self.sender.max_capacity() - self.sender.capacity() + self.in_lanes.load(Ordering::Relaxed)
    }
}

impl Queued {
    /// Dequeues more groups into `taken`, up to the limits, and releases the queue capacity of all of them.
    fn take_more(&mut self, taken: &mut Vec<Group>) {
        let tenants = self.tenants.borrow_and_update().clone();
        if !tenants.is_empty() || self.lanes.count() > 0 {
            return self.take_turns(&tenants, taken);
        }
        let (mut bytes, mut counted) = (0, 0);
        loop {
            if taken[counted..].iter().flatten().any(is_large) {
                return self.take_turns(&tenants, taken);
            }
            bytes += taken[counted..].iter().map(|group| room_of(group) as usize).sum::<usize>();
            counted = taken.len();
            if bytes >= TAKE_BYTES
                || counted >= TAKE_GROUPS
                || self.groups.recv_many(taken, TAKE_STEP).now_or_never().is_none_or(|count| count == 0)
            {
                break;
            }
        }
        self.room.add_permits(bytes);
    }

    /// Dequeues in round-robin order. First moves all waiting commands to the fair queues, to avoid
    /// head-of-line blocking.
    fn take_turns(&mut self, tenants: &Tenants, taken: &mut Vec<Group>) {
        loop {
            for group in taken.drain(..) {
                self.held += room_of(&group) as usize;
                group.into_iter().for_each(|command| self.lanes.push(tenants, command));
            }
            if self.groups.recv_many(taken, TAKE_STEP).now_or_never().is_none_or(|count| count == 0) {
                break;
            }
        }
        let turn = self.lanes.take(TAKE_BYTES);
        let back = match self.lanes.count() {
            0 => self.held,
            _ => self.held.min(turn.iter().map(Bytes::len).sum()),
        };
        self.held -= back;
        self.room.add_permits(back);
        self.in_lanes.store(self.lanes.count(), Ordering::Relaxed);
        taken.push(turn);
    }
}

/// Waits for groups, unless the fair queues already hold commands. Returns 0 if the channel is closed.
///
/// # Cancel safety
/// Cancel safe: no group is lost.
async fn next(groups: &mut mpsc::Receiver<Group>, in_lanes: &AtomicUsize, taken: &mut Vec<Group>) -> usize {
    match in_lanes.load(Ordering::Relaxed) {
        0 => groups.recv_many(taken, TAKE_STEP).await,
        waiting => waiting,
    }
}

/// Returns the queue bytes that a group occupies, capped at the queue's capacity.
fn room_of(group: &[Bytes]) -> u32 {
    group.iter().map(Bytes::len).sum::<usize>().min(QUEUE_BYTES) as u32
}

fn stopped() -> Error {
    Error::new(ErrorKind::Unavailable, "this member is stopping")
}

/// The task that serves the proposal queue.
pub struct Proposer {
    pub(super) raft: QuorateRaft,
    pub(super) transport: Arc<dyn PeerTransport>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) envelope: Envelope,
    pub(super) acquaintances: Arc<Acquaintances>,
    pub(super) environment: Environment,
    pub(super) clock: Arc<ClusterClock>,
    pub(super) metrics: Metrics,
    pub(super) lost: watch::Sender<u64>,
    pub(super) room_left: watch::Receiver<Room>,
    /// Why the leader currently rejects all writes, if it does.
    pub(super) refusal: watch::Sender<Option<String>>,
    pub(super) queue: Queued,
    pub(super) throttle: Throttle,
}

/// Creates the proposal queue. Its receiving end goes to the [`Proposer`].
pub fn proposal_queue(tenants: watch::Receiver<Arc<Tenants>>) -> (ProposalQueue, Queued) {
    let (sender, groups) = mpsc::channel(QUEUE_GROUPS);
    let (judged, judged_receiver) = mpsc::channel(QUEUE_JUDGED);
    let room = Arc::new(Semaphore::new(QUEUE_BYTES));
    let in_lanes = Arc::new(AtomicUsize::new(0));
    let queued = Queued {
        groups,
        lanes: Lanes::default(),
        held: 0,
        in_lanes: in_lanes.clone(),
        tenants,
        room: room.clone(),
        judged: judged_receiver,
    };
    (ProposalQueue { sender, in_lanes, room, judged }, queued)
}

/// Why leading or forwarding ended.
enum Turn {
    /// The leader has changed or is unknown.
    LeaderChanged,
    /// The member is shutting down.
    Stopped,
}

type UnderWay = futures_util::future::BoxFuture<'static, (Payload, Option<ClientWriteResult<TypeConfig>>)>;

impl Proposer {
    /// Serves the queue until shutdown.
    pub async fn run(mut self) {
        loop {
            let leadership = *self.leadership.borrow_and_update();
            if leadership.leader.is_none_or(|leader| leader.0 == self.envelope.from) {
                // A previous leader's rejection no longer applies.
                self.refuse(None);
            }
            let turn = match leadership.leader {
                Some(MemberId(leader)) if leader == self.envelope.from => self.lead(leadership).await,
                Some(MemberId(leader)) => match self.address_of(leader) {
                    Some(address) => self.forward(leader, &address).await,
                    None if is_broken(Break::ForgetsNewLeader) => self.wait_for_change().await,
                    None => self.wait_for_address(leader).await,
                },
                None => self.wait_for_change().await,
            };
            if matches!(turn, Turn::Stopped) {
                return;
            }
        }
    }

    async fn wait_for_change(&mut self) -> Turn {
        match self.leadership.changed().await {
            Ok(()) => Turn::LeaderChanged,
            Err(_) => Turn::Stopped,
        }
    }

    /// Waits for the leader's address. A new member may learn of the leader before it has the membership
    /// entry with that address.
    async fn wait_for_address(&mut self, leader: u64) -> Turn {
        let mut metrics = self.raft.server_metrics();
        while self.address_of(leader).is_none() {
            tokio::select! {
                changed = self.leadership.changed() => {
                    return if changed.is_ok() { Turn::LeaderChanged } else { Turn::Stopped };
                }
                changed = metrics.changed() => if changed.is_err() { return Turn::Stopped },
            }
        }
        Turn::LeaderChanged
    }

    fn address_of(&self, member: u64) -> Option<MemberAddress> {
        let metrics = self.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        membership.membership().get_node(&member).cloned()
    }

    fn voters(&self) -> Vec<u64> {
        self.raft.server_metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    async fn lead(&mut self, leadership: Leadership) -> Turn {
        self.clock.settle(&self.voters()).await;
        let mut under_way: FuturesOrdered<UnderWay> = FuturesOrdered::new();
        let mut taken: Vec<Group> = Vec::new();
        let mut judged: Vec<Judged> = Vec::new();
        loop {
            let room = *self.room_left.borrow_and_update();
            self.refuse(
                (room == Room::NoDisk).then(|| no_disk_room(MemberId(self.envelope.from)).to_string()),
            );
            tokio::select! {
                biased;
                changed = self.leadership.changed() => {
                    self.note_lost();
                    return if changed.is_ok() { Turn::LeaderChanged } else { Turn::Stopped };
                }
                Some((payload, result)) = under_way.next(), if !under_way.is_empty() => {
                    if is_refused(&result) {
                        match self.propose_again(leadership, payload, &mut under_way).await {
                            Some(again) => under_way = again,
                            None => {
                                self.note_lost();
                                return self.wait_for_change().await;
                            }
                        }
                    } else if result.is_none() || matches!(result, Some(Err(_))) {
                        self.note_lost();
                    }
                }
                Ok(()) = self.room_left.changed() => {}
                count = self.queue.judged.recv_many(&mut judged, TAKE_JUDGED),
                    if under_way.len() < ENTRIES_UNDER_WAY && room != Room::NoDisk => {
                    if count == 0 {
                        return Turn::Stopped;
                    }
                    // Include client commands, so that they are not starved when thousands of sessions expire
                    // at once.
                    self.queue.take_more(&mut taken);
                    let of_this_term = judged.drain(..).filter(|judged| judged.term == leadership.term);
                    taken.insert(0, of_this_term.map(|judged| judged.command).collect());
                    self.throttle.admit_all(&mut taken);
                    if self.propose_all(leadership.term, admitted(&mut taken, room), &mut under_way).await.is_none() {
                        return Turn::Stopped;
                    }
                }
                count = next(&mut self.queue.groups, &self.queue.in_lanes, &mut taken),
                    if under_way.len() < ENTRIES_UNDER_WAY && room != Room::NoDisk => {
                    if count == 0 {
                        return Turn::Stopped;
                    }
                    self.queue.take_more(&mut taken);
                    self.throttle.admit_all(&mut taken);
                    if self.propose_all(leadership.term, admitted(&mut taken, room), &mut under_way).await.is_none() {
                        return Turn::Stopped;
                    }
                }
            }
        }
    }

    /// Batches commands into as few entries as the size limit allows.
    fn gather(&self, term: u64, commands: impl Iterator<Item = Bytes>) -> Vec<Payload> {
        let time = self.clock.stamp(term, || self.voters());
        let stamp = Stamp { time, entropy: self.environment.entropy() };
        let mut payloads = Vec::new();
        let mut builder = BatchBuilder::new(stamp);
        let (mut bytes, mut count) = (0, 0_u32);
        for command in commands {
            if count > 0 && bytes + command.len() > ENTRY_BYTES {
                payloads.push(Payload(std::mem::replace(&mut builder, BatchBuilder::new(stamp)).finish()));
                self.metrics.commands_an_entry.observe(f64::from(count));
                (bytes, count) = (0, 0);
            }
            bytes += command.len();
            count += 1;
            self.metrics.commands_proposed.inc();
            builder.push(&command);
        }
        if count > 0 {
            payloads.push(Payload(builder.finish()));
            self.metrics.commands_an_entry.observe(f64::from(count));
        }
        payloads
    }

    /// Batches and proposes the commands. Returns `None` if Raft has stopped.
    async fn propose_all(
        &self,
        term: u64,
        commands: impl Iterator<Item = Bytes>,
        under_way: &mut FuturesOrdered<UnderWay>,
    ) -> Option<()> {
        for payload in self.gather(term, commands) {
            under_way.push_back(self.propose(term, payload).await?);
        }
        Some(())
    }

    /// Appends an entry in `term`, or not at all: Raft may be in a later term than `leadership` shows.
    async fn propose(&self, term: u64, payload: Payload) -> Option<UnderWay> {
        let (responder, answer) = ProgressResponder::complete_only();
        let leader = CommittedLeaderId { term, node_id: self.envelope.from };
        self.raft.write(payload.clone()).with_leader(leader).responder(responder).await.ok()?;
        Some(answer.map(move |result| (payload, result.ok())).boxed())
    }

    /// Proposes again, in order, the entries that Raft rejected for lack of a recent quorum. Returns `None`
    /// if this member is no longer the leader.
    async fn propose_again(
        &mut self,
        leadership: Leadership,
        first: Payload,
        under_way: &mut FuturesOrdered<UnderWay>,
    ) -> Option<FuturesOrdered<UnderWay>> {
        let mut refused = VecDeque::from([first]);
        while let Some((payload, result)) = under_way.next().await {
            if is_refused(&result) {
                refused.push_back(payload);
            }
        }
        sleep(RETRY).await;
        if *self.leadership.borrow() != leadership {
            return None;
        }
        let mut again = FuturesOrdered::new();
        for payload in refused {
            again.push_back(self.propose(leadership.term, payload).await?);
        }
        Some(again)
    }

    async fn forward(&mut self, leader: u64, address: &MemberAddress) -> Turn {
        let (sender, receiver) = mpsc::channel::<Bytes>(FORWARD_DEPTH);
        let outbound = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let address = self.acquaintances.address_of(leader, &address.peer);
        let opening = self.transport.stream(&address, StreamKind::Propose, Box::pin(outbound));
        let opened = tokio::select! {
            biased;
            turn = self.wait_for_change() => return turn,
            opened = opening => opened,
        };
        let mut inbound = match opened {
            Ok(inbound) => inbound,
            Err(error) => {
                tracing::debug!(%error, leader, "failed to open a proposal stream to the leader");
                self.refuse(None);
                sleep(RETRY).await;
                return Turn::LeaderChanged;
            }
        };
        let envelope = Envelope { to: leader, ..self.envelope };
        let mut taken: Vec<Group> = Vec::new();
        let is_taken_at = Instant::now() + TAKEN;
        loop {
            tokio::select! {
                biased;
                changed = self.leadership.changed() => {
                    self.note_lost();
                    return if changed.is_ok() { Turn::LeaderChanged } else { Turn::Stopped };
                }
                ended = inbound.next() => {
                    if let Some(Err(PeerError::Refused(why @ Rejection::DiskFull(_)))) = ended {
                        self.refuse(Some(why.to_string()));
                        self.note_lost();
                        sleep(TAKEN).await;
                        return Turn::LeaderChanged;
                    }
                    break;
                }
                () = sleep_until(is_taken_at), if self.refusal.borrow().is_some() => self.refuse(None),
                count = next(&mut self.queue.groups, &self.queue.in_lanes, &mut taken) => {
                    if count == 0 {
                        return Turn::Stopped;
                    }
                    self.queue.take_more(&mut taken);
                    let commands: Group = taken.drain(..).flatten().collect();
                    for part in parts(commands) {
                        let message = encode(&envelope, &part);
                        tokio::select! {
                            biased;
                            turn = self.wait_for_change() => {
                                self.note_lost();
                                return turn;
                            }
                            _ = inbound.next() => {
                                self.note_lost();
                                sleep(RETRY).await;
                                return Turn::LeaderChanged;
                            }
                            sent = sender.send(message) => if sent.is_err() {
                                self.note_lost();
                                return Turn::LeaderChanged;
                            },
                        }
                    }
                }
            }
        }
        self.note_lost();
        sleep(RETRY).await;
        Turn::LeaderChanged
    }

    fn refuse(&self, why: Option<String>) {
        self.refusal.send_if_modified(|known| {
            let is_news = *known != why;
            *known = why;
            is_news
        });
    }

    fn note_lost(&self) {
        self.lost.send_modify(|count| *count += 1);
    }
}

/// Returns the rejection for a leader whose disk is almost full.
pub(super) fn no_disk_room(leader: MemberId) -> Rejection {
    Rejection::DiskFull(format!(
        "free space on the leader, {leader}, is below a quarter of its reserve (disk_reserve_mb), so nothing \
         can be written; free up disk space on that member"
    ))
}

/// Flattens the groups in order. If disk space or memory is low, replaces commands that grow the tree with
/// rejections.
fn admitted(groups: &mut Vec<Group>, room: Room) -> impl Iterator<Item = Bytes> {
    groups.drain(..).flatten().map(move |command| match room {
        Room::Enough => command,
        Room::LittleMemory => without_growth(command, LITTLE_MEMORY),
        Room::LittleDisk | Room::NoDisk => without_growth(command, LITTLE_DISK),
    })
}

const LITTLE_DISK: &str = "disk: free space on the leader is below its reserve (disk_reserve_mb); delete data or free up disk space there";
const LITTLE_MEMORY: &str =
    "memory: the leader is almost out of memory; delete data or give the members more memory";

/// Returns the command unchanged, or a rejection if it would grow the tree.
fn without_growth(encoded: Bytes, why: &'static str) -> Bytes {
    let Ok(mut command) = Command::decode(&encoded) else { return encoded };
    if !command.operation.grows() {
        return encoded;
    }
    command.operation = Operation::Refused(Error::new(ErrorKind::Overloaded, why));
    command.encoded()
}

/// Splits commands into messages of bounded size, in order.
fn parts(commands: Group) -> Vec<Group> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut bytes = 0;
    for command in commands {
        if bytes + command.len() > ENTRY_BYTES && !part.is_empty() {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += command.len();
        part.push(command);
    }
    if !part.is_empty() {
        parts.push(part);
    }
    parts
}

/// Returns whether Raft rejected the entry without appending it, so that it is safe to propose again.
fn is_refused(result: &Option<ClientWriteResult<TypeConfig>>) -> bool {
    matches!(result, Some(Err(ClientWriteError::ForwardToLeader(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nobody() -> watch::Receiver<Arc<Tenants>> {
        watch::channel(Arc::default()).1
    }

    fn group(bytes: usize) -> Group {
        vec![Bytes::from(vec![0; bytes])]
    }

    #[tokio::test(start_paused = true)]
    async fn groups_wait_for_bytes_and_the_room_comes_back_in_order() {
        const PIECE: usize = 64 << 10;
        let (queue, mut queued) = proposal_queue(nobody());
        for _ in 0..QUEUE_BYTES / PIECE {
            queue.push(group(PIECE)).await.expect("the queue has capacity");
        }
        let refused = queue.try_push(group(1)).map_err(|error| error.kind);
        assert_eq!(refused, Err(ErrorKind::Overloaded));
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
        assert_eq!(taken[taken.len() - 2..], [group(7), group(8)]);
        assert_eq!(queue.room.available_permits(), QUEUE_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn with_quotas_commands_keep_their_room_until_their_turn() {
        let tenants = Arc::new(Tenants::from([("/a".into(), Default::default())]));
        let (queue, mut queued) = proposal_queue(watch::channel(tenants).1);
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
        assert_eq!((count, queue.room.available_permits()), (QUEUE_BYTES / ENTRY_BYTES, QUEUE_BYTES));
    }

    #[tokio::test(start_paused = true)]
    async fn who_gives_up_waiting_takes_no_room_along() {
        let (queue, mut queued) = proposal_queue(nobody());
        for _ in 0..QUEUE_GROUPS {
            queue.try_push(group(1)).expect("the queue has capacity");
        }
        assert!(tokio::time::timeout(Duration::from_secs(1), queue.push(group(1))).await.is_err());
        queue.try_push(group(1)).expect_err("the group limit is reached");
        while queue.depth() > 0 {
            queued.take_more(&mut Vec::new());
            tokio::task::yield_now().await;
        }
        assert_eq!(queue.room.available_permits(), QUEUE_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_waits_for_room_hears_of_the_end() {
        let (queue, queued) = proposal_queue(nobody());
        queue.push(group(QUEUE_BYTES + 1)).await.expect("an empty queue accepts a group of any size");
        let waits = queue.push(group(1));
        let ends = async { drop(queued) };
        assert_eq!(tokio::join!(waits, ends).0.map_err(|error| error.kind), Err(ErrorKind::Unavailable));
    }
}
