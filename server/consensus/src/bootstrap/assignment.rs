//! Finds the id of a member that is configured with `peers` instead of `member_id`.
//!
//! ```text
//!   the disk has a member's data
//!        the cluster has removed it       → move the data aside, and continue with an empty disk
//!        otherwise                        → keep its id
//!   the disk is empty
//!        a learner has this address       → join under the learner's id
//!        all peers respond, and are empty → bootstrap; the position in `peers` is the id
//!        otherwise                        → wait
//! ```
//!
//! This only proposes an id. The [parent module](super) still decides whether the disk may use it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use quorate_core::id::MemberId;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::environment::Environment;
use quorate_runtime::log_throttle::LogThrottle;
use quorate_storage::bootstrap_file::{self, BootstrapFileError, BootstrapRecord};
use quorate_storage::files::{DiskFiles, Files, temporary_name};
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::{PeerError, PeerSwitch, PeerTransport};

use super::cluster_id;
use super::{BootstrapError, Bootstrapped, bootstrap_or_join, check_empty, is_ignorable};
use crate::Replica;
use crate::config::ReplicaConfig;
use crate::leadership::timeouts::{RESPONSE_WAIT_MAX, Timeouts};
use crate::peers::NO_MEMBER;
use crate::peers::occupant::{self, KnownCluster, Occupant, Survey};
use crate::reads::serving::Serving;

/// The subdirectory that keeps the data of the last removed member.
pub(super) const REMOVED: &str = "removed";

/// Like [`bootstrap_or_join`], but first finds this member's id. Also returns the configuration with that id.
///
/// # Errors
/// The data directory is unusable, or belongs to a cluster of another name.
pub async fn assign(
    config: &ReplicaConfig,
    environment: &Environment,
    transport: Arc<dyn PeerTransport>,
    switch: &PeerSwitch,
) -> Result<(ReplicaConfig, Bootstrapped), BootstrapError> {
    let directory = &config.data_dir;
    let stored = || bootstrap_file::read(&DiskFiles, directory);
    let mut peers = Peers::new(config, transport.as_ref());
    let mut is_removed = is_moving_aside(&DiskFiles, directory);
    if !is_removed && let Some(record) = stored()?.filter(|record| record.is_member) {
        let survey = peers.survey().await;
        is_removed = is_obsolete(&survey, record.cluster, record.id);
        if !is_removed {
            let config = as_existing(config, &record, &survey);
            let started =
                bootstrap_or_join(&config, environment, transport.clone(), switch, &DiskFiles).await?;
            return Ok((config, started));
        }
    }
    if is_removed {
        let path = directory.join(REMOVED);
        tracing::warn!("this member is no longer in its cluster; moving its data to {}", path.display());
        move_aside(directory).map_err(|source| BootstrapFileError::Io { path, source })?;
    }
    if stored()?.is_none() {
        check_empty(&DiskFiles, directory)?;
    }
    let mut backoff = Backoff::BACKGROUND;
    let log = LogThrottle::default();
    loop {
        switch.set(Arc::new(Occupant::empty(config, NO_MEMBER)));
        let reason = match choose(config, stored()?.as_ref(), &peers.survey().await) {
            Err(reason) => reason,
            Ok(chosen) => tokio::select! {
                started = bootstrap_or_join(&chosen, environment, transport.clone(), switch, &DiskFiles) => match started {
                    Ok(started) => return Ok((chosen.clone(), started)),
                    // The peer's membership was outdated.
                    Err(BootstrapError::DiskLost { .. }) => NOT_ADDED.to_owned(),
                    Err(error @ BootstrapError::Disagreement { .. }) => error.to_string(),
                    Err(error) => return Err(error),
                },
                () = peers.until_withdrawn(chosen.member) => continue,
            },
        };
        if log.admit() || switch.waits_for() != reason {
            tracing::info!("{reason}");
        }
        switch.set_waits_for(&reason);
        backoff.wait().await;
    }
}

/// Resolves when one of the configured `peers` confirms that this member's data is obsolete.
pub async fn until_obsolete(replica: &Replica, config: &ReplicaConfig) {
    let mut peers = Peers::new(config, replica.peers().transport.as_ref());
    let mut serving = replica.serving();
    let mut backoff = Backoff::BACKGROUND;
    loop {
        // The sender lives as long as the replica.
        let _ = serving.wait_for(|serving| *serving != Serving::Current).await;
        backoff.wait().await;
        if is_obsolete(&peers.survey().await, replica.cluster(), replica.peers().node.member.0) {
            return;
        }
    }
}

/// Queries the other servers in the setting `peers`.
struct Peers<'a> {
    config: &'a ReplicaConfig,
    transport: &'a dyn PeerTransport,
    timeout: Duration,
}

impl<'a> Peers<'a> {
    fn new(config: &'a ReplicaConfig, transport: &'a dyn PeerTransport) -> Peers<'a> {
        Peers { config, transport, timeout: Timeouts::unmeasured(config.timing).request() }
    }

    async fn survey(&mut self) -> Survey {
        let ReplicaConfig { peers, advertise, cluster_name, .. } = self.config;
        let others = peers.iter().filter(|peer| **peer != advertise.peer).cloned().collect();
        let survey =
            occupant::survey(self.transport, cluster_id::by_name(cluster_name), others, self.timeout).await;
        // No delay is measured yet, so the timeout may be too short. It grows only while no member of a cluster
        // responds, because one response is enough.
        if newest(&survey).is_none()
            && survey.values().any(|found| matches!(found, Err(PeerError::Timeout(_))))
        {
            self.timeout = (2 * self.timeout).min(RESPONSE_WAIT_MAX);
        }
        survey
    }

    /// Resolves when a running cluster does not, or no longer, offer the id `member` to this server.
    async fn until_withdrawn(&mut self, member: MemberId) {
        let mut backoff = Backoff::BACKGROUND;
        loop {
            backoff.wait().await;
            let survey = self.survey().await;
            let record = bootstrap_file::read(&DiskFiles, &self.config.data_dir).ok().flatten();
            let chosen = choose(self.config, record.as_ref(), &survey);
            if newest(&survey).is_some() && !chosen.is_ok_and(|chosen| chosen.member == member) {
                return;
            }
        }
    }
}

const NOT_ADDED: &str = "this member is not in the cluster yet; if its data directory should not be empty, mount the \
     volume and restart it. Otherwise run `quorate cluster reconcile`, or restore the cluster if a majority of its \
     disks is lost";

/// Returns the configuration with which an empty member bootstraps or joins, or what it waits for.
fn choose(
    config: &ReplicaConfig,
    record: Option<&BootstrapRecord>,
    survey: &Survey,
) -> Result<ReplicaConfig, String> {
    let own = &config.advertise;
    if let Some(cluster) = newest(survey) {
        match record.filter(|record| cluster.incarnation_ids.get(&record.id) == Some(&record.incarnation_id))
        {
            // The others have completed a bootstrap in which this disk took part.
            Some(_) if cluster.members.is_empty() => {}
            // This disk took part in the bootstrap, and its id is still in the cluster.
            Some(record) if cluster.members.contains_key(&record.id) => {
                return Ok(with_id(config, record.id, false, cluster.members.clone()));
            }
            // Any other disk may only take the id of a learner that was added for this address.
            _ => {
                let offered = cluster
                    .members
                    .iter()
                    .rfind(|(id, at)| at.peer == own.peer && cluster.learners.contains(id));
                return Ok(with_id(config, *offered.ok_or(NOT_ADDED)?.0, true, contacts(config, survey)));
            }
        }
    }
    // The cluster that removed this member may live on at addresses that `peers` does not list.
    if config.data_dir.join(REMOVED).exists() {
        return Err(format!(
            "this member was removed, and none of its peers is a member; update peers, or delete \
             DATA_DIR/{REMOVED} to bootstrap a new cluster"
        ));
    }
    // This comes first, because a member that is listed under another address would wait for itself.
    let Some((own_id, _)) = (1..).zip(&config.peers).find(|(_, peer)| **peer == own.peer) else {
        return Err(format!(
            "no cluster runs, and peers does not list {}, the address of this member; add it, or set peer_listen or \
             peer_advertise to this member's entry",
            own.peer
        ));
    };
    let mut members = BTreeMap::new();
    for (id, peer) in (1..).zip(&config.peers) {
        let waiting = |reason: &str| format!("the first start needs all peers; waiting for {peer}: {reason}");
        let address = match survey.get(peer) {
            // The survey omits only this member's own address.
            None => own,
            Some(Err(error)) => return Err(waiting(&error.to_string())),
            Some(Ok(found)) if found.address.peer != *peer => {
                return Err(waiting(&format!("it advertises {}; set peer_advertise", found.address.peer)));
            }
            Some(Ok(found)) if found.cluster.is_none() && found.peers != config.peers => {
                return Err(waiting("it has another list of peers"));
            }
            Some(Ok(found)) => &found.address,
        };
        members.insert(id, MemberAddress { name: format!("member-{id}"), ..address.clone() });
    }
    Ok(with_id(config, own_id, false, members))
}

/// Returns the configuration of the member whose data directory has `record`.
fn as_existing(config: &ReplicaConfig, record: &BootstrapRecord, survey: &Survey) -> ReplicaConfig {
    // The record lists only the initial members, so any other member has joined.
    if !record.incarnation_ids.contains_key(&record.id) {
        return with_id(config, record.id, true, contacts(config, survey));
    }
    let addresses =
        config.peers.iter().map(|peer| MemberAddress { peer: peer.clone(), ..Default::default() });
    with_id(config, record.id, false, record.incarnation_ids.keys().copied().zip(addresses).collect())
}

fn with_id(
    config: &ReplicaConfig,
    id: u64,
    join: bool,
    initial_members: BTreeMap<u64, MemberAddress>,
) -> ReplicaConfig {
    ReplicaConfig { member: MemberId(id), join, initial_members, ..config.clone() }
}

/// Returns the members that a joining one contacts: all but those whose address another server has taken.
fn contacts(config: &ReplicaConfig, survey: &Survey) -> BTreeMap<u64, MemberAddress> {
    let mut members = newest(survey).map(|cluster| cluster.members.clone()).unwrap_or_default();
    members.retain(|id, at| {
        at.peer != config.advertise.peer
            && !matches!(survey.get(&at.peer), Some(Ok(found)) if found.member != *id)
    });
    members
}

fn clusters(survey: &Survey) -> impl Iterator<Item = &KnownCluster> {
    survey.values().flatten().filter_map(|found| found.cluster.as_ref())
}

/// Returns the latest membership that a peer knows. A restored cluster is newer than the one that it came from.
fn newest(survey: &Survey) -> Option<&KnownCluster> {
    clusters(survey).max_by_key(|cluster| (cluster.ancestors.len(), cluster.index))
}

/// Returns whether `member` was removed from `cluster`, or a restored cluster has replaced `cluster`. One
/// restored member may be a mistake, but a second one was added by an admin.
fn is_obsolete(survey: &Survey, cluster: u128, member: u64) -> bool {
    let is_successor = |known: &&KnownCluster| known.ancestors.contains(&cluster) && known.members.len() > 1;
    clusters(survey).any(|known| known.id == cluster && known.removed.contains(&member))
        || clusters(survey).filter(is_successor).count() > 1
}

/// Returns whether [`move_aside`] was interrupted.
pub(crate) fn is_moving_aside(files: &dyn Files, directory: &Path) -> bool {
    files.list(&temporary_name(&directory.join(REMOVED))).is_ok()
}

/// Moves a member's files to [`REMOVED`]. The temporary directory shows the next start that a move was interrupted.
fn move_aside(directory: &Path) -> io::Result<()> {
    let target = directory.join(REMOVED);
    let temporary = temporary_name(&target);
    fs::create_dir_all(&temporary)?;
    fs::File::open(directory)?.sync_all()?;
    if target.exists() {
        fs::remove_dir_all(&target)?;
    }
    for entry in fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()? {
        if !is_ignorable(&entry.file_name().to_string_lossy()) {
            fs::rename(entry.path(), temporary.join(entry.file_name()))?;
        }
    }
    fs::File::open(directory)?.sync_all()?;
    fs::rename(temporary, target)
}
