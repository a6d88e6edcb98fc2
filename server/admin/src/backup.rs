//! The server side of `quorate backup`: serves snapshots and the applied log, and records each backup's
//! progress.
//!
//! Only committed entries are served, so nothing that was archived is ever rolled back. A backup's progress
//! is stored in a node below `/quorate/backups`, so every member can report it, and a stalled backup raises
//! an alert even after its process has died.

use std::time::Duration;

use bytes::Bytes;
pub use quorate_consensus::snapshots::export::{Export, ExportError};
use quorate_core::access::acl::{AclEntry, Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::{Create, Operation};
use quorate_core::operations::reply::children_or_empty;
use quorate_core::operations::request::{ChildFields, ReadRequest};
use quorate_core::registry::names::check_label;
use quorate_core::tree::znode::CreateMode;
use quorate_proto::v1;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::digests::digest_bytes;
use quorate_coordination::Coordinator;

const ROOT: &str = "/quorate/backups";
/// Maximum number of backups that a cluster tracks.
const BACKUPS_MAX: usize = 100;
/// Maximum length of a backup's location, in bytes.
const LOCATION_BYTES_MAX: usize = 1024;
/// How long to wait for further log entries, so that several are sent to the backup in one batch.
const BATCH_DELAY: Duration = Duration::from_millis(200);

/// A cluster's ids in hexadecimal. An id that is unknown or does not exist yet is empty.
#[derive(Clone, Debug, Default)]
pub struct ClusterIds {
    /// The id that the cluster was given when it was created.
    pub id: String,
    /// A random id that distinguishes clusters with the same `id`. Release 0.1.0 derived `id` from the
    /// cluster's name, so two old clusters may share it. Empty before cluster version 3.
    pub unique_id: String,
}

/// A backup's progress, stored as JSON in the node `/quorate/backups/NAME`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupProgress {
    /// The backup contains all changes up to this time, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The zxid of the last transaction in the backup.
    pub zxid: u64,
    /// Where the backup is stored. For display only.
    pub place: String,
    /// The id of the cluster that is backed up. Empty in records written by release 0.2.0, which lacked this
    /// field.
    #[serde(default)]
    pub cluster_id: String,
}

/// Serves the log to `quorate backup`, and records each backup's progress. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Backups {
    coordinator: Coordinator,
}

impl Backups {
    /// Creates the handle.
    pub fn new(coordinator: Coordinator) -> Backups {
        Backups { coordinator }
    }

    /// Returns this cluster's ids.
    pub fn cluster_ids(&self) -> ClusterIds {
        ClusterIds {
            id: format!("{:032x}", self.coordinator.view().cluster_id()),
            unique_id: self.coordinator.view().unique_id().map(|id| format!("{id:032x}")).unwrap_or_default(),
        }
    }

    /// Checks that a request which is meant for the cluster `expected` has reached that cluster.
    ///
    /// # Errors
    /// `BadArguments` if one of the ids in `expected` differs from this cluster's. Empty ids are not
    /// compared.
    pub fn check_cluster(&self, expected: &ClusterIds) -> Result<(), Error> {
        let own = self.cluster_ids();
        for (field, expected, own) in
            [("cluster_id", &expected.id, own.id), ("unique_id", &expected.unique_id, own.unique_id)]
        {
            if !expected.is_empty() && !own.is_empty() && *expected != own {
                let detail = format!("{field}: the backup is of another cluster; this cluster's id is {own}");
                return Err(Error::bad_arguments(detail));
            }
        }
        Ok(())
    }

    /// Returns a snapshot of everything that this member has applied.
    ///
    /// # Errors
    /// Fails with `Unavailable` if the member cannot write its current state to disk in time, or has no disk
    /// space for the snapshot file.
    pub async fn snapshot(&self) -> Result<Export, Error> {
        self.coordinator.replica().exporter().snapshot().await
    }

    /// Returns a batch of log entries starting at index `first`. Waits until this member has applied `first`.
    ///
    /// # Errors
    /// Fails with `WatchGap`, the error kind for history that is no longer available, if this member has
    /// purged `first` from its log. Fails with `Unavailable` if this member is stopping.
    ///
    /// # Cancel safety
    /// Cancel safe: the call consumes nothing.
    pub async fn log_part(&self, first: u64) -> Result<v1::LogPart, Error> {
        if self.coordinator.local().progress_now().index < first {
            self.coordinator.local().wait_applied(first).await?;
            sleep(BATCH_DELAY).await;
        }
        let (applied, mark) = self.coordinator.local().with_applied_state(|index, state| {
            let mark = v1::LogMark {
                zxid: state.zxid().0,
                time_ms: state.time().0,
                digest: digest_bytes(state.digest().0),
                rules_version: state.cluster_version().0,
            };
            (index, mark)
        });
        let (entries, through) = self.coordinator.replica().exporter().log_entries(first, applied)?;
        let entries = entries.into_iter().map(|(index, commands)| v1::LogEntry { index, commands }).collect();
        // Only the current state can be summarized, so a batch that ends earlier has no mark.
        let mark = (through == applied).then_some(mark);
        let ClusterIds { id: cluster_id, unique_id } = self.cluster_ids();
        Ok(v1::LogPart { entries, through_index: through, mark, cluster_id, unique_id })
    }

    /// Records the progress of the backup `name`.
    ///
    /// # Errors
    /// Fails with `BadArguments` if `name` is not a valid DNS label, or if `progress.place` is too long.
    /// Fails with `TooLarge` if `name` is too long, or if the cluster already tracks the maximum number of
    /// backups.
    pub async fn report_backup(&self, name: &str, progress: &BackupProgress) -> Result<(), Error> {
        check_label("backup.name", name)?;
        if progress.place.len() > LOCATION_BYTES_MAX {
            let detail = format!(
                "backup.place: the location has {} bytes, but at most {LOCATION_BYTES_MAX} are allowed",
                progress.place.len()
            );
            return Err(Error::bad_arguments(detail));
        }
        let known = self.list();
        if known.len() >= BACKUPS_MAX && known.iter().all(|(known, _)| known != name) {
            let detail = format!(
                "backup.name: the limit of {BACKUPS_MAX} backups is reached; remove one with `quorate backup retire`"
            );
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        let data = serde_json::to_vec(progress)
            .map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
        let (path, data) = (format!("{ROOT}/{name}"), Some(Bytes::from(data)));
        let superuser = || vec![Identity::superuser()];
        match self.coordinator.system().set_status_node(&path, data.clone(), &superuser()).await {
            Err(error) if error.kind == ErrorKind::NoNode => {}
            outcome => return outcome,
        }
        self.coordinator
            .writes()
            .create_missing_nodes([("/quorate".to_owned(), CreateMode::Persistent)], &superuser())
            .await?;
        // Any client may read the progress, but only the superuser may change it.
        let acl =
            vec![AclEntry { permissions: Permissions::READ, scheme: "world".into(), id: "anyone".into() }];
        for (path, data) in [(ROOT.to_owned(), None), (path, data)] {
            let create = Create { path, data, acl: acl.clone(), mode: CreateMode::Persistent };
            match self.coordinator.writes().write(superuser(), Operation::Create(create), None).await?.result
            {
                Err(error) if error.kind != ErrorKind::NodeExists => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Deletes the progress record of the backup `name`, so that it is no longer reported as stalled. If the
    /// backup is still running, its next progress report creates the record again.
    ///
    /// # Errors
    /// Fails with `BadArguments` if the name is not a valid label, and with `NoNode` if no backup has this
    /// name.
    pub async fn retire(&self, name: &str) -> Result<(), Error> {
        check_label("name", name)?;
        let delete = Operation::Delete { path: format!("{ROOT}/{name}"), version: -1 };
        self.coordinator.writes().write_as_superuser(delete).await
    }

    /// Returns the name and progress of every backup, from this member's local state.
    pub fn list(&self) -> Vec<(String, BackupProgress)> {
        let fields = ChildFields { with_stat: false, with_data: true };
        let list = ReadRequest::list_page(ROOT, fields, None, BACKUPS_MAX as u32);
        let listed = self.coordinator.system().read_as_superuser(&list);
        let children = children_or_empty(listed).unwrap_or_default();
        let progress = |child: quorate_core::operations::reply::Child| {
            Some((child.name, serde_json::from_slice(&child.data?).ok()?))
        };
        children.into_iter().filter_map(progress).collect()
    }
}
