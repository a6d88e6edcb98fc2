//! Sends and handles handshakes, and records their results in the peer table.
//!
//! A starting member sends every other member a handshake with its cluster id, its addresses, and the boot
//! counter (number of starts) stored on its disk. There are five outcomes:
//!
//! - The peer knows of a later boot. The member's disk was rolled back to an older copy, so the member stops.
//! - The peer was restored from a backup of this cluster, and now forms a new one. If such peers outnumber
//!   the running ones of its own cluster, the member fails to start, and the operator must choose one cluster.
//! - The peer belongs to another cluster. The two exchange no messages, and both cluster ids are logged.
//! - The peer runs a release that cannot follow the upgrade which this member needs, so the member stops.
//! - Otherwise, the two may exchange Raft messages.
//!
//! Handshakes are repeated, and supply the measurements of [`crate::leadership::timing`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use quorate_core::cluster::version::MINIMUM_VERSION;
use quorate_core::id::MemberId;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::ticker::Ticker;
use quorate_state::local_state::LocalState;
use quorate_storage::boot_counter_file::BootCounter;
use quorate_transport::peer::PeerError;
use tokio::time::{Instant, sleep_until};

use super::Peers;
use super::boots::Boots;
use super::handshake::{self, Greeting, MemberVersion};
use super::messages::{PeerRequest, PeerResponse};
use crate::bootstrap::BootstrapError;
use crate::leadership::timeouts::{MEASURING_INTERVAL, RESPONSE_WAIT_MAX};
use crate::proposals::cluster_clock::ClusterClock;

/// The delay between a change in the peer table and the handshake that it triggers.
const CHANGE_DELAY: Duration = Duration::from_millis(10);
/// The first delay after a failed handshake. It grows up to [`MEASURING_INTERVAL`].
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);

/// Exchanges handshakes with the other members.
pub(crate) struct Handshaker {
    pub peers: Arc<Peers>,
    pub boots: Arc<Boots>,
    pub clock: Arc<ClusterClock>,
    pub local: Arc<LocalState>,
}

impl Handshaker {
    /// Handles a peer's handshake and returns the encoded response.
    pub(crate) fn handle(&self, from: u64, bytes: &[u8]) -> Result<Bytes, PeerError> {
        let theirs = handshake::read(bytes)?;
        let mut response = self.handshake_message();
        if handshake::id_of(&theirs.cluster) == Some(self.peers.cluster) {
            self.peers.table.set_zookeeper_address(from, &theirs.zookeeper);
            let known = self.peers.table.of(from);
            response.your_start = handshake::boot_to_wire(self.boots.latest(from));
            response.reached_you_at = known.reached_at.unwrap_or_default();
            let announced = theirs.address.map(handshake::address_from_wire);
            if !known.has_accepted || known.announced != announced {
                // The update wakes the handshake task, which then contacts this peer and also tries its
                // announced address.
                self.peers.table.update(from, |other| other.announced = announced);
            }
        }
        Ok(response.encode_to_vec().into())
    }

    fn handshake_message(&self) -> Greeting {
        let own = &self.peers.table.own;
        let cluster = self.local.cluster();
        let cluster_version = cluster.cluster_version.0;
        let ancestors = cluster.ancestors.clone();
        Greeting {
            rules: cluster_version,
            cluster: handshake::id_bytes(self.peers.cluster),
            came_from: ancestors.into_iter().map(handshake::id_bytes).collect(),
            found: match own.boot_counter {
                BootCounter::Latest(found) => handshake::boot_to_wire(found),
                BootCounter::Bootstrapped | BootCounter::RolledBack { .. } => None,
            },
            address: self.peers.advertised_address().map(handshake::address_to_wire),
            wall_clock_ms: Some(self.clock.wall().0),
            sync_us: self.peers.timing.expected_sync().as_micros() as u64,
            pause_us: self.peers.timing.own_pause().as_micros() as u64,
            zookeeper: own.address.zookeeper.clone(),
            ..handshake::base_message(own.member)
        }
    }

    /// Tries a handshake with `member` at each address. Returns the first address at which it responds, and
    /// the response.
    async fn find(
        &self,
        member: u64,
        addresses: Vec<String>,
        timeout: Duration,
    ) -> Result<Option<(String, Greeting)>, BootstrapError> {
        let own = self.handshake_message();
        let envelope = self.peers.envelope(member);
        for address in addresses {
            let sent = Instant::now();
            let theirs =
                match handshake::exchange(self.peers.transport.as_ref(), &address, &envelope, &own, timeout)
                    .await
                {
                    Ok(theirs) => theirs,
                    Err(error @ PeerError::Incompatible) => {
                        self.peers
                            .table
                            .warn_once(member, format!("cannot use member {member} at {address}: {error}"));
                        continue;
                    }
                    Err(error) => {
                        tracing::debug!(%error, member, address, "handshake failed");
                        continue;
                    }
                };
            if theirs.member == member {
                let [sync, pause] = [theirs.sync_us, theirs.pause_us].map(Duration::from_micros);
                self.peers.timing.record(member, sent.elapsed(), sync, pause);
            }
            let cluster = handshake::id_of(&theirs.cluster);
            if theirs.came_from.iter().any(|id| handshake::id_of(id) == Some(self.peers.cluster)) {
                return Err(BootstrapError::ClusterRestored {
                    member: self.peers.node.member.0,
                    cluster: self.peers.cluster,
                    restored: cluster.unwrap_or_default(),
                    address,
                });
            }
            if cluster.is_some_and(|cluster| cluster != self.peers.cluster) {
                self.peers.table.warn_once(
                    member,
                    format!(
                        "expected member {member} of this cluster ({:032x}) at {address}, but found member {} of \
                         another cluster ({:032x}); check initial_cluster on both",
                        self.peers.cluster,
                        theirs.member,
                        cluster.unwrap_or_default()
                    ),
                );
                continue;
            }
            if cluster.is_none() || theirs.member != member {
                tracing::debug!(
                    member,
                    address,
                    answered = theirs.member,
                    "handshake ignored: the address belongs to a different member, or the member is still starting"
                );
                continue;
            }
            // After the upgrade, it is the old peer that stops, when it receives the upgrade's entry.
            if theirs.rules_newest < MINIMUM_VERSION.0 && own.rules < MINIMUM_VERSION.0 {
                return Err(BootstrapError::PeerTooOld { peer: member, release: theirs.release });
            }
            // A late response does not show when the peer read its clock.
            if let Some(wall_ms) = theirs.wall_clock_ms
                && !self.peers.timing.of_peer(member).is_starved()
                && sent.elapsed() < self.peers.timing.of_peer(member).request()
            {
                self.clock.record_sample(member, wall_ms, sent, Instant::now());
            }
            self.peers.table.set_zookeeper_address(member, &theirs.zookeeper);
            return Ok(Some((address, theirs)));
        }
        Ok(None)
    }

    /// Performs a handshake with one peer, and checks this member's boot counter against the peer's record.
    /// Returns whether the expected peer responded and accepted this member.
    async fn handshake_with(
        &self,
        member: u64,
        addresses: Vec<String>,
        timeout: Duration,
    ) -> Result<bool, BootstrapError> {
        let Some((address, theirs)) = self.find(member, addresses, timeout).await? else {
            return Ok(false);
        };
        self.boots.check_rollback(handshake::boot_from_wire(theirs.your_start))?;
        self.record_handshake(member, address, theirs.reached_you_at);
        Ok(true)
    }

    /// Returns the versions of every member, including this one, from fresh handshakes.
    pub(crate) async fn member_versions(&self) -> Vec<MemberVersion> {
        let stored = self.peers.node.membership();
        let others = self.peers.others().into_iter().filter(|(member, _)| stored.get_node(member).is_some());
        let pending = others.map(|(member, addresses)| async move {
            // A member of another cluster counts as unreachable.
            let timeout = self.peers.timing.of_peer(member).request();
            (member, self.find(member, addresses, timeout).await.ok().flatten().map(|(_, response)| response))
        });
        let mut responses: BTreeMap<u64, Option<Greeting>> =
            futures_util::future::join_all(pending).await.into_iter().collect();
        responses.insert(self.peers.node.member.0, Some(self.handshake_message()));
        responses
            .into_iter()
            .map(|(member, response)| MemberVersion::new(MemberId(member), response))
            .collect()
    }

    fn record_handshake(&self, member: u64, address: String, reaches_us_at: String) {
        let known = self.peers.table.of(member);
        let has_changed = !known.has_accepted
            || known.reached_at.as_deref() != Some(&*address)
            || known.reaches_us_at != reaches_us_at;
        if has_changed {
            self.peers.table.update(member, |other| {
                other.has_accepted = true;
                other.reached_at = Some(address);
                other.reaches_us_at = reaches_us_at;
            });
        }
    }

    /// Counts the peers that have finished their own start: only those respond with a full report.
    async fn count_running_peers(&self) -> usize {
        let request = &PeerRequest::Report(Bytes::new());
        let reports = self.peers.others().into_keys().map(|member| self.peers.query(member, request));
        let reports = futures_util::future::join_all(reports).await;
        reports.iter().filter(|report| matches!(report, Ok(PeerResponse::Report(_)))).count()
    }

    /// Attempts one handshake with every peer. The member does not serve before this returns.
    ///
    /// # Errors
    /// [`BootstrapError`] if this member must not take part in the cluster.
    pub(crate) async fn handshake_with_all(&self) -> Result<(), BootstrapError> {
        let handshakes = self.peers.others().into_iter().map(|(member, addresses)| {
            self.handshake_with(member, addresses, self.peers.timing.of_peer(member).request())
        });
        let mut restored = Vec::new();
        for outcome in futures_util::future::join_all(handshakes).await {
            match outcome {
                Err(error @ BootstrapError::ClusterRestored { .. }) => restored.push(error),
                outcome => _ = outcome?,
            }
        }
        if !restored.is_empty() && restored.len() > self.count_running_peers().await {
            return Err(restored.swap_remove(0));
        }
        let missing = self.peers.table.peers_missing();
        if missing > 0 {
            tracing::warn!(
                missing,
                "this data directory was last used before the cluster's bootstrap finished, so it may be an \
                 outdated copy; this member does not vote until more of the initial members are \
                 running"
            );
        }
        Ok(())
    }
}

/// The handshake schedule for one peer.
struct Schedule {
    due: Instant,
    backoff: Backoff,
    /// When the handshake in flight becomes overdue. Another one may then start, but a late response still counts.
    overdue: Option<Instant>,
    /// Whether a handshake is in flight that waits for up to [`RESPONSE_WAIT_MAX`]. One is enough to measure
    /// a round trip that has grown, so the others end when they are overdue.
    is_waiting_long: bool,
}

/// Runs handshakes until shutdown: with backoff for unreachable peers, and periodically for the rest.
/// Returns only if this member must stop.
pub(crate) async fn run(handshaker: Arc<Handshaker>, ticker: Ticker) -> Result<(), BootstrapError> {
    let peers = &handshaker.peers;
    let mut changes = peers.table.changes();
    let mut leadership = peers.node.leadership.clone();
    let mut schedules: BTreeMap<u64, Schedule> = BTreeMap::new();
    let mut in_flight = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        let others = peers.others();
        // Drop the schedules of removed members.
        schedules.retain(|member, _| others.contains_key(member));
        peers.timing.set_peers(|member| others.contains_key(&member), peers.node.voters());
        for (member, addresses) in others {
            let backoff = Backoff::new(RETRY_DELAY_MIN, MEASURING_INTERVAL);
            let schedule = schedules.entry(member).or_insert(Schedule {
                due: now,
                backoff,
                overdue: None,
                is_waiting_long: false,
            });
            if schedule.overdue.unwrap_or(schedule.due) <= now {
                let usual = peers.timing.of_peer(member).request();
                let is_long = !std::mem::replace(&mut schedule.is_waiting_long, true);
                // If the previous handshake is still in flight, it is overdue.
                if schedule.overdue.replace(now + usual).is_some() {
                    peers.timing.suspect(member);
                }
                let handshake = handshaker.handshake_with(
                    member,
                    addresses,
                    if is_long { RESPONSE_WAIT_MAX.max(usual) } else { usual },
                );
                in_flight.push(async move { (member, is_long, handshake.await) });
            }
        }
        let next = schedules
            .values()
            .map(|schedule| schedule.overdue.unwrap_or(schedule.due))
            .min()
            .unwrap_or(now + MEASURING_INTERVAL);
        tokio::select! {
            biased;
            Some((member, is_long, outcome)) = in_flight.next() => {
                let succeeded = match outcome {
                    Ok(is_accepted) => is_accepted,
                    Err(error @ BootstrapError::ClusterRestored { .. }) => {
                        // This error prevents startup, but a member that is already running only logs it.
                        peers.table.warn_once(member, error.to_string());
                        true
                    }
                    Err(error) => return Err(error),
                };
                if let Some(schedule) = schedules.get_mut(&member) {
                    schedule.overdue = None;
                    schedule.is_waiting_long &= !is_long;
                    schedule.due = if succeeded {
                        schedule.backoff.reset();
                        ticker.next(MEASURING_INTERVAL).deadline()
                    } else {
                        peers.timing.suspect(member);
                        Instant::now() + schedule.backoff.next_delay()
                    };
                }
            }
            Ok(()) = changes.changed() => {
                for (member, schedule) in &mut schedules {
                    let other = peers.table.of(*member);
                    let has_moved = other.announced.is_some_and(|announced| other.reached_at != Some(announced.peer));
                    if !other.has_accepted || has_moved {
                        schedule.due = schedule.due.min(Instant::now() + CHANGE_DELAY);
                    }
                }
            }
            // A new member may lead, or the membership may have changed.
            Ok(()) = leadership.changed() => {}
            () = sleep_until(next) => {}
        }
    }
}
