//! Reads a text file as UTF-8, however an editor has saved it, without holding all of it in memory.

use std::io::{self, Read, Seek, SeekFrom};

use parking_lot::Mutex;

/// The number of bytes that are read at a time.
const CHUNK_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

/// A position in a file that several readers share.
pub(super) struct Text<'a, R> {
    file: &'a Mutex<R>,
    offset: u64,
    encoding: Encoding,
}

impl<'a, R: Read + Seek> Text<'a, R> {
    pub fn new(file: &'a Mutex<R>) -> Self {
        Text { file, offset: 0, encoding: Encoding::Utf8 }
    }

    /// Returns the next bytes, without a byte-order mark. They are empty at the end of the file.
    pub fn chunk(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        {
            let mut file = self.file.lock();
            file.seek(SeekFrom::Start(self.offset))?;
            file.by_ref().take(CHUNK_BYTES).read_to_end(&mut bytes)?;
        }
        let is_full = bytes.len() as u64 == CHUNK_BYTES;
        if self.offset == 0 {
            (self.encoding, self.offset) = match bytes[..] {
                [0xff, 0xfe, 0, 0, ..] | [0, 0, ..] => return Err(invalid("UTF-32 is not supported")),
                [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
                [0xff, 0xfe, ..] => (Encoding::Utf16(u16::from_le_bytes), 2),
                [0xfe, 0xff, ..] => (Encoding::Utf16(u16::from_be_bytes), 2),
                [_, 0, ..] => (Encoding::Utf16(u16::from_le_bytes), 0),
                [0, _, ..] => (Encoding::Utf16(u16::from_be_bytes), 0),
                _ => (Encoding::Utf8, 0),
            };
            bytes.drain(..self.offset as usize);
        }
        let Encoding::Utf16(unit) = self.encoding else {
            self.offset += bytes.len() as u64;
            return Ok(bytes);
        };
        let (pairs, rest) = bytes.as_chunks::<2>();
        let mut units = Vec::from_iter(pairs.iter().map(|pair| unit(*pair)));
        // The second half of a surrogate pair may be in the next chunk.
        units.pop_if(|last| is_full && (0xd800..0xdc00).contains(last));
        self.offset += 2 * units.len() as u64;
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
        text.map(String::into_bytes)
            .ok_or_else(|| invalid("the file looks like UTF-16, but is not valid UTF-16"))
    }
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{problem}: save the file as UTF-8"))
}
