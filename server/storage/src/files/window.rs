//! A buffer for reading a file sequentially.

use std::io;

use crate::files::File;

/// The minimum number of bytes to read from the file when the buffer is refilled.
const STEP: usize = 1 << 20;

/// A buffered range of a file. It is refilled when a read falls outside it.
pub struct Window<'a> {
    file: &'a dyn File,
    length: u64,
    start: u64,
    buffer: Vec<u8>,
}

impl<'a> Window<'a> {
    /// Creates an empty window on a file of `length` bytes.
    pub fn new(file: &'a dyn File, length: u64) -> Window<'a> {
        Window { file, length, start: 0, buffer: Vec::new() }
    }

    /// Returns `count` bytes at `offset`, or fewer if the file ends first.
    pub fn bytes(&mut self, offset: u64, count: usize) -> io::Result<&[u8]> {
        let end = (offset + count as u64).min(self.length);
        let offset = offset.min(end);
        if offset < self.start || end > self.start + self.buffer.len() as u64 {
            let requested = ((end - offset) as usize).max(STEP).min((self.length - offset) as usize);
            self.buffer.resize(requested, 0);
            let read = self.file.read_at(offset, &mut self.buffer)?;
            self.buffer.truncate(read);
            self.start = offset;
        }
        let from = (offset - self.start) as usize;
        let to = ((end - self.start) as usize).min(self.buffer.len());
        Ok(&self.buffer[from.min(to)..to])
    }
}
