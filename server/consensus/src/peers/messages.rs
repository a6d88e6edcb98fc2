//! The messages that members exchange, and their encoding.
//!
//! A [`PeerTransport`](quorate_transport::peer::PeerTransport) carries opaque bytes, as unary calls or
//! bidirectional streams. The messages are defined here (postcard, see docs/internals/formats.md), so that all
//! transports carry the same ones.
//!
//! Each message names the cluster, the sender and the recipient. A member rejects messages meant for others,
//! so a stale address or a foreign cluster can do no harm.
//!
//! Every release ignores the bytes after a message. They hold its *extension*: optional data for newer members.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteResponse};
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::{AttachEpoch, SessionId};
use quorate_storage::types::{MemberAddress, SnapshotMeta, TypeConfig, Vote};
use quorate_transport::peer::PeerError;
use quorate_transport::rejection::Rejection;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::raft_messages::{AppendResponse, VoteRequest};

pub use quorate_transport::rejection::MALFORMED;

/// The header of every peer message: cluster, sender and recipient.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The cluster's id.
    pub cluster: u128,
    /// The sender's member id.
    pub from: u64,
    /// The recipient's member id.
    pub to: u64,
}

/// A request to a peer.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    // The order of the variants is part of the wire format: add new ones only at the end.
    /// Raft's AppendEntries outside a stream, used for heartbeats.
    Append(AppendEntriesRequest<TypeConfig>),
    /// Raft's RequestVote.
    Vote(VoteRequest),
    /// Raft's PreVote.
    PreVote(VoteRequest),
    /// Asks the recipient to take over leadership.
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    /// Asks the leader for a read index: the log index that the sender must apply before it serves a read.
    ReadIndex,
    /// Sends session heartbeats to the leader.
    Touch(Vec<(SessionId, AttachEpoch)>),
    /// Requests the recipient's [`MemberStatus`].
    Status,
    /// Requests the digest (hash) of the recipient's state at a `DigestMark` command, a no-op in the log at
    /// which every member records its digest for comparison.
    Digest {
        /// The id of the `DigestMark` log command at which the digest was recorded.
        mark: u64,
        /// Whether the recipient should also recompute its state digest from scratch, by hashing its whole
        /// state.
        recompute: bool,
    },
    /// Asks the leader to change the membership.
    Membership(crate::membership::MembershipChange),
    /// Orders the recipient to stop if its state has diverged from the majority's. The states are compared by
    /// the digests (hashes) that the members recorded when they applied the same `DigestMark` command.
    StopIfDiverged {
        /// The id of the `DigestMark` log command at which the digests were recorded.
        mark: u64,
        /// The digest (hash) of the state that a majority of the members agree on.
        majority: u128,
    },
    /// Asks whether the sender, whose disk is empty, may bootstrap or join.
    Hello {
        /// The random id that the sender generated when it first used its empty data directory.
        incarnation_id: quorate_storage::bootstrap_file::IncarnationId,
        /// Whether the sender is an initial member rather than a joining one.
        is_initial_member: bool,
    },
    /// Notifies the leader that this learner has restarted with an empty disk.
    ResetLearner(u64),
    /// A handshake: a protobuf [`Greeting`](crate::peers::handshake::Greeting).
    Handshake(Bytes),
    /// Asks the leader to replace a member even if it is healthy.
    ReplaceHealthy {
        /// The member to remove.
        lost: u64,
        /// The new member's id.
        member: u64,
        /// The new member's addresses.
        address: MemberAddress,
    },
    /// Asks a voter to confirm the sender's leadership: the voter must not have stored a higher Raft vote.
    Confirm(Vote),
    /// Asks the leader for the lag of each import of services from a remote cluster.
    LinkLags,
    /// Requests what only the recipient knows about the listed sessions, such as the client's identities or
    /// the time since its last heartbeat.
    Sessions(Vec<SessionId>),
    /// Requests a health report: a protobuf `ReportRequest`.
    Report(Bytes),
    /// Asks the recipient to echo the payload, to test the network path.
    Echo(Bytes),
    /// A request of the discovery layer, such as heartbeats of TTL checks.
    Discovery(Bytes),
    /// Asks any server, also an empty one, to describe itself.
    Identify,
    /// Asks the leader for its last log index, which a member under repair must reach. Returns `ReadIndex`.
    LogEnd,
    /// Asks a voter whether it could lead, and send this many bytes per second to a quorum without the sender.
    /// Zero accepts any rate. Returns `Confirmed`.
    Bandwidth(u64),
    /// Notifies a follower that it lacks an entry that it has acknowledged. Returns `Done` if it repairs itself.
    EntryLost {
        /// The leader's vote.
        vote: Vote,
        /// The entry's index.
        index: u64,
    },
    /// Requests the recipient's events. Returns `Report` with a protobuf `ListEventsResponse`.
    Events,
    /// A protobuf `TopRequest`, for the recipient's own load. Returns `Report` with a protobuf `TopResponse`.
    Top(Bytes),
    /// Like `Top`, for the clients of the named team.
    TeamTop(Bytes, String),
    /// Requests what the recipient knows of a session. Returns `Report` with a protobuf `GetSessionResponse`.
    Session(SessionId),
    /// Requests the usage of quotas on the recipient. Returns `Report` with a protobuf `ListQuotasResponse`.
    Quotas,
    /// Requests the labels of sessions that have last connected to the recipient.
    Labels(Vec<SessionId>),
}

/// The response to a [`PeerRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerResponse {
    // The order of the variants is part of the wire format: add new ones only at the end.
    /// The result of an append.
    Append(AppendResponse),
    /// The result of a vote or pre-vote.
    Vote(VoteResponse<TypeConfig>),
    /// The result of a leadership transfer, with any rejection as text.
    TransferLeader(Result<(), String>),
    /// The read index: the log index that the requester must apply before it serves a read.
    ReadIndex(u64),
    /// The request succeeded and has no result.
    Done,
    /// The responder's status.
    Status(Box<MemberStatus>),
    /// The digest (hash) of the responder's state, as recorded at the requested point in the log. The second
    /// value is a digest recomputed from scratch, if the request asked for one.
    Digest(u128, Option<u128>),
    /// Reports to a member with an empty disk whether the responder is still bootstrapping the cluster or
    /// already belongs to a running one.
    Hello(crate::bootstrap::Hello),
    /// The membership change failed, or its outcome is unknown.
    Failed(Error),
    /// The leader's acknowledgement of session heartbeats.
    Touch(TouchResponse),
    /// The responder's handshake message.
    Handshake(Bytes),
    /// Whether the responder still accepts the requester as the leader. True unless the responder has stored
    /// a higher Raft vote.
    Confirmed(bool),
    /// How far the leader lags behind each remote cluster from which it imports services, in milliseconds.
    LinkLags(BTreeMap<String, u64>),
    /// What the responder knows about the requested sessions beyond the replicated state, such as the
    /// client's identities.
    Sessions(BTreeMap<SessionId, SessionDetails>),
    /// A health report: a protobuf `StatusResponse`.
    Report(Bytes),
    /// The payload of an `Echo` request, unchanged.
    Echo(Bytes),
    /// Rejects a read index request because the sender is not in the membership.
    NotMember,
    /// The discovery layer's response.
    Discovery(Bytes),
    /// The response to `Identify`.
    Occupant(Box<crate::peers::occupant::Occupant>),
    /// Like `Touch`, but valid only if a quorum of these sets of voters confirms the leader to the requester.
    UnconfirmedTouch(TouchResponse, Vec<BTreeSet<u64>>),
    /// The label of each requested session.
    Labels(BTreeMap<SessionId, String>),
}

/// The leader's acknowledgement of session heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TouchResponse {
    /// The log index that the requesting member must apply before it acknowledges the heartbeats to its
    /// clients.
    pub index: u64,
    /// The sessions whose heartbeats must not be acknowledged yet, in request order.
    pub withheld: Vec<(SessionId, AttachEpoch)>,
}

/// The details of a session that are not replicated, and must be collected from the members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionDetails {
    /// The client's authenticated identities, as reported by the member that it is connected to.
    pub identities: Vec<Identity>,
    /// The time since the leader last received a heartbeat for the session, in milliseconds.
    pub silent_ms: Option<u64>,
}

/// The status that a member reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The member's id.
    pub member: u64,
    /// The member's release.
    pub version: String,
    /// The member's current term.
    pub term: u64,
    /// The leader, as known to the member.
    pub leader: Option<u64>,
    /// The last applied log index.
    pub applied_index: u64,
    /// The last log index.
    pub last_log_index: u64,
    /// The zxid of the last applied transaction.
    pub zxid: u64,
    /// The digest of the state at `applied_index`.
    pub digest: u128,
    /// The number of znodes.
    pub znodes: u64,
    /// The number of sessions attached to the member.
    pub sessions: u64,
    /// The log index of the durable checkpoint.
    pub checkpoint_index: u64,
    /// The index up to which the log has been purged.
    pub purged_index: u64,
    /// The size of the log on disk, in bytes.
    pub log_bytes: u64,
}

/// The first message of a snapshot stream; chunks of the file follow.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotOffer {
    /// The sender's Raft vote (its term and leader id), with which the receiver detects a deposed leader.
    pub vote: Vote,
    /// The snapshot's last log id and membership.
    pub meta: SnapshotMeta,
}

/// Encodes an envelope and a message. The size is computed first, because a growing buffer would copy large
/// entries twice.
pub fn encode<M: Serialize>(envelope: &Envelope, message: &M) -> Bytes {
    let both = (envelope, message);
    let bytes = postcard::serialize_with_flavor(&both, postcard::ser_flavors::Size::default())
        .and_then(|length| postcard::to_extend(&both, Vec::with_capacity(length)))
        .expect("postcard can encode every peer message");
    bytes.into()
}

/// Encodes a message, followed by its extension if it has one.
pub(crate) fn encode_extended(
    envelope: &Envelope,
    message: &impl Serialize,
    extension: Option<impl Serialize>,
) -> Bytes {
    extension.map_or_else(|| encode(envelope, message), |extension| encode(envelope, &(message, extension)))
}

/// Decodes an envelope and the message that follows it.
pub fn decode<'a, M: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(Envelope, M), PeerError> {
    postcard::from_bytes(bytes).map_err(malformed)
}

/// Like [`decode`], but also returns the extension.
pub(crate) fn decode_extended<'a, M: Deserialize<'a>>(
    bytes: &'a Bytes,
) -> Result<(Envelope, M, Extension), PeerError> {
    let ((envelope, message), rest) = postcard::take_from_bytes(bytes).map_err(malformed)?;
    Ok((envelope, message, Extension(bytes.slice_ref(rest))))
}

/// The bytes after a message.
pub(crate) struct Extension(Bytes);

impl Extension {
    /// Returns `None` if the extension is absent, or comes from a later release and is not understood.
    pub fn read<T: DeserializeOwned>(&self) -> Option<T> {
        postcard::from_bytes(&self.0).ok()
    }
}

/// Rejects a peer's request with the text of `error`.
pub fn rejected(error: impl std::fmt::Display) -> PeerError {
    PeerError::rejected(error.to_string())
}

fn malformed(error: postcard::Error) -> PeerError {
    PeerError::Rejected(Rejection::Malformed(error.to_string()))
}
