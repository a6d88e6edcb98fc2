//! Dispatches the requests of peers to the part that serves them.
//!
//! The transport is in [`quorate_transport::frames`], or in the simulator.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_core::error::Error;
use quorate_core::id::MemberId;
use quorate_transport::peer::{Inbound, PeerError, PeerHandler, StreamKind};

use super::Replica;
use crate::Capacity;
use crate::leadership::Reason;
use crate::leadership::machine::{Event, Machine};
use crate::leadership::probes::{ANY_RATE, reaches_quorum, reaches_quorum_at};
use crate::membership::{IfHealthy, MembershipChange};
use crate::peers::messages::{
    Envelope, Extension, PeerRequest, PeerResponse, decode_extended, encode, encode_extended, rejected,
};
use crate::peers::routes::Topic;
use crate::proposals::forwarding::ForwardedStream;
use crate::repair::catch_up::confirm_log_end;

/// The [`PeerHandler`] of a running member.
#[derive(Clone, Debug)]
pub(super) struct PeerService(pub Replica);

impl PeerHandler for PeerService {
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let service = self.clone();
        async move {
            let parts = &*service.0.parts;
            let (envelope, request, extension) = decode_extended::<PeerRequest>(&request)?;
            match &request {
                // These are accepted from any cluster, so that the sender can report a mismatch.
                PeerRequest::Handshake(_) | PeerRequest::Identify => {}
                // A bootstrapping or joining member does not know the cluster id yet.
                PeerRequest::Hello { .. } if envelope.cluster == parts.membership.name_id => {}
                _ => parts.peers.check_envelope(&envelope)?,
            }
            if is_raft_request(&request) {
                parts.peers.check_sender(envelope.from).await?;
            }
            if is_for_consensus_thread(&request) {
                return service.handle(envelope, request, extension).await;
            }
            let moved = service.clone();
            parts.workers.run(async move { moved.handle(envelope, request, extension).await }).await
        }
        .boxed()
    }

    fn stream(&self, kind: StreamKind, input: Inbound) -> Inbound {
        let parts = &*self.0.parts;
        match kind {
            StreamKind::Append => parts.raft.clone().append_stream(input),
            StreamKind::Snapshot => parts.raft.clone().snapshot_stream(input),
            StreamKind::Propose => {
                let proposals = parts.proposals.clone();
                let peers = parts.peers.clone();
                ForwardedStream { proposals, peers, elector: parts.elector.clone() }.serve(input)
            }
        }
    }

    fn message_arriving(&self, kind: StreamKind) {
        if kind == StreamKind::Append {
            self.0.parts.elector.report(Event::Receiving(true));
        }
    }
}

impl PeerService {
    async fn handle(
        &self,
        envelope: Envelope,
        request: PeerRequest,
        extension: Extension,
    ) -> Result<Bytes, PeerError> {
        let parts = &*self.0.parts;
        let from = envelope.from;
        let back = Envelope { to: from, from: parts.node.member.0, ..envelope };
        let status = || PeerResponse::Status(Box::new(self.0.own_status()));
        let response = match request {
            PeerRequest::Append(request) => {
                let (response, hint) =
                    parts.raft.append(request, extension.read().unwrap_or_default()).await?;
                return Ok(encode_extended(&back, &response, hint));
            }
            PeerRequest::Confirm(vote) => {
                let response = parts.raft.confirm(vote).await?;
                // The leader asks for an alternative only while its link is slow.
                let offers = extension.read() == Some(true)
                    && *parts.proposals.capacity.borrow() == Capacity::Sufficient;
                let alternative = if offers { parts.elector.alternative(MemberId(from)) } else { None };
                return Ok(encode_extended(&back, &response, alternative));
            }
            PeerRequest::Vote(request) => parts.raft.vote(request).await?,
            PeerRequest::PreVote(request) => parts.raft.pre_vote(request).await?,
            PeerRequest::TransferLeader(request) => PeerResponse::TransferLeader(
                parts.raft.transfer(request, extension.read().unwrap_or_default()).await,
            ),
            // A member under repair may have lost the membership.
            PeerRequest::ReadIndex if !parts.node.is_member(from) && parts.repair_wait.borrow().is_none() => {
                PeerResponse::NotMember
            }
            PeerRequest::ReadIndex
            | PeerRequest::Touch(_)
            | PeerRequest::LinkLags
            | PeerRequest::LogEnd
            | PeerRequest::ResetLearner(_)
                if !parts.node.leads() =>
            {
                return Err(rejected(format_args!("member {} is not the leader", parts.node.member)));
            }
            PeerRequest::ReadIndex => {
                match parts.follower_quorum.read_index(from, extension.read().flatten()).await {
                    Some(index) => PeerResponse::ReadIndex(index),
                    None => PeerResponse::ReadIndex(parts.reads.index().await.map_err(rejected)?),
                }
            }
            PeerRequest::LogEnd => {
                PeerResponse::ReadIndex(confirm_log_end(&parts.node, &parts.reads).await.map_err(rejected)?)
            }
            PeerRequest::Touch(sessions) => {
                parts.touches.serve(&sessions, from, &extension).await.map_err(rejected)?
            }
            PeerRequest::Handshake(message) => {
                // A member that has just restarted need not wait for the leader's next attempt to replicate.
                if parts.node.leads() {
                    parts.node.raft.trigger().reset_backoff([from]).await.map_err(rejected)?;
                }
                PeerResponse::Handshake(parts.handshaker.handle(from, &message)?)
            }
            PeerRequest::Bandwidth(rate) => {
                PeerResponse::Confirmed(self.could_replace(MemberId(from), rate).await)
            }
            PeerRequest::EntryLost { vote, index } => parts.raft.entry_lost(vote, index).await?,
            PeerRequest::Echo(bytes) => PeerResponse::Echo(bytes),
            PeerRequest::Status => {
                let extension = (parts.membership.fitness(), parts.elector.read(Machine::avoids_leadership));
                return Ok(encode(&back, &(status(), extension)));
            }
            PeerRequest::Identify => PeerResponse::Occupant(Box::new(parts.membership.occupant())),
            PeerRequest::Hello { is_initial_member, .. } => {
                PeerResponse::Hello(parts.membership.hello(from, is_initial_member).await)
            }
            PeerRequest::ResetLearner(learner) => {
                parts.membership.reset_learner_on_leader(learner).await.map_err(rejected)?;
                PeerResponse::Done
            }
            PeerRequest::ReplaceHealthy { lost, member, address } => {
                let change = MembershipChange::Replace { lost, member, address };
                outcome(parts.membership.change_on_leader(change, IfHealthy::MayGo).await)
            }
            PeerRequest::Membership(MembershipChange::Transfer { to }) => {
                outcome(parts.membership.transfer(to, extension.read().unwrap_or(Reason::Requested)).await)
            }
            PeerRequest::Membership(change) => {
                outcome(parts.membership.change_on_leader(change, IfHealthy::Reject).await)
            }
            PeerRequest::Report(_) => {
                parts.routes.call(Topic::Health, from, request).await.unwrap_or_else(|| Ok(status()))?
            }
            PeerRequest::Digest { .. }
            | PeerRequest::StopIfDiverged { .. }
            | PeerRequest::Sessions(_)
            | PeerRequest::Labels(_) => self.route(Topic::Admin, from, request).await?,
            PeerRequest::Events
            | PeerRequest::Top(_)
            | PeerRequest::TeamTop(..)
            | PeerRequest::Session(_)
            | PeerRequest::Quotas => self.route(Topic::Diagnostics, from, request).await?,
            PeerRequest::Discovery(_) => self.route(Topic::Checks, from, request).await?,
            PeerRequest::LinkLags => self.route(Topic::Links, from, request).await?,
        };
        Ok(encode(&back, &response))
    }

    async fn could_replace(&self, leader: MemberId, rate: u64) -> bool {
        let parts = &*self.0.parts;
        if parts.elector.unfitness().is_some() {
            return false;
        }
        // A leader that commits nothing is worse than one that is short of resources.
        if rate == ANY_RATE {
            return reaches_quorum(&parts.peers, Some(leader)).await;
        }
        let has_capacity = *parts.proposals.capacity.borrow() == Capacity::Sufficient;
        has_capacity && reaches_quorum_at(&parts.peers, leader, rate).await
    }

    async fn route(&self, topic: Topic, from: u64, request: PeerRequest) -> Result<PeerResponse, PeerError> {
        let response = self.0.parts.routes.call(topic, from, request).await;
        response.unwrap_or_else(|| Err(rejected("this member is starting")))
    }
}

fn outcome(result: Result<(), Error>) -> PeerResponse {
    result.map_or_else(PeerResponse::Failed, |()| PeerResponse::Done)
}

/// Returns whether a request is part of the Raft protocol, and so requires a completed handshake.
fn is_raft_request(request: &PeerRequest) -> bool {
    use PeerRequest::{Append, Confirm, EntryLost, PreVote, TransferLeader, Vote};
    matches!(request, Append(_) | Vote(_) | PreVote(_) | TransferLeader(_) | Confirm(_) | EntryLost { .. })
}

/// Returns whether a peer's request is handled directly on the thread that runs Raft, and so must not lock
/// the replicated state. All other requests go to the worker threads.
fn is_for_consensus_thread(request: &PeerRequest) -> bool {
    use PeerRequest::{Echo, Handshake, Hello, ReadIndex, Status, Touch};
    is_raft_request(request)
        || matches!(request, ReadIndex | Touch(_) | Handshake(_) | Hello { .. } | Echo(_) | Status)
}
