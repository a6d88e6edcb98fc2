//! The [`Files`] implementation for the real file system.

use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;

use super::descriptors::with_descriptors;
use super::{File, Files, ignore_missing};

/// A deleted file is truncated in steps of this many bytes. If the file system discards (TRIMs) freed blocks,
/// freeing space stalls syncs of the Raft log for about a millisecond per MiB. Small steps keep each stall
/// short.
const FREE_STEP: u64 = 4 << 20;

/// The real file system. `File::sync` calls fdatasync, which on Linux also persists an increased file length.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskFiles;

impl Files for DiskFiles {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(directory)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in with_descriptors(|| fs::read_dir(directory)).map_err(unreadable)? {
            // Skip names that are not UTF-8. Quorate never creates such files.
            if let Ok(name) = entry.map_err(unreadable)?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = with_descriptors(|| fs::File::create_new(path))?;
        Ok(Arc::new(DiskFile::new(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = with_descriptors(|| fs::OpenOptions::new().read(true).write(true).open(path))
            .map_err(unreadable)?;
        Ok(Arc::new(DiskFile::new(file)))
    }

    fn open_for_reading(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(DiskFile::new(with_descriptors(|| fs::File::open(path)).map_err(unreadable)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        // Dropping the handle frees the file's space gradually.
        let _handle = self.open(path);
        fs::remove_file(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        let names = self.list(path).unwrap_or_default();
        // Dropping the handles frees the files' space gradually.
        let _handles: Vec<_> = names.iter().map(|name| self.open(&path.join(name))).collect();
        ignore_missing(with_descriptors(|| fs::remove_dir_all(path)))
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        with_descriptors(|| fs::File::open(path)).map_err(unreadable)?.sync_all()
    }
}

/// Gives EIO the kind `InvalidData`, and so EBADMSG, with which ext4 and XFS report a wrong checksum. Use this only for
/// reads: after a failed write or sync, the member must stop.
fn unreadable(error: io::Error) -> io::Error {
    match Errno::from_io_error(&error) {
        Some(Errno::IO | Errno::BADMSG) => io::Error::new(io::ErrorKind::InvalidData, error),
        _ => error,
    }
}

/// An open file. When the last handle to a deleted file is dropped, it truncates the file in small steps, so
/// that freeing the space does not stall syncs of other files.
struct DiskFile(fs::File);

impl DiskFile {
    fn new(file: fs::File) -> DiskFile {
        // The lock shows other handles that the file is in use. Without support for locks, their check fails too.
        let _ = file.try_lock_shared();
        DiskFile(file)
    }

    fn free_if_deleted(&self) -> io::Result<()> {
        let metadata = self.0.metadata()?;
        if metadata.nlink() == 0 && self.0.try_lock().is_ok() {
            (1..metadata.len().div_ceil(FREE_STEP))
                .rev()
                .try_for_each(|steps| self.0.set_len(steps * FREE_STEP))?;
        }
        Ok(())
    }
}

impl Drop for DiskFile {
    fn drop(&mut self) {
        // Closing the file frees whatever is left.
        let _ = self.free_if_deleted();
    }
}

impl File for DiskFile {
    fn is_replaced_at(&self, path: &Path) -> bool {
        let (Ok(own), Ok(named)) = (self.0.metadata(), path.metadata()) else { return false };
        own.ino() != named.ino() || own.dev() != named.dev()
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata().map_err(unreadable)?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut read = 0;
        while read < buffer.len() {
            match self.0.read_at(&mut buffer[read..], offset + read as u64) {
                Ok(0) => break,
                Ok(count) => read += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(unreadable(error)),
            }
        }
        Ok(read)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    #[cfg(target_os = "linux")]
    fn evict_cache(&self) {
        let _ = rustix::fs::fadvise(&self.0, 0, None, rustix::fs::Advice::DontNeed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_file_shrinks_only_when_its_last_handle_is_dropped() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("file");
        DiskFiles
            .create(&path)
            .and_then(|file| file.write_at(3 * FREE_STEP, b"end"))
            .expect("the write succeeds");
        let [first, last] = [(); 2].map(|()| DiskFiles.open(&path).expect("the file exists"));
        let observer = fs::File::open(&path).expect("the file exists");
        let length = || observer.metadata().expect("the file is open").len();

        DiskFiles.remove(&path).expect("the file exists");
        drop(first);
        assert_eq!(length(), 3 * FREE_STEP + 3);
        drop(last);
        assert_eq!(length(), FREE_STEP);
    }

    #[test]
    fn a_closed_file_shrinks_in_steps_when_it_or_its_directory_is_removed() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let observers = ["run", "db"].map(|name| {
            let file = fs::File::create(directory.path().join(name)).expect("the file is created");
            file.set_len(3 * FREE_STEP).expect("the file grows");
            file
        });
        DiskFiles.remove(&directory.path().join("run")).expect("the file exists");
        DiskFiles.remove_directory(directory.path()).expect("the directory exists");
        let lengths = observers.map(|file| file.metadata().expect("the file is open").len());
        assert_eq!(lengths, [FREE_STEP; 2]);
    }
}
