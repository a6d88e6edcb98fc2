//! The two files beside the log's directory, which survive damage to the log.
//!
//! The *synced end* tells a log that has lost its end from one with a torn write. It is the sequence number of
//! a batch, which unlike a log index never falls when Raft truncates the log. The file is overwritten after each
//! batch, but synced only in the background. It is thus a lower bound, which lags after a power loss or after a
//! release that does not know the file.
//!
//! The *vote file* is a copy of the vote, and is synced before the vote takes effect. It lets a member replace its
//! log. It is created only once no release can use the log without updating the copy.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::LogError;
use super::sector_file::SectorFile;
use crate::files::Files;
use crate::types::Vote;

/// Returns the path of the file that records the synced end of the log in `directory`.
pub fn synced_end_path(directory: &Path) -> PathBuf {
    directory.with_extension("synced")
}

/// Returns the path of the vote file of the log in `directory`.
pub fn vote_path(directory: &Path) -> PathBuf {
    directory.with_extension("vote")
}

/// The synced end and the vote file of one log.
pub struct SideFiles {
    pub synced_end: SectorFile<1>,
    pub vote: SectorFile<2>,
}

impl SideFiles {
    pub fn new(files: &Arc<dyn Files>, directory: &Path) -> SideFiles {
        SideFiles {
            synced_end: SectorFile::new(files.clone(), synced_end_path(directory), b"QUORSYN1"),
            vote: SectorFile::new(files.clone(), vote_path(directory), b"QUORVOT1"),
        }
    }

    /// Returns the last batch that is known to have been synced, or 0. The file must exist if the caller knows that
    /// it `was_created`, or if there is a vote file.
    pub fn read_synced_end(&self, was_created: bool) -> Result<u64, LogError> {
        match self.synced_end.read()? {
            Some([sequence]) => Ok(sequence),
            None if !was_created && matches!(self.vote.read(), Ok(None)) => Ok(0),
            None => Err(LogError::Missing {
                path: self.synced_end.path().into(),
                what: "without it, a log that has lost its end looks complete".into(),
            }),
        }
    }

    /// Returns the stored vote. Whether its candidate has won is not stored: the leader's next message shows that.
    pub fn read_vote(&self, has_vote_file: bool) -> Result<Option<Vote>, LogError> {
        match self.vote.read()? {
            Some([term, member]) => Ok(Some(Vote::new(term, member))),
            None if !has_vote_file => Ok(None),
            None => Err(LogError::Missing {
                path: self.vote.path().into(),
                what: "without it, the peers cannot repair the log".into(),
            }),
        }
    }

    /// Changes the vote, and returns whether the file now needs a sync.
    pub fn set_vote(&self, vote: Option<Vote>) -> Result<bool, LogError> {
        vote.map_or(Ok(false), |vote| self.vote.set([vote.leader_id.term, vote.leader_id.node_id]))
    }
}
