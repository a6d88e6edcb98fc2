//! Rebuilds ZooKeeper's state from one server's files: the newest readable snapshot, then the logs.
//!
//! Existing files are only read.

pub(crate) mod log;
mod snappy;
pub(crate) mod snapshot;
pub(crate) mod snapshot_writer;

use std::fs::{self, File};
use std::io::ErrorKind::NotFound;
use std::io::Seek;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use self::log::{LogEntry, LogReader};
use self::snapshot::Compression;
use crate::in_place::Directory;
use crate::input::Input;
use crate::replica::{Position, Replica, epoch_of, is_transaction};
use crate::transaction::Transaction;
use crate::tree::Tree;
use crate::{Error, Report};

/// The number of replayed transactions between two progress reports.
const PROGRESS_TRANSACTIONS: u64 = 4096;
const INCOMPLETE_HINT: &str = "stop the server, and copy all of its snapshots and logs again";
const DAMAGED_HINT: &str = "copy the file again, or use another server's files";
const COPY_CHECK: &str = "check that the file was copied completely";

/// The subdirectory of `dataDir` and `dataLogDir` that holds the files.
pub(crate) const VERSION_DIR: &str = "version-2";

/// How far a server's files reach. The greatest wins a ZooKeeper election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct History {
    /// The epoch of the last leader that the server synchronized with.
    pub epoch: u64,
    pub zxid: u64,
}

impl std::fmt::Display for History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "epoch {}, zxid {:#x}", self.epoch, self.zxid)
    }
}

/// The snapshots and logs of one ZooKeeper server.
#[derive(Debug)]
pub struct ServerFiles {
    /// The server's `dataDir`.
    data_dir: PathBuf,
    /// The directory that holds the snapshots and the files `currentEpoch` and `acceptedEpoch`. It is
    /// normally `version-2` in `data_dir`.
    snapshot_dir: PathBuf,
    log_dir: PathBuf,
    /// The snapshot files, oldest first.
    snapshots: Vec<NumberedFile>,
    logs: Vec<NumberedFile>,
}

#[derive(Debug)]
struct NumberedFile {
    /// The zxid in the file's name.
    zxid: u64,
    path: PathBuf,
    compression: Compression,
}

impl ServerFiles {
    /// Lists the files in a server's `dataDir` and `dataLogDir`, or in their `version-2` subdirectories.
    ///
    /// # Errors
    /// Fails if a directory cannot be read, or if there are no files.
    pub fn open(data_dir: &Path, log_dir: Option<&Path>) -> Result<ServerFiles, Error> {
        let versioned = |directory: &Path| {
            Some(directory.join(VERSION_DIR))
                .filter(|inner| inner.is_dir())
                .unwrap_or_else(|| directory.into())
        };
        let (snapshot_dir, log_dir) = (versioned(data_dir), versioned(log_dir.unwrap_or(data_dir)));
        let (snapshots, logs) = (list(&snapshot_dir, "snapshot.")?, list(&log_dir, "log.")?);
        if snapshots.is_empty() && logs.is_empty() {
            let error = Error::in_file(data_dir, "contains no ZooKeeper snapshot or transaction log");
            return Err(
                error.with_hint("pass the dataDir of zoo.cfg, which contains the directory version-2")
            );
        }
        let data_dir =
            data_dir.parent().filter(|_| data_dir.ends_with(VERSION_DIR)).unwrap_or(data_dir).into();
        Ok(ServerFiles { data_dir, snapshot_dir, log_dir, snapshots, logs })
    }

    /// Lists the files where a server with these settings would look for them. There may be none.
    pub(crate) fn find(data_dir: &Path, log_dir: &Path) -> Result<ServerFiles, Error> {
        let list = |directory: &Path, prefix| match directory.try_exists() {
            Ok(false) => Ok(Vec::new()),
            _ => list(directory, prefix),
        };
        let (snapshot_dir, log_dir) = (data_dir.join(VERSION_DIR), log_dir.join(VERSION_DIR));
        let (snapshots, logs) = (list(&snapshot_dir, "snapshot.")?, list(&log_dir, "log.")?);
        if !snapshots.is_empty() && !log_dir.exists() {
            return Err(Error::in_file(&log_dir, "is missing")
                .with_hint("check dataLogDir, and that its disk is mounted"));
        }
        Ok(ServerFiles { data_dir: data_dir.into(), snapshot_dir, log_dir, snapshots, logs })
    }

    /// Returns how far the files reach, even if they are damaged. Reads only the last log.
    pub(crate) fn history(&self) -> History {
        let salvage = |log: &NumberedFile| {
            fs::read(&log.path).ok().and_then(|bytes| log::salvage_last_zxid(&bytes)).unwrap_or(log.zxid)
        };
        self.history_to(self.last_logged_zxid().unwrap_or_else(|_| self.logs.last().map_or(0, salvage)))
    }

    /// Like [`Self::history`], for logs that are known to end at `logged`.
    pub(crate) fn history_to(&self, logged: u64) -> History {
        let zxid = logged.max(self.snapshot_zxid());
        // A standalone server has no epoch file.
        History { epoch: self.current_epoch().unwrap_or(0).max(epoch_of(zxid)), zxid }
    }

    /// Returns the server's directories, or `None` for a copy of the files from which no server can start.
    pub(crate) fn directory(&self) -> Option<Directory> {
        let log_dir = self.log_dir.parent().filter(|_| self.log_dir.ends_with(VERSION_DIR));
        let directory = Directory { data_dir: self.data_dir.clone(), log_dir: log_dir.map(Into::into) };
        self.snapshot_dir.ends_with(VERSION_DIR).then_some(directory)
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the epoch of the last leader that this server synchronized with.
    pub(crate) fn current_epoch(&self) -> Result<u64, Error> {
        read_number(&self.snapshot_dir.join("currentEpoch"))
    }

    /// Returns the epoch of the last leader that this server heard from, or 0 for a standalone server.
    pub(crate) fn accepted_epoch(&self) -> Result<u64, Error> {
        let path = self.snapshot_dir.join("acceptedEpoch");
        match fs::metadata(&path) {
            Err(error) if error.kind() == NotFound => Ok(0),
            _ => read_number(&path),
        }
    }

    /// Returns the zxid in the name of the newest snapshot, or 0.
    pub(crate) fn snapshot_zxid(&self) -> u64 {
        self.snapshots.last().map_or(0, |snapshot| snapshot.zxid)
    }

    /// Returns whether any transaction log file starts after the newest snapshot. ZooKeeper starts a new log
    /// file at the first write after a snapshot. If no such file exists, either nothing was written since the
    /// snapshot or the file is missing.
    pub(crate) fn has_newer_log(&self) -> bool {
        self.written_logs().last().is_some_and(|log| log.zxid > self.snapshot_zxid())
    }

    /// Returns the zxid of the last logged transaction, or 0.
    pub(crate) fn last_logged_zxid(&self) -> Result<u64, Error> {
        let mut last = 0;
        for log in self.written_logs().iter().rev() {
            read_log(&log.path, |transaction| {
                last = transaction.zxid;
                Ok(())
            })?;
            if last != 0 {
                break;
            }
        }
        Ok(last)
    }

    /// Returns the logs without an empty last one. ZooKeeper leaves that if it stops while it creates the file, and
    /// deletes it at its next start.
    fn written_logs(&self) -> &[NumberedFile] {
        match self.logs.split_last() {
            Some((last, others)) if last.path.metadata().is_ok_and(|file| file.len() == 0) => others,
            _ => &self.logs,
        }
    }

    /// Returns the state in the newest snapshot, and ignores the logs.
    pub(crate) fn load_snapshot(&self, report: &dyn Report) -> Result<Replica, Error> {
        let newest =
            self.snapshots.last().ok_or_else(|| Error::in_file(&self.snapshot_dir, "has no snapshot"))?;
        let replica = read_snapshot(newest, report)?;
        if replica.consistent_from > replica.zxid {
            let (first, last) = (replica.zxid, replica.consistent_from);
            let problem = format!(
                "this snapshot was written while transactions {first:#x} to {last:#x} were \
                 applied, so it needs their log to be consistent"
            );
            return Err(Error::in_file(&newest.path, problem));
        }
        Ok(replica)
    }

    /// Loads the newest readable snapshot, replays the logs, and returns the resulting state.
    ///
    /// To resume an earlier copy, pass the last copied zxid as `since`. The second result is then the tree's
    /// zxid and digest at that point. The returned tree also tracks which nodes and sessions changed after
    /// that point. The second result is `None` if the replay does not pass through `since`, for example
    /// because the snapshot is newer.
    pub(crate) fn load(
        &self,
        since: Option<u64>,
        report: &dyn Report,
    ) -> Result<(Replica, Option<Position>), Error> {
        if self.logs.is_empty() {
            return Err(Error::in_file(&self.log_dir, "contains no transaction log").with_hint(
                "pass the dataLogDir of zoo.cfg as --log-dir. `migrate files --snapshot-only` imports a \
                 snapshot without the transactions after it",
            ));
        }
        let (replica, passed, logged) = self.replay(since, report)?;
        self.check_reaches(&replica, logged)?;
        Ok((replica, passed))
    }

    /// Like [`Self::load`], but accepts a consistent snapshot beyond the logs, as a leader sends to a lagging
    /// follower. Also returns the last logged zxid.
    pub(crate) fn load_as_follower(&self, report: &dyn Report) -> Result<(Replica, u64), Error> {
        let (replica, _, logged) = self.replay(None, report)?;
        self.check_reaches(&replica, replica.zxid)?;
        Ok((replica, logged))
    }

    fn replay(
        &self,
        since: Option<u64>,
        report: &dyn Report,
    ) -> Result<(Replica, Option<Position>, u64), Error> {
        let mut replica = self.newest_readable_snapshot(report)?;
        let mut since = since.filter(|zxid| *zxid >= replica.zxid.max(replica.consistent_from));
        let mut passed = None;
        let mut note_position = |replica: &mut Replica, next: u64| {
            if let Some(zxid) = since.take_if(|zxid| next > *zxid) {
                passed = Some(Position { zxid, ..replica.position() });
                replica.tree.take_dirty();
            }
        };
        let logs = self.written_logs();
        if let Some(empty) = self.logs.get(logs.len()) {
            report.warn(&format!("{}: ignored an empty last log; {COPY_CHECK}", empty.path.display()));
        }
        let first = logs.iter().rposition(|log| log.zxid <= replica.zxid).unwrap_or(0);
        let (mut last, mut count) = (0, 0_u64);
        for (index, log) in logs.iter().enumerate().skip(first) {
            let end = read_log(&log.path, |transaction| {
                (last, count) = (transaction.zxid, count + 1);
                if count.is_multiple_of(PROGRESS_TRANSACTIONS) {
                    report.set_status(&format!("replayed {count} transactions"));
                }
                note_position(&mut replica, transaction.zxid);
                replica
                    .apply(transaction)
                    .map_err(|gap| Error::in_file(&log.path, gap).with_hint(INCOMPLETE_HINT))
            })?;
            let path = log.path.display();
            match end {
                LogEntry::TornEnd => {
                    report.warn(&format!("{path}: ignored a partly written last transaction"))
                }
                LogEntry::CutEnd => report.warn(&format!(
                    "{path}: ignored an incomplete record after zxid {last:#x}, as ZooKeeper does; {COPY_CHECK}"
                )),
                LogEntry::UnpaddedEnd if index + 1 == logs.len() => {
                    report.warn(&format!(
                        "{path}: the log ends at zxid {last:#x} without ZooKeeper's usual zero \
                         padding; {COPY_CHECK}"
                    ));
                }
                _ => {}
            }
        }
        note_position(&mut replica, u64::MAX);
        Ok((replica, passed, last))
    }

    fn check_reaches(&self, replica: &Replica, last: u64) -> Result<(), Error> {
        // A snapshot that could not be read also proves that its transactions were applied.
        let newest = Some(self.snapshot_zxid()).filter(|zxid| is_transaction(*zxid));
        let required = replica.consistent_from.max(newest.unwrap_or(0));
        if last < required {
            let problem =
                format!("the logs end at zxid {last:#x}, but the newest snapshot reaches {required:#x}");
            return Err(Error::in_file(&self.log_dir, problem).with_hint(INCOMPLETE_HINT));
        }
        Ok(())
    }

    /// Loads the newest snapshot that can be read. Like ZooKeeper, it falls back to older ones, because a
    /// server that stops while writing a snapshot leaves the file truncated.
    fn newest_readable_snapshot(&self, report: &dyn Report) -> Result<Replica, Error> {
        let mut failures = Vec::new();
        for snapshot in self.snapshots.iter().rev() {
            match read_snapshot(snapshot, report) {
                // An older snapshot is of no use once its logs have been purged.
                Ok(_) if !failures.is_empty() && !self.has_log_after(snapshot.zxid) => break,
                Ok(replica) => {
                    for failure in failures {
                        report.warn(&format!("{failure}; using an older snapshot and its logs"));
                    }
                    return Ok(replica);
                }
                Err(error) => failures.push(error),
            }
        }
        match failures.into_iter().next() {
            Some(newest) => Err(newest),
            // ZooKeeper 3.4 writes no snapshot until its first log is full.
            None if self.has_log_after(0) => Ok(Replica::new(Tree::initial(), 0, 0, None)),
            None => {
                Err(Error::in_file(&self.snapshot_dir, "contains no snapshot").with_hint(INCOMPLETE_HINT))
            }
        }
    }

    /// Returns whether the logs reach back far enough to be replayed on a snapshot taken at `zxid`. The
    /// oldest log must start no later than `zxid + 1`. A log that starts with an epoch's first transaction is
    /// accepted too, because zxids are not consecutive across epochs.
    fn has_log_after(&self, zxid: u64) -> bool {
        self.logs.first().is_some_and(|log| log.zxid <= zxid.saturating_add(1) || log.zxid as u32 == 1)
    }
}

/// Reads a file that holds a decimal number, such as `myid`.
pub(crate) fn read_number(path: &Path) -> Result<u64, Error> {
    let text = fs::read_to_string(path).map_err(|error| Error::in_file(path, error))?;
    text.trim().parse().map_err(|_| Error::in_file(path, "does not contain a number"))
}

/// Lists the files whose name consists of `prefix`, a hexadecimal zxid and an optional compression suffix.
fn list(directory: &Path, prefix: &str) -> Result<Vec<NumberedFile>, Error> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).map_err(|error| Error::in_file(directory, error))? {
        let entry = entry.map_err(|error| Error::in_file(directory, error))?;
        let name = entry.file_name();
        let Some(name) = name.to_str().and_then(|name| name.strip_prefix(prefix)) else { continue };
        let (number, compression) = match name.split_once('.') {
            None => (name, Compression::None),
            Some((number, "gz")) => (number, Compression::Gzip),
            Some((number, "snappy")) => (number, Compression::Snappy),
            Some(_) => continue,
        };
        if let Ok(zxid) = u64::from_str_radix(number, 16) {
            files.push(NumberedFile { zxid, path: entry.path(), compression });
        }
    }
    files.sort_by_key(|file| file.zxid);
    Ok(files)
}

fn read_snapshot(snapshot: &NumberedFile, report: &dyn Report) -> Result<Replica, Error> {
    let file = File::open(&snapshot.path).map_err(|error| Error::in_file(&snapshot.path, error))?;
    let progress = |nodes: usize| report.set_status(&format!("read {nodes} nodes"));
    snapshot::read_file(file, snapshot.compression, snapshot.zxid, &progress)
        .map_err(|error| Error::in_file(&snapshot.path, error))
}

/// Passes each transaction of a log to `accept`, and returns how the log ends.
fn read_log(
    path: &Path,
    mut accept: impl FnMut(Transaction) -> Result<(), Error>,
) -> Result<LogEntry, Error> {
    let mut file = File::open(path).map_err(|error| Error::in_file(path, error))?;
    // ZooKeeper rejects such a file too. It may be a failed copy, which would lose transactions.
    if matches!(Input::new(&file).skip_zeros(), Ok(true)) {
        let hint = "a crash can leave a last log of zeros: delete the file if it is the same on the server, and \
                    otherwise copy it again";
        return Err(Error::in_file(path, "the file is empty or contains only zeros").with_hint(hint));
    }
    file.rewind().map_err(|error| Error::in_file(path, error))?;
    let unreadable = |error| Error::in_file(path, error).with_hint(DAMAGED_HINT);
    let mut reader = LogReader::new(file).map_err(unreadable)?;
    let mut last = None;
    loop {
        match reader.read().map_err(unreadable)? {
            LogEntry::Transaction(transaction) => {
                last = Some(transaction.zxid);
                accept(transaction)?;
            }
            LogEntry::CutEnd => {
                // ZooKeeper would silently drop the intact transactions after a damaged record.
                let bytes = fs::read(path).map_err(|error| Error::in_file(path, error))?;
                if log::salvage_last_zxid(&bytes) > last.map(|zxid| zxid.saturating_add(1)) {
                    let error = Error::in_file(path, "a record is incomplete, and more data follows it");
                    return Err(error.with_hint(DAMAGED_HINT));
                }
                return Ok(LogEntry::CutEnd);
            }
            end => return Ok(end),
        }
    }
}
