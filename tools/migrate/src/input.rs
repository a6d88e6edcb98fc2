//! Reads values in Jute, ZooKeeper's binary encoding, from a file or a socket.
//!
//! Values are decoded as the bytes arrive. Snapshots and replication packets have no length prefix, so they
//! cannot be read into a buffer first and decoded afterwards.

use std::io::{self, Read};

use adler2::Adler32;

/// The longest buffer or string that is accepted. ZooKeeper's default limit is 1 MiB.
const BUFFER_BYTES_MAX: usize = 128 << 20;
/// The size of one read from the source.
const CHUNK_BYTES: usize = 64 << 10;

/// Why a stream could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The stream ends in the middle of a record, at this byte offset.
    #[error("truncated at byte {0}")]
    Truncated(u64),
    /// The bytes just before this stream offset are invalid. The string describes the problem.
    #[error("corrupt at byte {0}: {1}")]
    Corrupt(u64, &'static str),
    /// Reading from the underlying file or socket failed.
    #[error("read failed: {0}")]
    Io(#[from] io::Error),
}

/// A buffered reader of big-endian values.
pub struct Input<R> {
    source: R,
    /// The read buffer. `buffer[start..end]` holds the bytes that have not been consumed yet.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// The number of bytes that precede the buffer in the stream.
    discarded: u64,
    /// The running checksum of the bytes that precede the buffer, or `None` if checksumming is off.
    checksum: Option<Adler32>,
}

impl<R: Read> Input<R> {
    pub fn new(source: R) -> Input<R> {
        Input { source, buffer: Vec::new(), start: 0, end: 0, discarded: 0, checksum: None }
    }

    /// Creates a reader that keeps a [checksum](Input::checksum).
    pub fn with_checksum(source: R) -> Input<R> {
        Input { checksum: Some(Adler32::new()), ..Input::new(source) }
    }

    /// Returns the Adler-32 of all bytes read so far.
    pub fn checksum(&mut self) -> Option<u32> {
        self.discard_read_bytes();
        self.checksum.as_ref().map(Adler32::checksum)
    }

    /// Returns the error for invalid bytes just before the current offset.
    pub fn corrupt(&self, problem: &'static str) -> ReadError {
        ReadError::Corrupt(self.discarded + self.start as u64, problem)
    }

    /// Returns the next `count` bytes without consuming them, or fewer at the end of the stream.
    pub fn peek(&mut self, count: usize) -> Result<&[u8], ReadError> {
        if self.end - self.start < count {
            self.discard_read_bytes();
        }
        while self.end - self.start < count {
            // Grow with the bytes that arrive, so that a corrupt length does not allocate.
            if self.end == self.buffer.len() {
                self.buffer.extend_from_slice(&[0; CHUNK_BYTES]);
            }
            match self.source.read(&mut self.buffer[self.end..]) {
                Ok(0) => break,
                Ok(read) => self.end += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // A decompressor reports a truncated file this way.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(self.truncated()),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(&self.buffer[self.start..self.end.min(self.start + count)])
    }

    pub fn bytes(&mut self, count: usize) -> Result<&[u8], ReadError> {
        if self.peek(count)?.len() < count {
            return Err(self.truncated());
        }
        self.start += count;
        Ok(&self.buffer[self.start - count..self.start])
    }

    pub fn int(&mut self) -> Result<i32, ReadError> {
        Ok(i32::from_be_bytes(self.bytes(4)?.try_into().expect("four bytes were read")))
    }

    pub fn long(&mut self) -> Result<u64, ReadError> {
        Ok(u64::from_be_bytes(self.bytes(8)?.try_into().expect("eight bytes were read")))
    }

    /// Reads the length of a buffer or a vector. Returns `None` for null.
    pub fn length(&mut self) -> Result<Option<usize>, ReadError> {
        match self.int()? {
            -1 => Ok(None),
            length => match usize::try_from(length) {
                Ok(length) if length <= BUFFER_BYTES_MAX => Ok(Some(length)),
                _ => Err(self.corrupt("a length field is negative or above 128 MiB")),
            },
        }
    }

    pub fn buffer(&mut self) -> Result<Option<&[u8]>, ReadError> {
        self.length()?.map(|length| self.bytes(length)).transpose()
    }

    /// Reads a string. Null is read as the empty string.
    pub fn string(&mut self) -> Result<String, ReadError> {
        Ok(String::from_utf8_lossy(self.buffer()?.unwrap_or_default()).into_owned())
    }

    /// Consumes the rest of the stream if it consists of zeros. Returns whether it does.
    pub fn skip_zeros(&mut self) -> Result<bool, ReadError> {
        static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
        loop {
            let chunk = self.peek(CHUNK_BYTES)?;
            let length = chunk.len();
            if length == 0 || *chunk != ZEROS[..length] {
                return Ok(length == 0);
            }
            self.start += length;
        }
    }

    fn truncated(&self) -> ReadError {
        ReadError::Truncated(self.discarded + self.end as u64)
    }

    fn discard_read_bytes(&mut self) {
        if let Some(checksum) = &mut self.checksum {
            checksum.write_slice(&self.buffer[..self.start]);
        }
        self.buffer.copy_within(self.start..self.end, 0);
        self.discarded += self.start as u64;
        (self.start, self.end) = (0, self.end - self.start);
    }
}
