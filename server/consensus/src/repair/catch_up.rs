//! Ends a repair once this member has everything that it may have acknowledged.
//!
//! The commit index would not do as the target: the leader may yet commit later entries on the strength of an
//! acknowledgement from before the damage. The target is the leader's last index, and a quorum must confirm that
//! leader. Members under repair confirm no leader.

use std::sync::Arc;

use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::threads::blocking_io;
use quorate_state::local_state::LocalState;
use quorate_storage::log_store::LogMaintenance;
use tokio::sync::watch;
use tokio::time::timeout;

use super::identity::Identity;
use super::{RepairError, RepairHistory, opening};
use crate::leadership::elector::Elector;
use crate::leadership::machine::Event;
use crate::peers::Peers;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::raft::Node;
use crate::reads::Reads;
use crate::snapshots::Snapshots;

/// What a member under repair waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RepairWait {
    /// No leader has a quorum without the members under repair.
    #[error(
        "a leader and a majority of the voters with intact files; start the other members, or if too many are \
         lost, run `quorated recover` on the most complete one"
    )]
    Quorum,
    /// The leader's snapshot or entries have not all arrived.
    #[error("the data of the leader, member {0}")]
    Data(MemberId),
}

/// The task of a member under repair.
pub(crate) struct CatchUp {
    pub peers: Arc<Peers>,
    pub elector: Arc<Elector>,
    pub local: Arc<LocalState>,
    pub snapshots: Arc<Snapshots>,
    pub log: LogMaintenance,
    pub history: Arc<RepairHistory>,
    pub identity: Arc<Identity>,
    /// `None` unless this member is under repair.
    pub wait: watch::Sender<Option<RepairWait>>,
}

impl CatchUp {
    /// Returns once this member is not under repair.
    pub async fn run(&self) -> Result<(), RepairError> {
        if self.wait.borrow().is_none() {
            return Ok(());
        }
        let mut leadership = self.peers.node.leadership.clone();
        let mut backoff = Backoff::default();
        let index = loop {
            let leader = leadership.borrow_and_update().leader;
            tokio::select! {
                biased;
                Ok(()) = leadership.changed() => {}
                index = self.follow(leader) => match index {
                    Some(index) => break index,
                    None => backoff.wait().await,
                }
            }
        };
        let identity = self.identity.clone();
        blocking_io(move || identity.end_repair()).await?;
        tracing::info!(index, "the repair is complete, and this member votes again");
        self.elector.report(Event::Repairing(false));
        self.wait.send_replace(None);
        Ok(())
    }

    /// Puts this member under repair, because its leader has reported entries missing from its intact log.
    pub async fn begin(&self) -> Result<(), RepairError> {
        const DAMAGE: &str = "the log lacks entries that this member has acknowledged; if it was started from an \
                              older copy of its disk, it may have lost votes too, so replace it";
        tracing::error!("repairing this member from its peers: {DAMAGE}");
        let history = self.history.clone();
        let identity = self.identity.clone();
        blocking_io(move || identity.begin_repair(|_| Ok(())).and_then(|()| history.record(DAMAGE))).await?;
        self.elector.report(Event::Repairing(true));
        self.set_wait(RepairWait::Quorum);
        Ok(())
    }

    /// Returns the leader's last index, once this member has applied and synced it.
    async fn follow(&self, leader: Option<MemberId>) -> Option<u64> {
        let Some((leader, index)) = self.confirmed_end(leader).await else {
            self.set_wait(RepairWait::Quorum);
            return None;
        };
        self.set_wait(RepairWait::Data(leader));
        let mut backoff = Backoff::BACKGROUND;
        while timeout(backoff.next_delay(), self.local.wait_applied(index)).await.is_err() {
            // The damaged files are not the last copy while an intact quorum runs.
            if self.snapshots.is_short_of_space() && self.confirmed_end(Some(leader)).await.is_some() {
                let history = self.history.clone();
                blocking_io(move || opening::remove_damaged_files(&history)).await;
            }
        }
        self.local.wait_applied(index).await.ok()?;
        self.peers.node.flush(&self.log).await.ok().map(|()| index)
    }

    async fn confirmed_end(&self, leader: Option<MemberId>) -> Option<(MemberId, u64)> {
        let leader = leader?;
        let timing = &self.peers.timing;
        // Without a checkpoint, this member knows no membership until the leader's snapshot has arrived.
        let address =
            self.peers.table.address_of(leader.0, &self.peers.address(leader.0).unwrap_or_default());
        let limit = timing.of_quorum().quorum_round() + timing.of_peer(leader.0).quorum_round();
        match self.peers.call_at(&address, leader.0, &PeerRequest::LogEnd, limit).await {
            Ok((PeerResponse::ReadIndex(index), _)) => Some((leader, index)),
            Ok(_) | Err(_) => None,
        }
    }

    fn set_wait(&self, wait: RepairWait) {
        self.wait.send_if_modified(|known| known.replace(wait) != Some(wait));
    }
}

/// On the leader, returns the last log index after a quorum has confirmed its leadership.
pub(crate) async fn confirm_log_end(node: &Node, reads: &Reads) -> Result<u64, Error> {
    let deposed = || Error::new(ErrorKind::Unavailable, "the leader has changed");
    let (before, _) = node.vote_and_log().await.map_err(|_| deposed())?;
    reads.index().await?;
    let (vote, last) = node.vote_and_log().await.map_err(|_| deposed())?;
    let leads = vote == before && vote.committed && vote.leader_id.node_id == node.member.0;
    last.filter(|_| leads).map(|last| last.index).ok_or_else(deposed)
}
