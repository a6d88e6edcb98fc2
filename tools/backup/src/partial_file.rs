//! Atomic file creation: writes a temporary file, syncs it, and only then gives it its final name.
//!
//! The file is readable only by its owner, because snapshots contain ACL-protected data and session
//! passwords.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use tempfile::{Builder, NamedTempFile, TempPath};

use crate::{Error, Result};

/// A large file is synced whenever this many bytes have been appended. Syncing much more at once would stall a
/// member that uses the same disk.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

/// A temporary file that is removed on drop unless it was finished.
pub struct PartialFile {
    pub file: File,
    path: TempPath,
    unsynced_bytes: usize,
}

impl PartialFile {
    /// Creates a temporary file next to `target`, which need not exist.
    pub fn create(target: &Path) -> Result<PartialFile> {
        let name =
            target.file_name().ok_or_else(|| Error::usage("the path must name a file, not a directory"))?;
        let suffix = format!(".{}.partial", std::process::id());
        let directory = target.parent().unwrap_or(Path::new("."));
        // Remove any temporary file left by an earlier process with the same pid. Ignore errors: if the file
        // remains, its creation fails below.
        let _ = std::fs::remove_file(target.with_added_extension(&suffix[1..]));
        PartialFile::new(Builder::new().prefix(name).rand_bytes(0).suffix(&suffix).tempfile_in(directory))
    }

    /// Creates a file in the temporary directory, and removes its name. Its contents, which may be plaintext, then
    /// disappear with the process, even if that is killed. It cannot be finished.
    #[cfg(feature = "s3")]
    pub fn unnamed() -> Result<PartialFile> {
        let mut partial = PartialFile::new(NamedTempFile::new())?;
        std::fs::remove_file(&partial.path).map_err(|error| partial.failed(&error))?;
        partial.path.disable_cleanup(true);
        Ok(partial)
    }

    fn new(created: std::io::Result<NamedTempFile>) -> Result<PartialFile> {
        // The error names the file.
        let created = created.map_err(|error| Error::usage(format!("cannot write a file: {error}")))?;
        let (file, path) = created.into_parts();
        Ok(PartialFile { file, path, unsynced_bytes: 0 })
    }

    /// Returns a handle that reads the file from its start.
    #[cfg(feature = "s3")]
    pub fn reader(&self) -> Result<File> {
        use std::io::Seek;

        let reader = self.file.try_clone().and_then(|mut file| file.rewind().map(|()| file));
        reader.map_err(|error| Error::in_file(&self.path, error))
    }

    /// If `name` is the name of a temporary file, returns the final file name that it was created for.
    pub fn target_name(name: &str) -> Option<&str> {
        let (target, pid) = name.strip_suffix(".partial")?.rsplit_once('.')?;
        pid.parse::<u32>().is_ok().then_some(target)
    }

    /// Returns the path of the temporary file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes `bytes` at the file's current position.
    pub fn append(&mut self, bytes: &[u8]) -> Result {
        self.file.write_all(bytes).map_err(|error| self.failed(&error))?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.unsynced_bytes = 0;
            self.file.sync_data().map_err(|error| self.failed(&error))?;
        }
        Ok(())
    }

    /// Syncs the file and renames it to `target`, replacing any existing file.
    pub fn finish(self, target: &Path) -> Result {
        self.file.sync_all().map_err(|error| self.failed(&error))?;
        self.path.persist(target).map_err(|failure| write_error(&failure.path, &failure.error))?;
        sync_parent_directory(target);
        Ok(())
    }

    /// Like [`finish`](Self::finish), but keeps an existing `target` and returns false in that case.
    pub fn finish_new(self, target: &Path) -> Result<bool> {
        // A failed sync is final. The kernel reports lost writes only once, so a second sync would succeed.
        self.file.sync_all().map_err(|error| self.failed(&error))?;
        let persisted = match self.path.persist_noclobber(target) {
            Err(failure) if failure.error.kind() == std::io::ErrorKind::AlreadyExists => return Ok(false),
            // Some file systems have neither an exclusive rename nor hard links.
            Err(failure) if !target.exists() => failure.path.persist(target),
            persisted => persisted,
        };
        persisted.map_err(|failure| write_error(&failure.path, &failure.error))?;
        sync_parent_directory(target);
        Ok(true)
    }

    /// Converts a write error into a failure that names the file.
    pub fn failed(&self, error: &std::io::Error) -> Error {
        write_error(&self.path, error)
    }
}

fn write_error(path: &Path, error: &std::io::Error) -> Error {
    Error::other(format!("cannot write {}: {error}; nothing was saved", path.display()))
}

fn sync_parent_directory(file: &Path) {
    let directory =
        file.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Ignore errors: file systems that cannot sync a directory persist its entries themselves.
    let _ = File::open(directory).and_then(|directory| directory.sync_all());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_file_is_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join("snapshot");
        drop(PartialFile::create(&target).expect("created"));
        let count = || std::fs::read_dir(directory.path()).expect("readable").count();
        assert_eq!(count(), 0);
        PartialFile::create(&target).expect("created").finish(&target).expect("finished");
        assert!(target.exists());
        assert_eq!(count(), 1);
        assert!(
            !PartialFile::create(&target)
                .expect("created")
                .finish_new(&target)
                .expect("an existing target is not an error")
        );
        assert!(
            PartialFile::create(&target)
                .expect("created")
                .finish_new(&target.with_extension("new"))
                .expect("new")
        );
        assert_eq!(count(), 2, "no temporary file should remain");
    }

    #[test]
    fn only_the_owner_can_read_a_snapshot() {
        use std::os::unix::fs::PermissionsExt;

        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join("snapshot");
        let mode =
            |path: &Path| std::fs::metadata(path).expect("the file exists").permissions().mode() & 0o777;
        std::fs::write(&target, "replaced").expect("written");
        let left_behind = directory.path().join(format!("snapshot.{}.partial", std::process::id()));
        std::fs::write(&left_behind, "longer than what is saved now").expect("written");
        for path in [&target, &left_behind] {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))
                .expect("the test owns the file");
        }
        let mut partial = PartialFile::create(&target).expect("created");
        assert_eq!(mode(&partial.path), 0o600);
        partial.file.write_all(b"saved").expect("written");
        partial.finish(&target).expect("finished");
        assert_eq!(mode(&target), 0o600);
        assert_eq!(std::fs::read(&target).expect("readable"), b"saved");
    }

    #[test]
    fn an_invalid_target_is_a_usage_error() {
        for target in ["/no/such/folder/snapshot", "/"] {
            let error = PartialFile::create(Path::new(target)).err().expect(target);
            assert!(matches!(*error.cause, crate::Cause::Usage(_)));
        }
    }
}
