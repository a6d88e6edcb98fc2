//! Stops a member whose leader lacks entries that the member knows to be committed.
//!
//! Raft rules that out, but a member that runs from an older copy of its disk can help to elect such a leader.
//! openraft assumes that entries below the commit index match (`LogStateReader::has_log_id`). It would keep them, append
//! the leader's later ones, and so serve other data than the leader. This member may have the only copy of those writes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_runtime::threads::blocking_io;
use quorate_storage::files::{self, Files};
use quorate_storage::log_store::LogReader;
use quorate_storage::types::{LogId, Vote};
use quorate_transport::peer::PeerError;
use tokio::sync::watch;

use super::{RepairError, RepairHistory};
use crate::peers::messages::rejected;
use crate::raft::Node;

/// The file that keeps the member from starting again. Once the leader has purged its log, it would send a snapshot,
/// which shows no contradiction and replaces the data.
pub(super) const NAME: &str = "lost-writes";

/// Checks the leader's messages before Raft gets them.
pub(crate) struct CommitGuard {
    node: Node,
    log: LogReader,
    files: Arc<dyn Files>,
    directory: PathBuf,
    fatal: watch::Sender<Option<String>>,
}

impl CommitGuard {
    pub fn new(
        node: Node,
        log: LogReader,
        history: &RepairHistory,
        fatal: watch::Sender<Option<String>>,
    ) -> CommitGuard {
        CommitGuard { node, log, files: history.files.clone(), directory: history.directory.clone(), fatal }
    }

    /// Checks the `entries` of the log of the sender, which has the vote `leader`.
    ///
    /// # Errors
    /// The member stops, and must not pass the message to Raft.
    pub async fn check(
        &self,
        leader: Vote,
        mut entries: impl Iterator<Item = LogId>,
    ) -> Result<(), PeerError> {
        if self.fatal.borrow().is_some() {
            return Err(PeerError::Unreachable("this member is stopping".into()));
        }
        let Some(committed) = self.log.known_committed() else { return Ok(()) };
        let Some(entry) = entries.find(|entry| contradicts(*entry, committed)) else { return Ok(()) };
        // A deposed leader may have entries that were never committed. Raft rejects its message.
        if leader < self.node.vote_and_log().await.map_err(rejected)?.0 {
            return Ok(());
        }
        let evidence = format!(
            "it has committed log entry {} of term {}, but the leader, member {}, has entry {} from term {}",
            committed.index,
            committed.leader_id.term,
            leader.leader_id.node_id,
            entry.index,
            entry.leader_id.term
        );
        let files = self.files.clone();
        let path = self.directory.join(NAME);
        let line = format!("{evidence}\n");
        if let Err(error) =
            blocking_io(move || files::replace_whole(files.as_ref(), &path, line.as_bytes())).await
        {
            tracing::warn!(%error, "failed to record the lost writes; do not start this member again");
        }
        let error = RepairError::LostWrites { directory: self.directory.clone(), evidence };
        self.fatal.send_replace(Some(error.to_string()));
        Err(rejected("the leader lacks entries that this member has committed"))
    }
}

/// Fails if the member in `directory` has stopped because the cluster has lost writes.
pub(super) fn check(files: &dyn Files, directory: &Path) -> Result<(), RepairError> {
    match files::read_whole(files, &directory.join(NAME)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(RepairError::io(&directory.join(NAME))(error)),
        Ok(bytes) => {
            let evidence = String::from_utf8_lossy(&bytes).trim().replace(char::is_control, " ");
            Err(RepairError::LostWrites { directory: directory.into(), evidence })
        }
    }
}

/// Returns whether no log can have both entries. Within a log, terms never fall as indexes rise.
fn contradicts(entry: LogId, committed: LogId) -> bool {
    let is_too_new = entry.index <= committed.index && entry.leader_id > committed.leader_id;
    let is_too_old = entry.index >= committed.index && entry.leader_id < committed.leader_id;
    is_too_new || is_too_old
}
