//! Writes a full checkpoint into a new sled directory, for a compaction, a received snapshot or a restore.
//!
//! Filling sled writes each byte four times, and takes nearly twice its size on disk. sled therefore gets a
//! bounded amount, and the remaining records form the checkpoint's first run. A record that breaks the key order
//! begins another run.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::blocks::BlockBuilder;
use super::database::Database;
use super::manifest::Manifest;
use super::runs::{Merge, RunSeries};
use super::{CheckpointError, CheckpointMeta};

/// sled takes records until it holds this many bytes, so that a small state needs no run. Filling it takes about
/// three times as much memory.
const SLED_BYTES_MAX: u64 = 4 << 20;
/// The most disk space that sled takes beyond those records.
const SLED_OVERHEAD_MAX: u64 = 16 << 20;

/// Estimates the disk space for a full checkpoint with `record_bytes` of records.
pub fn full_bytes(record_bytes: u64) -> u64 {
    record_bytes + record_bytes.min(SLED_OVERHEAD_MAX)
}

/// A full checkpoint under construction. All its files are in its sled directory.
pub struct FullWriter {
    path: PathBuf,
    database: Database,
    builder: BlockBuilder,
    sled_bytes: u64,
    runs: RunSeries,
    /// The last key in sled.
    last_key: Vec<u8>,
    records: u64,
}

impl FullWriter {
    /// Creates the sled directory `path`.
    pub fn create(path: &Path) -> Result<FullWriter, CheckpointError> {
        Ok(FullWriter {
            path: path.into(),
            database: Database::open(path)?,
            builder: BlockBuilder::default(),
            sled_bytes: 0,
            runs: RunSeries::default(),
            last_key: Vec::new(),
            records: 0,
        })
    }

    /// Adds a record. Each key must be added only once.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), CheckpointError> {
        self.records += 1;
        if !self.runs.is_empty() || self.sled_bytes >= SLED_BYTES_MAX || *key <= *self.last_key {
            return self.runs.push(&self.path, key, Some(value));
        }
        key.clone_into(&mut self.last_key);
        self.sled_bytes += (key.len() + value.len()) as u64;
        self.builder.push(key, value).map_or(Ok(()), |block| self.database.write(block))
    }

    /// Makes checkpoint number `checkpoint` durable, verifies it, and returns its description.
    pub fn seal(mut self, checkpoint: u64, meta: &CheckpointMeta) -> Result<Manifest, CheckpointError> {
        self.database.commit(self.builder.finish().into_iter().collect(), meta)?;
        let runs = std::mem::take(&mut self.runs).finish()?;
        let manifest = Manifest { checkpoint, runs, meta: meta.clone() };
        if !manifest.runs.is_empty() {
            manifest.write(&self.path)?;
        }
        match self.read_back(&manifest.runs) {
            Ok((records, Some(stored))) if records == self.records && stored == *meta => Ok(manifest),
            Err(error @ CheckpointError::Io { .. }) => Err(error),
            // The current checkpoint is intact, so the advice for a damaged one does not apply.
            _ => {
                let source = io::Error::other("it differs from what was written; check the disk");
                Err(CheckpointError::io("verify", &self.path)(source))
            }
        }
    }

    /// Verifies all checksums, and returns the number of stored records and the stored metadata.
    fn read_back(&self, runs: &Range<u32>) -> Result<(u64, Option<CheckpointMeta>), CheckpointError> {
        self.database.reopen()?;
        let (mut records, mut next) = (0, self.database.first_block()?);
        while let Some(block) = next {
            records += self.database.open_block(&block)?.map_while(Result::ok).count() as u64;
            next = self.database.block_above(&block.0)?;
        }
        let mut run = Merge::open(&self.path, runs)?;
        while run.next()?.is_some() {
            records += 1;
        }
        Ok((records, self.database.meta()?))
    }
}
