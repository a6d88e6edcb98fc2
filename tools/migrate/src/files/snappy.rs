//! Decompresses the stream format of snappy-java, which is not Snappy's standard framing.
//!
//! A header of 16 bytes is followed by blocks, each a big-endian length and that many bytes of raw Snappy.

use std::io::{self, Cursor, Read};

const MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The largest block that is accepted, before or after compression. ZooKeeper writes blocks of 32 KiB.
const BLOCK_BYTES_MAX: usize = 16 << 20;

pub struct SnappyReader<R> {
    source: R,
    block: Cursor<Vec<u8>>,
}

impl<R: Read> SnappyReader<R> {
    pub fn new(mut source: R) -> io::Result<SnappyReader<R>> {
        let mut header = [0; 16];
        source.read_exact(&mut header)?;
        if !header.starts_with(MAGIC) {
            return Err(io::Error::other("not a Snappy stream"));
        }
        Ok(SnappyReader { source, block: Cursor::default() })
    }

    /// Decompresses the next block. Returns false at the end of the stream.
    fn next_block(&mut self) -> io::Result<bool> {
        let mut length = [0; 4];
        if self.source.read(&mut length[..1])? == 0 {
            return Ok(false);
        }
        self.source.read_exact(&mut length[1..])?;
        let mut compressed = vec![0; limited(u32::from_be_bytes(length) as usize)?];
        self.source.read_exact(&mut compressed)?;
        limited(snap::raw::decompress_len(&compressed)?)?;
        self.block = Cursor::new(snap::raw::Decoder::new().decompress_vec(&compressed)?);
        Ok(true)
    }
}

impl<R: Read> Read for SnappyReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.block.read(buffer)?;
            if read > 0 || buffer.is_empty() || !self.next_block()? {
                return Ok(read);
            }
        }
    }
}

fn limited(length: usize) -> io::Result<usize> {
    match length <= BLOCK_BYTES_MAX {
        true => Ok(length),
        false => Err(io::Error::other("a Snappy block is larger than 16 MiB")),
    }
}
