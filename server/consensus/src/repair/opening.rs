//! One attempt to open an existing member's data directory, which begins a repair if a leader is there for it.
//!
//! A repair replaces the log by an empty one that has the same vote. An intact checkpoint stays, because it holds only
//! committed entries. A damaged one is set aside too, since an empty log does not depend on it.

use std::sync::Arc;

use quorate_core::id::MemberId;
use quorate_runtime::metrics::Metrics;
use quorate_storage::log_store::LogStore;
use quorate_storage::owner_file::Owner;
use quorate_storage::types::Vote;
use quorate_storage::{checkpoint, damaged_files};

use super::identity::{self, Identity};
use super::inspection::check_generation;
use super::{Fault, FaultKind, Inspection, RepairError, RepairHistory};
use crate::startup::{self, CHECKPOINT, Disk, LOG, Opened, StorageError};

/// The data directory of an existing member, before it is open.
#[derive(Clone)]
pub struct DataDirectory {
    /// The storage backend.
    pub disk: Disk,
    /// The recent repairs. This also has the directory's path.
    pub history: Arc<RepairHistory>,
    /// The member's metrics.
    pub metrics: Metrics,
    /// See [`quorate_core::state::State::with_index_seed`].
    pub index_seed: u64,
}

/// What earlier attempts have established.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// No attempt has found a fault. A single failed read does not show damage.
    None,
    /// The previous attempt has found a fault.
    Fault,
    /// Since that attempt, a quorum without this member has confirmed this leader.
    Leader(MemberId),
    /// Like `Leader`, but this start has begun a repair already. A fault of the new files is the disk's, and another
    /// repair would only use up the week's limit.
    LeaderAfterRepair(MemberId),
}

/// The outcome of an attempt that does not end the start.
pub(super) enum Attempt {
    Opened(Box<Opened>),
    /// The files have changed, and must be read again.
    Changed,
    /// The files are unchanged.
    Waiting(Wait),
}

/// A fault, and what ends it if the files do not come back.
pub(super) struct Wait {
    pub fault: Fault,
    pub remedy: Remedy,
    /// Whether the attempt has written a temporary copy of the checkpoint.
    pub is_costly: bool,
}

/// What ends a fault if the files do not come back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// The member's other files suffice.
    Local,
    /// The peers replace the log. The member keeps this vote.
    Peers(Vote),
    /// The member has no vote file, or has lost its identity.
    Operator,
    /// The member has had too many repairs.
    NewDisk,
}

impl DataDirectory {
    /// Reads the directory, and changes it only if it is valid or if `evidence` suffices for a repair.
    pub(super) fn attempt(&self, evidence: Evidence) -> Result<Attempt, StorageError> {
        self.history.check()?;
        let inspected = Inspection::read(&self.history.directory, &self.disk, &self.metrics, self.index_seed);
        let error = match inspected.and_then(|inspection| self.open(inspection, evidence)) {
            Ok(attempt) => return Ok(attempt),
            Err(error) => error,
        };
        let Some(fault) = Fault::of(&error) else { return Err(error) };
        let is_continued = self.is_interrupted_repair(&error);
        let remedy = self.remedy(&fault, is_continued);
        // Wrong bytes do not come back, so there is nothing to wait for.
        let is_final = fault.kind == FaultKind::Corrupt && evidence != Evidence::None;
        let leader = match evidence {
            Evidence::Leader(leader) => Some(leader),
            Evidence::LeaderAfterRepair(leader) => Some(leader).filter(|_| is_continued),
            Evidence::None | Evidence::Fault => None,
        };
        match (remedy, leader) {
            (Remedy::Peers(vote), Some(leader)) => {
                self.begin_repair(&fault, vote, leader, is_continued)?;
                Ok(Attempt::Changed)
            }
            (Remedy::Operator, _) if is_final => Err(error),
            (Remedy::NewDisk, _) if is_final => Err(self.history.too_many(fault.what).into()),
            _ => Ok(Attempt::Waiting(Wait { fault, remedy, is_costly: self.has_copied_checkpoint(&error) })),
        }
    }

    fn open(&self, inspection: Inspection, evidence: Evidence) -> Result<Attempt, StorageError> {
        let mut damage = inspection.damage();
        if let Some(what) = damage.clone().filter(|_| evidence == Evidence::None) {
            return Ok(Attempt::Waiting(Wait {
                fault: Fault { what, kind: FaultKind::Unavailable },
                remedy: Remedy::Local,
                is_costly: false,
            }));
        }
        // A repair from the peers has been counted already.
        damage.take_if(|_| inspection.record.is_repairing);
        if let Some(damage) = damage.take_if(|_| self.history.is_full()) {
            return Err(self.history.too_many(damage).into());
        }
        let opened = inspection.open(&self.history.directory, &self.disk, self.index_seed)?;
        if let Some(damage) = damage {
            tracing::warn!("repaired damage from this member's other files: {damage}");
            self.history.record(&damage)?;
        }
        Ok(Attempt::Opened(Box::new(opened)))
    }

    pub(super) fn remedy(&self, fault: &Fault, is_continued: bool) -> Remedy {
        if matches!(fault.kind, FaultKind::Irreplaceable | FaultKind::Foreign) {
            return Remedy::Operator;
        }
        match LogStore::copied_vote(&self.disk.files, &self.history.directory.join(LOG)) {
            None => Remedy::Operator,
            Some(_) if self.history.is_full() && !is_continued => Remedy::NewDisk,
            Some(vote) => Remedy::Peers(vote),
        }
    }

    fn has_copied_checkpoint(&self, error: &StorageError) -> bool {
        matches!(error, StorageError::Checkpoint(_))
            && checkpoint::has_database(self.disk.files.as_ref(), &self.history.directory.join(CHECKPOINT))
    }

    /// Returns whether `error` is what a crash at the beginning of a repair leaves. That is not new damage.
    pub(super) fn is_interrupted_repair(&self, error: &StorageError) -> bool {
        matches!(error, StorageError::Repair(RepairError::Generation { .. }))
            && identity::read_record(self.disk.files.as_ref(), &self.history.directory)
                .is_ok_and(|record| record.is_repairing)
    }

    fn begin_repair(
        &self,
        fault: &Fault,
        vote: Vote,
        leader: MemberId,
        is_continued: bool,
    ) -> Result<(), StorageError> {
        let directory = &self.history.directory;
        let files = self.disk.files.as_ref();
        let log = directory.join(LOG);
        let checkpoint = directory.join(CHECKPOINT);
        let record = identity::read_record(files, directory)?;
        let is_checkpoint_current = Owner::read(files, &checkpoint).is_ok_and(|owner| {
            check_generation(&checkpoint, owner.map(|owner| owner.generation), &record).is_ok()
        });
        let number = damaged_files::next_number(files, &log).map_err(RepairError::io(&log))?;
        let kept = damaged_files::path(&log, number);
        tracing::error!(kept = %kept.display(), %leader, "repairing this member from its peers: {}", fault.what);
        Identity::load(self.disk.files.clone(), directory)?.begin_repair(|generation| {
            if !is_continued {
                self.history.record(&fault.what)?;
            }
            if !is_checkpoint_current {
                self.disk.checkpoints.set_aside(&checkpoint)?;
            }
            Ok(LogStore::replace(
                &startup::log_options(&log, &self.disk, &self.metrics),
                &kept,
                generation,
                vote,
            )?)
        })
    }
}

/// Removes what repairs have set aside. Call this only if this member or a quorum has the data.
pub(super) fn remove_damaged_files(history: &RepairHistory) {
    for directory in [LOG, CHECKPOINT].map(|name| history.directory.join(name)) {
        if let Err(error) = damaged_files::remove_all(history.files.as_ref(), &directory) {
            tracing::warn!(%error, directory = %directory.display(), "failed to remove damaged files");
        }
    }
}
