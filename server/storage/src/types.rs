//! Quorate's openraft type configuration, and short aliases for openraft's generic types.
//!
//! [`crate::log_store`], [`crate::checkpoint`] and `quorate_consensus` share these aliases, so that the type
//! parameters are spelled out only once.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize, Serializer};

openraft::declare_raft_types!(
    /// Quorate's choice of types for openraft. All other types are openraft's defaults: `u64` terms, and leader
    /// ids that are ordered by (term, node).
    pub TypeConfig:
        D = Payload,
        R = (),
        NodeId = u64,
        Node = SharedAddress,
        AsyncRuntime = crate::raft_runtime::RaftRuntime,
);

/// The payload of a log entry: an encoded batch of state machine commands, opaque to Raft and to the log.
///
/// The bytes are reference-counted, so the entry is cached, replicated and applied without copying them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Payload(pub Bytes);

impl Payload {
    /// Returns the payload's length in bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the payload is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

// Payloads hold user data, so `Display` and `Debug` show only the length.
impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

/// A member's name and addresses. Part of the replicated membership, so all members know them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberAddress {
    // The order of these fields is part of the on-disk format. Add new fields only at the end.
    /// A human-readable name, shown in status output and logs.
    pub name: String,
    /// The `host:port` that other members connect to.
    pub peer: String,
    /// The `host:port` that clients connect to.
    pub client: String,
    /// `host:port` of the HTTP listener for metrics and health checks.
    pub http: String,
}

impl fmt::Display for MemberAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (peers {}, clients {})", self.name, self.peer, self.client)
    }
}

/// A [`MemberAddress`] that is cheap to clone, and is stored in the same form. On a follower, openraft clones the
/// leader's address several times for each entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "MemberAddress")]
pub struct SharedAddress(Arc<MemberAddress>);

impl SharedAddress {
    /// Returns a copy that can be changed.
    pub fn unshared(&self) -> MemberAddress {
        MemberAddress::clone(self)
    }
}

/// Converts members' addresses to the form that Raft holds.
pub fn share_all(members: BTreeMap<u64, MemberAddress>) -> BTreeMap<u64, SharedAddress> {
    members.into_iter().map(|(member, address)| (member, address.into())).collect()
}

impl From<MemberAddress> for SharedAddress {
    fn from(address: MemberAddress) -> SharedAddress {
        SharedAddress(Arc::new(address))
    }
}

impl Deref for SharedAddress {
    type Target = MemberAddress;

    fn deref(&self) -> &MemberAddress {
        &self.0
    }
}

impl Serialize for SharedAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

/// The term and member id of the leader that proposed an entry. Totally ordered.
pub type LeaderId = alias::LeaderIdOf<TypeConfig>;
/// The form of a [`LeaderId`] that is stored in log ids.
pub type CommittedLeaderId = alias::CommittedLeaderIdOf<TypeConfig>;
/// An entry's id: the leader that proposed it, and its index.
pub type LogId = alias::LogIdOf<TypeConfig>;
/// One entry of the log.
pub type Entry = alias::EntryOf<TypeConfig>;
/// An entry's contents: blank, a [`Payload`], or a membership change.
pub type EntryPayload = alias::PayloadOf<TypeConfig>;
/// A Raft vote: a term and the member voted for. It is marked as committed once that member has won the
/// election.
pub type Vote = alias::VoteOf<TypeConfig>;
/// The voters and learners, with their addresses. During joint consensus there are two sets of voters.
pub type Membership = openraft::Membership<u64, SharedAddress>;
/// A membership, with the id of the log entry that introduced it.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
/// A snapshot's last log id and membership.
pub type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
/// The callback that reports when an append is durable or has failed.
pub type IoFlushed = openraft::storage::IOFlushed<TypeConfig>;
/// The id of the last purged entry and the id of the last entry in a log store.
pub type LogState = openraft::LogState<TypeConfig>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_never_shows_its_content() {
        let payload = Payload(Bytes::from_static(b"secret"));
        assert_eq!(payload.to_string(), "6 bytes");
        assert_eq!(format!("{payload:?}"), "Payload(6 bytes)");
    }

    #[test]
    fn a_payload_is_stored_as_plain_bytes() {
        let payload = Payload(Bytes::from_static(b"abc"));
        let stored = postcard::to_allocvec(&payload).expect("bytes encode");
        assert_eq!(stored, b"\x03abc");
        assert_eq!(postcard::from_bytes::<Payload>(&stored).expect("bytes decode"), payload);
    }

    #[test]
    fn log_types_cross_threads() {
        fn check<T: Send + Sync + 'static>() {}
        check::<Entry>();
        check::<Vote>();
        check::<SnapshotMeta>();
        check::<openraft::Config>();
    }
}
