//! Deduplicates writes without a session: maps each request id to its reply, so that retries take effect
//! once.
//!
//! The table has two limits. Ids older than a window of state time are rejected with `OutcomeUnknown`. When
//! the table is full, new ids are rejected. `floor` only increases, so an evicted id is never mistaken for a
//! new one, even if the window is extended.

use std::collections::BTreeMap;

use crate::command::RequestId;
use crate::id::Timestamp;
use crate::record::{RecordId, element_hash};
use crate::tree::node::Mark;

/// The bytes charged for an entry in addition to its reply.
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
    /// Ids issued before this time are outside the window, and may have been evicted.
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

    /// Removes and returns the oldest entry if it was issued before the floor.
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
