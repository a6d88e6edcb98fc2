//! Keeps the payloads of committed entries out of memory until they are applied.
//!
//! openraft collects whole batches of entries before it applies them, and limits them only by number
//! (`core/sm/worker/reader.rs`). A member that catches up would hold gigabytes of its log. The log therefore gives
//! openraft these entries with empty payloads, and the state machine reads each payload when it needs it. openraft
//! neither truncates a committed entry, nor purges it before a snapshot covers it.

use std::io;

use super::reader::{CHUNK, LogReader};
use crate::types::{Entry, EntryPayload, Payload};

/// Empties the entry's payload, if it has one.
pub(super) fn strip(mut entry: Entry) -> Entry {
    if let EntryPayload::Normal(payload) = &mut entry.payload {
        *payload = Payload(bytes::Bytes::new());
    }
    entry
}

/// Restores the payloads of a range of committed entries, and holds about a megabyte of them at a time.
pub struct Payloads {
    log: LogReader,
    end: u64,
    read_ahead: std::vec::IntoIter<Entry>,
}

impl LogReader {
    /// Returns the source of payloads for the entries before index `end`.
    pub fn payloads(&self, end: u64) -> Payloads {
        Payloads { log: self.clone(), end, read_ahead: Default::default() }
    }
}

impl Payloads {
    /// Returns `entry` with its payload. Pass the entries in the order of the log.
    pub async fn restore(&mut self, entry: Entry) -> io::Result<Entry> {
        if !matches!(&entry.payload, EntryPayload::Normal(payload) if payload.0.is_empty()) {
            return Ok(entry);
        }
        let id = entry.log_id;
        if let Some(whole) = self.read_ahead.find(|whole| whole.log_id == id) {
            return Ok(whole);
        }
        self.read_ahead = self.log.fetch(id.index..self.end, CHUNK).await?.into_iter();
        let whole = self.read_ahead.next().filter(|whole| whole.log_id == id);
        whole.ok_or_else(|| io::Error::other(format!("committed entry {id} is missing from the log")))
    }
}
