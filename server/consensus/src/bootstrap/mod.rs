//! Bootstrap and join: decides whether a member with an empty data directory may take part in the cluster.
//!
//! A member that lost its disk must never vote again under its old id, because it has forgotten its earlier
//! votes. To detect such a loss, a member generates a random *incarnation id* when it first uses an empty
//! directory. It sends this id to its peers before it starts Raft:
//!
//! ```text
//!   initial member, empty disk ── Hello{incarnation id} ──▶ every other initial member
//!        all are bootstrapping too       → exchange and persist incarnation ids, bootstrap
//!        peer knows this incarnation id  → it has just bootstrapped: proceed
//!        peer knows a different one      → the disk was lost: fail to start
//!        peer has no such initial member → this member is new: join instead
//!
//!   joining member, empty disk ── Hello{incarnation id} ──▶ the members named in initial_cluster
//!        listed as a learner → proceed
//!        listed as a voter   → the disk was lost: fail to start
//!        not listed          → wait until the operator adds this member
//! ```
//!
//! Bootstrap needs all initial members running at once; afterwards a majority is enough. The cluster id is
//! derived from the initial members' incarnation ids. Until a member knows the cluster id, it uses one
//! derived from the cluster name ([`cluster_id`]).
//!
//! A member that learns that its disk was lost records this in its directory. Otherwise, several such members
//! could later bootstrap a new cluster together.
//!
//! A copy of a directory has the same incarnation id as the original, so bootstrap cannot distinguish them.
//! [`crate::peers::table`] detects and rejects an outdated copy.

pub mod assignment;
pub mod cluster_id;
mod error;
mod hello;
pub mod predecessor;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quorate_core::cluster::Boot;
use quorate_runtime::environment::Environment;
use quorate_storage::boot_counter_file::{BootCounter, BootCounterFile};
use quorate_storage::bootstrap_file::{self, BootstrapRecord, IncarnationId};
use quorate_storage::data_dir::{LOCK, LOST_AND_FOUND};
use quorate_storage::files::{DiskFiles, Files, TEMPORARY_ENDING};
use quorate_transport::peer::{PeerSwitch, PeerTransport};

pub use error::BootstrapError;
pub use hello::Hello;

use crate::MemberVersion;
use crate::config::ReplicaConfig;
use crate::peers::occupant::Occupant;
use crate::snapshots::restore::UNFINISHED;
use hello::Bootstrap;

/// The result of a successful bootstrap or join: what the member needs to start Raft.
#[derive(Clone, Debug)]
pub struct Bootstrapped {
    /// The cluster's id.
    pub cluster: u128,
    /// For each initial member, the random id of the data directory with which it bootstrapped the cluster.
    pub incarnation_ids: BTreeMap<u64, IncarnationId>,
    /// Whether the disk has no Raft state yet.
    pub is_new: bool,
    /// Whether a rollback of the data directory to an older copy has been ruled out. True if this process
    /// initialized the directory. Also true if a quorum has just confirmed that the member is a learner,
    /// because a learner has no votes to forget.
    pub is_verified: bool,
    /// The cluster's record of the last time that a member with this id started, on a previous disk. Set only
    /// for a member that has just joined.
    pub earlier_boot: Option<Boot>,
    /// The versions that peers reported during the bootstrap or join. Empty after a restart.
    pub peer_versions: Vec<MemberVersion>,
}

/// Returns the cluster identity that this member needs to start Raft. An existing member reads it from its
/// data directory. A new member queries its peers until it has bootstrapped or joined the cluster.
///
/// # Errors
/// Returns a [`BootstrapError`] if the member may not take part in the cluster, or if disk I/O fails.
pub async fn bootstrap_or_join(
    config: &ReplicaConfig,
    environment: &Environment,
    transport: Arc<dyn PeerTransport>,
    switch: &PeerSwitch,
    files: &dyn Files,
) -> Result<Bootstrapped, BootstrapError> {
    let cluster = cluster_id::by_name(&config.cluster_name);
    let stored = bootstrap_file::read(files, &config.data_dir)?;
    let stored_incarnation_id = stored.as_ref().map(|record| record.incarnation_id);
    let record = match stored {
        Some(record) if never_took_part(&record, cluster) && record.id != config.member.0 => {
            create_record(config, cluster, environment, files)?
        }
        Some(record) => {
            check_owner(config, &record)?;
            if record.is_member {
                let BootstrapRecord { cluster, incarnation_ids, .. } = record;
                return Ok(Bootstrapped {
                    cluster,
                    incarnation_ids,
                    is_new: false,
                    is_verified: false,
                    earlier_boot: None,
                    peer_versions: Vec::new(),
                });
            }
            record
        }
        None => {
            check_empty(files, &config.data_dir)?;
            create_record(config, cluster, environment, files)?
        }
    };
    let bootstrap = Bootstrap::new(config, cluster, record.incarnation_id, transport);
    if was_rejected(&record) {
        return Err(bootstrap.repeat_rejection(&record.incarnation_ids).await);
    }
    switch.set(bootstrap.handler(Occupant::empty(config, config.member.0)));
    match bootstrap.wait_for_admission(switch).await {
        Ok((cluster, incarnation_ids)) => {
            let earlier_boot = bootstrap.earlier_boot.get().copied();
            let is_verified = earlier_boot.is_some() || stored_incarnation_id != Some(record.incarnation_id);
            let peer_versions = bootstrap.peer_versions();
            Ok(Bootstrapped {
                cluster,
                incarnation_ids,
                is_new: true,
                is_verified,
                earlier_boot,
                peer_versions,
            })
        }
        Err(rejection @ BootstrapError::DiskLost { .. }) => {
            // Stop responding to peers: they must never mistake this member for a new initial member.
            switch.clear();
            let incarnation_ids = bootstrap.known_incarnation_ids();
            bootstrap_file::write(files, &config.data_dir, &BootstrapRecord { incarnation_ids, ..record })?;
            Err(rejection)
        }
        Err(error) => Err(error),
    }
}

/// Reads the boot counter, which records how often this member has started. On a new disk, initializes the
/// counter first.
///
/// # Errors
/// Fails on an I/O error, or if an earlier start found that the data directory had been replaced with an
/// older copy.
pub fn read_boot_counter(
    file: &BootCounterFile,
    member: u64,
    bootstrapped: &Bootstrapped,
) -> Result<BootCounter, BootstrapError> {
    if bootstrapped.is_new {
        file.write(bootstrapped.earlier_boot.map_or(BootCounter::Bootstrapped, BootCounter::Latest))?;
    }
    match file.read()? {
        BootCounter::RolledBack { known } => {
            Err(BootstrapError::rolled_back(member, file.directory(), known))
        }
        boot_counter => Ok(boot_counter),
    }
}

/// Writes a new bootstrap record to the data directory, and returns the record. The record gives the
/// directory a new random id, its incarnation id. The directory must be empty, or left over from a member
/// that never took part in the cluster.
fn create_record(
    config: &ReplicaConfig,
    cluster: u128,
    environment: &Environment,
    files: &dyn Files,
) -> Result<BootstrapRecord, BootstrapError> {
    let incarnation_id = u128::from_le_bytes(environment.entropy());
    let record =
        BootstrapRecord { cluster, id: config.member.0, incarnation_id, ..BootstrapRecord::default() };
    bootstrap_file::write(files, &config.data_dir, &record)?;
    Ok(record)
}

/// Returns whether the member that wrote `record` never took part in the cluster.
fn never_took_part(record: &BootstrapRecord, cluster: u128) -> bool {
    !record.is_member && record.cluster == cluster
}

/// Returns whether `record` shows that an earlier start was rejected because this member had lost its disk.
/// In that case, the cluster knows the member by a different incarnation id (the random id of a data
/// directory).
fn was_rejected(record: &BootstrapRecord) -> bool {
    record
        .incarnation_ids
        .get(&record.id)
        .is_some_and(|incarnation_id| *incarnation_id != record.incarnation_id)
}

/// Records in the data directory that this member takes part in the cluster. If a later start finds this
/// record but no Raft log, the member knows that it has lost data.
pub fn mark_as_member(
    files: &dyn Files,
    directory: &Path,
    bootstrapped: &Bootstrapped,
) -> Result<(), BootstrapError> {
    let Some(record) = bootstrap_file::read(files, directory)? else {
        return Err(BootstrapError::BootstrapFileRemoved { directory: directory.display().to_string() });
    };
    let record = BootstrapRecord {
        cluster: bootstrapped.cluster,
        incarnation_ids: bootstrapped.incarnation_ids.clone(),
        is_member: true,
        ..record
    };
    Ok(bootstrap_file::write(files, directory, &record)?)
}

/// Checks, without changing it, that the data directory is empty or this member's.
///
/// # Errors
/// The error with which a start would fail.
pub fn check_directory(config: &ReplicaConfig) -> Result<(), BootstrapError> {
    match bootstrap_file::read(&DiskFiles, &config.data_dir)? {
        Some(record) if never_took_part(&record, cluster_id::by_name(&config.cluster_name)) => Ok(()),
        Some(record) => check_owner(config, &record),
        None => check_empty(&DiskFiles, &config.data_dir),
    }
}

/// Checks that the data directory belongs to this member and this cluster.
fn check_owner(config: &ReplicaConfig, record: &BootstrapRecord) -> Result<(), BootstrapError> {
    let is_of_cluster = cluster_id::is_valid(record.cluster, &config.cluster_name, &record.incarnation_ids);
    if is_of_cluster && (record.id == config.member.0 || !config.peers.is_empty()) {
        return Ok(());
    }
    Err(BootstrapError::WrongDisk {
        directory: config.data_dir.display().to_string(),
        member: record.id,
        cluster: if is_of_cluster { "this cluster" } else { "another cluster" },
    })
}

/// Returns whether the directory entry `name` is ignored when checking that a directory is empty: a temporary
/// file, the lock file, `lost+found` or a removed member's data.
pub(crate) fn is_ignorable(name: &str) -> bool {
    name.ends_with(TEMPORARY_ENDING) || [LOCK, LOST_AND_FOUND, assignment::REMOVED].contains(&name)
}

/// Checks that a directory without a bootstrap file is empty.
fn check_empty(files: &dyn Files, directory: &Path) -> Result<(), BootstrapError> {
    // A missing directory is created later, and any I/O error is reported then.
    let Ok(names) = files.list(directory) else { return Ok(()) };
    let Some(entry) = names.iter().find(|name| !is_ignorable(name)) else { return Ok(()) };
    let directory = directory.display().to_string();
    if names.iter().any(|name| name == UNFINISHED) {
        return Err(BootstrapError::UnfinishedRestore { directory });
    }
    Err(BootstrapError::Foreign { directory, entry: entry.clone() })
}
