//! Handles requests from peers: Raft RPCs, forwarded proposals, read index requests and session heartbeats.
//!
//! The transport is in [`quorate_transport::frames`], or in the simulator.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use quorate_runtime::tasks::TaskGuard;
use quorate_storage::types::{TypeConfig, Vote};
use quorate_transport::peer::{Inbound, PeerError, PeerHandler, StreamKind};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::Inner;
use crate::bootstrap::Hello;
use crate::membership::{IfHealthy, MembershipChange};
use crate::messages::{Envelope, PeerRequest, PeerResponse, SnapshotOffer, decode, encode};
use crate::proposer::{Capacity, Group, disk_full_rejection};

/// The maximum number of requests from one append stream that are queued for Raft.
const APPEND_DEPTH: usize = 64;

/// The [`PeerHandler`] of a running member.
#[derive(Clone, Debug)]
pub struct PeerService {
    pub(super) inner: Arc<Inner>,
}

impl PeerHandler for PeerService {
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let service = self.clone();
        async move {
            let (envelope, request) = decode::<PeerRequest>(&request)?;
            match &request {
                // These are accepted from any cluster, so that the sender can report a mismatch.
                PeerRequest::Handshake(_) | PeerRequest::Identify => {}
                // A bootstrapping or joining member does not know the cluster id yet.
                PeerRequest::Hello { .. } if envelope.cluster == service.inner.name_id => {}
                _ => service.check(&envelope)?,
            }
            let response = if is_for_consensus_thread(&request) {
                service.handle(envelope.from, request).await?
            } else {
                let moved = service.clone();
                service.inner.workers.run(async move { moved.handle(envelope.from, request).await }).await?
            };
            Ok(encode(&service.reply_to(&envelope), &response))
        }
        .boxed()
    }

    fn stream(&self, kind: StreamKind, input: Inbound) -> Inbound {
        match kind {
            StreamKind::Append => self.append(input),
            StreamKind::Propose => self.propose(input),
            StreamKind::Snapshot => self.snapshot(input),
        }
    }

    fn message_arriving(&self, kind: StreamKind) {
        if kind == StreamKind::Append {
            self.inner.lease.set_receiving(true);
        }
    }
}

impl PeerService {
    fn check(&self, envelope: &Envelope) -> Result<(), PeerError> {
        let here = &self.inner;
        if envelope.cluster != here.cluster {
            return Err(PeerError::rejected(format!(
                "this is member {} of cluster {:032x}; the message is for cluster {:032x}",
                here.member, here.cluster, envelope.cluster
            )));
        }
        if envelope.to != here.member.0 {
            return Err(PeerError::rejected(format!(
                "this is member {}, but the message is for member {}; the sender may have an outdated address",
                here.member, envelope.to
            )));
        }
        Ok(())
    }

    fn reply_to(&self, envelope: &Envelope) -> Envelope {
        Envelope { to: envelope.from, from: self.inner.member.0, ..*envelope }
    }

    /// Prepares for a member with an empty disk to join. Waits on a read barrier, so that this member's view
    /// of the membership is current, and then has the leader reset the joiner's replication progress. Returns
    /// whether both steps succeeded.
    async fn prepare_join(&self, joiner: u64) -> bool {
        let begun = async {
            self.inner.read_barrier().await?;
            self.inner.reset_learner(joiner).await
        };
        begun
            .await
            .inspect_err(
                |error| tracing::debug!(%error, joiner, "cannot admit a joining member yet; it will retry"),
            )
            .is_ok()
    }

    async fn handle(&self, from: u64, request: PeerRequest) -> Result<PeerResponse, PeerError> {
        let inner = &self.inner;
        if is_raft_request(&request) {
            inner.check_sender(from).await?;
        }
        match request {
            PeerRequest::Append(request) => {
                let _renewing = inner.lease.heartbeat(request.vote);
                inner.raft.append_entries(request).await.map(PeerResponse::Append).map_err(rejected)
            }
            PeerRequest::Vote(request) => {
                inner.handle_vote(request).await.map(PeerResponse::Vote).map_err(rejected)
            }
            PeerRequest::PreVote(request) => {
                inner.handle_pre_vote(request).await.map(PeerResponse::Vote).map_err(rejected)
            }
            PeerRequest::TransferLeader(request) => {
                inner.lease.begin_transfer(*request.from_leader());
                if let Some(reason) = inner.suspension() {
                    return Ok(PeerResponse::TransferLeader(Err(reason.to_string())));
                }
                let taken = inner.raft.handle_transfer_leader(request).await.map_err(rejected)?;
                Ok(PeerResponse::TransferLeader(taken.map_err(|error| error.to_string())))
            }
            PeerRequest::Confirm(vote) => {
                inner.confirms(vote).await.map(PeerResponse::Confirmed).map_err(rejected)
            }
            PeerRequest::ReadIndex => {
                if inner.membership().membership().get_node(&from).is_none() {
                    return Ok(PeerResponse::NotMember);
                }
                self.check_leading()?;
                inner.barrier.index().await.map(PeerResponse::ReadIndex).map_err(rejected)
            }
            PeerRequest::Touch(sessions) => {
                self.check_leading()?;
                inner.touch_on_leader(&sessions).await.map(PeerResponse::Touch).map_err(rejected)
            }
            PeerRequest::LinkLags => {
                self.check_leading()?;
                Ok(PeerResponse::LinkLags(inner.link_lags.now()))
            }
            PeerRequest::Sessions(sessions) => Ok(PeerResponse::Sessions(inner.session_details(&sessions))),
            PeerRequest::Report(request) => inner.health_report(from, request).await,
            PeerRequest::Echo(bytes) => Ok(PeerResponse::Echo(bytes)),
            PeerRequest::Discovery(request) => inner.handle_discovery(request).await,
            PeerRequest::Identify => Ok(PeerResponse::Occupant(Box::new(inner.occupant()))),
            PeerRequest::Status => Ok(PeerResponse::Status(Box::new(inner.own_status()))),
            PeerRequest::Digest { mark, recompute } => {
                let (digest, again) = inner.digest_at(mark, recompute).await.map_err(rejected)?;
                Ok(PeerResponse::Digest(digest, again))
            }
            PeerRequest::StopIfDiverged { mark, majority } => {
                inner.stop_if_diverged(mark, majority);
                Ok(PeerResponse::Done)
            }
            PeerRequest::Hello { is_initial_member, .. } => {
                // A joining member may already have been promoted to voter, so it must get the current,
                // committed membership. If that cannot be confirmed with a quorum, the member retries.
                if !is_initial_member && !self.prepare_join(from).await {
                    return Ok(PeerResponse::Hello(Hello::NoQuorum));
                }
                Ok(PeerResponse::Hello(inner.hello()))
            }
            PeerRequest::ResetLearner(learner) => {
                self.check_leading()?;
                inner.reset_learner_on_leader(learner).await.map_err(rejected)?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::Handshake(message) => {
                inner.handle_handshake(from, &message).map(PeerResponse::Handshake)
            }
            PeerRequest::ReplaceHealthy { lost, member, address } => {
                let change = MembershipChange::Replace { lost, member, address };
                let changed = inner.change_membership_on_leader(change, IfHealthy::MayGo).await;
                Ok(changed.map_or_else(PeerResponse::Failed, |()| PeerResponse::Done))
            }
            PeerRequest::Membership(change) => {
                let changed = inner.change_membership_on_leader(change, IfHealthy::Reject).await;
                Ok(changed.map_or_else(PeerResponse::Failed, |()| PeerResponse::Done))
            }
        }
    }

    fn check_leading(&self) -> Result<(), PeerError> {
        if self.inner.leadership.borrow().leader == Some(self.inner.member) {
            Ok(())
        } else {
            Err(PeerError::rejected(format!("member {} is not the leader", self.inner.member)))
        }
    }

    fn append(&self, mut input: Inbound) -> Inbound {
        let service = self.clone();
        let (requests, receiver) = mpsc::channel::<AppendEntriesRequest<TypeConfig>>(APPEND_DEPTH);
        let (responses, outbound) = mpsc::channel(APPEND_DEPTH);
        let reader = async move {
            let mut end = StreamEnd { inner: service.inner.clone(), vote: None };
            let feed = async {
                while let Some(bytes) = input.next().await.transpose()? {
                    let (envelope, request) = decode::<AppendEntriesRequest<TypeConfig>>(&bytes)?;
                    service.check(&envelope)?;
                    if end.vote.is_none() {
                        service.inner.check_sender(envelope.from).await?;
                    }
                    end.vote = Some(request.vote);
                    service.inner.lease.set_receiving(false);
                    service.inner.lease.renew(request.vote);
                    if requests.send(request).await.is_err() {
                        break;
                    }
                }
                // A leader that ends its stream in order has not crashed.
                end.vote = None;
                drop(requests);
                Ok::<(), PeerError>(())
            };
            let raft = service.inner.raft.clone();
            let envelope = Envelope { cluster: service.inner.cluster, from: service.inner.member.0, to: 0 };
            let respond = async {
                let results = raft.stream_append(ReceiverStream::new(receiver));
                futures_util::pin_mut!(results);
                let mut last_reported = None;
                while let Some(result) = results.next().await {
                    // Skip the response if the matched log id is unchanged: the request only advanced the
                    // commit index, and the leader expects no response (see `network`).
                    if let Ok(Ok(matching)) = &result
                        && last_reported.replace(*matching) == Some(*matching)
                    {
                        continue;
                    }
                    let message = match result {
                        Ok(result) => Ok(encode::<StreamAppendResult<TypeConfig>>(&envelope, &result)),
                        Err(fatal) => Err(rejected(fatal)),
                    };
                    if responses.send(message).await.is_err() {
                        break;
                    }
                }
            };
            // If the leader closes its side of the stream, respond to the remaining requests. If the stream
            // ends in any other way, close both sides; the leader then opens a new stream.
            futures_util::pin_mut!(feed, respond);
            tokio::select! {
                fed = &mut feed => match fed {
                    Ok(()) => respond.await,
                    Err(error) => { let _ = responses.send(Err(error)).await; }
                },
                () = &mut respond => {}
            }
        };
        guarded(outbound, TaskGuard::spawn("append stream", reader))
    }

    fn propose(&self, mut input: Inbound) -> Inbound {
        let service = self.clone();
        let (responses, outbound) = mpsc::channel(1);
        let reader = async move {
            let mut lost = service.inner.lost.subscribe();
            let mut leadership = service.inner.leadership.clone();
            let mut capacity = service.inner.capacity.subscribe();
            let (member, opened) = (service.inner.member, *leadership.borrow());
            // Commands are still in flight when a leader steps down. It forwards them to its successor.
            let is_handing_over = || {
                let vote = Vote::new_committed(opened.term, member.0);
                opened.leader == Some(member) && service.inner.lease.remaining_handover(vote).is_some()
            };
            loop {
                if leadership.borrow_and_update().leader != Some(member) && !is_handing_over() {
                    let error =
                        PeerError::rejected(format!("member {} is not the leader", service.inner.member));
                    let _ = responses.send(Err(error)).await;
                    return;
                }
                if *capacity.borrow_and_update() == Capacity::DiskFull {
                    let _ = responses
                        .send(Err(PeerError::Rejected(disk_full_rejection(service.inner.member))))
                        .await;
                    return;
                }
                tokio::select! {
                    biased;
                    _ = capacity.changed() => {}
                    // Commands may have been lost: ending the stream makes the sender propose again.
                    changed = lost.changed() => if changed.is_err() || !is_handing_over() { return },
                    changed = leadership.changed() => if changed.is_err() { return },
                    message = input.next() => {
                        let Some(Ok(bytes)) = message else { return };
                        let group = match decode::<Vec<&[u8]>>(&bytes).and_then(|(envelope, commands)| {
                            service.check(&envelope)?;
                            Ok(commands.into_iter().map(|command| bytes.slice_ref(command)).collect::<Group>())
                        }) {
                            Ok(group) => group,
                            Err(error) => { let _ = responses.send(Err(error)).await; return }
                        };
                        // The queue may stay full after this member loses leadership, so stop waiting then.
                        // The commands are dropped with the stream, and the sender proposes them again.
                        tokio::select! {
                            biased;
                            _ = lost.changed() => return,
                            _ = leadership.changed() => return,
                            pushed = service.inner.queue.push(group) => if pushed.is_err() { return },
                        }
                    }
                }
            }
        };
        guarded(outbound, TaskGuard::spawn("propose stream", reader))
    }

    fn snapshot(&self, mut input: Inbound) -> Inbound {
        let service = self.clone();
        let (responses, outbound) = mpsc::channel(1);
        let reader = async move {
            let installed = async {
                let first = input
                    .next()
                    .await
                    .ok_or_else(|| rejected("the snapshot stream ended before its first message"))??;
                let (envelope, offer) = decode::<SnapshotOffer>(&first)?;
                service.check(&envelope)?;
                service.inner.check_sender(envelope.from).await?;
                let snapshot =
                    service.inner.snapshots.receive(offer.meta, &mut input).await.map_err(rejected)?;
                service.inner.lease.renew(offer.vote);
                let last = snapshot.meta.last_log_id;
                let vote = match service.inner.raft.install_full_snapshot(offer.vote, snapshot).await {
                    Ok(response) => response.vote,
                    // Without an acknowledgement, the leader would send a newer snapshot after each restart.
                    Err(_) if service.inner.snapshots.unloaded().is_some_and(|id| Some(id) == last) => {
                        offer.vote
                    }
                    Err(fatal) => return Err(rejected(fatal)),
                };
                Ok::<Bytes, PeerError>(encode::<Vote>(&service.reply_to(&envelope), &vote))
            };
            let result = installed.await;
            if let Err(error) = &result {
                tracing::warn!(%error, "failed to install a snapshot from the leader");
            }
            let _ = responses.send(result).await;
        };
        guarded(outbound, TaskGuard::spawn("snapshot stream", reader))
    }
}

/// Returns whether a request is part of the Raft protocol, and so requires a completed handshake.
fn is_raft_request(request: &PeerRequest) -> bool {
    use PeerRequest::{Append, Confirm, PreVote, TransferLeader, Vote};
    matches!(request, Append(_) | Vote(_) | PreVote(_) | TransferLeader(_) | Confirm(_))
}

/// Returns whether a peer's request is handled directly on the thread that runs Raft, and so must not lock
/// the replicated state. All other requests go to the worker threads.
fn is_for_consensus_thread(request: &PeerRequest) -> bool {
    use PeerRequest::{Echo, Handshake, Hello, ReadIndex, Status, Touch};
    is_raft_request(request)
        || matches!(request, ReadIndex | Touch(_) | Handshake(_) | Hello { .. } | Echo(_) | Status)
}

/// A drop guard that reports the end of an append stream, even if the stream's task is aborted.
struct StreamEnd {
    inner: Arc<Inner>,
    vote: Option<Vote>,
}

impl Drop for StreamEnd {
    fn drop(&mut self) {
        self.inner.lease.set_receiving(false);
        if let Some(vote) = self.vote {
            self.inner.lease.disconnect(vote);
        }
    }
}

/// Wraps a receiver in a stream that aborts the producing task when dropped.
fn guarded(receiver: mpsc::Receiver<Result<Bytes, PeerError>>, guard: TaskGuard) -> Inbound {
    let mut messages = ReceiverStream::new(receiver);
    Box::pin(futures_util::stream::poll_fn(move |context| {
        let _owned = &guard;
        messages.poll_next_unpin(context)
    }))
}

fn rejected(error: impl std::fmt::Display) -> PeerError {
    PeerError::rejected(error.to_string())
}

impl Inner {
    /// Builds the response to a bootstrapping or joining member's `Hello`.
    pub(crate) fn hello(&self) -> Hello {
        let stored = self.membership();
        let voters: BTreeSet<u64> = stored.membership().voter_ids().collect();
        let members = stored.membership().nodes().map(|(id, _)| (*id, voters.contains(id))).collect();
        Hello::Member { incarnation_ids: self.incarnation_ids.clone(), members }
    }
}
