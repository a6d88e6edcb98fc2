//! Reads a file that is UTF-8, or UTF-16 with a byte-order mark, without holding all of it in memory.

use std::io::{self, Read, Seek, SeekFrom};

use encoding_rs::{Decoder, DecoderResult, UTF_8};
use parking_lot::Mutex;

/// The number of bytes that are read at a time.
const CHUNK_BYTES: u64 = 64 << 10;

/// A position in a file that several readers share.
pub(super) struct Text<'a, R> {
    file: &'a Mutex<R>,
    offset: u64,
    decoder: Decoder,
    /// How the file ends after the last chunk, once that is known.
    end: Option<End>,
}

#[derive(Clone, Copy)]
enum End {
    Complete,
    NotText,
}

impl<'a, R: Read + Seek> Text<'a, R> {
    pub fn new(file: &'a Mutex<R>) -> Self {
        Text { file, offset: 0, decoder: UTF_8.new_decoder(), end: None }
    }

    /// Returns the next bytes as UTF-8. They are empty at the end of the file. The text before an invalid byte is
    /// returned first, so that the caller knows its line.
    pub fn chunk(&mut self) -> io::Result<Vec<u8>> {
        let text = if self.end.is_none() { self.decode_next()? } else { String::new() };
        if text.is_empty() && matches!(self.end, Some(End::NotText)) {
            return Err(io::Error::other("the text is not UTF-8: save the file as UTF-8"));
        }
        Ok(text.into_bytes())
    }

    fn decode_next(&mut self) -> io::Result<String> {
        let mut bytes = Vec::new();
        let mut file = self.file.lock();
        file.seek(SeekFrom::Start(self.offset))?;
        let length = file.by_ref().take(CHUNK_BYTES).read_to_end(&mut bytes)?;
        self.offset += length as u64;
        let is_last = (length as u64) < CHUNK_BYTES;
        let capacity = self.decoder.max_utf8_buffer_length_without_replacement(length);
        let mut text = String::with_capacity(capacity.expect("a chunk is small"));
        let (result, _) = self.decoder.decode_to_string_without_replacement(&bytes, &mut text, is_last);
        // UTF-32, and UTF-16 without a mark, can be well-formed, but have NULs.
        let nul = text.find('\0');
        text.truncate(nul.unwrap_or(text.len()));
        let is_text = result == DecoderResult::InputEmpty && nul.is_none();
        self.end = if is_text { is_last.then_some(End::Complete) } else { Some(End::NotText) };
        Ok(text)
    }
}
