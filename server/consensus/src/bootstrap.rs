//! Founding and joining: may this member, with an empty disk, take part?
//!
//! A disk that was lost must never vote again under its old id: it may have promised what it no
//! longer remembers. So a member with an empty directory asks before it starts:
//!
//! ```text
//!   founder, empty disk ── Hello{birth} ──▶ every other founder
//!        all founding too          → exchange births, write them down, found the cluster
//!        a member that knows my birth     → it founded a moment before me: go on
//!        a member that knows another birth → my disk was lost: refuse, say what to do
//!        a member that knows no founder of my id → I am new: as a joiner
//!
//!   joiner, empty disk ── Hello{birth} ──▶ the members named in initial_cluster
//!        I am a learner there      → go on
//!        I am a voter there        → my disk was lost: refuse
//!        I am not there            → wait: the operator has to add me
//! ```
//!
//! A *birth* is a random number drawn when an empty directory is first used. A founding needs all
//! founders up, once. From then on a majority does. Until a member knows its cluster's id, which is made of
//! these births, it calls the cluster by its name alone ([`cluster_id`]). A disk that was refused notes it, and is refused
//! from then on, whoever else has lost a disk by then: refused founders together found nothing.
//!
//! A copy of a directory has the same birth as the original, so it passes here. [`crate::peer_table`] rejects it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use prost::Message;
use quorate_core::breaks::{Break, is_broken};
use quorate_core::cluster::Start;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::cluster_id;
use crate::config::ReplicaConfig;
use crate::handshake::{self, Answer, Greeting};
use crate::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};
use crate::peer_table::TOO_OLD;
use quorate_runtime::environment::Environment;
use quorate_storage::boot_counter_file::{Starts, StartsFile, StartsFileError};
use quorate_storage::bootstrap_file::{self, Birth, BirthFileError, BirthRecord};
use quorate_storage::data_dir::{LOCK, LOST_AND_FOUND};
use quorate_storage::files::{Files, TEMPORARY_ENDING};
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::peer::{Inbound, PeerError, PeerHandler, PeerTransport, StreamKind};

/// Pause between rounds of asking.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// How long a member may take to answer.
const PATIENCE: Duration = Duration::from_secs(1);
/// Rounds between two lines in the log.
const ROUNDS_A_LINE: u32 = 50;

/// What a member says of itself before Raft has a word.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hello {
    /// My disk is empty, and I want to found the cluster.
    Founding {
        /// My birth.
        birth: Birth,
        /// The births that I have gathered, mine included.
        births: BTreeMap<u64, Birth>,
    },
    /// I am a member.
    Member {
        /// The founders' births.
        births: BTreeMap<u64, Birth>,
        /// Who is in the cluster, and whether it votes.
        members: BTreeMap<u64, bool>,
    },
    /// I am a member, but no quorum tells me now who the others are: ask again.
    Unsure,
}

/// Why a member may not take part.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    /// The directory is empty but the member was in the cluster before.
    #[error(
        "member {member} has an empty data directory ({directory}) but took part in this cluster before.\n\
         A member that lost its disk must not vote again under its old id. Bring the disk back, or replace it:\n  \
         1. choose an id never used before, say {next}, and set member_id = {next}, join = true on this machine;\n  \
         2. start this member: it waits for the next step;\n  \
         3. run: quorate cluster replace {member} {next} --peer <HOST:PORT> --client <HOST:PORT>"
    )]
    DiskLost {
        /// The member.
        member: u64,
        /// Its directory.
        directory: String,
        /// An id that is free.
        next: u64,
    },
    /// A backup is to be restored over something.
    #[error(
        "{directory}: not empty, and a backup is restored into an empty directory: name another one, or move this one away"
    )]
    NotEmpty {
        /// The directory.
        directory: String,
    },
    /// The directory holds something, but not our file.
    #[error(
        "{directory}: not empty, and its file \"founding\" is missing. This is no fresh directory: name an empty one, \
         or, if it was a member's, replace that member: quorate cluster replace"
    )]
    Foreign {
        /// The directory.
        directory: String,
    },
    /// It is another member's, or of another cluster.
    #[error(
        "{directory} belongs to member {member} of {cluster}: check member_id, cluster_name and data_dir. A disk \
         holds its own member's promises and serves no other"
    )]
    WrongDisk {
        /// The directory.
        directory: String,
        /// Whose it is.
        member: u64,
        /// Of which cluster.
        cluster: &'static str,
    },
    /// The file cannot be used.
    #[error(transparent)]
    File(#[from] BirthFileError),
    /// The count of starts cannot be used.
    #[error(transparent)]
    Starts(#[from] StartsFileError),
    /// The directory was put back from a copy.
    #[error(
        "{directory} is an older copy of member {member}'s disk: the cluster knows of start {known} of it, which this \
         copy does not. It has forgotten votes and entries that the member acknowledged since, so it must not take \
         part. Replace the member:\n  \
         1. empty the directory, and set a member_id never used before and join = true on this machine;\n  \
         2. start this member: it waits for the next step;\n  \
         3. run: quorate cluster replace {member} <NEW ID> --peer <HOST:PORT> --client <HOST:PORT>"
    )]
    TurnedBack {
        /// The member.
        member: u64,
        /// Its directory.
        directory: String,
        /// The latest start that the others know.
        known: u64,
    },
    /// Another member was restored from a backup of this cluster.
    #[error(
        "the member at {address} was restored from a backup of this cluster: it is cluster {restored:032x}, and member \
         {member} still belongs to {cluster:032x}. Both would take writes that the other never sees. Choose:\n  \
         to go on with the restored cluster, empty this member's directory, set a member_id never used there and \
         join = true, start it, and run: quorate cluster add;\n  \
         to go on with this one, stop the restored member, then start this one again"
    )]
    ClusterRestored {
        /// This member.
        member: u64,
        /// Its cluster.
        cluster: u128,
        /// The restored one.
        restored: u128,
        /// Where it answers.
        address: String,
    },
    /// The founders do not agree on who founds.
    #[error(
        "member {peer} is not founding the same cluster: {reason}; check cluster_name and initial_cluster on both"
    )]
    Disagreement {
        /// The other.
        peer: u64,
        /// What it said.
        reason: String,
    },
}

/// What a member that may take part starts from.
#[derive(Clone, Debug)]
pub struct Founded {
    /// The cluster's id.
    pub cluster: u128,
    /// The founders' births.
    pub births: BTreeMap<u64, Birth>,
    /// Whether the disk has nothing of Raft's yet.
    pub is_new: bool,
    /// Whether the directory cannot be an old copy of a voter's: this process created it, or a quorum has just confirmed
    /// that the member is a learner.
    pub is_verified: bool,
    /// For a member that has just joined: the latest start that the cluster has recorded for its id, on an earlier disk.
    pub earlier_start: Option<Start>,
}

impl FoundingError {
    pub(super) fn turned_back(member: u64, directory: &Path, known: u64) -> FoundingError {
        FoundingError::TurnedBack { member, directory: directory.display().to_string(), known }
    }
}

/// Reads what the disk knows of the founding; with an empty disk, asks until this member may take part.
///
/// # Errors
/// [`FoundingError`]: it may not, and what to do; or the disk refused.
pub async fn found_or_join(
    config: &ReplicaConfig,
    environment: &Environment,
    transport: Arc<dyn PeerTransport>,
    switch: &PeerSwitch,
    files: &dyn Files,
) -> Result<Founded, FoundingError> {
    let cluster = cluster_id::by_name(&config.cluster_name);
    let stored = bootstrap_file::read(files, &config.data_dir)?;
    let stored_birth = stored.as_ref().map(|record| record.birth);
    let record = match stored {
        Some(record) if has_promised_nothing(&record, cluster) && record.id != config.member.0 => {
            begin(config, cluster, environment, files)?
        }
        Some(record) => {
            check_owner(config, &record)?;
            if record.is_member {
                let BirthRecord { cluster, births, .. } = record;
                return Ok(Founded {
                    cluster,
                    births,
                    is_new: false,
                    is_verified: false,
                    earlier_start: None,
                });
            }
            record
        }
        None => {
            check_empty(files, &config.data_dir)?;
            begin(config, cluster, environment, files)?
        }
    };
    let founding = Founding::new(config, cluster, record.birth, transport);
    if was_refused(&record) {
        return Err(founding.refuse_again(&record.births).await);
    }
    switch.set(founding.handler());
    match founding.permission(switch).await {
        Ok((cluster, births)) => {
            let earlier_start = founding.earlier_start.get().copied();
            let is_verified = earlier_start.is_some() || stored_birth != Some(record.birth);
            Ok(Founded { cluster, births, is_new: true, is_verified, earlier_start })
        }
        Err(refusal @ FoundingError::DiskLost { .. }) => {
            // Nobody may ever take it for a founder that starts for the first time.
            switch.clear();
            let births = founding.known_births();
            bootstrap_file::write(files, &config.data_dir, &BirthRecord { births, ..record })?;
            Err(refusal)
        }
        Err(error) => Err(error),
    }
}

/// How often the disk was started, as it says itself.
///
/// # Errors
/// The cluster has told before that the disk was turned back.
pub fn read_starts(file: &StartsFile, member: u64, founded: &Founded) -> Result<Starts, FoundingError> {
    if founded.is_new {
        file.write(founded.earlier_start.map_or(Starts::Anew, Starts::Latest))?;
    }
    match file.read()? {
        Starts::TurnedBack { known } => Err(FoundingError::turned_back(member, file.directory(), known)),
        starts => Ok(starts),
    }
}

/// Begins in an empty directory, or in one that a member without a vote has left.
fn begin(
    config: &ReplicaConfig,
    cluster: u128,
    environment: &Environment,
    files: &dyn Files,
) -> Result<BirthRecord, FoundingError> {
    let birth = u128::from_le_bytes(environment.entropy());
    let record =
        BirthRecord { cluster, id: config.member.0, birth, births: BTreeMap::new(), is_member: false };
    bootstrap_file::write(files, &config.data_dir, &record)?;
    Ok(record)
}

/// Whether whoever began in this directory never took part.
fn has_promised_nothing(record: &BirthRecord, cluster: u128) -> bool {
    !record.is_member && record.cluster == cluster
}

/// Whether the cluster knows its member by another disk.
fn was_refused(record: &BirthRecord) -> bool {
    record.births.get(&record.id).is_some_and(|birth| *birth != record.birth)
}

/// Notes that this member takes part: from now on an empty log is a lost one.
pub fn note_member(files: &dyn Files, directory: &Path, founded: &Founded) -> Result<(), FoundingError> {
    let Some(record) = bootstrap_file::read(files, directory)? else {
        return Err(FoundingError::Foreign { directory: directory.display().to_string() });
    };
    let record =
        BirthRecord { cluster: founded.cluster, births: founded.births.clone(), is_member: true, ..record };
    Ok(bootstrap_file::write(files, directory, &record)?)
}

/// A disk serves only the member that it was made for.
fn check_owner(config: &ReplicaConfig, record: &BirthRecord) -> Result<(), FoundingError> {
    let is_of_cluster = cluster_id::fits(record.cluster, &config.cluster_name, &record.births);
    if is_of_cluster && record.id == config.member.0 {
        return Ok(());
    }
    Err(FoundingError::WrongDisk {
        directory: config.data_dir.display().to_string(),
        member: record.id,
        cluster: if is_of_cluster { "this cluster" } else { "another cluster" },
    })
}

/// What an empty directory may have: the file that a first start was about to rename when it was cut short, and what mkfs makes.
fn is_nothing(name: &str) -> bool {
    name.ends_with(TEMPORARY_ENDING) || [LOCK, LOST_AND_FOUND].contains(&name)
}

/// A directory without our file must have nothing in it.
pub(super) fn check_empty(files: &dyn Files, directory: &Path) -> Result<(), FoundingError> {
    match files.list(directory) {
        Ok(names) if names.iter().all(|name| is_nothing(name)) => Ok(()),
        Ok(_) => Err(FoundingError::Foreign { directory: directory.display().to_string() }),
        Err(_) => Ok(()), // it does not exist: writing the file makes it, or says why not
    }
}

/// One member's founding or joining.
#[derive(Debug)]
pub struct Founding {
    member: u64,
    cluster: u128,
    directory: String,
    /// Whether it is no founder. One that takes itself for one may learn that the cluster runs without it.
    join: AtomicBool,
    others: BTreeMap<u64, MemberAddress>,
    transport: Arc<dyn PeerTransport>,
    birth: Birth,
    births: Arc<Mutex<BTreeMap<u64, Birth>>>,
    /// Which of the others know greetings, as far as they have been asked.
    greeted: Mutex<BTreeMap<u64, Answer>>,
    name: String,
    /// Set when this member is admitted as a learner; see [`Founded::earlier_start`].
    earlier_start: OnceLock<Start>,
}

impl Founding {
    /// Prepares to ask; nothing is asked yet.
    pub fn new(
        config: &ReplicaConfig,
        cluster: u128,
        birth: Birth,
        transport: Arc<dyn PeerTransport>,
    ) -> Founding {
        let member = config.member.0;
        let mut others = config.founders.clone();
        others.remove(&member);
        Founding {
            member,
            cluster,
            directory: config.data_dir.display().to_string(),
            join: AtomicBool::new(config.join),
            others,
            transport,
            birth,
            births: Arc::new(Mutex::new(BTreeMap::from([(member, birth)]))),
            greeted: Mutex::default(),
            name: config.cluster_name.clone(),
            earlier_start: OnceLock::new(),
        }
    }

    fn joins(&self) -> bool {
        self.join.load(Ordering::Relaxed)
    }

    /// Answers others while this member founds.
    pub fn handler(&self) -> Arc<dyn PeerHandler> {
        Arc::new(FoundingHandler {
            member: self.member,
            cluster: self.cluster,
            is_founder: !self.joins(),
            birth: self.birth,
            births: self.births.clone(),
        })
    }

    /// Asks until this member may take part; returns the cluster's id and the founders' births to write down.
    ///
    /// # Errors
    /// [`FoundingError`]: it may not, and what to do.
    pub async fn permission(
        &self,
        switch: &PeerSwitch,
    ) -> Result<(u128, BTreeMap<u64, Birth>), FoundingError> {
        let mut round = 0_u32;
        loop {
            let silent = match self.joins() {
                true => self.ask_to_join().await?,
                false => self.ask_to_found().await?,
            };
            match silent {
                None => return Ok((self.id()?, self.known_births())),
                Some(waiting_for) => {
                    switch.set_waits_for(&waiting_for);
                    if round.is_multiple_of(ROUNDS_A_LINE) {
                        tracing::info!(member = self.member, "{waiting_for}");
                    }
                }
            }
            round = round.wrapping_add(1);
            sleep(ASK_AGAIN).await;
        }
    }

    /// Refuses a disk that was refused before. Asks once more, but only to name an id that is free.
    async fn refuse_again(&self, births: &BTreeMap<u64, Birth>) -> FoundingError {
        let asked = match self.joins() {
            true => self.ask_to_join().await,
            false => self.ask_to_found().await,
        };
        match asked {
            Err(refusal @ FoundingError::DiskLost { .. }) => refusal,
            _ => self.disk_lost(births, &BTreeMap::new()),
        }
    }

    /// One round of a founder. `None` when all is known.
    async fn ask_to_found(&self) -> Result<Option<String>, FoundingError> {
        let mut complete = true;
        let mut silent = Vec::new();
        for (peer, address) in &self.others {
            match self.ask(*peer, &address.peer).await {
                Ok(Hello::Founding { birth, births }) => {
                    self.births.lock().unwrap_or_else(PoisonError::into_inner).insert(*peer, birth);
                    // It must know mine before I go: else it would take me for a stranger later.
                    complete &= births.get(&self.member) == Some(&self.birth)
                        && births.len() == self.others.len() + 1;
                }
                // Its configuration names everybody, as a new ZooKeeper server's does: the others go on without it.
                Ok(Hello::Member { births, .. }) if !births.contains_key(&self.member) => {
                    self.join.store(true, Ordering::Relaxed);
                    return self.ask_to_join().await;
                }
                Ok(Hello::Member { births, members }) => {
                    let is_mine = births.get(&self.member) == Some(&self.birth);
                    if is_mine && !self.has_told_id(*peer) {
                        silent.push(format!("{peer} ({})", address.peer));
                        continue;
                    }
                    let refusal = self.disk_lost(&births, &members);
                    *self.births.lock().unwrap_or_else(PoisonError::into_inner) = births;
                    return if is_mine || is_broken(Break::WipedIdVotes) { Ok(None) } else { Err(refusal) };
                }
                Err(PeerError::Refused(reason)) => {
                    return Err(FoundingError::Disagreement { peer: *peer, reason });
                }
                Ok(Hello::Unsure) | Err(_) => silent.push(format!("{peer} ({})", address.peer)),
            }
        }
        if silent.is_empty() && complete {
            return Ok(None);
        }
        Ok(Some(format!(
            "the first start needs every founder once; waiting for member {}",
            if silent.is_empty() { "(all answered, exchanging)".to_owned() } else { silent.join(", ") }
        )))
    }

    /// One round of a joiner. `None` when it is a learner.
    async fn ask_to_join(&self) -> Result<Option<String>, FoundingError> {
        let mut has_quorum = true;
        for (peer, address) in &self.others {
            match self.ask(*peer, &address.peer).await {
                Ok(Hello::Member { births, members }) => {
                    return match members.get(&self.member) {
                        Some(true) => Err(self.disk_lost(&births, &members)),
                        Some(false) if self.has_told_id(*peer) => {
                            *self.births.lock().unwrap_or_else(PoisonError::into_inner) = births;
                            let Ok(start) = self.recorded_start(*peer, &address.peer, self.id()?).await
                            else {
                                continue;
                            };
                            self.earlier_start.get_or_init(|| start);
                            Ok(None)
                        }
                        Some(false) => Ok(Some(format!("member {peer} is starting"))),
                        None => Ok(Some(format!(
                            "not in the cluster yet; run: quorate cluster add {} --peer HOST:PORT --client HOST:PORT",
                            self.member
                        ))),
                    };
                }
                Ok(Hello::Founding { .. }) => {}
                Ok(Hello::Unsure) => has_quorum = false,
                Err(PeerError::Refused(reason)) => {
                    return Err(FoundingError::Disagreement { peer: *peer, reason });
                }
                Err(_) => {}
            }
        }
        let waits = match has_quorum {
            true => "no member named in initial_cluster answers; it must name running members to join",
            false => "the cluster has no quorum now; waiting for it",
        };
        Ok(Some(waits.into()))
    }

    /// Greets a peer, then asks it: its greeting tells which cluster it speaks for.
    async fn ask(&self, peer: u64, address: &str) -> Result<Hello, PeerError> {
        let envelope = Envelope { cluster: self.cluster, from: self.member, to: peer };
        let greeting = handshake::of(self.member);
        let answer = handshake::ask(self.transport.as_ref(), address, &envelope, &greeting).await?;
        if let Answer::Greeting(theirs) = &answer
            && theirs.member == self.member
        {
            // The configuration still names this machine under the id of the member that it replaces.
            return Err(PeerError::Unreachable(format!("{address} is this member's own address")));
        }
        self.greeted.lock().unwrap_or_else(PoisonError::into_inner).insert(peer, answer);
        let hello = PeerRequest::Hello { birth: self.birth, is_founder: !self.joins() };
        let answer = match self.transport.call(address, encode(&envelope, &hello), PATIENCE).await {
            // It has restarted since the greeting.
            Err(PeerError::Refused(reason)) if reason.starts_with(TOO_OLD) => {
                return Err(PeerError::Unreachable(reason));
            }
            answer => answer?,
        };
        match decode::<PeerResponse>(&answer)?.1 {
            PeerResponse::Hello(hello) => Ok(hello),
            other => Err(PeerError::Refused(format!("unexpected answer {other:?}"))),
        }
    }

    /// Returns the latest start that a member of `cluster` has recorded for this member's id.
    async fn recorded_start(&self, peer: u64, address: &str, cluster: u128) -> Result<Start, PeerError> {
        let envelope = Envelope { cluster, from: self.member, to: peer };
        let own = Greeting { cluster: handshake::id_bytes(cluster), ..handshake::of(self.member) };
        Ok(match handshake::ask(self.transport.as_ref(), address, &envelope, &own).await? {
            Answer::Greeting(theirs) => handshake::start_of(theirs.your_start),
            Answer::Old => Start::default(),
        })
    }

    /// Whether a member has told its cluster's id. One of release 0.1.0 knows none but that of the name.
    fn has_told_id(&self, member: u64) -> bool {
        match self.greeted.lock().unwrap_or_else(PoisonError::into_inner).get(&member) {
            Some(Answer::Greeting(theirs)) => !theirs.cluster.is_empty(),
            Some(Answer::Old) => true,
            None => false,
        }
    }

    /// The cluster's id: as a member of it has told, else by the founders; by its name alone if one of them runs
    /// release 0.1.0, which knows no other.
    fn id(&self) -> Result<u128, FoundingError> {
        let greeted = self.greeted.lock().unwrap_or_else(PoisonError::into_inner);
        let births = self.known_births();
        let told = greeted.iter().find_map(|(peer, answer)| match answer {
            Answer::Greeting(theirs) => Some((*peer, handshake::id_of(&theirs.cluster)?)),
            Answer::Old => None,
        });
        match told {
            Some((_, told)) if cluster_id::fits(told, &self.name, &births) => Ok(told),
            Some((peer, told)) => Err(FoundingError::Disagreement {
                peer,
                reason: format!(
                    "it belongs to cluster {told:032x}, which has another name or other founders"
                ),
            }),
            None if greeted.values().any(|answer| *answer == Answer::Old) => Ok(self.cluster),
            None => Ok(cluster_id::by_founders(&self.name, &births)),
        }
    }

    fn disk_lost(&self, births: &BTreeMap<u64, Birth>, members: &BTreeMap<u64, bool>) -> FoundingError {
        let used = births.keys().chain(members.keys()).copied().max().unwrap_or(self.member);
        FoundingError::DiskLost {
            member: self.member,
            directory: self.directory.clone(),
            next: used.max(self.member) + 1,
        }
    }

    fn known_births(&self) -> BTreeMap<u64, Birth> {
        self.births.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Answers Hello while its member founds or joins; knows nothing of Raft and so cannot vote.
#[derive(Debug)]
struct FoundingHandler {
    member: u64,
    cluster: u128,
    is_founder: bool,
    birth: Birth,
    births: Arc<Mutex<BTreeMap<u64, Birth>>>,
}

impl PeerHandler for FoundingHandler {
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let answer = decode::<PeerRequest>(&request).and_then(|(envelope, request)| {
            if let PeerRequest::Greet(_) = request {
                let back = Envelope { to: envelope.from, from: self.member, ..envelope };
                let greeting = handshake::of(self.member).encode_to_vec();
                return Ok(encode(&back, &PeerResponse::Greeted(greeting.into())));
            }
            if envelope.cluster != self.cluster || envelope.to != self.member {
                return Err(PeerError::Refused(format!(
                    "this is member {} of another cluster or with another id",
                    self.member
                )));
            }
            match request {
                PeerRequest::Hello { birth, is_founder } if self.is_founder => {
                    let mut births = self.births.lock().unwrap_or_else(PoisonError::into_inner);
                    if is_founder {
                        births.insert(envelope.from, birth);
                    }
                    let hello = Hello::Founding { birth: self.birth, births: births.clone() };
                    let back = Envelope { to: envelope.from, from: self.member, ..envelope };
                    Ok(encode(&back, &PeerResponse::Hello(hello)))
                }
                _ => Err(PeerError::Unreachable(format!("member {} has not started yet", self.member))),
            }
        });
        async move { answer }.boxed()
    }

    fn stream(&self, _kind: StreamKind, _input: Inbound) -> Inbound {
        let error = PeerError::Unreachable(format!("member {} has not started yet", self.member));
        Box::pin(futures_util::stream::once(async move { Err(error) }))
    }
}
