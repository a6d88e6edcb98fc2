//! Classifies the tail of the log's last segment as clean, torn by a crash, or corrupt.
//!
//! The log is written in batches of records. An invalid batch counts as torn only if both of these conditions
//! hold, and as corrupt otherwise:
//!
//! - No other batch follows it. Each batch is synced before the next is written, so only the last can be
//!   torn.
//! - It has an all-zero sector, or its final marker byte is zero. Unwritten parts of a segment are zero, so
//!   an interrupted write leaves such zeros behind.
//!
//! The body of a torn batch contains client data, which may look like further batches. If the torn batch's
//! header is intact, the search for a later batch therefore starts after its body. Otherwise, a later batch
//! counts only if its checksums are valid and its sequence number is possible at its offset.
//!
//! The classification is wrong in three cases:
//!
//! - Corruption zeroes a whole sector of the last batch. This is mistaken for a torn write.
//! - The last batch is torn, and corruption zeroes the sector with the preceding batch's header. This is also
//!   mistaken for a torn write.
//! - A torn batch has lost its header, and its client data contains a batch with valid checksums and a
//!   possible sequence number. This is reported as corruption.

use std::ops::Range;

use super::error::LogError;
use super::format::{ALIGNMENT, BATCH_HEADER, BatchHeader, RECORD_HEADER};
use super::segment::Segment;
use crate::files::{self, Window};

/// The maximum number of bytes per write when clearing or rewriting part of a segment.
const STEP: usize = 64 << 10;
/// The size in bytes of a batch that has one empty record.
const SMALLEST_BATCH: u64 = (BATCH_HEADER + RECORD_HEADER + 1).next_multiple_of(ALIGNMENT) as u64;
/// The size of a disk sector in bytes. In a power loss, each sector is written either completely or not at
/// all.
const SECTOR: u64 = 512;

/// The contents of a segment after its last valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// Only zeros.
    Clean,
    /// A batch that was being written when the member or the machine stopped.
    Torn,
}

/// Classifies the bytes after offset `end`, where the last valid batch ends, in a segment that was still
/// being appended to. `sequence` is the sequence number that a batch at `end` should have. Fails if the bytes
/// indicate corruption.
pub fn classify(segment: &Segment, end: u64, sequence: u64) -> Result<Tail, LogError> {
    let damaged = |what: String| Err(LogError::damaged(&segment.path, end, what));
    if last_byte_set(segment, end)?.is_none() {
        return Ok(Tail::Clean);
    }
    let mut window = Window::new(segment.file.as_ref(), segment.length);
    let bytes = window.bytes(end, BATCH_HEADER).map_err(LogError::io("read", &segment.path))?;
    let header = BatchHeader::decode(bytes, segment.number);
    let following = match header {
        Some(batch) => batch_headers(segment, end + batch.span() as u64, 1)?.first().copied(),
        None => valid_batch_after(segment, end, sequence)?,
    };
    if let Some(following) = following {
        return damaged(format!(
            "a batch in the middle of the log is invalid: it is followed by another batch at offset \
             {following}"
        ));
    }
    let header_end = end + BATCH_HEADER as u64;
    if last_byte_set(segment, header_end)?.is_none() {
        // Only zeros follow the header, so the batch was never completely written.
        return Ok(Tail::Torn);
    }
    let Some(batch) = header else {
        if misses_a_sector(segment, end..header_end)? {
            return Ok(Tail::Torn);
        }
        return damaged("the batch header's checksum does not match".into());
    };
    let body_end = header_end + batch.length as u64;
    let mark = window.bytes(body_end, 1).map_err(LogError::io("read", &segment.path))?;
    if matches!(mark, [] | [0]) || misses_a_sector(segment, end..body_end + 1)? {
        return Ok(Tail::Torn);
    }
    damaged("the batch's checksum does not match".into())
}

/// Overwrites everything after `end` with zeros. Does not sync.
pub fn clear(segment: &Segment, end: u64) -> Result<(), LogError> {
    let zeros = vec![0; STEP];
    let mut offset = end;
    while offset < segment.length {
        let count = (segment.length - offset).min(STEP as u64) as usize;
        segment
            .file
            .write_at(offset, &zeros[..count])
            .map_err(LogError::io("clear the end of", &segment.path))?;
        offset += count as u64;
    }
    Ok(())
}

/// Rewrites `range` with its current contents, so that the next sync persists it. The rewrite is needed
/// because a failed sync leaves unwritten pages marked as clean. The bytes do not change, so a power loss
/// during the rewrite cannot damage durable data.
pub fn rewrite(segment: &Segment, range: Range<u64>) -> Result<(), LogError> {
    let mut offset = range.start;
    while offset < range.end {
        let count = (range.end - offset).min(STEP as u64) as usize;
        files::read_exactly(segment.file.as_ref(), offset, count)
            .and_then(|bytes| segment.file.write_at(offset, &bytes))
            .map_err(LogError::io("rewrite the last batch of", &segment.path))?;
        offset += count as u64;
    }
    Ok(())
}

/// Returns the offsets of the first `limit` batch headers at or after `from`.
pub fn batch_headers(segment: &Segment, from: u64, limit: usize) -> Result<Vec<u64>, LogError> {
    let mut window = Window::new(segment.file.as_ref(), segment.length);
    let mut found = Vec::new();
    let mut offset = from.next_multiple_of(ALIGNMENT as u64);
    while offset + BATCH_HEADER as u64 <= segment.length && found.len() < limit {
        let bytes = window.bytes(offset, BATCH_HEADER).map_err(LogError::io("read", &segment.path))?;
        if BatchHeader::decode(bytes, segment.number).is_some() {
            found.push(offset);
        }
        offset += ALIGNMENT as u64;
    }
    Ok(found)
}

/// Searches for a valid batch after the invalid one at offset `end`, and returns its offset. `sequence` is
/// the invalid batch's sequence number. A batch with sequence number `sequence + n` counts only if `n` is at
/// least 1, and `n` batches could fit between `end` and its offset.
fn valid_batch_after(segment: &Segment, end: u64, sequence: u64) -> Result<Option<u64>, LogError> {
    let read_error = |error| LogError::io("read", &segment.path)(error);
    let mut headers = Window::new(segment.file.as_ref(), segment.length);
    let mut bodies = Window::new(segment.file.as_ref(), segment.length);
    let mut offset = end + SMALLEST_BATCH;
    while offset + BATCH_HEADER as u64 <= segment.length {
        let between = (offset - end) / SMALLEST_BATCH;
        let bytes = headers.bytes(offset, BATCH_HEADER).map_err(read_error)?;
        if let Some(batch) = BatchHeader::decode(bytes, segment.number)
            && (1..=between).contains(&batch.sequence.saturating_sub(sequence))
        {
            let body = bodies.bytes(offset + BATCH_HEADER as u64, batch.length).map_err(read_error)?;
            if body.len() == batch.length && batch.matches(segment.number, body) {
                return Ok(Some(offset));
            }
        }
        offset += ALIGNMENT as u64;
    }
    Ok(None)
}

/// Returns the offset of the last non-zero byte at or after `from`.
fn last_byte_set(segment: &Segment, from: u64) -> Result<Option<u64>, LogError> {
    let mut window = Window::new(segment.file.as_ref(), segment.length);
    let mut found = None;
    let mut offset = from;
    while offset < segment.length {
        let bytes = window.bytes(offset, 64 << 10).map_err(LogError::io("read", &segment.path))?;
        if bytes.is_empty() {
            break;
        }
        if let Some(position) = bytes.iter().rposition(|byte| *byte != 0) {
            found = Some(offset + position as u64);
        }
        offset += bytes.len() as u64;
    }
    Ok(found)
}

/// Splits `range` at sector boundaries and returns whether any piece contains only zeros. Such a piece is
/// taken to be a sector that a torn write never reached.
fn misses_a_sector(segment: &Segment, range: Range<u64>) -> Result<bool, LogError> {
    let mut window = Window::new(segment.file.as_ref(), segment.length);
    let mut offset = range.start;
    while offset < range.end {
        let next = ((offset / SECTOR + 1) * SECTOR).min(range.end);
        let bytes =
            window.bytes(offset, (next - offset) as usize).map_err(LogError::io("read", &segment.path))?;
        if bytes.iter().all(|byte| *byte == 0) {
            return Ok(true);
        }
        offset = next;
    }
    Ok(false)
}
