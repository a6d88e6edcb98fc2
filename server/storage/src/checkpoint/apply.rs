//! Applies changed records to a checkpoint in sled, where each value is a block of consecutive records.
//!
//! A small set of changes is written as one sled batch. A large set is stored in run files, which are files
//! of changes sorted by key. An [`Overlay`] merges the run files with the blocks for reading.

use std::ops::Range;
use std::path::Path;

use quorate_core::record::RecordWrite;

use super::RecordVisitor;
use super::blocks::{self, BlockWrite};
use super::database::{Block, Database};
use super::error::CheckpointError;
use super::runs::Merge;

/// Estimated memory in bytes of a buffered change, excluding its key and value.
const CHANGE_OVERHEAD: usize = 64;

/// Computes the writes that apply the sorted `changes` to the blocks (groups of consecutive records) in
/// `database`. Returns `None` if the written blocks would exceed `bytes_max` bytes in total.
pub fn plan(
    database: &Database,
    changes: &[RecordWrite],
    bytes_max: usize,
) -> Result<Option<Vec<BlockWrite>>, CheckpointError> {
    let (mut writes, mut bytes, mut rest) = (Vec::new(), 0, changes);
    while let Some(first) = rest.first() {
        let block = database.block_for(&first.key)?;
        let upper = database.block_above(&first.key)?;
        let inside = |change: &RecordWrite| upper.as_ref().is_none_or(|(upper, _)| change.key < upper[..]);
        let count = rest.iter().take_while(|change| inside(change)).count();
        let (here, following) = rest.split_at(count);
        let updated = update(database, &first.key, block.as_ref(), here)?;
        bytes += bytes_of(&updated);
        if bytes > bytes_max {
            return Ok(None);
        }
        writes.extend(updated);
        rest = following;
    }
    Ok(Some(writes))
}

fn bytes_of(writes: &[BlockWrite]) -> usize {
    writes.iter().map(|write| write.value.as_ref().map_or(0, Vec::len)).sum()
}

fn update(
    database: &Database,
    first: &[u8],
    block: Option<&Block>,
    changes: &[RecordWrite],
) -> Result<Vec<BlockWrite>, CheckpointError> {
    let (key, value) = match block {
        Some((key, value)) => (&key[..], Some(&value[..])),
        None => (first, None),
    };
    blocks::update(key, value, changes).map_err(|error| database.block_error(error))
}

/// Sorts changes by key and keeps only the last change to each key.
pub fn sort(changes: &mut Vec<RecordWrite>) {
    changes.sort_by(|a, b| a.key.cmp(&b.key));
    // `dedup_by` removes its first argument, which is the later change. Swap the two, so that the later
    // change is kept.
    changes.dedup_by(|later, earlier| {
        let same = later.key == earlier.key;
        if same {
            std::mem::swap(later, earlier);
        }
        same
    });
}

/// Estimates a buffered change's memory use in bytes.
pub fn cost(change: &RecordWrite) -> usize {
    change.key.len() + change.value.as_ref().map_or(0, |value| value.len()) + CHANGE_OVERHEAD
}

/// Overlays a scan of the records in sled with the newer changes that are stored in sorted run files.
pub struct Overlay(Merge);

impl Overlay {
    /// Opens the sorted run files in `directory` whose numbers are in `runs`. The range may be empty.
    pub fn open(directory: &Path, runs: &Range<u32>) -> Result<Overlay, CheckpointError> {
        Merge::open(directory, runs).map(Overlay)
    }

    /// Passes the next record of a sled scan (`key`, `value`) to `visitor`, merged with the newer changes
    /// from the sorted run files.
    ///
    /// First visits the remaining records in the run files whose keys are less than or equal to `key`. Then
    /// visits the sled record, unless a run file has replaced or deleted it.
    pub fn visit(
        &mut self,
        key: &[u8],
        value: &[u8],
        visitor: RecordVisitor<'_>,
    ) -> Result<(), CheckpointError> {
        while self.0.peek().is_some_and(|changed| changed[..] <= *key) {
            let Some(change) = self.0.next()? else { break };
            visit_change(&change, visitor)?;
            if change.key == key {
                return Ok(());
            }
        }
        visitor(key, value)
    }

    /// Visits the changes that sort after the last stored record.
    pub fn visit_rest(&mut self, visitor: RecordVisitor<'_>) -> Result<(), CheckpointError> {
        while let Some(change) = self.0.next()? {
            visit_change(&change, visitor)?;
        }
        Ok(())
    }
}

/// Visits a change, unless it is a deletion.
fn visit_change(change: &RecordWrite, visitor: RecordVisitor<'_>) -> Result<(), CheckpointError> {
    change.value.as_ref().map_or(Ok(()), |value| visitor(&change.key, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_keeps_the_last_change_to_each_key() {
        let change = |key: &'static [u8], value: &'static [u8]| RecordWrite {
            key: key.into(),
            value: Some(value.into()),
        };
        let mut changes =
            vec![change(b"b", b"1"), change(b"a", b"1"), change(b"b", b"2"), change(b"b", b"3")];
        sort(&mut changes);
        assert_eq!(changes, [change(b"a", b"1"), change(b"b", b"3")]);
    }
}
