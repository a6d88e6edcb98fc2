//! Tests the log on a file system where closing a deleted file is slow, as it is on real ones.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use openraft::storage::RaftLogStorage;
use parking_lot::Mutex;
use quorate_storage::files::{File, Files};
use quorate_storage::log_store::{LogOptions, LogStore, OpenMode};
use quorate_testing::MemoryFiles;

use crate::support::{appended, entry, id};

/// The upper bound on any wait in this test. It is reached only if the test fails.
const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn closing_a_purged_segment_does_not_block_appends() {
    let (release, released) = mpsc::channel();
    let (freed, all_freed) = mpsc::channel();
    let files = Slow { files: MemoryFiles::new(), released: Arc::new(Mutex::new(released)), freed };
    let options = LogOptions { files: Arc::new(files), segment_bytes: 1000, ..LogOptions::new("/log") };
    let (mut log, _) = LogStore::open(options, OpenMode::New).expect("a new log");
    for index in 0..3 {
        appended(&mut log, [entry(1, index, 1000)]).await.expect("the write succeeds");
    }
    log.purge(id(1, 0)).await.expect("purged");
    // Append twice, because the first append may share a batch with the purge.
    for index in 3..5 {
        appended(&mut log, [entry(1, index, 10)]).await.expect("the write succeeds");
    }
    release.send(()).expect("the log still holds the file system");
    assert_eq!(all_freed.recv_timeout(TIMEOUT), Ok(true), "the segment is closed without blocking appends");
}

/// A file system that blocks the closing of a deleted file until the test releases it.
#[derive(Clone)]
struct Slow {
    files: MemoryFiles,
    released: Arc<Mutex<mpsc::Receiver<()>>>,
    /// Sends a value each time a deleted file finishes closing: `true` if the test unblocked the close, or
    /// `false` if the wait timed out.
    freed: mpsc::Sender<bool>,
}

struct SlowFile {
    file: Arc<dyn File>,
    /// The file's final name, without the temporary suffix.
    path: PathBuf,
    slow: Slow,
}

impl Drop for SlowFile {
    fn drop(&mut self) {
        if self.slow.files.open(&self.path).is_err() {
            let released = self.slow.released.lock().recv_timeout(TIMEOUT);
            let _ = self.slow.freed.send(released.is_ok());
        }
    }
}

impl Files for Slow {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.files.create(path)?;
        Ok(Arc::new(SlowFile { file, path: path.with_extension(""), slow: self.clone() }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(SlowFile { file: self.files.open(path)?, path: path.into(), slow: self.clone() }))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.files.list(directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.files.create_directory(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.files.remove_directory(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.files.sync_directory(path)
    }
}

impl File for SlowFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buffer)
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}
