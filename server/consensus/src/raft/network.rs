//! Implements openraft's network traits over a [`PeerTransport`].
//!
//! Log entries are pipelined on one stream per peer, and the responses arrive in order. A request that only
//! advances the commit index gets no response.
//!
//! The transport detects lost connections. In addition, this module closes a stream if the peer is still
//! connected but has stopped reading. Every failure is reported to openraft as `Unreachable`, because
//! openraft then backs off instead of retrying at once.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, StreamAppendError, StreamAppendResult,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use quorate_core::id::MemberId;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::log_throttle::LogThrottle;
use quorate_storage::types::{SharedAddress, TypeConfig, Vote};
use quorate_transport::peer::{Inbound, PeerError, PeerTransport, StreamKind};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::leadership::elector::{Elector, EventGuard};
use crate::leadership::machine::{Event, Machine, SnapshotPhase};
use crate::leadership::timeouts::{RESPONSE_WAIT_MAX, Timeouts};
use crate::leadership::timing::TimingModel;
use crate::peers::messages::{
    Envelope, Extension, PeerRequest, PeerResponse, SnapshotOffer, decode, decode_extended, encode, rejected,
};
use crate::peers::raft_messages::{self, Hint, join_hint};
use crate::peers::table::PeerTable;
use crate::reads::serving::StaleReason;
use crate::repair::reverts::{Conflict, Reverts, Verdict};
use crate::snapshots::{Chunks, SnapshotHandle, Snapshots};

/// A larger append needs a stream, because a call does not report its progress.
const CALL_BYTES_MAX: usize = 8 << 10;
/// After a failed snapshot, the leader waits this many times as long as it took to build the file. A peer that can
/// never install one thus costs a bounded share of the leader's disk time.
const RETRY_FACTOR: u32 = 4;
/// The shortest waits after either member has failed to store a snapshot, as on a full disk.
const REJECTION_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));

/// Makes a [`PeerNetwork`] for each peer.
#[derive(Clone)]
pub(crate) struct PeerNetworkFactory {
    /// Carries the messages.
    pub transport: Arc<dyn PeerTransport>,
    /// Builds the snapshot files for lagging peers.
    pub snapshots: Arc<Snapshots>,
    /// The cluster's id.
    pub cluster: u128,
    /// This member's id.
    pub member: u64,
    /// Provides each peer's handshake state and current address.
    pub peer_table: Arc<PeerTable>,
    /// Provides the timeouts, instead of those that openraft passes.
    pub timing: Arc<TimingModel>,
    /// Blocks outgoing Raft messages while this member is suspended, so that the others elect a new leader.
    pub elector: Arc<Elector>,
    /// Checks each conflict before Raft sees it.
    pub reverts: Reverts,
    /// The highest index from which damage has kept entries from being replicated.
    pub unreadable_from: watch::Receiver<Option<u64>>,
}

/// openraft's client for one peer.
pub(crate) struct PeerNetwork {
    shared: PeerNetworkFactory,
    envelope: Envelope,
    stored_address: String,
    losses: LogThrottle,
    rejections: Backoff,
}

/// Why a snapshot was not installed.
struct SnapshotFailure {
    error: PeerError,
    build_time: Duration,
    is_built: bool,
}

impl RaftNetworkFactory<TypeConfig> for PeerNetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &SharedAddress) -> PeerNetwork {
        let envelope = Envelope { cluster: self.cluster, from: self.member, to: target };
        PeerNetwork {
            shared: self.clone(),
            envelope,
            stored_address: node.peer.clone(),
            losses: LogThrottle::default(),
            rejections: REJECTION_BACKOFF,
        }
    }
}

impl PeerNetwork {
    fn timeouts(&self) -> Timeouts {
        self.shared.timing.of_peer(self.envelope.to)
    }

    /// Returns the peer's current address. Fails if the handshake with the peer is incomplete, or if this
    /// member has suspended its outgoing Raft messages because of a fault.
    async fn address(&self) -> Result<String, PeerError> {
        if let Some(reason) = self.shared.elector.read(Machine::suspension) {
            return Err(PeerError::Unreachable(format!("this member is suspended: {reason}")));
        }
        self.shared.peer_table.check(self.envelope.to).await?;
        Ok(self.shared.peer_table.address_of(self.envelope.to, &self.stored_address))
    }

    /// Converts the response to an append into Raft's form.
    async fn accept(
        &self,
        result: StreamAppendResult<TypeConfig>,
        hint: Option<Hint>,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        if let Err(StreamAppendError::Conflict(missing)) = result {
            let is_repairing = hint.as_ref().is_some_and(|hint| hint.is_repairing);
            let conflict = Conflict { member: self.envelope.to, index: missing.index, is_repairing };
            // Raft may be waiting for this task to end.
            let verdict =
                tokio::time::timeout(self.timeouts().request(), self.shared.reverts.check(conflict));
            match Box::pin(verdict).await.ok().flatten() {
                Some(Verdict::Pass) => {}
                Some(Verdict::EntriesLost(vote)) => {
                    return Err(Box::pin(self.report_loss(vote, missing.index)).await);
                }
                None => return Err(unreachable(PeerError::rejected("the follower has another leader"))),
            }
        }
        Ok(join_hint(result, hint))
    }

    /// Notifies the peer that it lacks an entry that it has acknowledged, so that it repairs itself.
    async fn report_loss(&self, vote: Vote, index: u64) -> RPCError<TypeConfig> {
        let request = encode(&self.envelope, &PeerRequest::EntryLost { vote, index });
        if let Err(error) = self.call(request, self.timeouts().request()).await
            && self.losses.admit()
        {
            tracing::warn!(
                %error,
                peer = self.envelope.to,
                index,
                "a member lacks a log entry that it has acknowledged, and has not begun a repair; replace it with \
                 `quorate cluster replace`, or with peers `quorate cluster reconcile`"
            );
        }
        unreachable(PeerError::rejected("the follower has lost entries"))
    }

    /// Reports a phase of this peer's snapshot, until the guard is dropped.
    fn report_snapshot(&self, phase: SnapshotPhase) -> EventGuard<'_> {
        let peer = MemberId(self.envelope.to);
        self.shared.elector.report_span(Event::SnapshotBegan(peer, phase), Event::SnapshotEnded(peer, phase))
    }

    /// Builds a snapshot file and sends it. Returns the peer's vote once it has installed the snapshot.
    async fn transfer_snapshot(&self, vote: Vote) -> Result<Vote, SnapshotFailure> {
        let _running = self.report_snapshot(SnapshotPhase::Running);
        let snapshots = &self.shared.snapshots;
        let peer = self.envelope.to;
        let began = Instant::now();
        let opened = snapshots.open_for_peer().await;
        let build_time = began.elapsed();
        let (meta, chunks) = opened.map_err(|error| {
            tracing::warn!(%error, "member {peer} cannot catch up: this member failed to build a snapshot");
            SnapshotFailure { error: rejected(error), build_time, is_built: false }
        })?;
        self.send_snapshot(SnapshotOffer { vote, meta }, chunks).await.map_err(|error| {
            let data_mb = snapshots.live_bytes().div_ceil(1 << 20);
            tracing::warn!(%error, peer, data_mb, "failed to send a snapshot");
            SnapshotFailure { error, build_time, is_built: true }
        })
    }

    /// Streams a snapshot to the peer, and returns the peer's vote once it has installed the snapshot.
    async fn send_snapshot(&self, offer: SnapshotOffer, chunks: Chunks) -> Result<Vote, PeerError> {
        let address = self.address().await?;
        let transport = &self.shared.transport;
        let offer = encode(&self.envelope, &offer);
        // A read error truncates the stream. The receiver then finds no footer and rejects the snapshot.
        let chunks = chunks.scan((), |(), chunk| std::future::ready(chunk.ok()));
        let outbound = Box::pin(futures_util::stream::once(async move { offer }).chain(chunks));
        let mut inbound = transport
            .stream(&address, StreamKind::Snapshot, outbound, self.timeouts().quorum_round())
            .await?;
        let position = || Some(transport.progress(&address, StreamKind::Snapshot).acknowledged);
        let response = next_response(&mut inbound, self.timeouts().snapshot(), position).await;
        let ended = || PeerError::Unreachable("snapshot stream ended without a response".into());
        decode(&response.ok_or_else(ended)??).map(|(_, vote)| vote)
    }

    async fn call(
        &self,
        request: Bytes,
        timeout: Duration,
    ) -> Result<(PeerResponse, Extension), RPCError<TypeConfig>> {
        let address = self.address().await.map_err(unreachable)?;
        let response = self.shared.transport.call(&address, request, timeout).await.map_err(unreachable)?;
        decode_extended(&response).map(|(_, response, extension)| (response, extension)).map_err(unreachable)
    }
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let previous = rpc.prev_log_id;
        let last = rpc.last_log_id();
        let status = self.shared.elector.read(|machine| machine.leader_status(MemberId(self.envelope.to)));
        let request = encode(&self.envelope, &(PeerRequest::Append(rpc), status));
        let (response, hint) = self.call(request, self.timeouts().stall()).await?;
        let PeerResponse::Append(appended) = response else { return Err(unexpected(&response)) };
        self.accept(appended.result(previous, last).ok_or_else(|| unexpected(&response))?, hint.read()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(first) = input.next().await else {
                let nothing: BoxStream<'s, _> = Box::pin(futures_util::stream::empty());
                return Ok(nothing);
            };
            // A single small request, such as a heartbeat or a new leader's first entry, goes over a pooled
            // connection. A new stream would take four round trips instead of one.
            let mut input = input.peekable();
            let is_single = matches!(Pin::new(&mut input).peek().now_or_never(), Some(None));
            if is_single
                && (first.entries.is_empty() || encode(&self.envelope, &first).len() <= CALL_BYTES_MAX)
            {
                let result = self.append_entries(first, option).await?;
                return Ok(Box::pin(futures_util::stream::iter([Ok(result)])));
            }
            let input = futures_util::stream::once(std::future::ready(first)).chain(input);
            // Raft purges no entries that a stream has yet to send. So a stream that is stuck at damaged entries
            // must fail, and the follower then gets a snapshot.
            let unreadable_from = self.shared.unreadable_from.clone();
            let is_stuck = Arc::new(AtomicBool::new(false));
            let flag = is_stuck.clone();
            let input = input.take_while(move |request| {
                let next = request.prev_log_id.map_or(0, |id| id.index + 1);
                let is_stuck = request.entries.is_empty() && Some(next) <= *unreadable_from.borrow();
                flag.store(is_stuck, Ordering::Relaxed);
                std::future::ready(!is_stuck)
            });
            let failure = futures_util::stream::iter(std::iter::from_fn(move || {
                let damaged = || Err(unreachable(PeerError::rejected("the leader's log is damaged")));
                is_stuck.swap(false, Ordering::Relaxed).then(damaged)
            }));
            let address = self.address().await.map_err(unreachable)?;
            let envelope = self.envelope;
            let sent = Arc::new(AtomicU64::new(0));
            let counter = sent.clone();
            let mut before = None;
            let outbound = input.map(move |request| {
                let last = request.last_log_id();
                // A request that only advances the commit index gets no response, so it is not counted.
                if before.replace(last) != Some(last) {
                    counter.fetch_add(1, Ordering::Relaxed);
                }
                encode(&envelope, &request)
            });
            let inbound = self
                .shared
                .transport
                .stream(&address, StreamKind::Append, Box::pin(outbound), self.timeouts().quorum_round())
                .await
                .map_err(unreachable)?;
            let PeerNetworkFactory { transport, timing, .. } = &self.shared;
            let network = &*self;
            let peer = Arc::<str>::from(address);
            let responses = futures_util::stream::unfold(Some((inbound, 0_u64)), move |state| {
                let sent = sent.clone();
                let peer = peer.clone();
                async move {
                    let (mut inbound, received) = state?;
                    let position = || {
                        let is_waiting = sent.load(Ordering::Relaxed) > received;
                        is_waiting.then(|| transport.progress(&peer, StreamKind::Append).acknowledged)
                    };
                    let stall = timing.of_peer(envelope.to).append_stream();
                    let response = next_response(&mut inbound, stall, position).await?;
                    match response.and_then(|bytes| decode_extended(&bytes)) {
                        Ok((_, result, hint)) => {
                            let result = network.accept(result, hint.read()).await;
                            let next = matches!(result, Ok(Ok(_))).then_some((inbound, received + 1));
                            Some((result, next))
                        }
                        Err(error) => Some((Err(unreachable(error)), None)),
                    }
                }
            });
            // Fail when this member is suspended. Further entries would renew this leader's lease on the follower,
            // whereas a closed stream triggers an early election.
            let responses: BoxStream<'s, _> =
                Box::pin(until_suspended(responses.chain(failure), self.shared.elector.suspension()));
            Ok(responses)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = PeerRequest::Vote(raft_messages::VoteRequest {
            vote: rpc.vote,
            last_log_id: rpc.last_log_id,
            leadership_transfer: rpc.leadership_transfer_from.is_some(),
        });
        match self.call(encode(&self.envelope, &request), RESPONSE_WAIT_MAX).await?.0 {
            PeerResponse::Vote(response) => Ok(response),
            other => Err(unexpected(&other)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // The latest checkpoint is sent, which may be newer. Raft still resumes after the one that it has named.
        let index = snapshot.meta.last_log_id.map_or(0, |log_id| log_id.index);
        let transfer = self.shared.snapshots.retain_log(self.envelope.to, index);
        let send = async {
            // Building the file reads and writes the whole checkpoint, so first see that the peer responds.
            let heartbeat =
                AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            if let Err(AppendError::HigherVote(vote)) = self.append_entries(heartbeat, option).await? {
                return Ok(SnapshotResponse::new(vote));
            }
            transfer.start();
            let SnapshotFailure { error, build_time, is_built } = match self.transfer_snapshot(vote).await {
                Ok(vote) => {
                    transfer.arrived();
                    self.rejections.reset();
                    return Ok(SnapshotResponse::new(vote));
                }
                Err(failure) => failure,
            };
            drop(transfer);
            let mut pause = RETRY_FACTOR * build_time;
            let is_rejected = matches!(error, PeerError::Rejected(_));
            if is_rejected {
                pause = pause.max(self.rejections.next_delay());
            }
            // The peer would reject another leader's snapshot too, but another leader might be able to build one.
            let _waiting = (is_rejected && is_built).then(|| self.report_snapshot(SnapshotPhase::Rejected));
            tokio::time::sleep(pause).await;
            Err(unreachable(error).into())
        };
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => sent,
        }
    }
}

/// Passes `responses` on, and ends them with an error once this member is suspended. openraft would take a plain end
/// to mean that every request was acknowledged.
fn until_suspended<T>(
    responses: impl Stream<Item = Result<T, RPCError<TypeConfig>>>,
    mut suspension: watch::Receiver<Option<StaleReason>>,
) -> impl Stream<Item = Result<T, RPCError<TypeConfig>>> {
    let suspended = Box::pin(async move { _ = suspension.wait_for(Option::is_some).await });
    let mut responses = Box::pin(responses).take_until(suspended);
    let failure = |()| Err(unreachable(PeerError::Unreachable("this member is suspended".into())));
    futures_util::stream::poll_fn(move |context| {
        responses.poll_next_unpin(context).map(|next| next.or_else(|| responses.take_result().map(failure)))
    })
}

/// Returns the next response from `inbound`, or a timeout error if the peer has stalled. The peer has stalled
/// if the counter that `position` returns does not change for a whole `stall` period. `position` returns
/// `None` while no response is expected, which disables the timeout.
async fn next_response(
    inbound: &mut Inbound,
    stall: Duration,
    position: impl Fn() -> Option<u64>,
) -> Option<Result<Bytes, PeerError>> {
    let mut previous = None;
    loop {
        if let Ok(response) = tokio::time::timeout(stall, inbound.next()).await {
            return response;
        }
        let current = position();
        if current.is_some() && current == previous {
            return Some(Err(PeerError::Timeout(stall)));
        }
        previous = current;
    }
}

fn unreachable(error: PeerError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

fn unexpected(response: &PeerResponse) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(format!("unexpected response {response:?}"))))
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[tokio::test]
    async fn a_stream_ends_with_an_error_only_if_it_is_suspended() {
        let suspension = watch::Sender::new(None);
        let complete = until_suspended(stream::iter([Ok(1)]), suspension.subscribe());
        assert!(matches!(complete.collect::<Vec<_>>().await[..], [Ok(1)]));
        let mut open = until_suspended(stream::iter([Ok(1), Ok(2)]), suspension.subscribe());
        assert!(matches!(open.next().await, Some(Ok(1))));
        suspension.send_replace(Some(StaleReason::CannotReplicate));
        assert!(matches!(open.collect::<Vec<_>>().await[..], [Err(RPCError::Unreachable(_))]));
    }
}
