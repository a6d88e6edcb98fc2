//! What members say to each other, and the two ways they say it.
//!
//! A [`PeerTransport`] carries opaque bytes: single calls and two-way streams. The wire is that of
//! [`quorate_transport::frames`], or the simulator's. The messages themselves (postcard, see docs/formats.md) are
//! here, so that every wire carries the same ones.
//!
//! Each message names the cluster, its sender and the member it is meant for; a listener refuses
//! all others, so a stale address or a foreign cluster can do no harm.

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use quorate_core::error::Error;
use quorate_core::id::{AttachEpoch, SessionId};
use quorate_transport::peer::PeerError;
use serde::{Deserialize, Serialize};

use crate::session_details::SessionFacts;
use quorate_storage::types::{MemberAddress, SnapshotMeta, TypeConfig, Vote};

/// How the refusal begins of whoever does not know a message: release 0.1.0 says so of all that came after it.
pub const MALFORMED: &str = "malformed peer message";

/// Who speaks to whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The cluster's id.
    pub cluster: u128,
    /// The sender.
    pub from: u64,
    /// Whom it is meant for.
    pub to: u64,
}

/// A question to a peer.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    // The order is part of the wire format: append only.
    /// Raft: entries outside a stream (heartbeats).
    Append(AppendEntriesRequest<TypeConfig>),
    /// Raft: a vote.
    Vote(VoteRequest<TypeConfig>),
    /// Raft: would you vote.
    PreVote(VoteRequest<TypeConfig>),
    /// Raft: take over.
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    /// To the leader: up to where must I apply before I read?
    ReadIndex,
    /// To the leader: these sessions are alive.
    Touch(Vec<(SessionId, AttachEpoch)>),
    /// How are you?
    Status,
    /// What was your digest at this mark?
    Digest {
        /// The ticket of the call that set the mark.
        mark: u64,
        /// Recompute it from all records too.
        recompute: bool,
    },
    /// To the leader: change the membership.
    Membership(crate::membership::MembershipChange),
    /// Your digest at this mark is not the majority's: stop.
    Differs {
        /// The ticket of the call that set the mark.
        mark: u64,
        /// The majority's digest there.
        majority: u128,
    },
    /// My disk is empty: may I take part?
    Hello {
        /// Drawn when the empty directory was first used.
        birth: quorate_storage::bootstrap_file::Birth,
        /// Whether the asker founds, or joins.
        is_founder: bool,
    },
    /// To the leader: this learner begins with an empty disk.
    BeginsAnew(u64),
    /// A [`Greeting`](crate::handshake::Greeting).
    Greet(Bytes),
    /// To the leader: replace a member although it is healthy.
    ReplaceHealthy {
        /// The member to remove.
        lost: u64,
        /// The new member's id.
        member: u64,
        /// Where it is reached.
        address: MemberAddress,
    },
    /// From a leader: have you no vote above this one?
    Confirm(Vote),
    /// To the leader: how far are you behind each linked cluster?
    LinkLags,
    /// What do you know of these sessions?
    Sessions(Vec<SessionId>),
    /// Requests a health report: a protobuf `ReportRequest`.
    Report(Bytes),
    /// Requests these bytes back, to test the network path.
    Echo(Bytes),
}

/// The answer to a question of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerResponse {
    // The order is part of the wire format: append only.
    /// To an append.
    Append(openraft::raft::AppendEntriesResponse<TypeConfig>),
    /// To a vote or pre-vote.
    Vote(VoteResponse<TypeConfig>),
    /// To a transfer; the refusal as text.
    TransferLeader(Result<(), String>),
    /// The index to apply first.
    ReadIndex(u64),
    /// Done.
    Done,
    /// A member's own view.
    Status(Box<MemberStatus>),
    /// The digest at the mark, and recomputed.
    Digest(u128, Option<u128>),
    /// What the asked one knows of founders and members.
    Hello(crate::bootstrap::Hello),
    /// Why a change of members was not made, or may not have been.
    Failed(Error),
    /// To a touch.
    Touched(Touched),
    /// To a greeting: a greeting.
    Greeted(Bytes),
    /// Whether the leader's vote is the highest here.
    Confirmed(bool),
    /// By link, in milliseconds.
    LinkLags(BTreeMap<String, u64>),
    /// To a question about sessions.
    Sessions(BTreeMap<SessionId, SessionFacts>),
    /// A health report: a protobuf `StatusResponse`.
    Report(Bytes),
    /// The bytes of the request.
    Echo(Bytes),
    /// To a read index request from a member that is not in the membership.
    NotMember,
}

/// What a leader says of sessions that it was told of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Touched {
    /// The index to apply first.
    pub index: u64,
    /// Those that are being ended whatever is heard of them now, in order.
    pub ending: Vec<(SessionId, AttachEpoch)>,
}

/// A member's own view of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The member.
    pub member: u64,
    /// Its server's version.
    pub version: String,
    /// Its term.
    pub term: u64,
    /// Whom it holds for the leader.
    pub leader: Option<u64>,
    /// The last applied log index.
    pub applied_index: u64,
    /// The last log index.
    pub last_log_index: u64,
    /// The last transaction.
    pub zxid: u64,
    /// The digest of content at `applied_index`.
    pub digest: u128,
    /// Znodes.
    pub znodes: u64,
    /// Sessions attached to it.
    pub sessions: u64,
    /// Up to where its checkpoint is durable.
    pub checkpoint_index: u64,
    /// Up to where its log is gone.
    pub purged_index: u64,
    /// Bytes of its log on disk.
    pub log_bytes: u64,
}

/// The first message of a snapshot stream; chunks of the file follow.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotOffer {
    /// The leader's vote.
    pub vote: Vote,
    /// What the snapshot stands for.
    pub meta: SnapshotMeta,
}

/// Encodes a message behind its envelope. It is measured first, because a growing buffer would copy large entries twice.
pub fn encode<M: Serialize>(envelope: &Envelope, message: &M) -> Bytes {
    let both = (envelope, message);
    let bytes = postcard::serialize_with_flavor(&both, postcard::ser_flavors::Size::default())
        .and_then(|length| postcard::to_extend(&both, Vec::with_capacity(length)))
        .expect("peer messages hold nothing that postcard cannot encode");
    bytes.into()
}

/// Takes a message out of its envelope.
pub fn decode<'a, M: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(Envelope, M), PeerError> {
    postcard::take_from_bytes::<Envelope>(bytes)
        .and_then(|(envelope, rest)| Ok((envelope, postcard::from_bytes(rest)?)))
        .map_err(|error| PeerError::Refused(format!("{MALFORMED}: {error}")))
}
