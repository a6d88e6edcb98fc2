//! The format of files that contain key-value records sorted by key. It is used for snapshots, for the log
//! entries in a backup, and for the files to which a large checkpoint spills its changes.
//!
//! This module only encodes and decodes byte slices; its callers read and write the files. [`crate::record`]
//! describes the records.
//!
//! ```text
//! header   magic (8) | version (4) | kind (1) | zeros (3) | length (4) | crc (4) | meta
//! chunk    length (4) | crc (4) | number (8) | record | record | ...
//! record   key length (1) | value length (4), u32::MAX = deleted | key | value
//! footer   0 (4) | crc (4) | chunks (8) | records (8) | chain (4)
//! ```
//!
//! Integers are little-endian. Each chunk's checksum covers the chunk's number, so chunks cannot be
//! reordered. The footer's `chain` covers all checksums, so no chunk can be substituted. The header, each
//! chunk and the footer are called *pieces*; each can be verified independently.

use bytes::Bytes;

/// The size in bytes of the file header, excluding its metadata.
pub const HEADER: usize = 24;
/// The size in bytes of a chunk's header.
pub const CHUNK_HEADER: usize = 16;
/// The size in bytes of the footer.
pub const FOOTER: usize = 28;
/// The maximum size of a chunk in bytes. The writer ends a chunk once it reaches 1 MiB. The last record can
/// run past that size, so the limit is 128 KiB higher.
pub const CHUNK_LIMIT: usize = (1 << 20) + (128 << 10);
/// The version of the file format.
pub const VERSION: u32 = 1;

const MAGIC: [u8; 8] = *b"QUORRECS";
const TOMBSTONE: u32 = u32::MAX;
/// The maximum size in bytes of the header's metadata.
const META_LIMIT: usize = 1 << 20;

/// The kind of content in a record file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A complete state.
    Snapshot = 1,
    /// Changed records, sorted by key, that a large checkpoint has spilled to a file to be merged later.
    Run = 2,
    /// Entries of the log, in a backup.
    Entries = 3,
}

/// Why a header, chunk or footer failed verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PieceError {
    /// The data is corrupt or truncated.
    Damaged(String),
    /// The file has an unsupported format version.
    Version(u32),
}

fn damaged<T>(what: impl Into<String>) -> Result<T, PieceError> {
    Err(PieceError::Damaged(what.into()))
}

/// Encodes the file header, followed by `meta`.
pub fn encode_header(kind: Kind, meta: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER + meta.len());
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&[kind as u8, 0, 0, 0]);
    bytes.extend_from_slice(&(meta.len() as u32).to_le_bytes());
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes);
    hasher.update(meta);
    bytes.extend_from_slice(&hasher.finalize().to_le_bytes());
    bytes.extend_from_slice(meta);
    bytes
}

/// The first bytes of gzip, Zstandard, xz and bzip2 files, in which operators often keep snapshots.
const COMPRESSED_MAGIC: [&[u8]; 4] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh"];
/// The first bytes of a file that is encrypted with age.
pub const ENCRYPTED_MAGIC: &[u8] = b"age-encryption.org/";

/// Returns the length of the header's metadata, given the first [`HEADER`] bytes of the file.
pub fn meta_length(bytes: &[u8]) -> Result<usize, PieceError> {
    if COMPRESSED_MAGIC.iter().any(|magic| bytes.starts_with(magic)) {
        return damaged("the file is compressed; decompress it first");
    }
    if bytes.starts_with(ENCRYPTED_MAGIC) {
        return damaged("the file is encrypted; use `quorate snapshot restore --decrypt-with KEY_FILE`");
    }
    if bytes.len() < HEADER || bytes[..8] != MAGIC {
        return damaged("not a record file: the header is missing or has the wrong magic number");
    }
    let length = u32_at(bytes, 16) as usize;
    if length > META_LIMIT {
        return damaged("the file header is corrupt: its metadata length is out of bounds");
    }
    Ok(length)
}

/// Verifies a complete file header and returns its metadata.
pub fn decode_header(bytes: &[u8], kind: Kind) -> Result<&[u8], PieceError> {
    let length = meta_length(bytes)?;
    if bytes.len() != HEADER + length {
        return damaged("the file header is truncated");
    }
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..20]);
    hasher.update(&bytes[HEADER..]);
    if hasher.finalize() != u32_at(bytes, 20) {
        return damaged("the file header is corrupt: its checksum does not match");
    }
    match u32_at(bytes, 8) {
        VERSION => {}
        version => return Err(PieceError::Version(version)),
    }
    if bytes[12] != kind as u8 {
        return damaged(format!("wrong kind of record file: expected a {kind:?} file"));
    }
    Ok(&bytes[HEADER..])
}

/// Packs records into checksummed chunks.
pub struct ChunkWriter {
    target: usize,
    chunk: Vec<u8>,
    chunks: u64,
    records: u64,
    chain: crc32fast::Hasher,
}

impl ChunkWriter {
    /// Creates a writer that completes a chunk once it has `target` bytes.
    pub fn new(target: usize) -> ChunkWriter {
        ChunkWriter {
            target: target.min(1 << 20),
            chunk: vec![0; CHUNK_HEADER],
            chunks: 0,
            records: 0,
            chain: crc32fast::Hasher::new(),
        }
    }

    /// Adds a record, or a tombstone if `value` is `None`. Returns the encoded chunk if this completes one.
    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<Vec<u8>> {
        put_record(&mut self.chunk, key, value);
        self.records += 1;
        (self.chunk.len() >= self.target).then(|| self.close())
    }

    /// Returns the last encoded chunk, if any, and the encoded footer.
    pub fn finish(mut self) -> (Option<Vec<u8>>, Vec<u8>) {
        let last = (self.chunk.len() > CHUNK_HEADER).then(|| self.close());
        let mut footer = vec![0; FOOTER];
        footer[8..16].copy_from_slice(&self.chunks.to_le_bytes());
        footer[16..24].copy_from_slice(&self.records.to_le_bytes());
        footer[24..28].copy_from_slice(&self.chain.finalize().to_le_bytes());
        let crc = crc32fast::hash(&footer[8..]);
        footer[4..8].copy_from_slice(&crc.to_le_bytes());
        (last, footer)
    }

    fn close(&mut self) -> Vec<u8> {
        let fresh = Vec::with_capacity(self.chunk.len());
        let mut chunk = std::mem::replace(&mut self.chunk, fresh);
        self.chunk.resize(CHUNK_HEADER, 0);
        let length = (chunk.len() - CHUNK_HEADER) as u32;
        chunk[..4].copy_from_slice(&length.to_le_bytes());
        chunk[8..16].copy_from_slice(&self.chunks.to_le_bytes());
        let crc = chunk_crc(&chunk);
        chunk[4..8].copy_from_slice(&crc.to_le_bytes());
        self.chain.update(&crc.to_le_bytes());
        self.chunks += 1;
        chunk
    }
}

/// A verified chunk or footer.
#[derive(Debug)]
pub enum Piece {
    /// The body of a chunk. Decode it with [`records`].
    Chunk(Bytes),
    /// The footer, which ends the file.
    Footer,
}

/// Verifies the chunks and the footer of a file, in order.
#[derive(Default)]
pub struct PieceReader {
    chunks: u64,
    records: u64,
    chain: crc32fast::Hasher,
    last_key: Vec<u8>,
    done: bool,
}

impl PieceReader {
    /// Returns the total length of a chunk or footer, given its first [`CHUNK_HEADER`] bytes.
    pub fn piece_length(start: &[u8]) -> Result<usize, PieceError> {
        if start.len() < 4 {
            return damaged("the file is truncated: it ends without its footer");
        }
        match u32_at(start, 0) as usize {
            0 => Ok(FOOTER),
            length if length > CHUNK_LIMIT => damaged("a chunk is corrupt: its length is out of bounds"),
            length => Ok(CHUNK_HEADER + length),
        }
    }

    /// Verifies the next piece: a chunk's checksum, number and key order, or the footer's totals.
    pub fn accept(&mut self, piece: Bytes) -> Result<Piece, PieceError> {
        if self.done {
            return damaged("unexpected data after the footer");
        }
        if piece.len() < CHUNK_HEADER || piece.len() != PieceReader::piece_length(&piece)? {
            return damaged("the chunk or footer is truncated");
        }
        if u32_at(&piece, 0) == 0 {
            return self.footer(&piece);
        }
        let crc = u32_at(&piece, 4);
        if chunk_crc(&piece) != crc {
            return damaged("a chunk is corrupt: its checksum does not match");
        }
        if u64_at(&piece, 8) != self.chunks {
            return damaged(format!(
                "chunks are missing or out of order: found chunk {}, expected chunk {}",
                u64_at(&piece, 8),
                self.chunks
            ));
        }
        self.chain.update(&crc.to_le_bytes());
        self.chunks += 1;
        let body = piece.slice(CHUNK_HEADER..);
        for record in records(&body) {
            let (key, _) = record?;
            if self.records > 0 && key <= self.last_key.as_slice() {
                return damaged("a chunk is corrupt: its keys are not in order");
            }
            self.last_key.clear();
            self.last_key.extend_from_slice(key);
            self.records += 1;
        }
        Ok(Piece::Chunk(body))
    }

    /// Returns whether the footer has been verified.
    pub fn is_done(&self) -> bool {
        self.done
    }

    fn footer(&mut self, piece: &[u8]) -> Result<Piece, PieceError> {
        if crc32fast::hash(&piece[8..]) != u32_at(piece, 4) {
            return damaged("the footer is corrupt: its checksum does not match");
        }
        let totals = (u64_at(piece, 8), u64_at(piece, 16), u32_at(piece, 24));
        if totals != (self.chunks, self.records, self.chain.clone().finalize()) {
            return damaged("the file is corrupt: the footer's totals do not match the preceding chunks");
        }
        self.done = true;
        Ok(Piece::Footer)
    }
}

/// Returns the length of the chunk or footer that begins with `start`, if its header is possible at `offset` in a file.
/// This rules out most positions in a search for the next piece after damage.
pub fn possible_piece_length(start: &[u8], offset: u64) -> Option<usize> {
    let start = start.get(..CHUNK_HEADER)?;
    let earlier_chunks = u64_at(start, 8);
    PieceReader::piece_length(start).ok().filter(|_| earlier_chunks <= offset / CHUNK_HEADER as u64)
}

/// Checks only the checksum of a chunk or footer, which needs no earlier piece.
pub fn check_piece(piece: &[u8]) -> Option<PieceKind> {
    if PieceReader::piece_length(piece) != Ok(piece.len()) {
        return None;
    }
    let (kind, crc) = match u32_at(piece, 0) {
        0 => (PieceKind::Footer, crc32fast::hash(&piece[8..])),
        _ => (PieceKind::Chunk, chunk_crc(piece)),
    };
    (crc == u32_at(piece, 4)).then_some(kind)
}

/// What [`check_piece`] has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PieceKind {
    /// A chunk of records.
    Chunk,
    /// The footer, which ends the file.
    Footer,
}

/// A key and its value. A value of `None` is a tombstone.
pub type RecordSlices<'a> = (&'a [u8], Option<&'a [u8]>);

/// Returns an iterator over the records in a chunk's body.
pub fn records(body: &[u8]) -> impl Iterator<Item = Result<RecordSlices<'_>, PieceError>> {
    let mut rest = body;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let record = take_record(&mut rest);
        if record.is_err() {
            rest = &[];
        }
        Some(record)
    })
}

/// Appends a record.
pub fn put_record(bytes: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
    let key_length = u8::try_from(key.len()).expect("record keys are shorter than 256 bytes");
    bytes.push(key_length);
    bytes.extend_from_slice(&value.map_or(TOMBSTONE, |value| value.len() as u32).to_le_bytes());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value.unwrap_or_default());
}

fn take_record<'a>(rest: &mut &'a [u8]) -> Result<RecordSlices<'a>, PieceError> {
    if rest.len() < 5 {
        return damaged("a chunk is corrupt: its last record is truncated");
    }
    let key_end = 5 + rest[0] as usize;
    let length = u32_at(rest, 1);
    let value_end = key_end + if length == TOMBSTONE { 0 } else { length as usize };
    if rest.len() < value_end {
        return damaged("a chunk is corrupt: its last record is truncated");
    }
    let (record, behind) = rest.split_at(value_end);
    *rest = behind;
    Ok((&record[5..key_end], (length != TOMBSTONE).then(|| &record[key_end..])))
}

fn chunk_crc(chunk: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&chunk[..4]);
    hasher.update(&chunk[8..]);
    hasher.finalize()
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("the slice has four bytes"))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("the slice has eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pieces() -> Vec<Bytes> {
        let mut writer = ChunkWriter::new(64);
        let mut pieces: Vec<Bytes> = Vec::new();
        for number in 0..20_u8 {
            let value = (number != 7).then(|| vec![number; 10]);
            pieces.extend(writer.push(&[1, number], value.as_deref()).map(Bytes::from));
        }
        let (last, footer) = writer.finish();
        pieces.extend(last.map(Bytes::from));
        pieces.push(footer.into());
        pieces
    }

    fn read(pieces: &[Bytes]) -> Result<usize, PieceError> {
        let mut reader = PieceReader::default();
        let mut count = 0;
        for piece in pieces {
            if let Piece::Chunk(body) = reader.accept(piece.clone())? {
                count += records(&body).count();
            }
        }
        if reader.is_done() { Ok(count) } else { damaged("no footer") }
    }

    #[test]
    fn records_read_back() {
        assert_eq!(read(&pieces()), Ok(20));
    }

    #[test]
    fn every_flipped_bit_and_every_missing_or_swapped_piece_is_noticed() {
        let whole = pieces();
        for index in 0..whole.len() {
            for bit in 0..whole[index].len() * 8 {
                let mut bad = whole.clone();
                let mut bytes = bad[index].to_vec();
                bytes[bit / 8] ^= 1 << (bit % 8);
                bad[index] = bytes.into();
                assert!(read(&bad).is_err(), "flipping bit {bit} of piece {index} was not detected");
            }
            let mut bad = whole.clone();
            bad.remove(index);
            assert!(read(&bad).is_err(), "removing piece {index} was not detected");
        }
        let mut bad = whole.clone();
        bad.swap(0, 1);
        assert!(read(&bad).is_err());
    }

    #[test]
    fn a_header_is_checked_for_its_kind_and_for_corruption() {
        let header = encode_header(Kind::Run, b"meta");
        assert_eq!(decode_header(&header, Kind::Run), Ok(&b"meta"[..]));
        assert!(decode_header(&header, Kind::Snapshot).is_err());
        for bit in 0..header.len() * 8 {
            let mut bad = header.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_header(&bad, Kind::Run).is_err(), "flipping bit {bit} was not detected");
        }
    }
}
