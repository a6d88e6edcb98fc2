//! The evidence that a cluster's log continues the history in a backup.
//!
//! A backup records the id of its cluster, but a matching id is not proof. Two clusters created by release
//! 0.1.0 can have the same id, and a cluster keeps its id if all its disks are rolled back. The backup's last
//! log entry is therefore also compared with the same entry in the cluster's log.

use quorate_proto::v1;

use crate::encryption::EntryHash;
use crate::objects::ClusterIds;
use crate::{Error, Result};

/// The end of a backup, which the cluster's log must continue.
#[derive(Debug, Default)]
pub struct Tail {
    /// The last log index.
    pub index: u64,
    /// The time of that point, or 0 if it is unknown.
    pub time_ms: i64,
    /// The last log entry that contains commands, if it is known.
    pub entry: Option<LastEntry>,
}

#[derive(Debug)]
pub enum LastEntry {
    Stored(EntryHash),
    /// It is hashed only for a check, because most entries are the last one only briefly.
    Received(v1::LogEntry),
}

impl Tail {
    /// Moves the end past `part`.
    pub fn advance(&mut self, part: &v1::LogPart) {
        self.index = self.index.max(part.through_index);
        self.time_ms = part.mark.as_ref().map_or(0, |mark| mark.time_ms);
        if let Some(entry) = part.entries.last() {
            self.entry = Some(LastEntry::Received(entry.clone()));
        }
    }

    pub fn hash(&self) -> Option<EntryHash> {
        self.entry.as_ref().map(|entry| match entry {
            LastEntry::Stored(hash) => hash.clone(),
            LastEntry::Received(entry) => EntryHash::new(entry.index, &entry.commands),
        })
    }
}

/// Checks that `part`, which covers the index of the backup's last entry, has that entry.
pub fn check_entry(part: &v1::LogPart, archived: &EntryHash) -> Result {
    let index = archived.index;
    match part.entries.iter().find(|entry| entry.index == index) {
        Some(entry) if EntryHash::new(index, &entry.commands) == *archived => Ok(()),
        _ => Err(other_history(&format!("the cluster's log entry {index} differs from the backup's"))),
    }
}

/// Checks that the cluster ids `found` do not conflict with those of the backup.
pub fn check_ids(backup: &ClusterIds, found: &ClusterIds) -> Result {
    let Some((found, expected)) = found.difference(backup) else { return Ok(()) };
    Err(Error::conflict(format!(
        "backup stopped: the endpoints belong to cluster {found}, but the backup is of cluster {expected}"
    ))
    .with_hint("each cluster, including a restored one, needs its own backup location"))
}

pub fn other_history(evidence: &str) -> Error {
    Error::conflict(format!(
        "backup stopped: the existing backup is of another cluster, or this cluster was rolled back: \
         {evidence}"
    ))
    .with_hint("check the endpoints, or back this cluster up to a new location")
}

/// Returns the error for a backup that has this cluster's id, but no other evidence.
pub fn unproven(location: &str) -> Error {
    Error::conflict(format!(
        "{location} may be the backup of another cluster: this cluster has no record of it. The backup has \
         this cluster's id, but that is not proof: clusters created by Quorate 0.1.0 share an id if \
         they have the same name"
    ))
    .with_hint("use a new location, or pass --adopt if you are sure that the backup is of this cluster")
}
