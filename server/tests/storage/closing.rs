//! The log on a file system that takes its time to free a deleted file, as real ones do when it is closed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use openraft::storage::RaftLogStorage;
use quorate_storage::files::{File, Files};
use quorate_storage::log_store::{Begin, LogOptions, LogStore};
use quorate_testing::MemoryFiles;

use crate::support::{appended, entry, id};

/// Only a test that fails waits so long.
const PATIENCE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn appends_go_on_while_a_purged_segment_is_freed() {
    let (release, released) = mpsc::channel();
    let (freed, all_freed) = mpsc::channel();
    let files = Slow { files: MemoryFiles::new(), released: Arc::new(Mutex::new(released)), freed };
    let options = LogOptions { files: Arc::new(files), segment_bytes: 1000, ..LogOptions::new("/log") };
    let (mut log, _) = LogStore::open(options, Begin::New).expect("a new log");
    for index in 0..3 {
        appended(&mut log, [entry(1, index, 1000)]).await.expect("durable");
    }
    log.purge(id(1, 0)).await.expect("purged");
    // The first may share a batch with the purge.
    for index in 3..5 {
        appended(&mut log, [entry(1, index, 10)]).await.expect("durable");
    }
    release.send(()).expect("the log has its files");
    assert_eq!(all_freed.recv_timeout(PATIENCE), Ok(true), "it is freed, and no append waited for it");
}

/// Closes a deleted file only when it is released.
#[derive(Clone)]
struct Slow {
    files: MemoryFiles,
    released: Arc<Mutex<mpsc::Receiver<()>>>,
    /// For each deleted file that is closed: whether it was released in time.
    freed: mpsc::Sender<bool>,
}

struct SlowFile {
    file: Arc<dyn File>,
    /// Its name once it is published.
    path: PathBuf,
    slow: Slow,
}

impl Drop for SlowFile {
    fn drop(&mut self) {
        if self.slow.files.open(&self.path).is_err() {
            let released = self.slow.released.lock().expect("no panic").recv_timeout(PATIENCE);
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
        self.files.open(path)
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
