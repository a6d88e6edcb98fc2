//! Sends and handles handshakes, and records their results in the peer table.
//!
//! A starting member sends every other member a handshake with its cluster id, its addresses, and the boot
//! counter (number of starts) stored on its disk. There are four outcomes:
//!
//! - The peer knows of a later boot. The member's disk was rolled back to an older copy, so the member stops.
//! - The peer was restored from a backup of this cluster, and now forms a new one. The member fails to start,
//!   and the operator must choose which of the two clusters to keep.
//! - The peer belongs to another cluster. The two exchange no messages, and both cluster ids are logged.
//! - Otherwise, the two may exchange Raft messages.
//!
//! Handshakes are repeated, and supply the measurements of [`crate::timing`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use quorate_runtime::backoff::Backoff;
use quorate_storage::boot_counter_file::BootCounter;
use quorate_transport::peer::PeerError;
use tokio::time::{Instant, sleep_until};

use crate::Inner;
use crate::bootstrap::BootstrapError;
use crate::handshake::{self, Greeting};
use crate::messages::Envelope;
use crate::timing::RESPONSE_WAIT_MAX;

/// The delay between a change in the peer table and the handshake that it triggers.
const CHANGE_DELAY: Duration = Duration::from_millis(10);
/// How often a successful handshake is repeated, because addresses, releases and delays change.
const REFRESH: Duration = Duration::from_secs(2);

/// The outcome of a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HandshakeOutcome {
    /// The peer responded and accepted this member.
    Accepted,
    /// The expected peer did not respond.
    No,
}

impl Inner {
    /// Handles a peer's handshake and returns the encoded response.
    pub(crate) fn handle_handshake(&self, from: u64, bytes: &[u8]) -> Result<Bytes, PeerError> {
        let theirs = handshake::read(bytes)?;
        let mut response = self.handshake_message();
        if handshake::id_of(&theirs.cluster) == Some(self.cluster) {
            self.peer_table.set_zookeeper_address(from, &theirs.zookeeper);
            let known = self.peer_table.of(from);
            response.your_start = handshake::boot_to_wire(self.latest_boot(from));
            response.reached_you_at = known.reached_at.unwrap_or_default();
            let announced = theirs.address.map(handshake::address_from_wire);
            if !known.has_accepted || known.announced != announced {
                // The update wakes the handshake task, which then contacts this peer and also tries its
                // announced address.
                self.peer_table.update(from, |other| other.announced = announced);
            }
        }
        Ok(response.encode_to_vec().into())
    }

    fn handshake_message(&self) -> Greeting {
        let own = &self.peer_table.own;
        let cluster = self.local.cluster();
        let (cluster_version, ancestors) = (cluster.cluster_version.0, cluster.ancestors.clone());
        Greeting {
            rules: cluster_version,
            cluster: handshake::id_bytes(self.cluster),
            came_from: ancestors.into_iter().map(handshake::id_bytes).collect(),
            found: match own.boot_counter {
                BootCounter::Latest(found) => handshake::boot_to_wire(found),
                BootCounter::Bootstrapped | BootCounter::RolledBack { .. } => None,
            },
            address: self.advertised_address().map(handshake::address_to_wire),
            wall_clock_ms: Some(self.clock.wall().0),
            sync_us: self.timing.own_sync().map_or(0, |sync| sync.as_micros() as u64),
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
        let envelope = Envelope { cluster: self.cluster, from: self.member.0, to: member };
        for address in addresses {
            let sent = Instant::now();
            let theirs = match handshake::exchange(
                self.transport.as_ref(),
                &address,
                &envelope,
                &own,
                timeout,
            )
            .await
            {
                Ok(theirs) => theirs,
                Err(error @ PeerError::Incompatible) => {
                    self.peer_table
                        .warn_once(member, format!("cannot use member {member} at {address}: {error}"));
                    continue;
                }
                Err(error) => {
                    tracing::debug!(%error, member, address, "handshake failed");
                    continue;
                }
            };
            if theirs.member == member {
                self.timing.record(member, sent.elapsed(), Duration::from_micros(theirs.sync_us));
            }
            let cluster = handshake::id_of(&theirs.cluster);
            if theirs.came_from.iter().any(|id| handshake::id_of(id) == Some(self.cluster)) {
                return Err(BootstrapError::ClusterRestored {
                    member: self.member.0,
                    cluster: self.cluster,
                    restored: cluster.unwrap_or_default(),
                    address,
                });
            }
            if cluster.is_some_and(|cluster| cluster != self.cluster) {
                self.peer_table.warn_once(
                    member,
                    format!(
                        "expected member {member} of this cluster ({:032x}) at {address}, but found member {} of \
                         another cluster ({:032x}); check initial_cluster on both",
                        self.cluster,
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
            // A late response does not show when the peer read its clock.
            if let Some(wall_ms) = theirs.wall_clock_ms
                && sent.elapsed() < self.timing.of_peer(member).request()
            {
                self.clock.record_sample(member, wall_ms, sent, Instant::now());
            }
            self.peer_table.set_zookeeper_address(member, &theirs.zookeeper);
            return Ok(Some((address, theirs)));
        }
        Ok(None)
    }

    /// Performs a handshake with one peer, and checks this member's boot counter against the peer's record.
    async fn handshake_with(
        &self,
        member: u64,
        addresses: Vec<String>,
        timeout: Duration,
    ) -> Result<HandshakeOutcome, BootstrapError> {
        let Some((address, theirs)) = self.find(member, addresses, timeout).await? else {
            return Ok(HandshakeOutcome::No);
        };
        self.check_rollback(handshake::boot_from_wire(theirs.your_start))?;
        self.record_handshake(member, address, theirs.reached_you_at);
        Ok(HandshakeOutcome::Accepted)
    }

    /// Returns a fresh handshake response from every member, including this one; `None` for unreachable
    /// members.
    pub(crate) async fn handshake_responses(&self) -> BTreeMap<u64, Option<Greeting>> {
        let stored = self.membership();
        let others =
            self.others().into_iter().filter(|(member, _)| stored.membership().get_node(member).is_some());
        let pending = others.map(|(member, addresses)| async move {
            // A member of another cluster counts as unreachable.
            let timeout = self.timing.of_peer(member).request();
            (member, self.find(member, addresses, timeout).await.ok().flatten().map(|(_, response)| response))
        });
        let mut responses: BTreeMap<u64, Option<Greeting>> =
            futures_util::future::join_all(pending).await.into_iter().collect();
        responses.insert(self.member.0, Some(self.handshake_message()));
        responses
    }

    fn record_handshake(&self, member: u64, address: String, reaches_us_at: String) {
        let known = self.peer_table.of(member);
        let has_changed = !known.has_accepted
            || known.reached_at.as_deref() != Some(&*address)
            || known.reaches_us_at != reaches_us_at;
        if has_changed {
            self.peer_table.update(member, |other| {
                other.has_accepted = true;
                other.reached_at = Some(address);
                other.reaches_us_at = reaches_us_at;
            });
        }
    }

    /// Attempts one handshake with every peer. The member does not serve before this returns.
    ///
    /// # Errors
    /// [`BootstrapError`] if this member must not take part in the cluster.
    pub(crate) async fn handshake_with_all(&self) -> Result<(), BootstrapError> {
        let handshakes = self.others().into_iter().map(|(member, addresses)| {
            self.handshake_with(member, addresses, self.timing.of_peer(member).request())
        });
        for outcome in futures_util::future::join_all(handshakes).await {
            outcome?;
        }
        let missing = self.peer_table.peers_missing();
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

    /// Returns whether a majority of the voters, counting this member, have accepted its handshake.
    pub(super) fn is_accepted_by_majority(&self) -> bool {
        let stored = self.membership();
        let mut voters: BTreeSet<u64> = stored.membership().voter_ids().collect();
        if voters.is_empty() {
            voters = self.peer_table.own.initial_members.keys().copied().collect();
        }
        let trusting = voters
            .iter()
            .filter(|voter| **voter == self.member.0 || self.peer_table.has_accepted(**voter))
            .count();
        trusting * 2 > voters.len() || voters.is_empty()
    }

    /// Checks that this member may accept Raft messages from `member`, which normally requires a completed
    /// handshake with it.
    ///
    /// If the address of `member` is unknown, no handshake can be sent to it. In that case it is enough that
    /// a majority of the known voters has accepted this member's handshake.
    pub(crate) async fn check_sender(&self, member: u64) -> Result<(), PeerError> {
        match self.peer_table.check(member).await {
            Err(_) if self.is_accepted_by_majority() && !self.others().contains_key(&member) => Ok(()),
            checked => checked,
        }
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
pub(crate) async fn run(inner: Arc<Inner>) {
    let mut changes = inner.peer_table.changes.subscribe();
    let mut leadership = inner.leadership.clone();
    let mut schedules: BTreeMap<u64, Schedule> = BTreeMap::new();
    let mut in_flight = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        let others = inner.others();
        // Drop the schedules of removed members.
        schedules.retain(|member, _| others.contains_key(member));
        inner.timing.set_peers(|member| others.contains_key(&member), inner.voters());
        for (member, addresses) in others {
            let backoff = Backoff::new(10 * CHANGE_DELAY, REFRESH);
            let schedule = schedules.entry(member).or_insert(Schedule {
                due: now,
                backoff,
                overdue: None,
                is_waiting_long: false,
            });
            if schedule.overdue.unwrap_or(schedule.due) <= now {
                let usual = inner.timing.of_peer(member).request();
                let is_long = !std::mem::replace(&mut schedule.is_waiting_long, true);
                schedule.overdue = Some(now + usual);
                let handshake = inner.handshake_with(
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
            .unwrap_or(now + REFRESH);
        tokio::select! {
            biased;
            Some((member, is_long, outcome)) = in_flight.next() => {
                let succeeded = match outcome {
                    Ok(outcome) => outcome == HandshakeOutcome::Accepted,
                    Err(error @ BootstrapError::ClusterRestored { .. }) => {
                        // This error prevents startup, but a member that is already running only logs it.
                        inner.peer_table.warn_once(member, error.to_string());
                        true
                    }
                    Err(error) => {
                        inner.fatal.send_replace(Some(error.to_string()));
                        return;
                    }
                };
                if let Some(schedule) = schedules.get_mut(&member) {
                    schedule.overdue = None;
                    schedule.is_waiting_long &= !is_long;
                    schedule.due = if succeeded {
                        schedule.backoff.reset();
                        inner.ticker.next(REFRESH).deadline()
                    } else {
                        Instant::now() + schedule.backoff.next_delay()
                    };
                }
                inner.update_addresses().await;
            }
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
                for (member, schedule) in &mut schedules {
                    let other = inner.peer_table.of(*member);
                    let has_moved = other.announced.is_some_and(|announced| other.reached_at != Some(announced.peer));
                    if !other.has_accepted || has_moved {
                        schedule.due = schedule.due.min(Instant::now() + CHANGE_DELAY);
                    }
                }
            }
            changed = leadership.changed() => {
                if changed.is_err() {
                    return;
                }
                inner.update_addresses().await;
            }
            () = sleep_until(next) => {}
        }
    }
}
