//! The file `<data-dir>/events`, with one event per line as JSON.
//!
//! No data depends on it. So appends are not synced, unreadable lines are skipped, and a failed write stops nothing.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_proto::v1;
use quorate_storage::files::{DiskFiles, replace_whole};
use serde::{Deserialize, Serialize};

const NAME: &str = "events";
/// When a member has this many events, it discards the older half.
pub(super) const EVENTS_MAX: usize = 2000;

#[derive(Serialize, Deserialize)]
struct Line {
    time_ms: i64,
    kind: String,
    member: Option<u64>,
    message: String,
    resolved: bool,
    term: u64,
}

/// The file, which stays open so that a deleted data directory is not recreated.
#[derive(Debug)]
pub(super) struct EventFile {
    path: PathBuf,
    file: Option<File>,
}

impl EventFile {
    /// Opens or creates the file, and returns it with its events.
    pub fn open(directory: &Path) -> (EventFile, Vec<v1::ClusterEvent>) {
        let path = directory.join(NAME);
        let stored = fs::read(&path).unwrap_or_default();
        let lines = stored.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
        let event = |Line { time_ms, kind, member, message, resolved, term }| v1::ClusterEvent {
            time_ms,
            kind,
            member_id: member,
            message,
            is_resolved: resolved,
            term,
            reporters: Vec::new(),
        };
        let mut file = File::options().create(true).append(true).open(&path).ok();
        if stored.last().is_some_and(|byte| *byte != b'\n') {
            // End the line that a crash has torn.
            file = file.and_then(|mut file| file.write_all(b"\n").ok().map(|()| file));
        }
        (EventFile { path, file }, lines.map(event).collect())
    }

    /// Adds events at the end.
    pub fn append(&mut self, events: &[v1::ClusterEvent]) -> io::Result<()> {
        match &mut self.file {
            Some(file) => file.write_all(&encode(events)?),
            None => self.replace(events),
        }
    }

    /// Replaces all events.
    pub fn replace(&mut self, events: &[v1::ClusterEvent]) -> io::Result<()> {
        replace_whole(&DiskFiles, &self.path, &encode(events)?)?;
        self.file = Some(File::options().append(true).open(&self.path)?);
        Ok(())
    }
}

fn encode(events: &[v1::ClusterEvent]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for v1::ClusterEvent { time_ms, kind, member_id, message, is_resolved, term, .. } in
        events.iter().cloned()
    {
        let line = Line { time_ms, kind, member: member_id, message, resolved: is_resolved, term };
        serde_json::to_writer(&mut bytes, &line)?;
        bytes.push(b'\n');
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_line_costs_only_its_own_event() {
        let directory = tempfile::tempdir().expect("a directory");
        let event =
            |time_ms| v1::ClusterEvent { time_ms, message: "two\nlines".into(), ..Default::default() };
        EventFile::open(directory.path()).0.append(&[event(1), event(2)]).expect("written");
        let file = File::options().write(true).open(directory.path().join(NAME)).expect("it exists");
        file.set_len(file.metadata().expect("its size").len() - 9).expect("truncated");
        EventFile::open(directory.path()).0.append(&[event(3)]).expect("written");
        assert_eq!(EventFile::open(directory.path()).1, [event(1), event(3)]);
    }
}
