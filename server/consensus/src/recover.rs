//! What is left of a cluster whose majority is lost for good: the state that one member's disk leads to.
//!
//! All of its log counts, also what no majority is known to have: a client may have been told that it is done, and nobody is
//! left who could say otherwise.

use std::ops::Range;
use std::path::Path;

use futures_util::FutureExt;
use openraft::type_config::alias::LogIdOf;
use quorate_core::batch::Batch;
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::state::State;

use crate::bootstrap::FoundingError;
use crate::config::ReplicaConfig;
use crate::startup::{self, Disk, StorageError};
use quorate_runtime::metrics::Metrics;
use quorate_storage::bootstrap_file;
use quorate_storage::data_dir::lock_data_dir;
use quorate_storage::files::DiskFiles;
use quorate_storage::log_store::{LogReader, WriterMode};
use quorate_storage::types::{EntryPayload, TypeConfig};

/// A part of the log that is read at once takes about this much.
const PART: usize = 4 << 20;

/// What one member has left.
#[derive(Debug)]
pub struct Survivor {
    /// Everything, applied.
    pub state: State,
    /// How far it reaches.
    pub reach: Reach,
}

/// How far a member reaches. Of several, the one with the highest term, and then the highest entry, has all that the others have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The member.
    pub member: u64,
    /// Its cluster.
    pub cluster: u128,
    /// The term of the last entry of its log.
    pub term: u64,
    /// The last entry.
    pub index: u64,
    /// How many entries at its end no majority is known to have.
    pub unconfirmed: u64,
    /// The last transaction.
    pub zxid: Zxid,
    /// Its time.
    pub time: Timestamp,
}

/// Reads a member's disk to its end. `config` names it.
///
/// # Errors
/// It is in use, damaged, or no member's.
pub fn survivor(config: &ReplicaConfig) -> Result<Survivor, StorageError> {
    let directory = &config.data_dir;
    let missing = || StorageError::NoMember { directory: directory.clone() };
    // Before the lock makes the directory.
    let record = bootstrap_file::read(&DiskFiles, directory).map_err(FoundingError::from)?;
    let record = record.filter(|record| record.is_member).ok_or_else(missing)?;
    let _lock = lock_data_dir(directory)?;
    let disk = Disk { writer: WriterMode::Inline, ..Disk::machine() };
    let startup::Opened { mut state, applied_index, mut stores } =
        startup::open(config, &disk, false, &Metrics::new(), 0)?;
    let mut last = stores.durable.as_ref().map(|meta| meta.applied);
    if let Some(applied) = last {
        let settled =
            stores.log.settle_behind(applied).now_or_never().expect("an inline writer does not wait");
        settled.map_err(|error| StorageError::State(error.to_string()))?;
    }
    let reader = stores.log.reader();
    let confirmed = reader.figures().committed.unwrap_or(0).max(applied_index);
    let first = if last.is_some() { applied_index + 1 } else { 0 };
    apply(&reader, first..u64::MAX, &mut state, &mut last, directory)?;
    let (term, index) = last.map_or((0, 0), |last| (last.leader_id.term, last.index));
    let reach = Reach {
        member: record.id,
        cluster: record.cluster,
        term,
        index,
        unconfirmed: index.saturating_sub(confirmed),
        zxid: state.zxid(),
        time: state.time(),
    };
    Ok(Survivor { state, reach })
}

/// Applies the log's entries to its end, and notes the last one.
fn apply(
    reader: &LogReader,
    mut range: Range<u64>,
    state: &mut State,
    last: &mut Option<LogIdOf<TypeConfig>>,
    directory: &Path,
) -> Result<(), StorageError> {
    loop {
        let entries =
            reader.read(range.clone(), PART).map_err(|error| StorageError::State(error.to_string()))?;
        let Some(end) = entries.last().map(|entry| entry.log_id) else { return Ok(()) };
        for entry in entries {
            let EntryPayload::Normal(payload) = &entry.payload else { continue };
            let (stamp, commands) = Batch::to_apply(&payload.0).map_err(|error| {
                let (index, place) = (entry.log_id.index, directory.display());
                StorageError::State(format!("{place}: log entry {index} cannot be applied: {error}"))
            })?;
            for command in &commands {
                state.apply(&stamp, command);
            }
        }
        *last = Some(end);
        range.start = end.index + 1;
    }
}
