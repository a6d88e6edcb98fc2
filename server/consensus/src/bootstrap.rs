//! Bootstrap and join: decides whether a member with an empty data directory may take part in the cluster.
//!
//! A member that lost its disk must never vote again under its old id, because it has forgotten its earlier
//! votes. So a member with an empty directory queries its peers before it starts Raft:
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
//! An *incarnation id* is a random number generated when an empty directory is first used. Bootstrap needs
//! all initial members running at once; afterwards a majority is enough. The cluster id is derived from the
//! initial members' incarnation ids. Until a member knows the cluster id, it uses one derived from the
//! cluster name ([`cluster_id`]). A rejection is persisted in the directory, so that several members that
//! lost their disks cannot bootstrap a new cluster together.
//!
//! A copy of a directory has the same incarnation id as the original, so bootstrap cannot distinguish them.
//! [`crate::peer_table`] detects and rejects an outdated copy.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use prost::Message;
use quorate_core::cluster::Boot;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::environment::Environment;
use quorate_storage::boot_counter_file::{BootCounter, BootCounterFile, BootCounterFileError};
use quorate_storage::bootstrap_file::{self, BootstrapFileError, BootstrapRecord, IncarnationId};
use quorate_storage::data_dir::{LOCK, LOST_AND_FOUND};
use quorate_storage::files::{Files, TEMPORARY_ENDING};
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::peer::{Inbound, PeerError, PeerHandler, PeerTransport, StreamKind};
use quorate_transport::rejection::Rejection;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::cluster_id;
use crate::config::ReplicaConfig;
use crate::handshake::{self, Greeting, HandshakeResponse};
use crate::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};

/// The pause between rounds of `Hello` requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of one `Hello` request.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A member that is waiting for its peers logs the reason once per this many rounds of `Hello` requests.
const ROUNDS_PER_LOG_LINE: u32 = 50;

/// A member's response to a `Hello` request, which is sent before Raft starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hello {
    /// The responder has an empty disk and is bootstrapping the cluster.
    Bootstrap {
        /// The responder's incarnation id.
        incarnation_id: IncarnationId,
        /// The incarnation ids that the responder has collected, including its own.
        incarnation_ids: BTreeMap<u64, IncarnationId>,
    },
    /// The responder is a member of a running cluster.
    Member {
        /// The incarnation ids of the initial members.
        incarnation_ids: BTreeMap<u64, IncarnationId>,
        /// The current members: `true` for a voter, `false` for a learner.
        members: BTreeMap<u64, bool>,
    },
    /// The responder is a member, but cannot confirm the membership with a quorum now. The caller retries.
    NoQuorum,
}

/// The reasons why a member may not take part in the cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The directory is empty but the member was in the cluster before.
    #[error(
        "member {member} has an empty data directory ({directory}) but took part in this cluster before.\n\
         A member that lost its disk must not vote again under its old id. Bring the disk back, or replace it:\n  \
         1. choose an id never used before, say {next}, and set member_id = {next}, join = true on this machine;\n  \
         2. start this member: it waits for the next step;\n  \
         3. run: quorate cluster replace {member} {next} --peer <HOST:PORT> --client <HOST:PORT>"
    )]
    DiskLost {
        /// This member's id.
        member: u64,
        /// The data directory.
        directory: String,
        /// An unused member id to suggest.
        next: u64,
    },
    /// The target directory of a restore is not empty.
    #[error(
        "{directory}: cannot restore, because this directory is not empty and a backup is restored into an empty directory only; choose another directory, or move this one away"
    )]
    NotEmpty {
        /// The data directory.
        directory: String,
    },
    /// The directory is not empty, but has no bootstrap file.
    #[error(
        "{directory}: not empty, and its file \"founding\" is missing. Choose an empty directory, \
         or, if this one belonged to a member, replace that member: quorate cluster replace"
    )]
    Foreign {
        /// The data directory.
        directory: String,
    },
    /// The directory belongs to another member or another cluster.
    #[error(
        "{directory} belongs to member {member} of {cluster}: check member_id, cluster_name and data_dir. A data \
         directory holds one member's votes and cannot be used by another"
    )]
    WrongDisk {
        /// The data directory.
        directory: String,
        /// The member that owns the directory.
        member: u64,
        /// Either "this cluster" or "another cluster".
        cluster: &'static str,
    },
    /// The bootstrap file cannot be read or written.
    #[error(transparent)]
    File(#[from] BootstrapFileError),
    /// The boot counter file cannot be read or written.
    #[error(transparent)]
    BootCounter(#[from] BootCounterFileError),
    /// The directory was rolled back to an older copy.
    #[error(
        "{directory} is an older copy of member {member}'s disk: the cluster has recorded boot number {known}, but this \
         copy has not. It lacks votes and entries that the member acknowledged since, so it must not take \
         part. Replace the member:\n  \
         1. empty the directory, and set a member_id never used before and join = true on this machine;\n  \
         2. start this member: it waits for the next step;\n  \
         3. run: quorate cluster replace {member} <NEW ID> --peer <HOST:PORT> --client <HOST:PORT>"
    )]
    RolledBack {
        /// This member's id.
        member: u64,
        /// The data directory.
        directory: String,
        /// The latest boot number that the peers have recorded.
        known: u64,
    },
    /// Another member was restored from a backup of this cluster.
    #[error(
        "the member at {address} was restored from a backup of this cluster: it is cluster {restored:032x}, and member \
         {member} still belongs to {cluster:032x}. Both would take writes that the other never sees. Choose:\n  \
         to continue with the restored cluster, empty this member's directory, set a member_id never used there and \
         join = true, start it, and run: quorate cluster add;\n  \
         to continue with this one, stop the restored member, then start this one again"
    )]
    ClusterRestored {
        /// This member's id.
        member: u64,
        /// This member's cluster id.
        cluster: u128,
        /// The id of the restored cluster.
        restored: u128,
        /// The peer address of the restored member.
        address: String,
    },
    /// The initial members disagree about the cluster's name or initial membership.
    #[error(
        "member {peer} is not bootstrapping the same cluster: {reason}; check cluster_name and initial_cluster on both"
    )]
    Disagreement {
        /// The peer that disagrees.
        peer: u64,
        /// A description of the mismatch.
        reason: String,
    },
}

/// The result of a successful bootstrap or join: what the member needs to start Raft.
#[derive(Clone, Debug)]
pub struct Bootstrapped {
    /// The cluster's id.
    pub cluster: u128,
    /// The incarnation ids of the initial members.
    pub incarnation_ids: BTreeMap<u64, IncarnationId>,
    /// Whether the disk has no Raft state yet.
    pub is_new: bool,
    /// Whether the data directory is known not to be an old copy of a voter's directory. That holds if this
    /// process created it, or if a quorum has just confirmed that the member is a learner.
    pub is_verified: bool,
    /// The latest boot that the cluster recorded for this member id before the member got its current disk.
    /// Set only for a member that has just joined.
    pub earlier_boot: Option<Boot>,
}

impl BootstrapError {
    pub(super) fn rolled_back(member: u64, directory: &Path, known: u64) -> BootstrapError {
        BootstrapError::RolledBack { member, directory: directory.display().to_string(), known }
    }
}

/// Reads the bootstrap file. If the disk is empty, queries the peers until this member may take part.
///
/// # Errors
/// [`BootstrapError`] if the member may not take part, or on a disk error.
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
    switch.set(bootstrap.handler());
    match bootstrap.wait_for_admission(switch).await {
        Ok((cluster, incarnation_ids)) => {
            let earlier_boot = bootstrap.earlier_boot.get().copied();
            let is_verified = earlier_boot.is_some() || stored_incarnation_id != Some(record.incarnation_id);
            Ok(Bootstrapped { cluster, incarnation_ids, is_new: true, is_verified, earlier_boot })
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

/// Reads the boot counter from disk. On a new disk, initializes the counter first.
///
/// # Errors
/// A peer reported during an earlier boot that this disk had been rolled back to an older copy.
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

/// Writes a new incarnation id into a directory that is empty or was left by a member that never took part.
fn create_record(
    config: &ReplicaConfig,
    cluster: u128,
    environment: &Environment,
    files: &dyn Files,
) -> Result<BootstrapRecord, BootstrapError> {
    let incarnation_id = u128::from_le_bytes(environment.entropy());
    let record = BootstrapRecord {
        cluster,
        id: config.member.0,
        incarnation_id,
        incarnation_ids: BTreeMap::new(),
        is_member: false,
    };
    bootstrap_file::write(files, &config.data_dir, &record)?;
    Ok(record)
}

/// Returns whether the member that wrote `record` never took part in the cluster.
fn never_took_part(record: &BootstrapRecord, cluster: u128) -> bool {
    !record.is_member && record.cluster == cluster
}

/// Returns whether `record` holds an earlier rejection: the cluster knows this member under another
/// incarnation id.
fn was_rejected(record: &BootstrapRecord) -> bool {
    record
        .incarnation_ids
        .get(&record.id)
        .is_some_and(|incarnation_id| *incarnation_id != record.incarnation_id)
}

/// Records that this member takes part in the cluster. From then on, an empty Raft log is treated as data
/// loss.
pub fn mark_as_member(
    files: &dyn Files,
    directory: &Path,
    bootstrapped: &Bootstrapped,
) -> Result<(), BootstrapError> {
    let Some(record) = bootstrap_file::read(files, directory)? else {
        return Err(BootstrapError::Foreign { directory: directory.display().to_string() });
    };
    let record = BootstrapRecord {
        cluster: bootstrapped.cluster,
        incarnation_ids: bootstrapped.incarnation_ids.clone(),
        is_member: true,
        ..record
    };
    Ok(bootstrap_file::write(files, directory, &record)?)
}

/// Checks that the data directory belongs to this member and this cluster.
fn check_owner(config: &ReplicaConfig, record: &BootstrapRecord) -> Result<(), BootstrapError> {
    let is_of_cluster = cluster_id::is_valid(record.cluster, &config.cluster_name, &record.incarnation_ids);
    if is_of_cluster && record.id == config.member.0 {
        return Ok(());
    }
    Err(BootstrapError::WrongDisk {
        directory: config.data_dir.display().to_string(),
        member: record.id,
        cluster: if is_of_cluster { "this cluster" } else { "another cluster" },
    })
}

/// Returns whether the directory entry `name` is ignored when checking that a directory is empty: a temporary
/// file, the lock file or `lost+found`.
fn is_ignorable(name: &str) -> bool {
    name.ends_with(TEMPORARY_ENDING) || [LOCK, LOST_AND_FOUND].contains(&name)
}

/// Checks that a directory without a bootstrap file is empty.
pub(super) fn check_empty(files: &dyn Files, directory: &Path) -> Result<(), BootstrapError> {
    match files.list(directory) {
        Ok(names) if names.iter().all(|name| is_ignorable(name)) => Ok(()),
        Ok(_) => Err(BootstrapError::Foreign { directory: directory.display().to_string() }),
        Err(_) => Ok(()), // a missing directory is created later, and any I/O error is reported then
    }
}

/// The state of one member's bootstrap or join.
#[derive(Debug)]
pub struct Bootstrap {
    member: u64,
    cluster: u128,
    directory: String,
    /// Whether this member joins a running cluster instead of bootstrapping one. A configured initial member
    /// switches to joining if the cluster already runs without it.
    join: AtomicBool,
    others: BTreeMap<u64, MemberAddress>,
    transport: Arc<dyn PeerTransport>,
    incarnation_id: IncarnationId,
    incarnation_ids: Arc<Mutex<BTreeMap<u64, IncarnationId>>>,
    /// The latest handshake response of each peer.
    handshakes: Mutex<BTreeMap<u64, HandshakeResponse>>,
    name: String,
    /// Set when this member is admitted as a learner; see [`Bootstrapped::earlier_boot`].
    earlier_boot: OnceLock<Boot>,
}

impl Bootstrap {
    /// Creates the initial state without sending any request.
    pub fn new(
        config: &ReplicaConfig,
        cluster: u128,
        incarnation_id: IncarnationId,
        transport: Arc<dyn PeerTransport>,
    ) -> Bootstrap {
        let member = config.member.0;
        let mut others = config.initial_members.clone();
        others.remove(&member);
        Bootstrap {
            member,
            cluster,
            directory: config.data_dir.display().to_string(),
            join: AtomicBool::new(config.join),
            others,
            transport,
            incarnation_id,
            incarnation_ids: Arc::new(Mutex::new(BTreeMap::from([(member, incarnation_id)]))),
            handshakes: Mutex::default(),
            name: config.cluster_name.clone(),
            earlier_boot: OnceLock::new(),
        }
    }

    fn joins(&self) -> bool {
        self.join.load(Ordering::Relaxed)
    }

    /// Returns the handler that responds to peers during bootstrap.
    pub fn handler(&self) -> Arc<dyn PeerHandler> {
        Arc::new(BootstrapHandler {
            member: self.member,
            cluster: self.cluster,
            is_initial_member: !self.joins(),
            incarnation_id: self.incarnation_id,
            incarnation_ids: self.incarnation_ids.clone(),
        })
    }

    /// Queries the peers until this member may take part. Returns the cluster id and the initial members'
    /// incarnation ids.
    ///
    /// # Errors
    /// [`BootstrapError`] if the member may not take part.
    pub async fn wait_for_admission(
        &self,
        switch: &PeerSwitch,
    ) -> Result<(u128, BTreeMap<u64, IncarnationId>), BootstrapError> {
        let mut round = 0_u32;
        loop {
            let pending_peers = match self.joins() {
                true => self.join_round().await?,
                false => self.bootstrap_round().await?,
            };
            match pending_peers {
                None => return Ok((self.id()?, self.known_incarnation_ids())),
                Some(waiting_for) => {
                    switch.set_waits_for(&waiting_for);
                    if round.is_multiple_of(ROUNDS_PER_LOG_LINE) {
                        tracing::info!(member = self.member, "{waiting_for}");
                    }
                }
            }
            round = round.wrapping_add(1);
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the error for a disk that was rejected before. Queries the peers once, only to suggest an
    /// unused member id.
    async fn repeat_rejection(&self, incarnation_ids: &BTreeMap<u64, IncarnationId>) -> BootstrapError {
        let result = match self.joins() {
            true => self.join_round().await,
            false => self.bootstrap_round().await,
        };
        match result {
            Err(rejection @ BootstrapError::DiskLost { .. }) => rejection,
            _ => self.disk_lost(incarnation_ids, &BTreeMap::new()),
        }
    }

    /// Runs one bootstrap round. Returns `None` when bootstrap is complete, otherwise what this member is
    /// waiting for.
    async fn bootstrap_round(&self) -> Result<Option<String>, BootstrapError> {
        let mut complete = true;
        let mut pending_peers = Vec::new();
        for (peer, address) in &self.others {
            match self.send_hello(*peer, &address.peer).await {
                Ok(Hello::Bootstrap { incarnation_id, incarnation_ids }) => {
                    self.incarnation_ids
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .insert(*peer, incarnation_id);
                    // Bootstrap is complete only when the peer has recorded this member's incarnation id.
                    // Otherwise the peer would later reject this member as having lost its disk.
                    complete &= incarnation_ids.get(&self.member) == Some(&self.incarnation_id)
                        && incarnation_ids.len() == self.others.len() + 1;
                }
                // The cluster already runs without this member, so join it. This happens when a new member's
                // configuration lists all members, as is usual in ZooKeeper.
                Ok(Hello::Member { incarnation_ids, .. }) if !incarnation_ids.contains_key(&self.member) => {
                    self.join.store(true, Ordering::Relaxed);
                    return self.join_round().await;
                }
                Ok(Hello::Member { incarnation_ids, members }) => {
                    let is_mine = incarnation_ids.get(&self.member) == Some(&self.incarnation_id);
                    if is_mine && !self.has_reported_id(*peer) {
                        pending_peers.push(format!("{peer} ({})", address.peer));
                        continue;
                    }
                    let rejection = self.disk_lost(&incarnation_ids, &members);
                    *self.incarnation_ids.lock().unwrap_or_else(PoisonError::into_inner) = incarnation_ids;
                    return if is_mine || is_injected(InjectedBug::WipedIdVotes) {
                        Ok(None)
                    } else {
                        Err(rejection)
                    };
                }
                Err(PeerError::Rejected(reason)) => {
                    return Err(BootstrapError::Disagreement { peer: *peer, reason: reason.to_string() });
                }
                Ok(Hello::NoQuorum) | Err(_) => pending_peers.push(format!("{peer} ({})", address.peer)),
            }
        }
        if pending_peers.is_empty() && complete {
            return Ok(None);
        }
        Ok(Some(format!(
            "the first start needs all initial members; waiting for member {}",
            if pending_peers.is_empty() {
                "(all responded, exchanging incarnation ids)".to_owned()
            } else {
                pending_peers.join(", ")
            }
        )))
    }

    /// Runs one join round. Returns `None` once this member is a learner, otherwise what it is waiting for.
    async fn join_round(&self) -> Result<Option<String>, BootstrapError> {
        let mut has_quorum = true;
        for (peer, address) in &self.others {
            match self.send_hello(*peer, &address.peer).await {
                Ok(Hello::Member { incarnation_ids, members }) => {
                    return match members.get(&self.member) {
                        Some(true) => Err(self.disk_lost(&incarnation_ids, &members)),
                        Some(false) if self.has_reported_id(*peer) => {
                            *self.incarnation_ids.lock().unwrap_or_else(PoisonError::into_inner) =
                                incarnation_ids;
                            let Ok(start) = self.recorded_boot(*peer, &address.peer, self.id()?).await else {
                                continue;
                            };
                            self.earlier_boot.get_or_init(|| start);
                            Ok(None)
                        }
                        Some(false) => Ok(Some(format!("waiting to join: member {peer} is starting"))),
                        None => Ok(Some(format!(
                            "this member is not in the cluster yet; run: quorate cluster add {} --peer HOST:PORT --client HOST:PORT",
                            self.member
                        ))),
                    };
                }
                Ok(Hello::Bootstrap { .. }) => {}
                Ok(Hello::NoQuorum) => has_quorum = false,
                Err(PeerError::Rejected(reason)) => {
                    return Err(BootstrapError::Disagreement { peer: *peer, reason: reason.to_string() });
                }
                Err(_) => {}
            }
        }
        let waits = match has_quorum {
            true => {
                "no member named in initial_cluster responds; to join, list running members in initial_cluster"
            }
            false => "waiting to join: the cluster has no quorum now",
        };
        Ok(Some(waits.into()))
    }

    /// Sends a peer a handshake, which identifies its cluster, and then a `Hello` request.
    async fn send_hello(&self, peer: u64, address: &str) -> Result<Hello, PeerError> {
        let envelope = Envelope { cluster: self.cluster, from: self.member, to: peer };
        let greeting = handshake::base_message(self.member);
        let response = handshake::exchange(self.transport.as_ref(), address, &envelope, &greeting).await?;
        if let HandshakeResponse::Greeting(theirs) = &response
            && theirs.member == self.member
        {
            // This member replaces `peer` on the same machine, and the configuration still lists this address
            // under the old id.
            return Err(PeerError::Unreachable(format!("{address} is this member's own address")));
        }
        self.handshakes.lock().unwrap_or_else(PoisonError::into_inner).insert(peer, response);
        let hello =
            PeerRequest::Hello { incarnation_id: self.incarnation_id, is_initial_member: !self.joins() };
        let response = match self.transport.call(address, encode(&envelope, &hello), TIMEOUT).await {
            // The peer has restarted and forgotten the handshake, so it assumes that this member runs an old
            // release. Report it as unreachable, so that the caller retries.
            Err(PeerError::Rejected(reason @ Rejection::ReleaseTooOld(_))) => {
                return Err(PeerError::Unreachable(reason.to_string()));
            }
            response => response?,
        };
        match decode::<PeerResponse>(&response)?.1 {
            PeerResponse::Hello(hello) => Ok(hello),
            other => Err(PeerError::rejected(format!("unexpected response {other:?}"))),
        }
    }

    /// Asks `peer` for the latest boot that the cluster has recorded for this member's id.
    async fn recorded_boot(&self, peer: u64, address: &str, cluster: u128) -> Result<Boot, PeerError> {
        let envelope = Envelope { cluster, from: self.member, to: peer };
        let own = Greeting { cluster: handshake::id_bytes(cluster), ..handshake::base_message(self.member) };
        Ok(match handshake::exchange(self.transport.as_ref(), address, &envelope, &own).await? {
            HandshakeResponse::Greeting(theirs) => handshake::boot_from_wire(theirs.your_start),
            HandshakeResponse::Old => Boot::default(),
        })
    }

    /// Returns whether peer `member` has reported its cluster id in a handshake. Always true for a peer on
    /// release 0.1.0, whose id can be derived from the cluster name.
    fn has_reported_id(&self, member: u64) -> bool {
        match self.handshakes.lock().unwrap_or_else(PoisonError::into_inner).get(&member) {
            Some(HandshakeResponse::Greeting(theirs)) => !theirs.cluster.is_empty(),
            Some(HandshakeResponse::Old) => true,
            None => false,
        }
    }

    /// Returns the cluster id that a peer has reported, or else derives it from the initial members. If a
    /// peer runs release 0.1.0, the id is derived from the name alone.
    fn id(&self) -> Result<u128, BootstrapError> {
        let handshakes = self.handshakes.lock().unwrap_or_else(PoisonError::into_inner);
        let incarnation_ids = self.known_incarnation_ids();
        let reported = handshakes.iter().find_map(|(peer, response)| match response {
            HandshakeResponse::Greeting(theirs) => Some((*peer, handshake::id_of(&theirs.cluster)?)),
            HandshakeResponse::Old => None,
        });
        match reported {
            Some((_, reported)) if cluster_id::is_valid(reported, &self.name, &incarnation_ids) => {
                Ok(reported)
            }
            Some((peer, reported)) => Err(BootstrapError::Disagreement {
                peer,
                reason: format!(
                    "the peer belongs to cluster {reported:032x}, which has a different name or different initial members"
                ),
            }),
            None if handshakes.values().any(|response| *response == HandshakeResponse::Old) => {
                Ok(self.cluster)
            }
            None => Ok(cluster_id::by_initial_members(&self.name, &incarnation_ids)),
        }
    }

    fn disk_lost(
        &self,
        incarnation_ids: &BTreeMap<u64, IncarnationId>,
        members: &BTreeMap<u64, bool>,
    ) -> BootstrapError {
        let used = incarnation_ids.keys().chain(members.keys()).copied().max().unwrap_or(self.member);
        BootstrapError::DiskLost {
            member: self.member,
            directory: self.directory.clone(),
            next: used.max(self.member) + 1,
        }
    }

    fn known_incarnation_ids(&self) -> BTreeMap<u64, IncarnationId> {
        self.incarnation_ids.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Responds to handshakes and `Hello` requests during bootstrap or join. It has no access to Raft, so it
/// cannot vote.
#[derive(Debug)]
struct BootstrapHandler {
    member: u64,
    cluster: u128,
    is_initial_member: bool,
    incarnation_id: IncarnationId,
    incarnation_ids: Arc<Mutex<BTreeMap<u64, IncarnationId>>>,
}

impl PeerHandler for BootstrapHandler {
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let response = decode::<PeerRequest>(&request).and_then(|(envelope, request)| {
            if let PeerRequest::Handshake(_) = request {
                let back = Envelope { to: envelope.from, from: self.member, ..envelope };
                let greeting = handshake::base_message(self.member).encode_to_vec();
                return Ok(encode(&back, &PeerResponse::Handshake(greeting.into())));
            }
            if envelope.cluster != self.cluster || envelope.to != self.member {
                return Err(PeerError::rejected(format!(
                    "the request reached member {}, but was meant for a different cluster name or member id",
                    self.member
                )));
            }
            match request {
                PeerRequest::Hello { incarnation_id, is_initial_member } if self.is_initial_member => {
                    let mut incarnation_ids =
                        self.incarnation_ids.lock().unwrap_or_else(PoisonError::into_inner);
                    if is_initial_member {
                        incarnation_ids.insert(envelope.from, incarnation_id);
                    }
                    let hello = Hello::Bootstrap {
                        incarnation_id: self.incarnation_id,
                        incarnation_ids: incarnation_ids.clone(),
                    };
                    let back = Envelope { to: envelope.from, from: self.member, ..envelope };
                    Ok(encode(&back, &PeerResponse::Hello(hello)))
                }
                _ => Err(PeerError::Unreachable(format!("member {} has not started yet", self.member))),
            }
        });
        async move { response }.boxed()
    }

    fn stream(&self, _kind: StreamKind, _input: Inbound) -> Inbound {
        let error = PeerError::Unreachable(format!("member {} has not started yet", self.member));
        Box::pin(futures_util::stream::once(async move { Err(error) }))
    }
}
