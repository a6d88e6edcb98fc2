//! Appends audit entries to a file on a dedicated thread, and rotates the file when it is full.
//!
//! `audit.log` is the current file and `audit.log.1` the previous one. Rotation deletes the oldest file,
//! which bounds the total size. If another program renames or deletes the current file, the next write reopens
//! its path.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;
use prometheus::IntCounter;
use serde::{Deserialize, Serialize};

/// Number of files kept, including the current one.
pub(super) const FILES: u64 = 8;
/// Maximum bytes queued for the writer thread. Further entries are dropped and counted.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// How many bytes at the end of a file are searched for the last entry.
const TAIL_BYTES: u64 = 8 << 20;
/// Maximum length of the header line, in bytes.
const HEADER_BYTES_MAX: u64 = 4096;
/// The line that says that another program has deleted or truncated the file.
const REMOVED: &str = "{\"what\":\"removed\"}\n";

/// The state of the queue between a [`Writer`] and its thread.
#[derive(Debug)]
struct QueueState {
    bytes: AtomicUsize,
    /// Counts the entries that were dropped because the queue was full or a write failed.
    lost: IntCounter,
    /// The number of dropped entries that the audit file does not mention yet. The next successful write
    /// appends a line that reports this count.
    unreported: AtomicU64,
}

impl QueueState {
    fn new(lost: IntCounter) -> QueueState {
        QueueState { bytes: AtomicUsize::new(0), lost, unreported: AtomicU64::new(0) }
    }

    fn count_lost(&self, entries: u64) {
        self.unreported.fetch_add(entries, Ordering::Relaxed);
        self.lost.inc_by(entries);
    }
}

/// Queues lines for the writer thread. Dropping it blocks until the queue has been written.
#[derive(Debug)]
pub(super) struct Writer {
    lines: Option<Sender<Vec<u8>>>,
    waiting: Arc<QueueState>,
    newest: Arc<Mutex<Option<Extent>>>,
    thread: Option<JoinHandle<()>>,
}

/// Identifies a file and what was written to it. Each header has that of the previous file, so that a loss shows.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Extent {
    /// The number of files before this one.
    pub number: u64,
    pub bytes: u64,
}

/// The position in the Raft log that the audit files have reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogPosition {
    /// The index of the last Raft log entry that is recorded in the audit files.
    pub index: u64,
    /// The number of audit lines written for the Raft log entry at `index`. An entry can contain several
    /// commands, and each audited command gets its own line.
    pub lines: u64,
    /// The last zxid that the files record, or name as missing.
    pub zxid: u64,
}

/// The fields that are parsed from a JSON line of an existing audit file, to find out which cluster the file
/// belongs to and which Raft log index it has reached.
#[derive(Deserialize)]
struct Line {
    index: Option<u64>,
    #[serde(alias = "through_zxid")]
    zxid: Option<u64>,
    cluster: Option<String>,
    previous: Option<Extent>,
}

/// The first line of each file.
#[derive(Serialize)]
struct Header {
    what: &'static str,
    cluster: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<Extent>,
}

#[derive(Serialize)]
struct Lost {
    what: &'static str,
    entries: u64,
}

impl Writer {
    /// Opens the audit log of `cluster`, appending to an existing file or starting a new one. Also returns
    /// the Raft log position that the files have reached.
    pub(super) fn open(
        path: &Path,
        bytes_max: u64,
        cluster: u128,
        lost: IntCounter,
    ) -> io::Result<(Writer, LogPosition)> {
        let file = open(path)?;
        let cluster = format!("{cluster:032x}");
        let bytes = truncate_torn_line(&file)?;
        let found =
            newest_first(path).find_map(|file| Some(extents(&file).ok()?.0).filter(|own| own.bytes > 0));
        let newest = Arc::new(Mutex::new(found));
        let mut files = Files {
            newest: newest.clone(),
            path: path.to_owned(),
            cluster,
            bytes,
            bytes_max: bytes_max / FILES,
            file,
            is_removed: false,
        };
        let written = files.resume()?;
        let (sender, lines) = mpsc::channel();
        let waiting = Arc::new(QueueState::new(lost));
        let thread_queue = waiting.clone();
        let thread = thread::Builder::new()
            .name("audit".into())
            .spawn(move || files.write_all(&lines, &thread_queue))?;
        Ok((Writer { lines: Some(sender), waiting, newest, thread: Some(thread) }, written))
    }

    /// Returns the file that was written last.
    pub(super) fn newest(&self) -> Option<Extent> {
        *self.newest.lock()
    }

    /// Returns the counter of all dropped entries.
    pub(super) fn lost(&self) -> IntCounter {
        self.waiting.lost.clone()
    }

    /// Returns the number of dropped entries that the files do not mention yet.
    pub(super) fn unreported(&self) -> u64 {
        self.waiting.unreported.load(Ordering::Relaxed)
    }

    /// Queues an entry without blocking. Drops and counts the entry if the queue is full.
    pub(super) fn write(&self, entry: &impl Serialize) {
        let Ok(line) = serde_json::to_string(entry) else { return };
        let line = quorate_core::text::without_tokens(&line).into_owned();
        let mut line = quorate_core::text::escape_json(line).into_bytes();
        line.push(b'\n');
        if self.waiting.bytes.load(Ordering::Relaxed) + line.len() > QUEUE_BYTES_MAX {
            self.waiting.count_lost(1);
            return;
        }
        self.waiting.bytes.fetch_add(line.len(), Ordering::Relaxed);
        if let Some(lines) = &self.lines {
            // The send cannot fail, because the writer thread runs until this `Writer` is dropped.
            let _ = lines.send(line);
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.lines = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the audit log's thread has panicked");
        }
    }
}

/// The current file and its rotation state.
struct Files {
    path: PathBuf,
    /// The cluster id. Each file contains the entries of one cluster only.
    cluster: String,
    file: File,
    bytes: u64,
    bytes_max: u64,
    /// Whether another program has deleted or truncated the file, and no line says so yet.
    is_removed: bool,
    newest: Arc<Mutex<Option<Extent>>>,
}

impl Files {
    fn resume(&mut self) -> io::Result<LogPosition> {
        self.rotate_if_foreign()?;
        self.write_header()?;
        let mut tail = tail(&self.path)?;
        let before = numbered(&self.path, 1);
        if (tail.len() as u64) < TAIL_BYTES
            && before.exists()
            && cluster_of(&before)?.as_ref() == Some(&self.cluster)
        {
            // The member may have stopped just after a rotation. The last entry is then in the previous file,
            // so search that file too.
            tail = [self::tail(&before)?, tail].concat();
        }
        let position = last_entry(&tail);
        match position.zxid {
            0 => Ok(LogPosition { zxid: self.last_zxid()?, ..position }),
            _ => Ok(position),
        }
    }

    /// Searches whole files for the last zxid, because audited reads can push every write out of the tail.
    fn last_zxid(&self) -> io::Result<u64> {
        for path in newest_first(&self.path).take_while(|path| path.exists()) {
            if cluster_of(&path)?.as_ref() != Some(&self.cluster) {
                break;
            }
            let mut last = None;
            for line in BufReader::new(File::open(path)?).split(b'\n') {
                let line = String::from_utf8(line?).ok().filter(|line| line.contains("zxid"));
                last = line.and_then(|line| serde_json::from_str::<Line>(&line).ok()?.zxid).or(last);
            }
            if let Some(zxid) = last {
                return Ok(zxid);
            }
        }
        Ok(0)
    }

    /// Rotates the current file if it has content that is not this cluster's.
    fn rotate_if_foreign(&mut self) -> io::Result<()> {
        if self.bytes > 0 && cluster_of(&self.path)?.as_ref() != Some(&self.cluster) {
            self.rotate()?;
        }
        Ok(())
    }

    /// Reopens the path if it no longer names the open file, as after logrotate.
    fn reopen_if_moved(&mut self) -> io::Result<()> {
        let current = self.file.metadata()?;
        let is_moved = match std::fs::metadata(&self.path) {
            Ok(named) => (named.dev(), named.ino()) != (current.dev(), current.ino()),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        self.is_removed |= current.nlink() == 0 || current.len() < self.bytes;
        if !is_moved {
            // A file that was truncated in place needs its header again.
            self.bytes = current.len();
            return Ok(());
        }
        let file = open(&self.path)?;
        self.bytes = truncate_torn_line(&file)?;
        self.file = file;
        self.rotate_if_foreign()
    }

    /// Starts an empty file with its header.
    fn write_header(&mut self) -> io::Result<()> {
        if self.bytes > 0 {
            return Ok(());
        }
        let previous = *self.newest.lock();
        let mut head =
            serde_json::to_vec(&Header { what: "cluster", cluster: self.cluster.clone(), previous })?;
        head.push(b'\n');
        self.append(&head)
    }

    fn write_all(mut self, lines: &Receiver<Vec<u8>>, waiting: &QueueState) {
        let mut has_failed = false;
        while let Ok(first) = lines.recv() {
            let mut batch = vec![first];
            batch.extend(lines.try_iter().take(1024));
            let written = self.write_batch(&batch, waiting);
            if let Err(error) = &written
                && !has_failed
            {
                tracing::error!(%error, path = %self.path.display(), "failed to write the audit log");
            }
            has_failed = written.is_err();
            waiting.bytes.fetch_sub(batch.iter().map(Vec::len).sum(), Ordering::Relaxed);
        }
    }

    /// Appends `batch` to the file, followed by a `lost` line if entries were dropped earlier. If the write
    /// fails, the entries of `batch` are counted as lost too.
    fn write_batch(&mut self, batch: &[Vec<u8>], waiting: &QueueState) -> io::Result<()> {
        let (mut lines, lost) = (batch.concat(), waiting.unreported.load(Ordering::Relaxed));
        if lost > 0 {
            serde_json::to_writer(&mut lines, &Lost { what: "lost", entries: lost })?;
            lines.push(b'\n');
        }
        self.write(&lines).inspect_err(|_| waiting.count_lost(batch.len() as u64))?;
        waiting.unreported.fetch_sub(lost, Ordering::Relaxed);
        Ok(())
    }

    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        self.reopen_if_moved()?;
        if self.bytes >= self.bytes_max {
            self.rotate()?;
        }
        self.write_header()?;
        if self.is_removed {
            self.append(REMOVED.as_bytes())?;
            self.is_removed = false;
        }
        self.append(lines)
    }

    /// Appends all of `lines` or nothing, so that a full disk leaves no partial line.
    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let length = self.file.metadata()?.len();
        if let Err(error) = self.file.write_all(lines) {
            // The write's error is the one to report.
            let _ = self.file.set_len(length);
            return Err(error);
        }
        let mut newest = self.newest.lock();
        let number = newest.map_or(0, |newest| newest.number + u64::from(self.bytes == 0));
        self.bytes += lines.len() as u64;
        *newest = Some(Extent { number, bytes: self.bytes });
        Ok(())
    }

    /// Drops the oldest file, renames the current one and opens an empty one. If an earlier rotation failed
    /// halfway, only its remaining steps run, so that retries do not drop more files.
    fn rotate(&mut self) -> io::Result<()> {
        if self.path.try_exists()? {
            let free = (1..FILES).find(|number| !numbered(&self.path, *number).exists());
            for number in (1..free.unwrap_or(FILES - 1)).rev() {
                std::fs::rename(numbered(&self.path, number), numbered(&self.path, number + 1))?;
            }
            std::fs::rename(&self.path, numbered(&self.path, 1))?;
        }
        (self.file, self.bytes) = (open(&self.path)?, 0);
        Ok(())
    }
}

pub(super) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)
}

/// Returns the paths of the current file and of the rotated ones, which need not exist.
pub(super) fn newest_first(log: &Path) -> impl Iterator<Item = PathBuf> {
    std::iter::once(log.to_owned()).chain((1..FILES).map(|number| numbered(log, number)))
}

pub(super) fn numbered(path: &Path, number: u64) -> PathBuf {
    path.with_added_extension(number.to_string())
}

/// Truncates a partial last line left by a crash, and returns the resulting file length.
fn truncate_torn_line(file: &File) -> io::Result<u64> {
    let length = file.metadata()?.len();
    let start = length.saturating_sub(TAIL_BYTES);
    let mut tail = vec![0; (length - start) as usize];
    file.read_exact_at(&mut tail, start)?;
    let whole = start + tail.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end as u64 + 1);
    if whole < length {
        file.set_len(whole)?;
    }
    Ok(whole)
}

fn tail(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    Ok(tail)
}

/// Returns the cluster id in a file's header line.
pub(super) fn cluster_of(path: &Path) -> io::Result<Option<String>> {
    Ok(header_of(path)?.and_then(|line| line.cluster))
}

/// Returns a file's own extent, and that of the file before it.
pub(super) fn extents(path: &Path) -> io::Result<(Extent, Option<Extent>)> {
    let previous = header_of(path)?.and_then(|line| line.previous);
    Ok((
        Extent { number: previous.map_or(0, |previous| previous.number + 1), bytes: path.metadata()?.len() },
        previous,
    ))
}

fn header_of(path: &Path) -> io::Result<Option<Line>> {
    let mut head = Vec::new();
    BufReader::new(File::open(path)?.take(HEADER_BYTES_MAX)).read_until(b'\n', &mut head)?;
    Ok(serde_json::from_slice(&head).ok())
}

fn last_entry(tail: &[u8]) -> LogPosition {
    let lines = tail.rsplit(|byte| *byte == b'\n');
    let lines = lines.filter_map(|line| serde_json::from_slice::<Line>(line).ok());
    let zxid = lines.clone().find_map(|line| line.zxid).unwrap_or(0);
    let mut indexes = lines.filter_map(|line| line.index);
    let Some(index) = indexes.next() else { return LogPosition { zxid, ..LogPosition::default() } };
    LogPosition { index, lines: 1 + indexes.take_while(|earlier| *earlier == index).count() as u64, zxid }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "{\"what\":\"cluster\",\"cluster\":\"1\"}\n";

    /// Returns a file's text, without the header's reference to the previous file.
    fn text(path: &Path) -> String {
        let previous = serde_json::to_string(&extents(path).expect("a file").1).expect("JSON");
        std::fs::read_to_string(path).expect("a file").replacen(&format!(r#","previous":{previous}"#), "", 1)
    }

    fn files(path: &Path) -> Files {
        let file = open(path).expect("opened");
        Files {
            path: path.into(),
            cluster: "1".into(),
            file,
            bytes: 0,
            bytes_max: 1000,
            is_removed: false,
            newest: Arc::default(),
        }
    }

    #[test]
    fn entries_that_cannot_be_written_are_counted_and_reported_once() {
        let directory = tempfile::tempdir().expect("create a temporary directory");
        let path = directory.path().join("audit.log");
        let waiting = QueueState::new(IntCounter::new("lost", "Lost.").expect("valid metric"));
        let (mut files, batch) = (files(&path), [b"a\n".to_vec(), b"b\n".to_vec()]);
        let writable = std::mem::replace(&mut files.file, File::open(&path).expect("opened"));
        for _ in 0..2 {
            files.write_batch(&batch, &waiting).expect_err("the file is read-only");
        }
        files.file = writable;
        for _ in 0..2 {
            files.write_batch(&batch[..1], &waiting).expect("written");
        }
        let expected = [HEADER, "a\n", r#"{"what":"lost","entries":4}"#, "\na\n"].concat();
        assert_eq!((text(&path), waiting.lost.get()), (expected, 4));
    }

    #[test]
    fn a_rotation_that_could_not_create_its_file_is_completed_later() {
        let directory = tempfile::tempdir().expect("create a temporary directory");
        let path = directory.path().join("audit.log");
        let mut files = files(&path);
        files.write(&[b'\n'; 1000]).expect("written");
        std::fs::rename(&path, numbered(&path, 1)).expect("renamed");
        files.write(b"a\n").expect("written");
        assert_eq!(text(&path), [HEADER, "a\n"].concat());
        assert!(numbered(&path, 1).exists() && !numbered(&path, 2).exists());
    }

    #[test]
    fn entries_reach_the_path_after_an_external_rotation() {
        let directory = tempfile::tempdir().expect("create a temporary directory");
        let path = directory.path().join("audit.log");
        let mut files = files(&path);
        let mut check = |notice: &str, line: &str| {
            files.write(line.as_bytes()).expect("written");
            assert_eq!(text(&path), [HEADER, notice, line].concat());
        };
        check("", "first\n");
        std::fs::rename(&path, directory.path().join("old")).expect("renamed");
        File::create(&path).expect("created");
        check("", "replaced\n");
        std::fs::remove_file(&path).expect("deleted");
        check(REMOVED, "deleted\n");
        File::create(&path).expect("truncated");
        check(REMOVED, "truncated\n");
    }

    #[test]
    fn rotation_deletes_the_oldest_file() {
        let directory = tempfile::tempdir().expect("create a temporary directory");
        let path = directory.path().join("audit.log");
        let lost = IntCounter::new("lost", "Lost.").expect("valid metric");
        for index in 0..20_u64 {
            // Dropping the writer flushes it, so each entry is a separate batch.
            let (writer, _) = Writer::open(&path, FILES * 70, 1, lost.clone()).expect("opened");
            writer.write(&serde_json::json!({ "index": index }));
        }
        let mut names: Vec<_> = std::fs::read_dir(directory.path())
            .expect("read the directory")
            .map(|file| file.expect("a file").file_name())
            .collect();
        names.sort();
        assert_eq!(names.len() as u64, FILES, "{names:?}");
        let text = |number| std::fs::read_to_string(numbered(&path, number)).expect("a file");
        assert!(text(1).contains("18") && text(7).contains("12"), "{} {}", text(1), text(7));
    }

    #[test]
    fn the_last_zxid_is_found_behind_many_reads() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("audit.log");
        let open = || {
            Writer::open(&path, u64::MAX, 1, IntCounter::new("lost", "lost").expect("valid")).expect("opened")
        };
        let (writer, _) = open();
        writer.write(&serde_json::json!({ "zxid": 7, "index": 9 }));
        drop(writer);
        let read = format!("{{\"path\":\"/{}\"}}\n", "x".repeat(TAIL_BYTES as usize));
        super::open(&path).and_then(|mut file| file.write_all(read.as_bytes())).expect("written");
        assert_eq!(open().1.zxid, 7);
    }
}
