//! The record of a request id: the cached reply, and since cluster version 3 the client that sent the request.

use crate::codec::primitives::DecodeError;
use crate::codec::reply::StoredReply;
use crate::sessions::request_table::Owner;

impl Owner {
    /// Appends the encoded owner to `out`. In a stored table entry, the owner follows the reply.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend(self.principal.to_le_bytes());
        out.extend(self.address.to_le_bytes());
    }

    fn decode(bytes: &[u8]) -> Option<Owner> {
        let (principal, address) = bytes.split_first_chunk::<8>()?;
        let address = u64::from_le_bytes(address.try_into().ok()?);
        Some(Owner { principal: u64::from_le_bytes(*principal), address })
    }
}

/// Checks the value of a record, and returns the owner in it.
pub(crate) fn owner_in(value: &[u8]) -> Result<Option<Owner>, DecodeError> {
    let malformed = || DecodeError::new("cached reply of a request id");
    match postcard::take_from_bytes::<StoredReply>(value).map_err(|_| malformed())? {
        (_, []) => Ok(None),
        (_, rest) => Owner::decode(rest).map(Some).ok_or_else(malformed),
    }
}
