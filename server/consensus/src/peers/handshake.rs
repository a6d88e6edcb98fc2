//! The peer handshake, in which members exchange release, cluster version, cluster id, boot counters and
//! addresses.
//!
//! The handshake must work in every phase of startup, and across clusters and releases. It therefore uses
//! protobuf and is exempt from the cluster id check.
//! [`crate::peers::table`] and [`crate::bootstrap`] act on the result.

use std::time::Duration;

use prost::Message;
use quorate_core::cluster::Boot;
use quorate_core::cluster::version::{self as cluster_version, ClusterVersion};
use quorate_core::id::MemberId;
use quorate_proto::quorate::peer::v1 as wire;
use quorate_proto::quorate::peer::v1::Address;
pub use quorate_proto::quorate::peer::v1::Greeting;

use crate::peers::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::{PeerError, PeerTransport};
use quorate_transport::rejection::Rejection;

/// This build's release.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// A member's release and the newest cluster version that it supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberVersion {
    /// The member's id.
    pub member: MemberId,
    /// The member's release; empty if it is unreachable.
    pub release: String,
    /// The newest cluster version that the member supports; `None` if it is unreachable.
    pub newest: Option<ClusterVersion>,
}

impl MemberVersion {
    pub(crate) fn new(member: MemberId, response: Option<Greeting>) -> MemberVersion {
        let (release, newest) = match response {
            Some(message) => (message.release, Some(ClusterVersion(message.rules_newest))),
            None => (String::new(), None),
        };
        MemberVersion { member, release, newest }
    }
}

/// Returns a handshake message with only the member id and this build's versions set.
pub fn base_message(member: u64) -> Greeting {
    Greeting {
        member,
        release: RELEASE.into(),
        rules_oldest: ClusterVersion::FIRST.0,
        rules_newest: cluster_version::NEWEST_VERSION.0,
        rules: ClusterVersion::FIRST.0,
        ..Greeting::default()
    }
}

/// Sends a handshake to `address` and returns the response.
///
/// # Errors
/// The request failed, or the response is not a handshake.
pub async fn exchange(
    transport: &dyn PeerTransport,
    address: &str,
    envelope: &Envelope,
    message: &Greeting,
    timeout: Duration,
) -> Result<Greeting, PeerError> {
    let request = PeerRequest::Handshake(message.encode_to_vec().into());
    let response = transport.call(address, encode(envelope, &request), timeout).await?;
    match decode::<PeerResponse>(&response)?.1 {
        PeerResponse::Handshake(bytes) => read(&bytes),
        other => Err(PeerError::rejected(format!("unexpected response {other:?}"))),
    }
}

/// Decodes a handshake message.
///
/// # Errors
/// The bytes are malformed.
pub fn read(bytes: &[u8]) -> Result<Greeting, PeerError> {
    Greeting::decode(bytes).map_err(|error| PeerError::Rejected(Rejection::Malformed(error.to_string())))
}

/// Encodes a cluster id for a handshake.
pub fn id_bytes(id: u128) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(&id.to_be_bytes())
}

/// Decodes a cluster id from a handshake. Returns `None` if the field is not set.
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

/// Converts a `Boot`, which identifies one start of a member's process, to its protobuf form.
pub fn boot_to_wire(Boot { number, mark }: Boot) -> Option<wire::Start> {
    Some(wire::Start { number, mark })
}

/// Converts a `Boot`, which identifies one start of a member's process, from its protobuf form. Returns
/// `Boot::default()` if the field is absent.
pub fn boot_from_wire(boot: Option<wire::Start>) -> Boot {
    boot.map_or_else(Boot::default, |wire::Start { number, mark }| Boot { number, mark })
}
