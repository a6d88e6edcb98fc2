//! Reads a ZooKeeper transaction log.
//!
//! After a header, each record is the Adler-32 of its body (8 bytes), the body's length, the body and the
//! byte `B`. ZooKeeper extends a log with zeros before it appends. So a write that a crash interrupted is
//! usually followed by zeros, whereas an incomplete copy of the file just ends.

use std::io::Read;

use crate::input::{Input, ReadError};
use crate::transaction::Transaction;

const RECORD_HEADER_BYTES: usize = 12;
const END_OF_RECORD: u8 = b'B';

/// The result of reading the next record of a transaction log.
#[derive(Debug, PartialEq, Eq)]
pub enum LogEntry {
    Transaction(Transaction),
    /// The normal end of the log: only the zero padding remains.
    End,
    /// The file ends after a complete record, but lacks the zero padding that normally follows. ZooKeeper
    /// leaves such a file when it truncates its log.
    UnpaddedEnd,
    /// The log ends with a partly written record, followed by zero padding. ZooKeeper crashed during that
    /// write, so it never acknowledged the transaction.
    TornEnd,
    /// A record is incomplete, and no zero padding follows. ZooKeeper takes that for the end of the log. A crash
    /// or a full disk can cause it, but so can damage or an incomplete copy.
    CutEnd,
}

pub struct LogReader<R> {
    input: Input<R>,
}

impl<R: Read> LogReader<R> {
    pub fn new(file: R) -> Result<LogReader<R>, ReadError> {
        let mut input = Input::new(file);
        if input.bytes(8)? != b"ZKLG\0\0\0\x02" {
            return Err(input.corrupt("not a ZooKeeper transaction log (format version 2)"));
        }
        let _database = input.long()?;
        Ok(LogReader { input })
    }

    pub fn read(&mut self) -> Result<LogEntry, ReadError> {
        match self.read_record() {
            Err(ReadError::Truncated(_)) => Ok(LogEntry::CutEnd),
            entry => entry,
        }
    }

    fn read_record(&mut self) -> Result<LogEntry, ReadError> {
        let input = &mut self.input;
        let header = input.peek(RECORD_HEADER_BYTES + 1)?;
        if header.len() <= RECORD_HEADER_BYTES && header.iter().all(|byte| *byte == 0) {
            return Ok(LogEntry::UnpaddedEnd);
        }
        let (checksum, length) = (input.long()?, input.length()?.unwrap_or(0));
        let (body, last) = input.bytes(length + 1)?.split_at(length);
        if length == 0 || last != [END_OF_RECORD] {
            if last != [0] || !input.skip_zeros()? {
                return Ok(LogEntry::CutEnd);
            }
            return Ok(if (checksum, length) == (0, 0) { LogEntry::End } else { LogEntry::TornEnd });
        }
        if u64::from(adler2::adler32_slice(body)) != checksum {
            return Err(input.corrupt("the checksum of a record does not match"));
        }
        let transaction = Transaction::decode(body);
        transaction
            .map(LogEntry::Transaction)
            .map_err(|_| input.corrupt("a record has an unknown transaction type"))
    }
}

/// Returns how far a damaged log reaches at least: to its last valid record, or one further if damage follows.
pub fn salvage_last_zxid(log: &[u8]) -> Option<u64> {
    let record_at = |bytes: &[u8]| {
        let (checksum, rest) = bytes.strip_prefix(&[0; 4])?.split_first_chunk::<4>()?;
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let (body, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        let rest = rest.strip_prefix(&[END_OF_RECORD])?;
        let body = Some(body).filter(|body| adler2::adler32_slice(body).to_be_bytes() == *checksum)?;
        Some(Transaction::decode(body).ok()?.zxid + u64::from(!rest.is_empty()))
    };
    let end = log.iter().rposition(|byte| *byte != 0)? + 1;
    (0..end).rev().find_map(|start| record_at(&log[start..end]))
}
