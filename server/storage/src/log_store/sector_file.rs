//! A file of a few numbers with a checksum. It fits in one sector, so an overwrite cannot be torn.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::error::LogError;
use crate::files::{self, File, Files};

/// A value of `N` numbers, which is kept in memory and, after [`SectorFile::create`], in the file.
pub struct SectorFile<const N: usize> {
    files: Arc<dyn Files>,
    path: PathBuf,
    magic: &'static [u8; 8],
    current: Mutex<Current<N>>,
}

struct Current<const N: usize> {
    value: [u64; N],
    file: Option<Arc<dyn File>>,
    is_dirty: bool,
}

impl<const N: usize> SectorFile<N> {
    pub fn new(files: Arc<dyn Files>, path: PathBuf, magic: &'static [u8; 8]) -> Self {
        let current = Mutex::new(Current { value: [0; N], file: None, is_dirty: false });
        SectorFile { files, path, magic, current }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the stored value, or `None` if the file does not exist.
    pub fn read(&self) -> Result<Option<[u64; N]>, LogError> {
        self.read_opened(self.files.open_for_reading(&self.path))
    }

    fn read_opened(&self, opened: io::Result<Arc<dyn File>>) -> Result<Option<[u64; N]>, LogError> {
        let mut sector = [0; 512];
        let length = match opened.and_then(|file| file.read_at(0, &mut sector)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(LogError::io("read", &self.path))?,
        };
        let value = std::array::from_fn(|index| u64::from_le_bytes(sector.as_chunks().0[1 + index]));
        if sector[..length] != self.encode(value) {
            return Err(LogError::damaged(&self.path, 0, "its length or checksum is wrong"));
        }
        Ok(Some(value))
    }

    /// Durably creates or replaces the file with the current value.
    pub fn create(&self) -> Result<(), LogError> {
        let mut current = self.current.lock();
        let created = files::replace_whole(self.files.as_ref(), &self.path, &self.encode(current.value));
        let file = created.and_then(|()| self.files.open(&self.path));
        current.file = Some(file.map_err(LogError::io("write", &self.path))?);
        Ok(())
    }

    pub fn is_created(&self) -> bool {
        self.current.lock().file.is_some()
    }

    /// Changes the value. Returns whether the file now needs a sync.
    pub fn set(&self, value: [u64; N]) -> Result<bool, LogError> {
        let mut current = self.current.lock();
        if std::mem::replace(&mut current.value, value) != value
            && let Some(file) = &current.file
        {
            file.write_at(0, &self.encode(value))
                .map_err(|error| LogError::io("write", &self.path)(error))?;
            current.is_dirty = true;
        }
        Ok(current.is_dirty)
    }

    /// Syncs the file if it has changed. Does not block [`SectorFile::set`].
    pub fn sync(&self) -> Result<(), LogError> {
        let mut current = self.current.lock();
        let dirty = current.file.clone().filter(|_| std::mem::take(&mut current.is_dirty));
        drop(current);
        dirty.map_or(Ok(()), |file| file.sync().map_err(LogError::io("sync", &self.path)))
    }

    /// Rewrites the file if it does not hold the current value, and returns whether it did.
    pub fn repair(&self) -> Result<bool, LogError> {
        if !self.is_created() {
            return Ok(false);
        }
        // Opening may wait for a descriptor, which must not hold up the log's writer.
        let opened = self.files.open_for_reading(&self.path);
        let current = self.current.lock();
        let is_intact = match self.read_opened(opened) {
            Err(error) if error.damage().is_none() => return Err(error),
            stored => stored.ok().flatten() == Some(current.value),
        };
        drop(current);
        if is_intact { Ok(false) } else { self.create().map(|()| true) }
    }

    fn encode(&self, value: [u64; N]) -> Vec<u8> {
        let mut bytes = [self.magic, value.map(u64::to_le_bytes).as_flattened(), &[0; 4]].concat();
        let (content, crc) = bytes.split_at_mut(8 * (N + 1));
        crc.copy_from_slice(&crc32fast::hash(content).to_le_bytes());
        bytes
    }
}
