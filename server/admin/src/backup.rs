//! What `quorate backup` needs of a member: the log as it was applied, and a place to say how far a backup reaches.
//!
//! Only committed entries leave here, so nothing that was archived is ever undone. A backup's reach is a node below
//! `/quorate/backups`: every member can show it, and the alarm of one that stands still outlives its maker.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::acl::{AclEntry, Identity, Permissions};
use quorate_core::command::{Create, Operation};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::registry::names::check_label;
use quorate_core::reply::ReadResult;
use quorate_core::request::ReadRequest;
use quorate_core::rules::Rules;
use quorate_core::znode::CreateMode;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use quorate_coordination::Coordinator;

const ROOT: &str = "/quorate/backups";
/// Backups that a cluster knows of.
const BACKUPS_MAX: usize = 100;
/// The longest place in bytes.
const PLACE_MAX: usize = 1024;
/// Changes of so long go into one part.
const GATHER: Duration = Duration::from_millis(200);

/// The next entries of the log.
#[derive(Clone, Debug)]
pub struct LogPart {
    /// Index and commands of each that has some.
    pub entries: Vec<(u64, Bytes)>,
    /// All up to here are in this part or before it.
    pub through: u64,
    /// The state there; `None` if this member is further already.
    pub mark: Option<LogMark>,
}

/// The state at a place of the log.
#[derive(Clone, Copy, Debug)]
pub struct LogMark {
    /// The last transaction.
    pub zxid: Zxid,
    /// Its time.
    pub time: Timestamp,
    /// The digest of its content.
    pub digest: u128,
    /// The rules in force.
    pub rules: Rules,
}

/// How far a backup reaches: what its node holds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reach {
    /// Everything until then is in it, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The last transaction in it.
    pub zxid: u64,
    /// Where it is kept, for people.
    pub place: String,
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

    /// Returns a snapshot of everything that this member has applied.
    ///
    /// # Errors
    /// `Unavailable` if no checkpoint became durable in time.
    pub async fn snapshot(&self) -> Result<quorate_consensus::snapshots::Export, Error> {
        self.coordinator.replica().snapshot().await
    }

    /// The entries from `first` on, once some have applied here.
    ///
    /// # Errors
    /// `WatchGap` if this member's log begins later; `Unavailable` when it stops.
    ///
    /// # Cancel safety
    /// Nothing is lost.
    pub async fn log_part(&self, first: u64) -> Result<LogPart, Error> {
        if self.coordinator.local().progress_now().index < first {
            self.coordinator.local().wait_applied(first).await?;
            sleep(GATHER).await;
        }
        let (applied, mark) = self.coordinator.local().with_applied_state(|index, state| {
            let (zxid, time) = (state.zxid(), state.time());
            (index, LogMark { zxid, time, digest: state.digest().0, rules: state.rules() })
        });
        let (entries, through) = self.coordinator.replica().log_entries(first, applied)?;
        Ok(LogPart { entries, through, mark: (through == applied).then_some(mark) })
    }

    /// Notes how far a backup reaches.
    ///
    /// # Errors
    /// `BadArguments` for a name that is no label, or a place that is too long.
    pub async fn report_backup(&self, name: &str, reach: &Reach) -> Result<(), Error> {
        check_label("backup.name", name)?;
        if reach.place.len() > PLACE_MAX {
            let detail = format!("backup.place: {} bytes, at most {PLACE_MAX}", reach.place.len());
            return Err(Error::new(ErrorKind::BadArguments, detail));
        }
        let known = self.backups();
        if known.len() >= BACKUPS_MAX && known.iter().all(|(known, _)| known != name) {
            let detail = format!("backup.name: {BACKUPS_MAX} others are known; delete old ones below {ROOT}");
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        let data =
            serde_json::to_vec(reach).map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
        let (path, data) = (format!("{ROOT}/{name}"), Some(Bytes::from(data)));
        let superuser = || vec![Identity::superuser()];
        match self.coordinator.set_status_node(&path, data.clone(), &superuser()).await {
            Err(error) if error.kind == ErrorKind::NoNode => {}
            outcome => return outcome,
        }
        self.coordinator.make_nodes([("/quorate".to_owned(), CreateMode::Persistent)], &superuser()).await?;
        // Others may see how far it is, but not say so.
        let acl =
            vec![AclEntry { permissions: Permissions::READ, scheme: "world".into(), id: "anyone".into() }];
        for (path, data) in [(ROOT.to_owned(), None), (path, data)] {
            let create = Create { path, data, acl: acl.clone(), mode: CreateMode::Persistent };
            match self.coordinator.write(superuser(), Operation::Create(create), None).await?.result {
                Err(error) if error.kind != ErrorKind::NodeExists => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// The backups that the cluster knows of, as far as this member has applied.
    pub fn backups(&self) -> Vec<(String, Reach)> {
        let list = ReadRequest::List {
            path: ROOT.to_owned(),
            after: None,
            limit: BACKUPS_MAX as u32,
            with_stat: false,
            with_data: true,
            watch: None,
        };
        let Ok(ReadResult::Children { children, .. }) =
            self.coordinator.local().read(&[Identity::superuser()], &list).result
        else {
            return Vec::new();
        };
        let reach = |child: quorate_core::reply::Child| {
            Some((child.name, serde_json::from_slice(&child.data?).ok()?))
        };
        children.into_iter().filter_map(reach).collect()
    }
}
