//! Deduplicates writes without a session: maps each request id to its reply, so that retries take effect
//! once.
//!
//! The table is limited in age and in size. An id older than the deduplication window is rejected with
//! `OutcomeUnknown`, and new ids are rejected while the table is full. The start of the window (`floor`)
//! never moves backwards, so an evicted id is never mistaken for a new one, even if the window is extended.

use std::collections::BTreeMap;

use crate::command::RequestId;
use crate::id::Timestamp;
use crate::record::{RecordId, element_hash};
use crate::tree::node::Mark;

/// The estimated overhead of a table entry in bytes. It counts towards the table's size limit, in addition to
/// the reply.
const ENTRY_BYTES: u64 = 64;

/// The cached reply to one write.
#[derive(Debug)]
pub(crate) struct CachedRequest {
    /// The encoded reply.
    pub reply: Box<[u8]>,
    /// Whether a checkpoint has to write the entry.
    pub mark: Mark,
}

/// The cached replies by request id, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RequestTable {
    entries: BTreeMap<RequestId, CachedRequest>,
    bytes: u64,
    /// The start of the deduplication window. Request ids issued before this time may have been evicted.
    pub floor: Timestamp,
}

impl RequestTable {
    /// Creates an empty table whose window starts at `floor`.
    pub fn with_floor(floor: Timestamp) -> RequestTable {
        RequestTable { floor, ..RequestTable::default() }
    }

    /// Returns the size of all entries in bytes, as counted towards the limit.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of entries.
    pub fn count(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Returns the cached reply for a request id.
    pub fn get(&self, id: &RequestId) -> Option<&CachedRequest> {
        self.entries.get(id)
    }

    /// Returns the entry for a request id, so that the caller can update its dirty mark.
    pub fn get_mut(&mut self, id: &RequestId) -> Option<&mut CachedRequest> {
        self.entries.get_mut(id)
    }

    /// Inserts the reply for a new request id.
    pub fn insert(&mut self, id: RequestId, reply: Box<[u8]>, mark: Mark) {
        self.bytes += ENTRY_BYTES + reply.len() as u64;
        self.entries.insert(id, CachedRequest { reply, mark });
    }

    /// Removes and returns the oldest entry if its id was issued before the start of the deduplication
    /// window.
    pub fn evict(&mut self) -> Option<(RequestId, CachedRequest)> {
        let (oldest, _) = self.entries.first_key_value()?;
        if oldest.issued >= self.floor {
            return None;
        }
        let (id, entry) = self.entries.pop_first()?;
        self.bytes -= ENTRY_BYTES + entry.reply.len() as u64;
        Some((id, entry))
    }

    /// Returns all entries, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (&RequestId, &CachedRequest)> {
        self.entries.iter()
    }
}

/// Returns an entry's contribution to the digest.
pub(crate) fn request_element(id: &RequestId, reply: &[u8], scratch: &mut Vec<u8>) -> u128 {
    scratch.clear();
    RecordId::Request(id.clone()).put_prefix(scratch);
    scratch.extend_from_slice(reply);
    element_hash(scratch)
}
