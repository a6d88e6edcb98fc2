//! Acquaintances: after each start members greet each other, before they exchange a word of Raft.
//!
//! ```text
//!   member 3, started ── Greet{cluster, starts found on the disk, present addresses} ──▶ every other member
//!        I know a later start of yours   → its disk was put back from an older copy: it stops
//!        I was restored from your cluster → it does not serve until the operator chooses
//!        another cluster                 → nothing is said to each other, both ids are logged
//!        else                            → it may vote here, send entries and acknowledge them
//! ```
//! Once a majority has answered, the member counts this start: on its disk first, then through the log, so that
//! all know it. What nobody notices is in docs/operations.md: a copy made since the latest start, and peers that
//! have not heard of that start.
//!
//! A directory with no counted start is either a bootstrap that was interrupted, or a copy from that time. Unless this
//! process created it, it exchanges no Raft messages until enough peers have responded to include one from every quorum.
//!
//! What a member says of its addresses is used once somebody has reached it there. The leader then writes it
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

/// Pause before a member that did not answer is greeted again; it doubles up to [`REFRESH`].
const AGAIN: Duration = Duration::from_millis(100);
/// Pause before a member is greeted of whom there is news.
const SOON: Duration = Duration::from_millis(10);
/// How often members that have answered are greeted: addresses and releases change.
const REFRESH: Duration = Duration::from_secs(10);
/// How long a word of Raft waits for the greeting that must come before it.
const WORD_WAITS: Duration = Duration::from_millis(50);
/// How often a start is proposed until it has applied here.
const COUNT_AGAIN: Duration = Duration::from_secs(1);
/// Least pause before the rules are looked at again, which may not know of starts yet.
const COUNT_SOON: Duration = Duration::from_millis(20);

/// How the refusal of a release begins that cannot follow the cluster's rules.
pub const TOO_OLD: &str = "this cluster needs release";

/// What a member knows of itself when it starts.
#[derive(Debug)]
pub struct Introduction {
    /// This member.
    pub member: u64,
    /// Its cluster's id.
    pub cluster: u128,
    /// What it found on its disk.
    pub starts: Starts,
    /// See [`Founded::is_verified`](crate::bootstrap::Founded::is_verified).
    pub is_verified: bool,
    /// Drawn for this start.
    pub mark: u64,
    /// Where it is reached now.
    pub address: PresentAddress,
    /// The members that the configuration names.
    pub named: BTreeMap<u64, MemberAddress>,
}

impl Introduction {
    /// Whether a start that the cluster knows of is one that this disk should know, but does not.
    fn has_forgotten(&self, known: Start) -> bool {
        let found = self.found();
        known.mark != self.mark && known != found && known.number >= found.number
    }

    /// Returns the latest start on the disk. A start is written there before it is proposed.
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
        // A quorum that committed this member's first start consists of this member and `members / 2` peers.
        let members = self.named.len();
        (members - members / 2).min(members.saturating_sub(1))
    }
}

/// Where this member is reached, as far as its configuration says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PresentAddress {
    /// What other members call.
    pub peer: String,
    /// What clients call.
    pub client: String,
    /// Where ZooKeeper's clients connect, as ZooKeeper writes it; empty if nowhere.
    pub zookeeper: String,
    /// Whether it was only taken from what the member listens on.
    pub is_guess: bool,
}

/// What this member knows of the others, and they of it, since it started.
#[derive(Debug)]
pub struct Acquaintances {
    own: Introduction,
    others: Mutex<BTreeMap<u64, Other>>,
    /// Counts what changes in `others`.
    news: watch::Sender<u64>,
}

#[derive(Clone, Debug, Default)]
struct Other {
    /// It has greeted this member: it runs no release older than 0.2.0.
    has_greeted: bool,
    /// It has answered this member's greeting, and had nothing against it.
    has_answered: bool,
    /// The peer address at which it answered last.
    reached_at: Option<String>,
    /// The peer address at which it has reached this member.
    reaches_us_at: String,
    /// Where it says that it is reached.
    says: Option<MemberAddress>,
    /// Where ZooKeeper's clients connect to it; empty if nowhere, or not known.
    zookeeper: String,
    /// What was logged of it last.
    complaint: String,
}

impl Acquaintances {
    /// Of a member that has just started.
    pub fn new(own: Introduction) -> Acquaintances {
        Acquaintances { own, others: Mutex::default(), news: watch::Sender::new(0) }
    }

    /// Where to call a member that the membership has at `stored`.
    pub fn address_of(&self, member: u64, stored: &str) -> String {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let reached_at = others.get(&member).and_then(|other| other.reached_at.clone());
        reached_at.unwrap_or_else(|| stored.to_owned())
    }

    /// Waits a moment until a member has answered this one's greeting: before that no word of Raft passes.
    ///
    /// # Errors
    /// `Unreachable`: it has not.
    pub async fn check(&self, member: u64) -> Result<(), PeerError> {
        if self.has_answered(member) {
            return Ok(());
        }
        let mut news = self.news.subscribe();
        // Whoever has something to say to it is a reason to greet it now.
        self.news.send_modify(|news| *news += 1);
        let answered = news.wait_for(|_| self.has_answered(member));
        match timeout(WORD_WAITS, answered).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(PeerError::Unreachable(format!("member {member} has not answered a greeting yet"))),
        }
    }

    /// Whether a member has greeted this one: it runs no release older than 0.2.0.
    pub fn has_greeted(&self, member: u64) -> bool {
        self.others
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&member)
            .is_some_and(|other| other.has_greeted)
    }

    /// A member runs release 0.1.0 again, until it greets.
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

    /// Where ZooKeeper's clients connect to each member of which it is known.
    pub fn zookeeper_doors(&self) -> BTreeMap<u64, String> {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let own = (self.own.member, self.own.address.zookeeper.clone());
        let known = others.iter().map(|(member, other)| (*member, other.zookeeper.clone()));
        known.chain([own]).filter(|(_, door)| !door.is_empty()).collect()
    }

    /// Logs what is wrong with a member, once.
    fn complain(&self, member: u64, complaint: String) {
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let other = others.entry(member).or_default();
        if other.complaint != complaint {
            tracing::warn!("{complaint}");
            other.complaint = complaint;
        }
    }
}

/// How a greeting ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Met {
    /// It has answered, and had nothing against this member.
    Yes,
    /// Nobody that belongs here has answered.
    No,
}

impl Inner {
    /// Answers a greeting.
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
                // Greeted at once in return, at this address too.
                self.acquaintances.note(from, |other| other.says = says);
            }
        }
        Ok(answer.encode_to_vec().into())
    }

    /// Refuses one that wants to found or join, and cannot follow the cluster's rules: before it gets anything that
    /// it would not understand.
    pub(super) fn check_release(&self, member: u64) -> Result<(), PeerError> {
        let rules = self.local.with_state(|state| state.rules());
        if rules == Rules::FIRST || self.acquaintances.has_greeted(member) {
            return Ok(());
        }
        let release = rules.release().unwrap_or_default();
        Err(PeerError::Refused(format!(
            "{TOO_OLD} {release}: install it, or a later one, for member {member}"
        )))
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

    /// The latest start of a member that this one knows of.
    fn start_of(&self, member: u64) -> Start {
        let applied = self.local.with_state(|state| state.cluster().starts.get(&member).copied());
        applied.max(self.starts_in_log.get(&member).copied()).unwrap_or_default()
    }

    /// Where this member is reached now; `None` if its configuration does not say.
    fn present_address(&self) -> Option<MemberAddress> {
        let present = &self.acquaintances.own.address;
        let stored = self.membership().membership().get_node(&self.member.0).cloned();
        match stored {
            // A name that others know is worth more than the number listened on.
            Some(stored) if present.is_guess && !is_number(&stored.peer) => Some(stored),
            _ if present.peer.is_empty() => stored,
            stored => Some(MemberAddress {
                peer: present.peer.clone(),
                client: present.client.clone(),
                ..stored.unwrap_or_default()
            }),
        }
    }

    /// All others that this member knows of, from the membership, its configuration or themselves, and where
    /// each may be.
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
            // The configuration may name members that are gone.
            if members.is_empty() || members.contains(member) {
                add(*member, &address.peer);
            }
        }
        others.remove(&self.member.0);
        others
    }

    /// Greets one member wherever it may be; gives its answer, and where it came from.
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
                    tracing::debug!(%error, member, address, "no answer to a greeting");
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
                        "at {address}, where member {member} of this cluster ({:032x}) should be, answers member {} of \
                         another cluster ({:032x}); check initial_cluster on both",
                        self.cluster,
                        theirs.member,
                        cluster.unwrap_or_default()
                    ),
                );
                continue;
            }
            if cluster.is_none() || theirs.member != member {
                tracing::debug!(member, address, answered = theirs.member, "not the member that was greeted");
                continue;
            }
            self.clock.heard(member, theirs.wall_clock_ms, sent, Instant::now());
            self.acquaintances.note_zookeeper(member, &theirs.zookeeper);
            return Ok(Some((address, Answer::Greeting(theirs))));
        }
        Ok(None)
    }

    /// Greets one member, and takes its word on this member's disk.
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

    /// Refuses this member's disk for good if it does not know a start that it should.
    fn check_remembered(&self, known: Start) -> Result<(), FoundingError> {
        if !self.acquaintances.own.has_forgotten(known) {
            return Ok(());
        }
        self.starts_file.write(Starts::TurnedBack { known: known.number })?;
        Err(FoundingError::turned_back(self.member.0, self.starts_file.directory(), known.number))
    }

    /// What every member says of itself now, this one included; `None` for those that do not answer.
    pub(super) async fn greetings(&self) -> BTreeMap<u64, Option<Answer>> {
        let stored = self.membership();
        let others =
            self.others().into_iter().filter(|(member, _)| stored.membership().get_node(member).is_some());
        let asked = others.map(|(member, places)| async move {
            // One that belongs to another cluster does not answer for this one.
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

    /// Greets everybody once. A member does not serve before that.
    ///
    /// # Errors
    /// [`FoundingError`]: this member must not take part, and what to do.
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

    /// Whether more than half of the voters, this member among them, have nothing against it.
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

    /// Whether words of Raft from a member may be heard. One that this member cannot greet, because it does not
    /// know where, is heard once a majority of those that it knows has answered.
    pub(super) async fn may_hear(&self, member: u64) -> Result<(), PeerError> {
        match self.acquaintances.check(member).await {
            Err(_) if self.is_trusted() && !self.others().contains_key(&member) => Ok(()),
            checked => checked,
        }
    }

    /// Brings the membership up to date with where members are.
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
            tracing::info!(member, %address, "a member is reached elsewhere");
        }
        if let Err(error) = self.steps.take(Change::Addresses { term: leadership.term, moved }).await {
            tracing::debug!(%error, "addresses could not be written; trying again");
        }
    }
}

/// When a member is greeted next.
struct Turn {
    due: Instant,
    /// How long after a greeting that nobody answered.
    pause: Duration,
    is_under_way: bool,
}

/// Greets the others for as long as the member lives: those that have not answered again and again, the rest from
/// time to time.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut news = inner.acquaintances.news.subscribe();
    let mut leadership = inner.leadership.clone();
    let mut turns: BTreeMap<u64, Turn> = BTreeMap::new();
    let mut under_way = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        let others = inner.others();
        // Members that are removed have no turn any more.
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
                        // A member that runs already only reports it.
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

/// Counts this start, once a majority had nothing against it: on the disk, then in the cluster.
pub(super) async fn count_start(inner: Arc<Inner>) {
    let mut news = inner.acquaintances.news.subscribe();
    while !inner.is_trusted() {
        if let Ok(Err(_)) = timeout(COUNT_AGAIN, news.changed()).await {
            return;
        }
    }
    let own = &inner.acquaintances.own;
    if own.is_verified || own.starts == Starts::Anew {
        // The first start counts once the member has caught up, so that every copy from before then is detected.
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
            // What has applied here may tell of a start that no peer has told of.
            if let Err(error) = inner.check_remembered(known) {
                inner.fatal.send_replace(Some(error.to_string()));
            }
            return;
        }
        if keeps && let Err(error) = inner.queue.try_push(vec![encoded.clone()]) {
            tracing::debug!(%error, "this start could not be counted in the cluster; trying again");
        }
        if keeps {
            sleep(COUNT_AGAIN).await;
        } else {
            // The entry that raises the rules may be the next one: a log is still being applied after a start.
            sleep(COUNT_SOON).await;
            if progress.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Whether the host in `host:port` is an IP address.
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
        assert!(!latest.has_forgotten(Start::default()), "nobody knows of any");
        assert!(!latest.has_forgotten(start(1, 10)) && !latest.has_forgotten(start(2, 20)));
        assert!(!latest.has_forgotten(start(3, 30)), "this very start");
        assert!(latest.has_forgotten(start(3, 31)), "a later one");
        assert!(latest.has_forgotten(start(2, 21)), "another copy's second start");
        assert!(own(Starts::Anew).has_forgotten(start(1, 10)), "a copy from before the first start");
        assert!(!own(Starts::Anew).has_forgotten(Start::default()), "an interrupted bootstrap");
        assert!(!own(Starts::Latest(Start::default())).has_forgotten(Start::default()), "never counted");
    }
}
