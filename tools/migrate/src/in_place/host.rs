//! Reads where a host's member lives and which [`Phase`] it is in, and resets the host.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::disk::{is_same, remove_if_present, set_aside, try_moving};
use super::member_dir::{self, Tombstone, has_data, has_left, is_pending, is_used};
use super::{
    Command, Destination, Directory, History, MEMBER_DIR, Marker, MemberRecord, Phase, Plan, Stage, Verdict,
};
use crate::back::installation;
use crate::{Error, Report, Result};

/// The state of a move on one host, as its files record it.
#[derive(Debug)]
pub struct Host {
    pub directory: Directory,
    pub marker: Option<Marker>,
    /// The record in ZooKeeper's directory. It is empty until a member of this release has started.
    pub record: MemberRecord,
    /// The data directory with which the member starts, or used to start, from the zoo.cfg.
    pub origin: PathBuf,
    /// Where `migrate finish` has taken the member.
    pub destination: Option<Destination>,
    /// The member's current data directory.
    pub member_dir: PathBuf,
    pub phase: Phase,
}

impl Host {
    /// Reads the host's state, without changing a file.
    pub fn read(directory: &Directory) -> Result<Host> {
        Ok(Host::new(directory, directory.marker()?, MemberRecord::read(&directory.data_dir)?, None))
    }

    /// Like [`Host::read`], for a member that starts from the zoo.cfg with this data directory.
    pub fn for_member(directory: &Directory, data_dir: &Path) -> Result<Host> {
        // A member that has its data needs no record to start, and replaces a damaged one.
        let record = match MemberRecord::read(&directory.data_dir) {
            Err(_) if has_data(data_dir) => None,
            record => record?,
        };
        Ok(Host::new(directory, directory.marker()?, record, Some(data_dir)))
    }

    fn new(
        directory: &Directory,
        marker: Option<Marker>,
        record: Option<MemberRecord>,
        origin: Option<&Path>,
    ) -> Host {
        let mut record = record.unwrap_or_default();
        if record.is_in_copy(&directory.data_dir) {
            record.data_dir.take_if(|path| !path.starts_with(&directory.data_dir));
            record.destination = None;
        }
        // A finished member cannot write to ZooKeeper's directory, so only its configuration shows a later move.
        if let Some(destination) = &mut record.destination
            && let Some(configured) = destination.configured_data_dir().filter(|path| has_data(path))
        {
            destination.data_dir = configured;
        }
        let origin = origin.map(PathBuf::from).or(record.data_dir.clone());
        let origin = origin.unwrap_or_else(|| directory.data_dir.join(MEMBER_DIR));
        let stage = marker.as_ref().map(|marker| marker.stage);
        let destination = record.destination.clone().filter(|to| has_arrived(&origin, &to.data_dir, stage));
        let member_dir = destination.as_ref().map_or(&origin, |to| &to.data_dir).clone();
        let mut host = Host {
            directory: directory.clone(),
            marker,
            record,
            origin,
            destination,
            member_dir,
            phase: Phase::Empty,
        };
        host.phase = host.find_phase();
        host
    }

    fn find_phase(&self) -> Phase {
        let Host { directory, member_dir, .. } = self;
        if installation::is_unfinished(directory) {
            return Phase::Returning;
        }
        let stage = self.marker.as_ref().map(|marker| marker.stage);
        match (Tombstone::find(member_dir), stage) {
            (Some(Tombstone::Discarded), _) => Phase::Resetting,
            (Some(Tombstone::Returned), _) => Phase::Returned,
            (_, Some(Stage::Returned)) if has_data(&self.origin) => Phase::Returned,
            _ if has_left(member_dir) && self.record.is_in_copy(&directory.data_dir) => Phase::Lost,
            _ if has_left(member_dir) || is_pending(member_dir) => Phase::Finishing,
            _ if self.destination.is_some() && member_dir::is_gone(member_dir) => Phase::Lost,
            _ if self.destination.is_some() => Phase::Finished,
            (_, Some(Stage::Importing)) => Phase::Importing,
            _ if has_data(member_dir) => Phase::Moved,
            (_, Some(Stage::Imported(_))) => Phase::Lost,
            _ if directory.is_taken_over() => Phase::Fenced,
            _ if directory.is_locked_out() => Phase::Abandoned,
            _ if directory.history().is_ok_and(|found| found == History::default()) => Phase::Empty,
            _ => Phase::ZooKeeper,
        }
    }

    /// Returns the import of the current move, if it has one.
    pub fn plan(&self) -> Option<Plan> {
        self.marker.as_ref().filter(|marker| marker.stage != Stage::Returned).map(|marker| marker.plan)
    }

    /// Removes the marker of a returned member that is gone, so that it does not stop a joined or restored one.
    pub fn remove_obsolete_marker(&self) -> Result {
        if self.marker.is_none() || self.plan().is_some() || self.phase == Phase::Returned {
            return Ok(());
        }
        self.remove_marker()
    }

    fn remove_marker(&self) -> Result {
        let path = self.directory.marker_path();
        remove_if_present(&path).map_err(|error| Error::in_file(&path, error))
    }

    /// Looks `command` up in the table of phases.
    ///
    /// # Errors
    /// The phase's reason, if the command must not run in it.
    pub fn admit(&self, command: Command) -> Result<Verdict> {
        match self.phase.verdict(command) {
            Verdict::Fails => Err(self.reason()),
            verdict => Ok(verdict),
        }
    }

    /// Describes the phase, with the next step as the hint.
    pub fn reason(&self) -> Error {
        self.phase.reason(&self.directory.data_dir, &self.member_dir)
    }

    /// Fails if a step of a move keeps members from starting in `data_dir`, whatever their configuration.
    pub fn check_usable(data_dir: &Path) -> Result {
        let phase = match Tombstone::find(data_dir) {
            Some(Tombstone::Discarded) => Phase::Resetting,
            Some(Tombstone::Returned) => Phase::Returned,
            None if has_left(data_dir) || is_pending(data_dir) => {
                let problem =
                    format!("{} is a copy that `quorate migrate finish` has left", data_dir.display());
                return Err(Error::conflict(problem)
                    .with_hint("run that command again, and use the configuration that it names"));
            }
            None => return Ok(()),
        };
        Err(phase.reason(data_dir, data_dir))
    }

    /// Returns whether an import of files that end at `history` would [repeat](Marker::is_repeated) an earlier one.
    pub fn would_repeat(&self, history: History) -> bool {
        let is_resumed_repeat = |marker: &Marker| self.phase == Phase::Importing && marker.is_repeated;
        self.phase == Phase::Abandoned
            || self.marker.as_ref().is_some_and(is_resumed_repeat)
            || self.record.served.is_some_and(|served| history <= served.history)
    }

    /// Keeps the member from starting until the result is dropped, and checks that it can get a tombstone.
    ///
    /// # Errors
    /// The member is running, its location is unknown, or this user cannot write to its directory.
    pub(crate) fn lock_member(&self) -> Result<Option<File>> {
        if self.phase == Phase::Finishing {
            return Err(self.reason());
        }
        let lock = member_dir::lock(&self.member_dir)?;
        if is_used(&self.member_dir) {
            try_moving(&self.member_dir, &[])?;
        }
        Ok(lock)
    }

    /// Abandons a move on this host, so that ZooKeeper can start from the files that it has. Returns where the
    /// member's data is kept. It can be repeated after an interruption.
    ///
    /// # Errors
    /// Fails without a change if the member is running, or the operator has not confirmed the loss of later writes.
    pub fn reset(directory: Directory, is_confirmed: bool, report: &dyn Report) -> Result<Option<PathBuf>> {
        let directory = directory.resolve()?;
        let _lock = directory.lock()?;
        let host = Host::read(&directory)?;
        let verdict = host.admit(Command::Reset)?;
        let _stopped = host.lock_member()?;
        if verdict == Verdict::Done {
            // A mistyped directory has no fence either.
            if !directory.fenced_directories().any(|files| files.is_dir()) {
                let path = directory.data_dir.display();
                return Err(Error::not_found(format!(
                    "{path} has no files of ZooKeeper; pass the dataDir of zoo.cfg"
                )));
            }
            return Ok(None);
        }
        let loses_writes = directory.is_locked_out() || matches!(host.phase, Phase::Moved | Phase::Finished);
        if loses_writes && !is_confirmed {
            return Err(Error::conflict(format!(
                "ZooKeeper's files in {} lack all writes and locks since the move. Unless a leader with newer \
                 files synchronizes this server, the writes are lost, and locks that are held can be given again",
                directory.data_dir.display()
            ))
            .with_hint(
                "use `quorate migrate back`, which loses nothing; or pass --discard-writes, and stop all members one \
                 session timeout before ZooKeeper starts",
            ));
        }
        directory.try_release()?;
        if host.phase == Phase::Lost {
            let path = host.member_dir.display();
            report.warn(&format!(
                "{path} has no member's data; if the member has it elsewhere, stop it for good"
            ));
        }
        host.discard()
    }

    fn discard(&self) -> Result<Option<PathBuf>> {
        let Host { directory, origin, member_dir, .. } = self;
        let mut record = self.record.clone();
        if let Some(Marker { stage: Stage::Imported(_), plan, .. }) = self.marker {
            // An earlier release has not recorded this, and the marker is about to go.
            record.served = Some(plan);
            record.write(&directory.data_dir)?;
        }
        // The member is out before ZooKeeper is let in.
        Tombstone::Discarded.write(member_dir)?;
        Tombstone::Discarded.write(origin)?;
        directory.release()?;
        self.remove_marker()?;
        // A directory that has its own service keeps its tombstone.
        let has_own_service = self.destination.is_some() && is_same(origin, member_dir);
        let kept = if has_own_service { None } else { self.clear_origin()? };
        if record != MemberRecord::default() {
            MemberRecord { data_dir: None, destination: None, ..record }.write(&directory.data_dir)?;
        }
        Ok(if self.destination.is_some() && is_used(member_dir) { Some(member_dir.clone()) } else { kept })
    }

    /// Makes way for a new move, and returns where the old data is kept.
    fn clear_origin(&self) -> Result<Option<PathBuf>> {
        let origin = &self.origin;
        if !is_used(origin) {
            return Ok(None);
        }
        // The member's user may be unable to create any other directory again, and a link must keep its disk.
        let is_default = *origin == self.directory.data_dir.join(MEMBER_DIR) && !origin.is_symlink();
        if is_default && let Ok(kept) = set_aside(origin) {
            return Ok(kept);
        }
        let hint = "ZooKeeper can start. Before a new move, empty that directory";
        member_dir::clear(origin, &[])
            .map(Some)
            .map_err(|error| Error::in_file(origin, error).with_hint(hint))
    }
}

/// Returns whether the member has moved from `origin` to the recorded `destination`, and still belongs to this host's
/// current move.
fn has_arrived(origin: &Path, destination: &Path, stage: Option<Stage>) -> bool {
    if has_left(origin) {
        return true;
    }
    if has_data(origin) {
        return is_same(origin, destination);
    }
    // The operator has removed the old directory, to free its space or to move again.
    match stage {
        Some(Stage::Imported(_)) => true,
        Some(Stage::Importing | Stage::Returned) => false,
        None => has_data(destination) && Tombstone::find(destination).is_none(),
    }
}
