//! The real file system as the tools for a stopped member see it: nothing can be written, and the disk may be failing.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{DiskFiles, File, Files};

/// The unit in which reads fail: the page cache reads whole pages.
const BLOCK: u64 = 4096;

/// A part of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileRange {
    /// The file.
    pub path: PathBuf,
    /// The offsets of the bytes.
    pub bytes: Range<u64>,
}

/// Reads the real file system, which may be mounted read-only. Every write fails.
#[derive(Clone, Debug, Default)]
pub struct ReadOnlyFiles {
    /// `None` if an unreadable block is an error.
    unreadable: Option<Arc<Mutex<Vec<FileRange>>>>,
}

impl ReadOnlyFiles {
    /// Returns files whose unreadable blocks read as zeros. Checksums then expose those blocks like any wrong bytes.
    pub fn skipping_unreadable() -> ReadOnlyFiles {
        ReadOnlyFiles { unreadable: Some(Arc::default()) }
    }

    /// Returns the ranges that have been skipped so far.
    pub fn unreadable(&self) -> Vec<FileRange> {
        self.unreadable.as_ref().map(|ranges| ranges.lock().clone()).unwrap_or_default()
    }
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Files for ReadOnlyFiles {
    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        DiskFiles.list(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = DiskFiles.open_for_reading(path)?;
        let Some(unreadable) = self.unreadable.clone() else { return Ok(file) };
        // The page cache may still have what the disk has lost, and is left alone for that reason.
        Ok(Arc::new(SkippingFile { file, path: path.into(), unreadable }))
    }

    fn sync_directory(&self, _path: &Path) -> io::Result<()> {
        // No later write depends on what is read here.
        Ok(())
    }

    fn create_directory(&self, _path: &Path) -> io::Result<()> {
        read_only()
    }

    fn create(&self, _path: &Path) -> io::Result<Arc<dyn File>> {
        read_only()
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove_directory(&self, _path: &Path) -> io::Result<()> {
        read_only()
    }
}

struct SkippingFile {
    file: Arc<dyn File>,
    path: PathBuf,
    unreadable: Arc<Mutex<Vec<FileRange>>>,
}

impl SkippingFile {
    fn read_by_blocks(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.length()?;
        let end = length.min(offset + buffer.len() as u64);
        let mut start = offset;
        while start < end {
            let block_start = start / BLOCK * BLOCK;
            let block = block_start..length.min(block_start + BLOCK);
            let next = block.end.min(end);
            let part = &mut buffer[(start - offset) as usize..(next - offset) as usize];
            if self.file.read_at(start, part).is_err() {
                part.fill(0);
                self.record(block);
            }
            start = next;
        }
        Ok((start - offset) as usize)
    }

    fn record(&self, block: Range<u64>) {
        let mut ranges = self.unreadable.lock();
        let touches = |known: &&mut FileRange| {
            known.path == self.path && (known.bytes.start..=known.bytes.end).contains(&block.start)
        };
        match ranges.iter_mut().find(touches) {
            Some(known) => known.bytes.end = known.bytes.end.max(block.end),
            None => ranges.push(FileRange { path: self.path.clone(), bytes: block }),
        }
    }
}

impl File for SkippingFile {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match self.file.read_at(offset, buffer) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => self.read_by_blocks(offset, buffer),
            read => read,
        }
    }

    fn write_at(&self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        read_only()
    }

    fn sync(&self) -> io::Result<()> {
        read_only()
    }
}
