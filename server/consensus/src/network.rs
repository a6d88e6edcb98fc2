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
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, stream_append_sequential, v2::RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use quorate_storage::types::{MemberAddress, TypeConfig, Vote};
use quorate_transport::peer::{Inbound, PeerError, PeerTransport, StreamKind};
use tokio::sync::watch;

use crate::lease::Lease;
use crate::messages::{Envelope, PeerRequest, PeerResponse, SnapshotOffer, decode, encode};
use crate::peer_table::PeerTable;
use crate::serving::StaleReason;
use crate::snapshots::{SnapshotHandle, Snapshots};
use crate::timing::{RESPONSE_WAIT_MAX, Timeouts, TimingModel};

/// A larger probe of a follower's log is sent without its entries, because a call does not report its progress.
const PROBE_BYTES_MAX: usize = 8 << 10;

/// Makes a [`PeerNetwork`] for each peer.
#[derive(Clone, Debug)]
pub struct PeerNetworkFactory {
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
    /// Blocks outgoing Raft messages while this member has a fault that would stall writes, so that the other
    /// members elect a new leader.
    pub suspension: watch::Sender<Option<StaleReason>>,
    /// Provides the timeouts, instead of those that openraft passes.
    pub timing: Arc<TimingModel>,
    /// The lease, which a leadership transfer ends.
    pub lease: Arc<Lease>,
}

/// openraft's client for one peer.
#[derive(Debug)]
pub struct PeerNetwork {
    shared: PeerNetworkFactory,
    is_for_heartbeats: bool,
    envelope: Envelope,
    stored_address: String,
}

impl RaftNetworkFactory<TypeConfig> for PeerNetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &MemberAddress) -> PeerNetwork {
        self.network(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &MemberAddress) -> PeerNetwork {
        self.network(target, node, true)
    }
}

impl PeerNetworkFactory {
    fn network(&self, target: u64, node: &MemberAddress, is_for_heartbeats: bool) -> PeerNetwork {
        let envelope = Envelope { cluster: self.cluster, from: self.member, to: target };
        PeerNetwork { shared: self.clone(), is_for_heartbeats, envelope, stored_address: node.peer.clone() }
    }
}

impl PeerNetwork {
    fn timeouts(&self) -> Timeouts {
        self.shared.timing.of_peer(self.envelope.to)
    }

    /// Returns the peer's current address. Fails if the handshake with the peer is incomplete, or if this
    /// member has suspended its outgoing Raft messages because of a fault.
    async fn address(&self) -> Result<String, PeerError> {
        if let Some(reason) = *self.shared.suspension.borrow() {
            return Err(PeerError::Unreachable(format!("this member is suspended: {reason}")));
        }
        self.shared.peer_table.check(self.envelope.to).await?;
        Ok(self.shared.peer_table.address_of(self.envelope.to, &self.stored_address))
    }

    /// Settles one of the probes with which a new leader bisects the log, on a pooled connection.
    /// A stream for each would take four round trips instead of one. Returns `None` if the peer needs large entries.
    async fn probe(
        &self,
        probe: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<Option<StreamAppendResult<TypeConfig>>, RPCError<TypeConfig>> {
        let Some(last) = probe.entries.last() else { return Ok(None) };
        if encode(&self.envelope, probe).len() <= PROBE_BYTES_MAX {
            let response = self.append(probe.clone()).await?;
            return Ok(Some(response.into_stream_result(probe.prev_log_id, Some(last.log_id))));
        }
        let matches = |log_id| async move {
            let empty = AppendEntriesRequest { prev_log_id: log_id, entries: Vec::new(), ..*probe };
            self.append(empty).await.map(|response| response.into_stream_result(log_id, log_id))
        };
        match matches(Some(last.log_id)).await? {
            Err(StreamAppendError::Conflict(_)) => {
                Ok(Some(matches(probe.prev_log_id).await?).filter(Result::is_err))
            }
            result => Ok(Some(result)),
        }
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        match self
            .send_request(&PeerRequest::Append(request), self.timeouts().stall())
            .await
            .map_err(unreachable)?
        {
            PeerResponse::Append(response) => Ok(response),
            other => Err(unexpected(&other)),
        }
    }

    async fn send_request(
        &self,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        let address = self.address().await?;
        let request = encode(&self.envelope, request);
        let response = self.shared.transport.call(&address, request, timeout).await?;
        Ok(decode(&response)?.1)
    }
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.append(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>>,
            RPCError<TypeConfig>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.is_for_heartbeats {
            // Heartbeats are sent one at a time, so a unary call is cheaper than a new stream.
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            // openraft delays the first request of the stream by its retry backoff, so wait for that request
            // before connecting. Otherwise a failed connection would be retried tens of thousands of times
            // per second.
            let Some(first) = input.next().await else {
                let nothing: BoxStream<'s, _> = Box::pin(futures_util::stream::empty());
                return Ok(nothing);
            };
            let mut input = until_deposed(input, first.vote, self.shared.lease.clone()).peekable();
            let is_probe = matches!(Pin::new(&mut input).peek().now_or_never(), Some(None));
            if is_probe && let Some(result) = self.probe(&first).await? {
                return Ok(Box::pin(futures_util::stream::iter([Ok(result)])));
            }
            let input = futures_util::stream::once(std::future::ready(first)).chain(input);
            let address = self.address().await.map_err(unreachable)?;
            let envelope = self.envelope;
            let sent = Arc::new(AtomicU64::new(0));
            let counter = sent.clone();
            let mut before = None;
            let outbound = input.map(move |request| {
                let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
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
            let (PeerNetworkFactory { transport, timing, .. }, peer) =
                (&self.shared, Arc::<str>::from(address));
            let responses = futures_util::stream::unfold(Some((inbound, 0_u64)), move |state| {
                let (sent, peer) = (sent.clone(), peer.clone());
                async move {
                    let (mut inbound, received) = state?;
                    let position = || {
                        let is_waiting = sent.load(Ordering::Relaxed) > received;
                        is_waiting.then(|| transport.progress(&peer, StreamKind::Append).acknowledged)
                    };
                    match next_response(&mut inbound, timing.of_peer(envelope.to).append_stream(), position)
                        .await
                    {
                        None => None,
                        Some(Ok(bytes)) => match decode::<StreamAppendResult<TypeConfig>>(&bytes) {
                            Ok((_, result)) => {
                                let next = result.is_ok().then_some((inbound, received + 1));
                                Some((Ok(result), next))
                            }
                            Err(error) => Some((Err(unreachable(error)), None)),
                        },
                        Some(Err(error)) => Some((Err(unreachable(error)), None)),
                    }
                }
            });
            // End the stream when this member is suspended. Further entries would renew this leader's lease
            // on the follower, whereas a closed stream triggers an early election.
            let mut suspension = self.shared.suspension.subscribe();
            let suspended = async move { _ = suspension.wait_for(Option::is_some).await };
            let responses: BoxStream<'s, _> = Box::pin(responses.take_until(suspended));
            Ok(responses)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        match self.send_request(&PeerRequest::Vote(rpc), RESPONSE_WAIT_MAX).await.map_err(unreachable)? {
            PeerResponse::Vote(response) => Ok(response),
            other => Err(unexpected(&other)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        drop(snapshot); // openraft's handle holds no data; the latest checkpoint is sent, which may be newer
        let send = async {
            let address = self.address().await?;
            let opened = self.shared.snapshots.open_for_peer(self.envelope.to).await;
            let (meta, chunks, transfer) = opened.map_err(PeerError::rejected)?;
            let offer = encode(&self.envelope, &SnapshotOffer { vote, meta });
            // A read error truncates the stream. The receiver then finds no footer and rejects the snapshot.
            let chunks = chunks.scan((), |(), chunk| std::future::ready(chunk.ok()));
            let chunks_sent = Arc::new(AtomicU64::new(0));
            let counter = chunks_sent.clone();
            let chunks = chunks.inspect(move |_| _ = counter.fetch_add(1, Ordering::Relaxed));
            let outbound = futures_util::stream::once(async move { offer }).chain(chunks);
            let mut inbound = self
                .shared
                .transport
                .stream(&address, StreamKind::Snapshot, Box::pin(outbound), self.timeouts().quorum_round())
                .await?;
            // Older releases do not acknowledge bytes, so chunks that the transport has taken also count as
            // progress.
            let position = || {
                let acknowledged =
                    self.shared.transport.progress(&address, StreamKind::Snapshot).acknowledged;
                Some(acknowledged + chunks_sent.load(Ordering::Relaxed))
            };
            let response: Bytes = match next_response(&mut inbound, self.timeouts().snapshot(), position)
                .await
            {
                Some(response) => response?,
                None => {
                    return Err(PeerError::Unreachable("snapshot stream ended without a response".into()));
                }
            };
            let (_, vote) = decode::<Vote>(&response)?;
            transfer.arrived();
            Ok(SnapshotResponse::new(vote))
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => sent.map_err(|error: PeerError| {
                tracing::warn!(%error, peer = self.envelope.to, "failed to send a snapshot");
                StreamingError::Unreachable(Unreachable::new(&error))
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.shared.lease.begin_transfer(*request.from_leader());
        match self
            .send_request(&PeerRequest::TransferLeader(request), RESPONSE_WAIT_MAX)
            .await
            .map_err(unreachable)?
        {
            PeerResponse::TransferLeader(Ok(())) => Ok(Ok(())),
            PeerResponse::TransferLeader(Err(reason)) => Err(unreachable(PeerError::rejected(reason))),
            other => Err(unexpected(&other)),
        }
    }
}

/// Ends the requests of the leader with `vote` once it has heard from a successor.
///
/// The successor may replace the end of this member's log. openraft computes the next request's range before it
/// checks its leadership, and a debug build panics if that range is then reversed.
fn until_deposed<S: Stream + Unpin>(
    mut requests: S,
    vote: Vote,
    lease: Arc<Lease>,
) -> impl Stream<Item = S::Item> + Unpin {
    futures_util::stream::poll_fn(move |context| match lease.is_superseded(vote) {
        true => Poll::Ready(None),
        false => requests.poll_next_unpin(context),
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
