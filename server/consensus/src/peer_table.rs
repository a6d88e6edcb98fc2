//! The peer table. After each boot, a member completes a handshake with a peer before they exchange Raft
//! messages.
//!
//! ```text
//!   booting member ── handshake{cluster id, boot counter on disk, addresses} ──▶ every other member
//!        peer knows a later boot             → the disk was rolled back: the member stops
//!        peer was restored from this cluster → the member does not serve until the operator chooses
//!        peer is in another cluster          → no messages are exchanged, both ids are logged
//!        otherwise                           → the two may exchange Raft messages
//! ```
//! Once a majority has responded, the member increments its boot counter: first on disk, then through the
//! log. A rollback goes undetected if the copy was made since the latest boot, or if the peers have not
//! learned of that boot; see docs/operations.md.
//!
//! A directory with no recorded boot comes from an interrupted bootstrap, or is a copy made during bootstrap.
//! Unless this process created the directory, the member exchanges no Raft messages until enough peers have
//! responded that every possible quorum contains one of them.
//!
//! An address that a member announces is used only after a peer has reached the member at that address. The
//! leader then writes the address into the membership.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use quorate_core::cluster::Boot;
use quorate_core::cluster_version::ClusterVersion;
use quorate_core::command::{Command, Operation, Origin};
use quorate_storage::boot_counter_file::BootCounter;
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::PeerError;
use quorate_transport::rejection::Rejection;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Inner;
use crate::bootstrap::BootstrapError;
use crate::handshake::{self, Greeting, HandshakeResponse};
use crate::messages::Envelope;
use crate::reconfiguration::Change;

/// The initial delay before a failed handshake is retried. It doubles up to [`REFRESH`].
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
/// The delay between a change in the peer table and the handshake that it triggers.
const CHANGE_DELAY: Duration = Duration::from_millis(10);
/// How often a successful handshake is repeated, because addresses and releases change.
const REFRESH: Duration = Duration::from_secs(10);
/// How long a Raft message waits for the handshake with its peer.
const HANDSHAKE_WAIT: Duration = Duration::from_millis(50);
/// How often the record of this member's boot is proposed again until it has been applied locally.
const BOOT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum pause before rechecking whether the cluster version supports boot records.
const VERSION_POLL_DELAY: Duration = Duration::from_millis(20);

/// This member's identity and boot state at startup.
#[derive(Debug)]
pub struct LocalMember {
    /// This member's id.
    pub member: u64,
    /// The cluster id.
    pub cluster: u128,
    /// The boot counter found on disk.
    pub boot_counter: BootCounter,
    /// Whether the data directory is known not to be an old copy of a voter's; see
    /// [`Bootstrapped::is_verified`](crate::bootstrap::Bootstrapped::is_verified).
    pub is_verified: bool,
    /// A random value that identifies this boot.
    pub mark: u64,
    /// This member's configured addresses.
    pub address: AdvertisedAddress,
    /// The initial members listed in the configuration.
    pub initial_members: BTreeMap<u64, MemberAddress>,
}

impl LocalMember {
    /// Returns whether the cluster has recorded a boot that is missing from this disk, which indicates a
    /// rollback.
    fn is_rolled_back(&self, known: Boot) -> bool {
        let found = self.latest_boot();
        known.mark != self.mark && known != found && known.number >= found.number
    }

    /// Returns the latest boot recorded on this member's disk. A boot is written to disk before it is
    /// proposed to the cluster.
    fn latest_boot(&self) -> Boot {
        match self.boot_counter {
            BootCounter::Latest(found) => found,
            BootCounter::Bootstrapped | BootCounter::RolledBack { .. } => Boot::default(),
        }
    }

    /// Returns how many peers must accept this member's handshake before it exchanges Raft messages with any
    /// peer.
    fn peers_required(&self) -> usize {
        if self.is_verified || self.boot_counter != BootCounter::Bootstrapped {
            return 0;
        }
        // If this member's first boot was committed, at least `members / 2` peers know of it. Require enough
        // responses that one of those peers must be among them.
        let members = self.initial_members.len();
        (members - members / 2).min(members.saturating_sub(1))
    }
}

/// The addresses that this member announces, from its configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdvertisedAddress {
    /// The address for peers.
    pub peer: String,
    /// The address for clients.
    pub client: String,
    /// The address for ZooKeeper clients, in ZooKeeper's format; empty if there is none.
    pub zookeeper: String,
    /// Whether the addresses were inferred from the listen addresses.
    pub is_inferred: bool,
}

/// The handshake state and addresses of each peer, collected since this member started.
#[derive(Debug)]
pub struct PeerTable {
    own: LocalMember,
    others: Mutex<BTreeMap<u64, Peer>>,
    /// A counter that increases when `others` changes, to wake waiting tasks.
    changes: watch::Sender<u64>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    /// Whether the peer has sent a handshake, which implies release 0.2.0 or later.
    has_handshake: bool,
    /// Whether the peer has accepted this member's handshake.
    has_accepted: bool,
    /// The address at which the peer last responded.
    reached_at: Option<String>,
    /// The address at which the peer has reached this member.
    reaches_us_at: String,
    /// The addresses that the peer announces.
    announced: Option<MemberAddress>,
    /// The peer's ZooKeeper client address; empty if it has none or it is unknown.
    zookeeper: String,
    /// The last warning logged about the peer, to suppress repeats.
    last_warning: String,
}

impl PeerTable {
    /// Creates an empty table.
    pub fn new(own: LocalMember) -> PeerTable {
        PeerTable { own, others: Mutex::default(), changes: watch::Sender::new(0) }
    }

    /// Returns the members that this member's configuration lists.
    pub fn configured_members(&self) -> &BTreeMap<u64, MemberAddress> {
        &self.own.initial_members
    }

    /// Returns the address at which `member` last responded, or else `stored`, its address in the membership.
    pub fn address_of(&self, member: u64, stored: &str) -> String {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let reached_at = others.get(&member).and_then(|other| other.reached_at.clone());
        reached_at.unwrap_or_else(|| stored.to_owned())
    }

    /// Waits briefly until `member` has accepted this member's handshake, which must precede any Raft
    /// message.
    ///
    /// # Errors
    /// `Unreachable` if the handshake does not complete in time.
    pub async fn check(&self, member: u64) -> Result<(), PeerError> {
        if self.has_accepted(member) {
            return Ok(());
        }
        let mut changes = self.changes.subscribe();
        // Wake the handshake task, so that it retries this peer now.
        self.changes.send_modify(|changes| *changes += 1);
        let answered = changes.wait_for(|_| self.has_accepted(member));
        match timeout(HANDSHAKE_WAIT, answered).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(PeerError::Unreachable(format!(
                "the handshake with member {member} has not completed yet"
            ))),
        }
    }

    /// Returns whether `member` has sent a handshake, which implies release 0.2.0 or later.
    pub fn has_handshake(&self, member: u64) -> bool {
        self.others
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&member)
            .is_some_and(|other| other.has_handshake)
    }

    /// Treats `member` as running release 0.1.0 until its next handshake.
    pub fn forget_handshake(&self, member: u64) {
        self.update(member, |other| other.has_handshake = false);
    }

    /// Returns whether this member may exchange Raft messages with `member`.
    fn has_accepted(&self, member: u64) -> bool {
        self.own.is_verified || self.of(member).has_accepted && self.peers_missing() == 0
    }

    /// Returns how many more peers must accept this member's handshake; see [`LocalMember::peers_required`].
    fn peers_missing(&self) -> usize {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        self.own.peers_required().saturating_sub(others.values().filter(|other| other.has_accepted).count())
    }

    fn of(&self, member: u64) -> Peer {
        self.others.lock().unwrap_or_else(PoisonError::into_inner).get(&member).cloned().unwrap_or_default()
    }

    fn update(&self, member: u64, change: impl FnOnce(&mut Peer)) {
        change(self.others.lock().unwrap_or_else(PoisonError::into_inner).entry(member).or_default());
        self.changes.send_modify(|changes| *changes += 1);
    }

    fn set_zookeeper_address(&self, member: u64, address: &str) {
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let other = others.entry(member).or_default();
        if other.zookeeper != address {
            address.clone_into(&mut other.zookeeper);
        }
    }

    /// Returns each member's ZooKeeper client address, where known.
    pub fn zookeeper_addresses(&self) -> BTreeMap<u64, String> {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let own = (self.own.member, self.own.address.zookeeper.clone());
        let known = others.iter().map(|(member, other)| (*member, other.zookeeper.clone()));
        known.chain([own]).filter(|(_, address)| !address.is_empty()).collect()
    }

    /// Logs a warning about a peer, unless it repeats the previous one.
    fn warn_once(&self, member: u64, last_warning: String) {
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let other = others.entry(member).or_default();
        if other.last_warning != last_warning {
            tracing::warn!("{last_warning}");
            other.last_warning = last_warning;
        }
    }
}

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
    pub(super) fn handle_handshake(&self, from: u64, bytes: &[u8]) -> Result<Bytes, PeerError> {
        let theirs = handshake::read(bytes)?;
        if !self.peer_table.has_handshake(from) {
            self.peer_table.update(from, |other| other.has_handshake = true);
        }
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

    /// Rejects a bootstrapping or joining member whose release does not support the cluster version, before
    /// it receives entries that it cannot decode.
    pub(super) fn check_release(&self, member: u64) -> Result<(), PeerError> {
        let cluster_version = self.local.cluster().cluster_version;
        if cluster_version == ClusterVersion::FIRST || self.peer_table.has_handshake(member) {
            return Ok(());
        }
        let release = cluster_version.release().unwrap_or_default();
        Err(PeerError::Rejected(Rejection::ReleaseTooOld(format!(
            "{release}: install it, or a later one, for member {member}"
        ))))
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
            zookeeper: own.address.zookeeper.clone(),
            ..handshake::base_message(own.member)
        }
    }

    /// Returns the latest known boot of `member`.
    fn latest_boot(&self, member: u64) -> Boot {
        let applied = self.local.cluster().boots.get(&member).copied();
        applied.max(self.boots_in_log.get(&member).copied()).unwrap_or_default()
    }

    /// Returns the addresses that this member announces, or `None` if neither the configuration nor the
    /// membership has any.
    fn advertised_address(&self) -> Option<MemberAddress> {
        let announced = &self.peer_table.own.address;
        let stored = self.membership().membership().get_node(&self.member.0).cloned();
        match stored {
            // Prefer a host name in the membership to an IP address inferred from the listener.
            Some(stored) if announced.is_inferred && !is_ip_address(&stored.peer) => Some(stored),
            _ if announced.peer.is_empty() => stored,
            stored => Some(MemberAddress {
                peer: announced.peer.clone(),
                client: announced.client.clone(),
                ..stored.unwrap_or_default()
            }),
        }
    }

    /// Returns each known peer's candidate addresses: announced, from the membership, and from the
    /// configuration.
    fn others(&self) -> BTreeMap<u64, Vec<String>> {
        let mut others: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        let mut add = |member: u64, address: &str| {
            if address.is_empty() {
                return;
            }
            let addresses = others.entry(member).or_default();
            if !addresses.iter().any(|known| known == address) {
                addresses.push(address.to_owned());
            }
        };
        for (member, other) in self.peer_table.others.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            add(*member, other.announced.as_ref().map_or("", |announced| &announced.peer));
        }
        let stored = self.membership();
        let members: BTreeSet<u64> = stored.membership().nodes().map(|(member, _)| *member).collect();
        for (member, address) in stored.membership().nodes() {
            add(*member, &address.peer);
        }
        for (member, address) in &self.peer_table.own.initial_members {
            // The configuration may still list removed members.
            if members.is_empty() || members.contains(member) {
                add(*member, &address.peer);
            }
        }
        others.remove(&self.member.0);
        others
    }

    /// Tries a handshake with `member` at each address. Returns the first address at which it responds, and
    /// the response.
    async fn find(
        &self,
        member: u64,
        addresses: Vec<String>,
    ) -> Result<Option<(String, HandshakeResponse)>, BootstrapError> {
        let own = self.handshake_message();
        let envelope = Envelope { cluster: self.cluster, from: self.member.0, to: member };
        for address in addresses {
            let sent = Instant::now();
            let theirs = match handshake::exchange(self.transport.as_ref(), &address, &envelope, &own).await {
                Ok(HandshakeResponse::Greeting(theirs)) => theirs,
                Ok(HandshakeResponse::Old) => {
                    self.clock.record_sample(member, None, sent, Instant::now());
                    return Ok(Some((address, HandshakeResponse::Old)));
                }
                Err(error) => {
                    tracing::debug!(%error, member, address, "handshake failed");
                    continue;
                }
            };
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
            self.clock.record_sample(member, theirs.wall_clock_ms, sent, Instant::now());
            self.peer_table.set_zookeeper_address(member, &theirs.zookeeper);
            return Ok(Some((address, HandshakeResponse::Greeting(theirs))));
        }
        Ok(None)
    }

    /// Performs a handshake with one peer, and checks this member's boot counter against the peer's record.
    async fn handshake_with(
        &self,
        member: u64,
        addresses: Vec<String>,
    ) -> Result<HandshakeOutcome, BootstrapError> {
        let Some((address, response)) = self.find(member, addresses).await? else {
            return Ok(HandshakeOutcome::No);
        };
        let (known, reaches_us_at) = match response {
            HandshakeResponse::Greeting(theirs) => {
                (handshake::boot_from_wire(theirs.your_start), theirs.reached_you_at)
            }
            HandshakeResponse::Old => (Boot::default(), String::new()),
        };
        self.check_rollback(known)?;
        self.record_handshake(member, address, reaches_us_at);
        Ok(HandshakeOutcome::Accepted)
    }

    /// Checks that this member's disk contains the boot `known`, which the cluster has recorded. If not,
    /// permanently marks the disk as rolled back and fails.
    fn check_rollback(&self, known: Boot) -> Result<(), BootstrapError> {
        if !self.peer_table.own.is_rolled_back(known) {
            return Ok(());
        }
        self.boot_counter_file.write(BootCounter::RolledBack { known: known.number })?;
        Err(BootstrapError::rolled_back(self.member.0, self.boot_counter_file.directory(), known.number))
    }

    /// Returns a fresh handshake response from every member, including this one; `None` for unreachable
    /// members.
    pub(super) async fn handshake_responses(&self) -> BTreeMap<u64, Option<HandshakeResponse>> {
        let stored = self.membership();
        let others =
            self.others().into_iter().filter(|(member, _)| stored.membership().get_node(member).is_some());
        let pending = others.map(|(member, addresses)| async move {
            // A member of another cluster counts as unreachable.
            (member, self.find(member, addresses).await.ok().flatten().map(|(_, response)| response))
        });
        let mut responses: BTreeMap<u64, Option<HandshakeResponse>> =
            futures_util::future::join_all(pending).await.into_iter().collect();
        responses
            .insert(self.member.0, Some(HandshakeResponse::Greeting(Box::new(self.handshake_message()))));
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
    pub(super) async fn handshake_with_all(&self) -> Result<(), BootstrapError> {
        let handshakes =
            self.others().into_iter().map(|(member, addresses)| self.handshake_with(member, addresses));
        for outcome in futures_util::future::join_all(handshakes).await {
            outcome?;
        }
        let missing = self.peer_table.peers_missing();
        if missing > 0 {
            tracing::warn!(
                missing,
                "this data directory is from an unfinished bootstrap and may be an old copy; it does not vote until more \
                 of the initial members are running"
            );
        }
        Ok(())
    }

    /// Returns whether a majority of the voters, counting this member, have accepted its handshake.
    fn is_accepted_by_majority(&self) -> bool {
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

    /// Checks that Raft messages from `member` may be accepted, which normally requires a handshake with it.
    /// That is impossible if its address is unknown. Such a sender is accepted once a majority of the known
    /// voters has completed a handshake.
    pub(super) async fn check_sender(&self, member: u64) -> Result<(), PeerError> {
        match self.peer_table.check(member).await {
            Err(_) if self.is_accepted_by_majority() && !self.others().contains_key(&member) => Ok(()),
            checked => checked,
        }
    }

    /// On the leader, writes changed and verified member addresses into the membership.
    async fn update_addresses(&self) {
        let leadership = *self.leadership.borrow();
        if leadership.leader != Some(self.member) {
            return;
        }
        let stored = self.membership();
        let others = self.peer_table.others.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let own = self.advertised_address().filter(|own| {
            let is_alone = stored.membership().nodes().count() == 1;
            is_alone || others.values().any(|other| other.reaches_us_at == own.peer)
        });
        let reached = others.into_iter().filter_map(|(member, other)| {
            other
                .announced
                .filter(|announced| other.reached_at.as_ref() == Some(&announced.peer))
                .map(|announced| (member, announced))
        });
        let moved: BTreeMap<u64, MemberAddress> = reached
            .chain(own.map(|own| (self.member.0, own)))
            .filter_map(|(member, announced)| {
                let known = stored.membership().get_node(&member)?;
                let has_moved = (&known.peer, &known.client) != (&announced.peer, &announced.client);
                has_moved.then(|| {
                    (
                        member,
                        MemberAddress { peer: announced.peer, client: announced.client, ..known.clone() },
                    )
                })
            })
            .collect();
        if moved.is_empty() {
            return;
        }
        for (member, address) in &moved {
            tracing::info!(member, %address, "a member's address has changed");
        }
        if let Err(error) = self.steps.take(Change::Addresses { term: leadership.term, moved }).await {
            tracing::debug!(%error, "failed to update member addresses; will retry");
        }
    }
}

/// The handshake schedule for one peer.
struct Schedule {
    due: Instant,
    /// The current backoff after a failed handshake.
    pause: Duration,
    is_in_flight: bool,
}

/// Runs handshakes until shutdown: with backoff for unreachable peers, and periodically for the rest.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut changes = inner.peer_table.changes.subscribe();
    let mut leadership = inner.leadership.clone();
    let mut schedules: BTreeMap<u64, Schedule> = BTreeMap::new();
    let mut in_flight = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        let others = inner.others();
        // Drop the schedules of removed members.
        schedules.retain(|member, _| others.contains_key(member));
        for (member, addresses) in others {
            let schedule = schedules.entry(member).or_insert(Schedule {
                due: now,
                pause: RETRY_DELAY_MIN,
                is_in_flight: false,
            });
            if schedule.due <= now && !schedule.is_in_flight {
                schedule.is_in_flight = true;
                let inner = inner.clone();
                in_flight.push(async move { (member, inner.handshake_with(member, addresses).await) });
            }
        }
        let waiting = schedules.values().filter(|schedule| !schedule.is_in_flight);
        let next = waiting.map(|schedule| schedule.due).min().unwrap_or(now + REFRESH);
        tokio::select! {
            biased;
            Some((member, outcome)) = in_flight.next() => {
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
                    schedule.is_in_flight = false;
                    schedule.pause = if succeeded { RETRY_DELAY_MIN } else { (schedule.pause * 2).min(REFRESH) };
                    schedule.due = Instant::now() + if succeeded { REFRESH } else { schedule.pause };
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

/// Increments the boot counter once a majority has accepted this member: first on disk, then through the log.
pub(super) async fn record_boot(inner: Arc<Inner>) {
    let mut changes = inner.peer_table.changes.subscribe();
    while !inner.is_accepted_by_majority() {
        if let Ok(Err(_)) = timeout(BOOT_RETRY_INTERVAL, changes.changed()).await {
            return;
        }
    }
    let own = &inner.peer_table.own;
    if own.is_verified || own.boot_counter == BootCounter::Bootstrapped {
        // Catch up with the log before recording the first boot. If this disk is a copy from before an
        // earlier boot, that boot is then in the applied state, and the rollback is detected.
        while inner.read_barrier().await.is_err() {
            sleep(BOOT_RETRY_INTERVAL).await;
        }
        if let Err(error) = inner.check_rollback(inner.latest_boot(inner.member.0)) {
            inner.fatal.send_replace(Some(error.to_string()));
            return;
        }
    }
    let number = own.latest_boot().number + 1;
    let start = Boot { number, mark: own.mark };
    if let Err(error) = inner.boot_counter_file.write(BootCounter::Latest(start)) {
        inner.fatal.send_replace(Some(error.to_string()));
        return;
    }
    let operation = Operation::Started { member: inner.member, start };
    let encoded = Command { origin: Origin::Internal, identities: Vec::new(), operation }.encoded();
    let mut progress = inner.local.progress();
    loop {
        progress.mark_unchanged();
        let cluster = inner.local.cluster();
        let keeps = cluster.cluster_version.has_cluster_record();
        let known = cluster.boots.get(&inner.member.0).copied();
        if let Some(known) = known
            && known.number >= number
        {
            // The replicated boot counter may be higher than any that a peer has reported. Check again whether
            // this member was started from an outdated copy of its data directory.
            if let Err(error) = inner.check_rollback(known) {
                inner.fatal.send_replace(Some(error.to_string()));
            }
            return;
        }
        if keeps && let Err(error) = inner.queue.try_push(vec![encoded.clone()]) {
            tracing::debug!(%error, "failed to propose the boot record; will retry");
        }
        if keeps {
            sleep(BOOT_RETRY_INTERVAL).await;
        } else {
            // The cluster version does not support boot records yet. Any entry may raise it, for example
            // during log replay after a restart, so check again after the next one.
            sleep(VERSION_POLL_DELAY).await;
            if progress.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Returns whether the host in `host:port` is an IP address.
fn is_ip_address(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_recorded_by_another_copy_reveals_a_rollback() {
        let start = |number, mark| Boot { number, mark };
        let own = |boot_counter| LocalMember {
            member: 3,
            cluster: 1,
            boot_counter,
            is_verified: false,
            mark: 30,
            address: AdvertisedAddress::default(),
            initial_members: BTreeMap::new(),
        };
        let latest = own(BootCounter::Latest(start(2, 20)));
        assert!(!latest.is_rolled_back(Boot::default()), "the cluster has recorded no boot");
        assert!(!latest.is_rolled_back(start(1, 10)) && !latest.is_rolled_back(start(2, 20)));
        assert!(!latest.is_rolled_back(start(3, 30)), "the current boot");
        assert!(latest.is_rolled_back(start(3, 31)), "a later boot");
        assert!(latest.is_rolled_back(start(2, 21)), "another copy's second boot");
        assert!(
            own(BootCounter::Bootstrapped).is_rolled_back(start(1, 10)),
            "a copy from before the first boot"
        );
        assert!(!own(BootCounter::Bootstrapped).is_rolled_back(Boot::default()), "an interrupted bootstrap");
        assert!(
            !own(BootCounter::Latest(Boot::default())).is_rolled_back(Boot::default()),
            "no boot was ever recorded"
        );
    }
}
