//! Checks that a cluster's log continues the history stored in a backup, before anything is added to the
//! backup.
//!
//! A backup records the id of its cluster, but a matching id is not proof. Two clusters created by release
//! 0.1.0 can have the same id, and a cluster keeps its id if all its disks are rolled back. The backup's last
//! log entry is therefore also compared with the same entry in the cluster's log.

use std::time::Duration;

use quorate::admin::Admin;
use quorate::failover::Connection;
use quorate_core::error::ErrorKind;
use quorate_proto::v1;

use super::log_stream::next_part;
use crate::cluster::respond;
use crate::encryption::EntryHash;
use crate::load::load_segment;
use crate::objects::ClusterIds;
use crate::store::{Store, StoredObject};
use crate::{Error, Result};

/// How long to wait before requesting a member's status again, if its applied index is lower than the
/// backup's last index. That can happen when a load balancer sends the status request to a lagging member.
const CATCH_UP_DELAY: Duration = Duration::from_secs(1);

/// The last log position stored in a backup, which the cluster's log must continue.
#[derive(Debug, Default)]
pub struct Tail {
    /// The last log index.
    index: u64,
    /// The backup's last log entry that contains commands.
    entry: Option<LastEntry>,
    /// Whether the operator passed `--adopt`, which asserts that the backup belongs to this cluster even if
    /// that cannot be verified.
    is_adopted: bool,
}

#[derive(Debug)]
enum LastEntry {
    Stored(EntryHash),
    /// It is hashed only for a check, because most entries are the last one only briefly.
    Received(v1::LogEntry),
}

impl LastEntry {
    fn hash(&self) -> EntryHash {
        match self {
            LastEntry::Stored(hash) => hash.clone(),
            LastEntry::Received(entry) => EntryHash::new(entry.index, &entry.commands),
        }
    }
}

impl Tail {
    /// Reads the end of the backup.
    pub async fn read(store: &Store, stored: &[StoredObject], is_adopted: bool) -> Result<Tail> {
        let segments = stored.iter().filter(|stored| !stored.object.is_snapshot());
        let entry = match segments.max_by_key(|stored| stored.object.last()) {
            Some(segment) => match store.check_label(segment).await? {
                Some(label) => label.last_entry,
                None => load_segment(store, &segment.object).await?.ok().and_then(|last| last.last_entry()),
            },
            None => None,
        };
        let index = stored.iter().map(|stored| stored.object.last()).max().unwrap_or(0);
        Ok(Tail { index, entry: entry.map(LastEntry::Stored), is_adopted })
    }

    /// Moves this position forward to the end of `part`, a batch of log entries just received from the
    /// cluster.
    pub fn advance(&mut self, part: &v1::LogPart) {
        self.index = self.index.max(part.through_index);
        if let Some(entry) = part.entries.last() {
            self.entry = Some(LastEntry::Received(entry.clone()));
        }
    }

    /// Checks that the log of `member` continues the history stored in the backup. The member must have just
    /// confirmed that it has a quorum, and returned `status`.
    ///
    /// # Errors
    /// Fails with a conflict if the member belongs to another cluster, or if its log has diverged from the
    /// backup.
    pub async fn check(
        &self,
        store: &Store,
        cluster: &Admin,
        member: &Connection,
        status: &v1::StatusResponse,
    ) -> Result {
        check_status(&store.cluster(), status)?;
        let mut client = cluster.member_client(member);
        if status.applied_index < self.index {
            tokio::time::sleep(CATCH_UP_DELAY).await;
            let applied =
                respond(member, cluster.timeout(), client.status(v1::StatusRequest {})).await?.applied_index;
            if applied < self.index {
                return Err(other_history(&format!(
                    "the cluster's log ends at entry {applied}, but the backup ends at entry {}",
                    self.index
                )));
            }
        }
        if let Some(archived) = self.entry.as_ref().map(LastEntry::hash) {
            let index = archived.index;
            let first_part = async {
                let request = v1::LogRequest { from_index: index };
                let mut parts = respond(member, cluster.timeout(), client.log(request)).await?;
                let part = member.unless_stalled(cluster.timeout(), next_part(&mut parts)).await;
                part.unwrap_or_else(|| Err(Error::unavailable("timed out waiting for the member's log")))
            };
            match first_part.await {
                Ok(part)
                    if part
                        .entries
                        .first()
                        .is_some_and(|entry| EntryHash::new(index, &entry.commands) == archived) =>
                {
                    return Ok(());
                }
                Ok(_) => {
                    return Err(other_history(&format!(
                        "the cluster's log entry {index} differs from the backup's"
                    )));
                }
                Err(failure) if failure.is(ErrorKind::WatchGap) => {}
                Err(failure) => return Err(failure),
            }
        }
        if !status.is_id_shared || store.cluster().unique_id.is_some() || self.is_adopted {
            return Ok(());
        }
        // Each progress report carries the time in the name of a backup file.
        let stored = store.list().await?;
        let is_reported = |stored: &StoredObject| {
            status.backups.iter().any(|backup| backup.time_ms == stored.object.time_ms())
        };
        if stored.is_empty() || stored.iter().any(is_reported) {
            return Ok(());
        }
        Err(Error::conflict(format!(
            "{} may be the backup of another cluster: this cluster has no record of it. The backup has \
             this cluster's id, but that is not proof: clusters created by Quorate 0.1.0 share an id if \
             they have the same name",
            store.location()
        ))
        .with_hint("use a new location, or pass --adopt if you are sure that the backup is of this cluster"))
    }
}

/// Checks that the member that returned `status` belongs to the cluster from which the backup was taken.
///
/// The member must report the backup's `cluster_id`. If the backup records a `unique_id`, which distinguishes
/// clusters with the same `cluster_id`, the member must report that too. `status` must come from an
/// up-to-date member, because a lagging one may not know the `unique_id` yet.
pub fn check_status(backup: &ClusterIds, status: &v1::StatusResponse) -> Result {
    let found = ClusterIds::new(&status.cluster_id, &status.unique_id);
    check_ids(backup, &found)?;
    match (&backup.unique_id, found.unique_id) {
        (Some(expected), None) => Err(other_cluster(&found.cluster_id, expected)),
        _ => Ok(()),
    }
}

/// Checks that the cluster ids `found` do not conflict with those of the backup.
pub fn check_ids(backup: &ClusterIds, found: &ClusterIds) -> Result {
    found.difference(backup).map_or(Ok(()), |(found, expected)| Err(other_cluster(found, expected)))
}

fn other_cluster(found: &str, expected: &str) -> Error {
    Error::conflict(format!(
        "backup stopped: the endpoints belong to cluster {found}, but the backup is of cluster {expected}"
    ))
    .with_hint("each cluster, including a restored one, needs its own backup location")
}

fn other_history(evidence: &str) -> Error {
    Error::conflict(format!(
        "backup stopped: the existing backup is of another cluster, or this cluster was rolled back: \
         {evidence}"
    ))
    .with_hint("check the endpoints, or back this cluster up to a new location")
}
