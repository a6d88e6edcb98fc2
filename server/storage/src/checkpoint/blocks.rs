//! Packs adjacent records into one sled value, called a *block*.
//!
//! sled stores 16 values per page regardless of their size, and takes about 10 µs per value. With one value
//! per record, a million records take seconds to load. A block of a few kilobytes holds about a dozen
//! records, which gives reasonably sized pages and loads ten times faster. Much larger blocks would be faster
//! still, but sled's cache cannot evict large pages.
//!
//! - A block's key is less than or equal to its first record's key, and greater than all keys in the previous
//!   block.
//! - Records are sorted within a block; no block is empty.
//! - Changing a record rewrites its block; a block that has grown too large is split.

use quorate_core::record::RecordWrite;

use quorate_core::record::file::{self as record_file, PieceError};

/// Target size of a new block, in bytes.
const FILL: usize = 3 << 10;
/// Blocks larger than this many bytes are split.
const SPLIT: usize = 4 << 10;

/// One change to the stored blocks.
#[derive(Debug, PartialEq, Eq)]
pub struct BlockWrite {
    /// The block's key.
    pub key: Vec<u8>,
    /// The block's new contents, or `None` to delete the block.
    pub value: Option<Vec<u8>>,
}

/// Packs sorted records into blocks.
pub struct BlockBuilder {
    target: usize,
    key: Vec<u8>,
    bytes: Vec<u8>,
}

impl Default for BlockBuilder {
    fn default() -> BlockBuilder {
        BlockBuilder::new(FILL)
    }
}

impl BlockBuilder {
    /// Creates a builder that finishes a block once it has `target` bytes, or earlier if the next record
    /// would make it larger than [`SPLIT`].
    fn new(target: usize) -> BlockBuilder {
        BlockBuilder { target, key: Vec::new(), bytes: Vec::new() }
    }

    /// Adds a record. Returns the previous block if the record starts a new one.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Option<BlockWrite> {
        let full = self.bytes.len() >= self.target || self.bytes.len() + value.len() > SPLIT;
        let complete = if full { self.finish() } else { None };
        if self.bytes.is_empty() {
            self.key = key.to_vec();
            // Reserve space for the checksum.
            self.bytes.extend_from_slice(&[0; 4]);
        }
        record_file::put_record(&mut self.bytes, key, Some(value));
        complete
    }

    /// Finishes the current block. Returns `None` if it is empty.
    pub fn finish(&mut self) -> Option<BlockWrite> {
        if self.bytes.is_empty() {
            return None;
        }
        let (key, mut bytes) = (std::mem::take(&mut self.key), std::mem::take(&mut self.bytes));
        let crc = checksum(&key, &bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        Some(BlockWrite { key, value: Some(bytes) })
    }
}

/// A record's key and value, or the error that makes the rest of its block unreadable.
pub type RecordResult<'a> = Result<(&'a [u8], &'a [u8]), PieceError>;

/// Verifies a stored block's checksum and returns its records.
pub fn open<'a>(key: &[u8], block: &'a [u8]) -> Result<impl Iterator<Item = RecordResult<'a>>, PieceError> {
    let Some((crc, body)) = block.split_first_chunk::<4>() else {
        return Err(PieceError::Damaged("a block is truncated".into()));
    };
    if checksum(key, body).to_le_bytes() != *crc {
        return Err(PieceError::Damaged("a block's checksum does not match".into()));
    }
    Ok(record_file::records(body).map(|record| {
        let (key, value) = record?;
        value
            .map(|value| (key, value))
            .ok_or_else(|| PieceError::Damaged("a block contains an unexpected deletion record".into()))
    }))
}

/// Applies sorted `changes` to the `block` of records that is stored under `key`. Returns the writes that
/// replace the block.
///
/// Changes that sort before every existing block have no block to update. For those, pass `None` as `block`,
/// and the key of the first change as `key`.
pub fn update(
    key: &[u8],
    block: Option<&[u8]>,
    changes: &[RecordWrite],
) -> Result<Vec<BlockWrite>, PieceError> {
    let mut merged: Vec<(&[u8], &[u8])> = Vec::new();
    let mut changes = changes.iter().peekable();
    if let Some(block) = block {
        for record in open(key, block)? {
            let (old_key, old_value) = record?;
            while let Some(change) = changes.next_if(|change| change.key < old_key) {
                merged.extend(change.value.as_ref().map(|value| (&change.key[..], &value[..])));
            }
            match changes.next_if(|change| change.key == old_key) {
                Some(change) => {
                    merged.extend(change.value.as_ref().map(|value| (&change.key[..], &value[..])))
                }
                None => merged.push((old_key, old_value)),
            }
        }
    }
    merged.extend(changes.filter_map(|change| Some((&change.key[..], &change.value.as_ref()?[..]))));

    let mut out = Vec::new();
    let total: usize = merged.iter().map(|(key, value)| key.len() + value.len() + 5).sum();
    // Split the records into blocks of about equal size, to avoid a tiny last block.
    let target = if total <= SPLIT { usize::MAX } else { total / total.div_ceil(FILL) };
    let mut builder = BlockBuilder::new(target);
    for (key, value) in merged {
        out.extend(builder.push(key, value));
    }
    out.extend(builder.finish());
    if block.is_some() {
        keep_key(key, &mut out);
    }
    Ok(out)
}

/// Makes the writes in `out` replace the existing block that is stored under `key`. The first new block is
/// given that key, so that it overwrites the existing block. If `out` is empty, adds a deletion of `key`
/// instead.
fn keep_key(key: &[u8], out: &mut Vec<BlockWrite>) {
    let Some(block) = out.first_mut() else {
        out.push(BlockWrite { key: key.to_vec(), value: None });
        return;
    };
    if block.key != key {
        block.key = key.to_vec();
        if let Some(bytes) = &mut block.value {
            let crc = checksum(key, &bytes[4..]);
            bytes[..4].copy_from_slice(&crc.to_le_bytes());
        }
    }
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[key.len() as u8]);
    hasher.update(key);
    hasher.update(body);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;

    type Stored = BTreeMap<Vec<u8>, Vec<u8>>;

    fn apply(stored: &mut Stored, writes: Vec<BlockWrite>) {
        for write in writes {
            match write.value {
                Some(value) => stored.insert(write.key, value),
                None => stored.remove(&write.key),
            };
        }
    }

    fn change(stored: &mut Stored, changes: &[RecordWrite]) {
        let mut rest = changes;
        while let Some(first) = rest.first() {
            let floor = stored.range(..=first.key.to_vec()).next_back().map(|(k, v)| (k.clone(), v.clone()));
            let key = floor.as_ref().map_or(first.key.to_vec(), |(key, _)| key.clone());
            let after = (std::ops::Bound::Excluded(first.key.to_vec()), std::ops::Bound::Unbounded);
            let upper = stored.range(after).next().map(|(key, _)| key.clone());
            let count = rest.iter().take_while(|c| upper.as_ref().is_none_or(|u| c.key < u[..])).count();
            let block = floor.as_ref().map(|(_, value)| &value[..]);
            let writes = update(&key, block, &rest[..count]).expect("the stored blocks are valid");
            apply(stored, writes);
            rest = &rest[count..];
        }
    }

    fn contents(stored: &Stored) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut all = BTreeMap::new();
        let mut last = Vec::new();
        for (key, block) in stored {
            let mut count = 0;
            for record in open(key, block).expect("the data is valid") {
                let (record_key, value) = record.expect("the data is valid");
                assert!(
                    record_key >= &key[..] && record_key > &last[..],
                    "records are sorted and not below the block's key"
                );
                last = record_key.to_vec();
                all.insert(record_key.to_vec(), value.to_vec());
                count += 1;
            }
            assert!(count > 0, "no block is empty");
        }
        all
    }

    #[test]
    fn blocks_match_a_map_under_random_changes() {
        let mut random = 12345_u64;
        let mut next = |below: u64| {
            random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (random >> 33) % below
        };
        let (mut stored, mut model) = (Stored::new(), BTreeMap::new());
        for _ in 0..300 {
            let mut changes = BTreeMap::new();
            for _ in 0..next(200) {
                let key = vec![1, next(4) as u8, next(256) as u8];
                let large = next(50) == 0;
                let value = (next(3) > 0)
                    .then(|| vec![next(256) as u8; next(if large { 60_000 } else { 300 }) as usize]);
                changes.insert(key, value);
            }
            let list: Vec<RecordWrite> = changes
                .iter()
                .map(|(key, value)| RecordWrite {
                    key: key.clone().into(),
                    value: value.clone().map(Bytes::from),
                })
                .collect();
            change(&mut stored, &list);
            for (key, value) in changes {
                match value {
                    Some(value) => model.insert(key, value),
                    None => model.remove(&key),
                };
            }
            assert_eq!(contents(&stored), model);
        }
    }

    #[test]
    fn blocks_neither_grow_too_large_nor_fragment() {
        let write = |number: u32, size: usize| RecordWrite {
            key: number.to_be_bytes().to_vec().into(),
            value: Some(vec![7; size].into()),
        };
        let mut stored = Stored::new();
        change(&mut stored, &(1..10_001).map(|number| write(number << 8, 200)).collect::<Vec<_>>());
        assert!(stored.len() < 10_000 / 12, "too many blocks: {}", stored.len());
        for round in 0..20 {
            let sizes = (1..10_001).filter(|number| number % 7 == round % 7);
            change(&mut stored, &sizes.map(|n| write(n << 8, 150 + (n % 100) as usize)).collect::<Vec<_>>());
        }
        assert!(stored.len() < 10_000 / 8, "too many blocks: {}", stored.len());
        assert!(stored.values().all(|block| block.len() <= SPLIT + 300));
    }

    #[test]
    fn a_block_with_a_wrong_key_or_flipped_bit_is_rejected() {
        let mut builder = BlockBuilder::default();
        builder.push(b"a", b"1");
        let BlockWrite { key, value } = builder.finish().expect("a block");
        let value = value.expect("bytes");
        assert!(open(b"b", &value).is_err());
        for bit in 0..value.len() * 8 {
            let mut bad = value.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&key, &bad).is_err(), "flipping bit {bit} was not detected");
        }
    }
}
