//! The greeting: what members tell each other of release, rules, cluster, starts and addresses.
//!
//! It is asked and answered in every phase of a member's life, across clusters and releases, so it is protobuf
//! and no cluster's envelope keeps it out. Release 0.1.0 does not know it, and says so. What follows from a
//! greeting is decided in [`crate::peer_table`] and [`crate::bootstrap`].

use std::time::Duration;

use prost::Message;
use quorate_core::cluster::Start;
use quorate_core::rules::{self, Rules};
use quorate_proto::quorate::peer::v1 as wire;
use quorate_proto::quorate::peer::v1::Address;
pub use quorate_proto::quorate::peer::v1::Greeting;

use crate::messages::{Envelope, MALFORMED, PeerRequest, PeerResponse, decode, encode};
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::{PeerError, PeerTransport};

/// How long a member may take to answer.
pub const PATIENCE: Duration = Duration::from_millis(500);

/// This build's release.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Who answered.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// A member that knows greetings.
    Greeting(Box<Greeting>),
    /// A member of a release that does not: it follows rules 1.
    Old,
}

/// What every greeting of this build says.
pub fn of(member: u64) -> Greeting {
    Greeting {
        member,
        release: RELEASE.into(),
        rules_oldest: Rules::FIRST.0,
        rules_newest: rules::NEWEST.0,
        rules: Rules::FIRST.0,
        ..Greeting::default()
    }
}

/// Greets whoever is at `address`.
///
/// # Errors
/// Nobody answered, or not with a greeting.
pub async fn ask(
    transport: &dyn PeerTransport,
    address: &str,
    envelope: &Envelope,
    greeting: &Greeting,
) -> Result<Answer, PeerError> {
    let request = PeerRequest::Greet(greeting.encode_to_vec().into());
    let answer = match transport.call(address, encode(envelope, &request), PATIENCE).await {
        Err(PeerError::Refused(reason)) if reason.starts_with(MALFORMED) => return Ok(Answer::Old),
        answer => answer?,
    };
    match decode::<PeerResponse>(&answer)?.1 {
        PeerResponse::Greeted(bytes) => Ok(Answer::Greeting(Box::new(read(&bytes)?))),
        other => Err(PeerError::Refused(format!("unexpected answer {other:?}"))),
    }
}

/// Reads a greeting.
///
/// # Errors
/// It is none.
pub fn read(bytes: &[u8]) -> Result<Greeting, PeerError> {
    Greeting::decode(bytes).map_err(|error| PeerError::Refused(format!("{MALFORMED}: {error}")))
}

/// An id as greetings carry it.
pub fn id_bytes(id: u128) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(&id.to_be_bytes())
}

/// The id that a greeting carries, if it has one.
pub fn id_of(bytes: &[u8]) -> Option<u128> {
    bytes.try_into().ok().map(u128::from_be_bytes)
}

/// Converts a member's addresses to their wire form.
pub fn address_to_wire(MemberAddress { name, peer, client, http }: MemberAddress) -> Address {
    Address { name, peer, client, http }
}

/// Converts a member's addresses from their wire form.
pub fn address_from_wire(Address { name, peer, client, http }: Address) -> MemberAddress {
    MemberAddress { name, peer, client, http }
}

/// A start as greetings carry it.
pub fn told(Start { number, mark }: Start) -> Option<wire::Start> {
    Some(wire::Start { number, mark })
}

/// The start that a greeting tells of.
pub fn start_of(told: Option<wire::Start>) -> Start {
    told.map_or_else(Start::default, |wire::Start { number, mark }| Start { number, mark })
}
