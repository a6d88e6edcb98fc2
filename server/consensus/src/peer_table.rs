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
//! A directory with no recorded boot is either an interrupted bootstrap or a copy from that time. Unless this
//! process created it, it exchanges no Raft messages until enough peers have responded to include one from
//! every quorum.
//!
//! An address that a member announces is used once a peer has reached it there. The leader then writes it
//! into the membership.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use quorate_core::cluster::Start;
use quorate_core::command::{Command, Operation, Origin};
use quorate_core::rules::Rules;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Inner;
use crate::bootstrap::FoundingError;
use crate::handshake::{self, Answer, Greeting};
use crate::messages::Envelope;
use crate::reconfiguration::Change;
use quorate_storage::boot_counter_file::Starts;
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::PeerError;
use quorate_transport::rejection::Rejection;

/// The initial delay before a failed handshake is retried. It doubles up to [`REFRESH`].
const AGAIN: Duration = Duration::from_millis(100);
/// The delay before a handshake with a peer whose state has changed.
const SOON: Duration = Duration::from_millis(10);
/// How often a successful handshake is repeated, because addresses and releases change.
const REFRESH: Duration = Duration::from_secs(10);
/// How long a Raft message waits for the handshake with its peer.
const WORD_WAITS: Duration = Duration::from_millis(50);
/// The interval at which the boot record is proposed until it has been applied locally.
const COUNT_AGAIN: Duration = Duration::from_secs(1);
/// The minimum pause before rechecking whether the cluster version supports boot records.
const COUNT_SOON: Duration = Duration::from_millis(20);

/// This member's identity and boot state at startup.
#[derive(Debug)]
pub struct Introduction {
    /// This member's id.
    pub member: u64,
    /// The cluster id.
    pub cluster: u128,
    /// The boot counter found on disk.
    pub starts: Starts,
    /// See [`Founded::is_verified`](crate::bootstrap::Founded::is_verified).
    pub is_verified: bool,
    /// A random value that identifies this boot.
    pub mark: u64,
    /// This member's configured addresses.
    pub address: PresentAddress,
    /// The initial members listed in the configuration.
    pub named: BTreeMap<u64, MemberAddress>,
}

impl Introduction {
    /// Returns whether the cluster has recorded a boot that is missing from this disk, which indicates a
    /// rollback.
    fn has_forgotten(&self, known: Start) -> bool {
        let found = self.found();
        known.mark != self.mark && known != found && known.number >= found.number
    }

    /// Returns the latest boot on disk. A boot is written there before it is proposed.
    fn found(&self) -> Start {
        match self.starts {
            Starts::Latest(found) => found,
            Starts::Anew | Starts::TurnedBack { .. } => Start::default(),
        }
    }

    /// Returns how many peers must accept this disk before it exchanges Raft messages with any of them.
    fn peers_required(&self) -> usize {
        if self.is_verified || self.starts != Starts::Anew {
            return 0;
        }
        // A quorum that committed this member's first boot consists of this member and `members / 2` peers.
        let members = self.named.len();
        (members - members / 2).min(members.saturating_sub(1))
    }
}

/// The addresses that this member announces, from its configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PresentAddress {
    /// The address for peers.
    pub peer: String,
    /// The address for clients.
    pub client: String,
    /// The address for ZooKeeper clients, in ZooKeeper's format; empty if there is none.
    pub zookeeper: String,
    /// Whether the addresses were inferred from the listen addresses.
    pub is_guess: bool,
}

/// The handshake state and addresses of each peer, collected since this member started.
#[derive(Debug)]
pub struct Acquaintances {
    own: Introduction,
    others: Mutex<BTreeMap<u64, Other>>,
    /// A counter that increases when `others` changes, to wake waiting tasks.
    news: watch::Sender<u64>,
}

#[derive(Clone, Debug, Default)]
struct Other {
    /// Whether the peer has sent a handshake, which implies release 0.2.0 or later.
    has_greeted: bool,
    /// Whether the peer has accepted this member's handshake.
    has_answered: bool,
    /// The address at which the peer last responded.
    reached_at: Option<String>,
    /// The address at which the peer has reached this member.
    reaches_us_at: String,
    /// The addresses that the peer announces.
    says: Option<MemberAddress>,
    /// The peer's ZooKeeper client address; empty if it has none or it is unknown.
    zookeeper: String,
    /// The last warning logged about the peer, to suppress repeats.
    complaint: String,
}

impl Acquaintances {
    /// Creates an empty table.
    pub fn new(own: Introduction) -> Acquaintances {
        Acquaintances { own, others: Mutex::default(), news: watch::Sender::new(0) }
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
        if self.has_answered(member) {
            return Ok(());
        }
        let mut news = self.news.subscribe();
        // Wake the handshake task, so that it retries this peer now.
        self.news.send_modify(|news| *news += 1);
        let answered = news.wait_for(|_| self.has_answered(member));
        match timeout(WORD_WAITS, answered).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(PeerError::Unreachable(format!(
                "the handshake with member {member} has not completed yet"
            ))),
        }
    }

    /// Returns whether `member` has sent a handshake, which implies release 0.2.0 or later.
    pub fn has_greeted(&self, member: u64) -> bool {
        self.others
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&member)
            .is_some_and(|other| other.has_greeted)
    }

    /// Treats `member` as running release 0.1.0 until its next handshake.
    pub fn forget_greeting(&self, member: u64) {
        self.note(member, |other| other.has_greeted = false);
    }

    /// Returns whether this member may exchange Raft messages with `member`.
    fn has_answered(&self, member: u64) -> bool {
        self.own.is_verified || self.of(member).has_answered && self.peers_missing() == 0
    }

    /// Returns how many more peers must accept this disk; see [`Introduction::peers_required`].
    fn peers_missing(&self) -> usize {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        self.own.peers_required().saturating_sub(others.values().filter(|other| other.has_answered).count())
    }

    fn of(&self, member: u64) -> Other {
        self.others.lock().unwrap_or_else(PoisonError::into_inner).get(&member).cloned().unwrap_or_default()
    }

    fn note(&self, member: u64, change: impl FnOnce(&mut Other)) {
        change(self.others.lock().unwrap_or_else(PoisonError::into_inner).entry(member).or_default());
        self.news.send_modify(|news| *news += 1);
    }

    fn note_zookeeper(&self, member: u64, address: &str) {
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let other = others.entry(member).or_default();
        if other.zookeeper != address {
            address.clone_into(&mut other.zookeeper);
        }
    }

    /// Returns each member's ZooKeeper client address, where known.
    pub fn zookeeper_doors(&self) -> BTreeMap<u64, String> {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let own = (self.own.member, self.own.address.zookeeper.clone());
        let known = others.iter().map(|(member, other)| (*member, other.zookeeper.clone()));
        known.chain([own]).filter(|(_, door)| !door.is_empty()).collect()
    }

    /// Logs a warning about a peer, unless it repeats the previous one.
    fn complain(&self, member: u64, complaint: String) {
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let other = others.entry(member).or_default();
        if other.complaint != complaint {
            tracing::warn!("{complaint}");
            other.complaint = complaint;
        }
    }
}

/// The outcome of a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Met {
    /// The peer responded and accepted this member.
    Yes,
    /// The expected peer did not respond.
    No,
}

impl Inner {
    /// Handles a peer's handshake and returns the encoded response.
    pub(super) fn greeted(&self, from: u64, bytes: &[u8]) -> Result<Bytes, PeerError> {
        let theirs = handshake::read(bytes)?;
        if !self.acquaintances.has_greeted(from) {
            self.acquaintances.note(from, |other| other.has_greeted = true);
        }
        let mut answer = self.greeting();
        if handshake::id_of(&theirs.cluster) == Some(self.cluster) {
            self.acquaintances.note_zookeeper(from, &theirs.zookeeper);
            let known = self.acquaintances.of(from);
            answer.your_start = handshake::told(self.start_of(from));
            answer.reached_you_at = known.reached_at.unwrap_or_default();
            let says = theirs.address.map(handshake::address_from_wire);
            if !known.has_answered || known.says != says {
                // This triggers an immediate handshake in return, which also tries the announced address.
                self.acquaintances.note(from, |other| other.says = says);
            }
        }
        Ok(answer.encode_to_vec().into())
    }

    /// Rejects a bootstrapping or joining member whose release does not support the cluster version, before
    /// it receives entries that it cannot decode.
    pub(super) fn check_release(&self, member: u64) -> Result<(), PeerError> {
        let rules = self.local.with_state(|state| state.rules());
        if rules == Rules::FIRST || self.acquaintances.has_greeted(member) {
            return Ok(());
        }
        let release = rules.release().unwrap_or_default();
        Err(PeerError::Refused(Rejection::ReleaseTooOld(format!(
            "{release}: install it, or a later one, for member {member}"
        ))))
    }

    fn greeting(&self) -> Greeting {
        let own = &self.acquaintances.own;
        let (rules, came_from) =
            self.local.with_state(|state| (state.rules().0, state.cluster().came_from.clone()));
        Greeting {
            rules,
            cluster: handshake::id_bytes(self.cluster),
            came_from: came_from.into_iter().map(handshake::id_bytes).collect(),
            found: match own.starts {
                Starts::Latest(found) => handshake::told(found),
                Starts::Anew | Starts::TurnedBack { .. } => None,
            },
            address: self.present_address().map(handshake::address_to_wire),
            wall_clock_ms: Some(self.clock.wall().0),
            zookeeper: own.address.zookeeper.clone(),
            ..handshake::of(own.member)
        }
    }

    /// Returns the latest known boot of `member`.
    fn start_of(&self, member: u64) -> Start {
        let applied = self.local.with_state(|state| state.cluster().starts.get(&member).copied());
        applied.max(self.starts_in_log.get(&member).copied()).unwrap_or_default()
    }

    /// Returns the addresses that this member announces, or `None` if neither the configuration nor the
    /// membership has any.
    fn present_address(&self) -> Option<MemberAddress> {
        let present = &self.acquaintances.own.address;
        let stored = self.membership().membership().get_node(&self.member.0).cloned();
        match stored {
            // Prefer a host name in the membership to an IP address inferred from the listener.
            Some(stored) if present.is_guess && !is_number(&stored.peer) => Some(stored),
            _ if present.peer.is_empty() => stored,
            stored => Some(MemberAddress {
                peer: present.peer.clone(),
                client: present.client.clone(),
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
            let places = others.entry(member).or_default();
            if !places.iter().any(|known| known == address) {
                places.push(address.to_owned());
            }
        };
        for (member, other) in self.acquaintances.others.lock().unwrap_or_else(PoisonError::into_inner).iter()
        {
            add(*member, other.says.as_ref().map_or("", |says| &says.peer));
        }
        let stored = self.membership();
        let members: BTreeSet<u64> = stored.membership().nodes().map(|(member, _)| *member).collect();
        for (member, address) in stored.membership().nodes() {
            add(*member, &address.peer);
        }
        for (member, address) in &self.acquaintances.own.named {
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
        places: Vec<String>,
    ) -> Result<Option<(String, Answer)>, FoundingError> {
        let own = self.greeting();
        let envelope = Envelope { cluster: self.cluster, from: self.member.0, to: member };
        for address in places {
            let sent = Instant::now();
            let theirs = match handshake::ask(self.transport.as_ref(), &address, &envelope, &own).await {
                Ok(Answer::Greeting(theirs)) => theirs,
                Ok(Answer::Old) => {
                    self.clock.heard(member, None, sent, Instant::now());
                    return Ok(Some((address, Answer::Old)));
                }
                Err(error) => {
                    tracing::debug!(%error, member, address, "handshake failed");
                    continue;
                }
            };
            let cluster = handshake::id_of(&theirs.cluster);
            if theirs.came_from.iter().any(|id| handshake::id_of(id) == Some(self.cluster)) {
                return Err(FoundingError::ClusterRestored {
                    member: self.member.0,
                    cluster: self.cluster,
                    restored: cluster.unwrap_or_default(),
                    address,
                });
            }
            if cluster.is_some_and(|cluster| cluster != self.cluster) {
                self.acquaintances.complain(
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
                    "the handshake reached a different or still starting member"
                );
                continue;
            }
            self.clock.heard(member, theirs.wall_clock_ms, sent, Instant::now());
            self.acquaintances.note_zookeeper(member, &theirs.zookeeper);
            return Ok(Some((address, Answer::Greeting(theirs))));
        }
        Ok(None)
    }

    /// Performs a handshake with one peer, and checks this member's boot counter against the peer's record.
    async fn greet(&self, member: u64, places: Vec<String>) -> Result<Met, FoundingError> {
        let Some((address, answer)) = self.find(member, places).await? else { return Ok(Met::No) };
        let (known, reaches_us_at) = match answer {
            Answer::Greeting(theirs) => (handshake::start_of(theirs.your_start), theirs.reached_you_at),
            Answer::Old => (Start::default(), String::new()),
        };
        self.check_remembered(known)?;
        self.met(member, address, reaches_us_at);
        Ok(Met::Yes)
    }

    /// Permanently marks this member's disk as rolled back if it lacks the boot `known`.
    fn check_remembered(&self, known: Start) -> Result<(), FoundingError> {
        if !self.acquaintances.own.has_forgotten(known) {
            return Ok(());
        }
        self.starts_file.write(Starts::TurnedBack { known: known.number })?;
        Err(FoundingError::turned_back(self.member.0, self.starts_file.directory(), known.number))
    }

    /// Returns a fresh handshake response from every member, including this one; `None` for unreachable
    /// members.
    pub(super) async fn greetings(&self) -> BTreeMap<u64, Option<Answer>> {
        let stored = self.membership();
        let others =
            self.others().into_iter().filter(|(member, _)| stored.membership().get_node(member).is_some());
        let asked = others.map(|(member, places)| async move {
            // A member of another cluster counts as unreachable.
            (member, self.find(member, places).await.ok().flatten().map(|(_, answer)| answer))
        });
        let mut answers: BTreeMap<u64, Option<Answer>> =
            futures_util::future::join_all(asked).await.into_iter().collect();
        answers.insert(self.member.0, Some(Answer::Greeting(Box::new(self.greeting()))));
        answers
    }

    fn met(&self, member: u64, address: String, reaches_us_at: String) {
        let known = self.acquaintances.of(member);
        let is_news = !known.has_answered
            || known.reached_at.as_deref() != Some(&*address)
            || known.reaches_us_at != reaches_us_at;
        if is_news {
            self.acquaintances.note(member, |other| {
                other.has_answered = true;
                other.reached_at = Some(address);
                other.reaches_us_at = reaches_us_at;
            });
        }
    }

    /// Attempts one handshake with every peer. The member does not serve before this returns.
    ///
    /// # Errors
    /// [`FoundingError`] if this member must not take part in the cluster.
    pub(super) async fn greet_everybody(&self) -> Result<(), FoundingError> {
        let greetings = self.others().into_iter().map(|(member, places)| self.greet(member, places));
        for met in futures_util::future::join_all(greetings).await {
            met?;
        }
        let missing = self.acquaintances.peers_missing();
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
    fn is_trusted(&self) -> bool {
        let stored = self.membership();
        let mut voters: BTreeSet<u64> = stored.membership().voter_ids().collect();
        if voters.is_empty() {
            voters = self.acquaintances.own.named.keys().copied().collect();
        }
        let trusting = voters
            .iter()
            .filter(|voter| **voter == self.member.0 || self.acquaintances.has_answered(**voter))
            .count();
        trusting * 2 > voters.len() || voters.is_empty()
    }

    /// Checks that Raft messages from `member` may be accepted. A sender whose address is unknown cannot get
    /// a handshake, so it is accepted once a majority of the known voters has completed one.
    pub(super) async fn may_hear(&self, member: u64) -> Result<(), PeerError> {
        match self.acquaintances.check(member).await {
            Err(_) if self.is_trusted() && !self.others().contains_key(&member) => Ok(()),
            checked => checked,
        }
    }

    /// On the leader, writes changed and verified member addresses into the membership.
    async fn settle_addresses(&self) {
        let leadership = *self.leadership.borrow();
        if leadership.leader != Some(self.member) {
            return;
        }
        let stored = self.membership();
        let others = self.acquaintances.others.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let own = self.present_address().filter(|own| {
            let is_alone = stored.membership().nodes().count() == 1;
            is_alone || others.values().any(|other| other.reaches_us_at == own.peer)
        });
        let reached = others.into_iter().filter_map(|(member, other)| {
            other.says.filter(|says| other.reached_at.as_ref() == Some(&says.peer)).map(|says| (member, says))
        });
        let moved: BTreeMap<u64, MemberAddress> = reached
            .chain(own.map(|own| (self.member.0, own)))
            .filter_map(|(member, present)| {
                let known = stored.membership().get_node(&member)?;
                let has_moved = (&known.peer, &known.client) != (&present.peer, &present.client);
                has_moved.then(|| {
                    (member, MemberAddress { peer: present.peer, client: present.client, ..known.clone() })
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
struct Turn {
    due: Instant,
    /// The current backoff after a failed handshake.
    pause: Duration,
    is_under_way: bool,
}

/// Runs handshakes until shutdown: with backoff for unreachable peers, and periodically for the rest.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut news = inner.acquaintances.news.subscribe();
    let mut leadership = inner.leadership.clone();
    let mut turns: BTreeMap<u64, Turn> = BTreeMap::new();
    let mut under_way = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        let others = inner.others();
        // Drop the schedules of removed members.
        turns.retain(|member, _| others.contains_key(member));
        for (member, places) in others {
            let turn = turns.entry(member).or_insert(Turn { due: now, pause: AGAIN, is_under_way: false });
            if turn.due <= now && !turn.is_under_way {
                turn.is_under_way = true;
                let inner = inner.clone();
                under_way.push(async move { (member, inner.greet(member, places).await) });
            }
        }
        let waiting = turns.values().filter(|turn| !turn.is_under_way);
        let next = waiting.map(|turn| turn.due).min().unwrap_or(now + REFRESH);
        tokio::select! {
            biased;
            Some((member, met)) = under_way.next() => {
                let has_met = match met {
                    Ok(met) => met == Met::Yes,
                    Err(error @ FoundingError::ClusterRestored { .. }) => {
                        // A member that is already running only logs this error.
                        inner.acquaintances.complain(member, error.to_string());
                        true
                    }
                    Err(error) => {
                        inner.fatal.send_replace(Some(error.to_string()));
                        return;
                    }
                };
                if let Some(turn) = turns.get_mut(&member) {
                    turn.is_under_way = false;
                    turn.pause = if has_met { AGAIN } else { (turn.pause * 2).min(REFRESH) };
                    turn.due = Instant::now() + if has_met { REFRESH } else { turn.pause };
                }
                inner.settle_addresses().await;
            }
            changed = news.changed() => {
                if changed.is_err() {
                    return;
                }
                for (member, turn) in &mut turns {
                    let other = inner.acquaintances.of(*member);
                    let has_moved = other.says.is_some_and(|says| other.reached_at != Some(says.peer));
                    if !other.has_answered || has_moved {
                        turn.due = turn.due.min(Instant::now() + SOON);
                    }
                }
            }
            changed = leadership.changed() => {
                if changed.is_err() {
                    return;
                }
                inner.settle_addresses().await;
            }
            () = sleep_until(next) => {}
        }
    }
}

/// Increments the boot counter once a majority has accepted this member: first on disk, then through the log.
pub(super) async fn count_start(inner: Arc<Inner>) {
    let mut news = inner.acquaintances.news.subscribe();
    while !inner.is_trusted() {
        if let Ok(Err(_)) = timeout(COUNT_AGAIN, news.changed()).await {
            return;
        }
    }
    let own = &inner.acquaintances.own;
    if own.is_verified || own.starts == Starts::Anew {
        // Record the first boot only after catching up, so that every copy from before then is detected.
        while inner.read_barrier().await.is_err() {
            sleep(COUNT_AGAIN).await;
        }
        if let Err(error) = inner.check_remembered(inner.start_of(inner.member.0)) {
            inner.fatal.send_replace(Some(error.to_string()));
            return;
        }
    }
    let number = own.found().number + 1;
    let start = Start { number, mark: own.mark };
    if let Err(error) = inner.starts_file.write(Starts::Latest(start)) {
        inner.fatal.send_replace(Some(error.to_string()));
        return;
    }
    let operation = Operation::Started { member: inner.member, start };
    let encoded = Command { origin: Origin::House, identities: Vec::new(), operation }.encoded();
    let mut progress = inner.local.progress();
    loop {
        progress.mark_unchanged();
        let (keeps, known) = inner.local.with_state(|state| {
            (state.rules().keeps_cluster_record(), state.cluster().starts.get(&inner.member.0).copied())
        });
        if let Some(known) = known
            && known.number >= number
        {
            // The applied state may contain a boot that no peer has reported.
            if let Err(error) = inner.check_remembered(known) {
                inner.fatal.send_replace(Some(error.to_string()));
            }
            return;
        }
        if keeps && let Err(error) = inner.queue.try_push(vec![encoded.clone()]) {
            tracing::debug!(%error, "failed to propose the boot record; will retry");
        }
        if keeps {
            sleep(COUNT_AGAIN).await;
        } else {
            // The next entry may raise the cluster version, because the log is still being replayed after a
            // restart.
            sleep(COUNT_SOON).await;
            if progress.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Returns whether the host in `host:port` is an IP address.
fn is_number(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_has_forgotten_what_another_copy_of_it_has_started() {
        let start = |number, mark| Start { number, mark };
        let own = |starts| Introduction {
            member: 3,
            cluster: 1,
            starts,
            is_verified: false,
            mark: 30,
            address: PresentAddress::default(),
            named: BTreeMap::new(),
        };
        let latest = own(Starts::Latest(start(2, 20)));
        assert!(!latest.has_forgotten(Start::default()), "the cluster has recorded no boot");
        assert!(!latest.has_forgotten(start(1, 10)) && !latest.has_forgotten(start(2, 20)));
        assert!(!latest.has_forgotten(start(3, 30)), "the current boot");
        assert!(latest.has_forgotten(start(3, 31)), "a later boot");
        assert!(latest.has_forgotten(start(2, 21)), "another copy's second boot");
        assert!(own(Starts::Anew).has_forgotten(start(1, 10)), "a copy from before the first boot");
        assert!(!own(Starts::Anew).has_forgotten(Start::default()), "an interrupted bootstrap");
        assert!(
            !own(Starts::Latest(Start::default())).has_forgotten(Start::default()),
            "no boot was ever recorded"
        );
    }
}
