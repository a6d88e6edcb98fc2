//! The peer table, which holds the handshake state and addresses of each peer. After each start, a member
//! must complete a handshake with a peer before the two exchange Raft messages.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_storage::boot_counter_file::BootCounter;
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::PeerError;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a Raft message waits for the handshake with its peer.
const HANDSHAKE_WAIT: Duration = Duration::from_millis(50);

/// This member's identity and boot state at startup.
#[derive(Debug)]
pub struct LocalMember {
    /// This member's id.
    pub member: u64,
    /// The boot counter found on disk.
    pub boot_counter: BootCounter,
    /// Whether a rollback of the data directory has been ruled out, for example because this process created
    /// the directory. See [`Bootstrapped::is_verified`](crate::bootstrap::Bootstrapped::is_verified).
    pub is_verified: bool,
    /// A random value that identifies this boot.
    pub mark: u64,
    /// This member's configured addresses.
    pub address: AdvertisedAddress,
    /// The initial members listed in the configuration.
    pub initial_members: BTreeMap<u64, MemberAddress>,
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
    pub(super) own: LocalMember,
    pub(super) others: Mutex<BTreeMap<u64, Peer>>,
    /// A counter that is incremented to wake waiting tasks when a peer's entry in the table changes.
    changes: watch::Sender<u64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    /// Whether the peer has accepted this member's handshake.
    pub(super) has_accepted: bool,
    /// The address at which the peer last responded.
    pub(super) reached_at: Option<String>,
    /// The address at which the peer has reached this member.
    pub(super) reaches_us_at: String,
    /// The addresses that the peer announces.
    pub(super) announced: Option<MemberAddress>,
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
        let others = self.others.lock();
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
        let accepted = changes.wait_for(|_| self.has_accepted(member));
        match timeout(HANDSHAKE_WAIT, accepted).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(PeerError::Unreachable(format!(
                "the handshake with member {member} has not completed yet"
            ))),
        }
    }

    /// Returns the random value that identifies this boot.
    pub(crate) fn boot_mark(&self) -> u64 {
        self.own.mark
    }

    /// Subscribes to changes of the table.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns whether this member may exchange Raft messages with `member`.
    pub(crate) fn has_accepted(&self, member: u64) -> bool {
        // The handshake serves to detect a rollback of this member's disk, which a verified disk cannot have had.
        self.own.is_verified || (self.of(member).has_accepted && self.peers_missing() == 0)
    }

    /// Returns how many more peers must accept this member's handshake before it may exchange Raft messages.
    /// See [`LocalMember::peers_required`].
    pub(super) fn peers_missing(&self) -> usize {
        let others = self.others.lock();
        self.own.peers_required().saturating_sub(others.values().filter(|other| other.has_accepted).count())
    }

    pub(super) fn of(&self, member: u64) -> Peer {
        self.others.lock().get(&member).cloned().unwrap_or_default()
    }

    pub(super) fn update(&self, member: u64, change: impl FnOnce(&mut Peer)) {
        change(self.others.lock().entry(member).or_default());
        self.changes.send_modify(|changes| *changes += 1);
    }

    pub(super) fn set_zookeeper_address(&self, member: u64, address: &str) {
        address.clone_into(&mut self.others.lock().entry(member).or_default().zookeeper);
    }

    /// Returns each member's ZooKeeper client address, where known.
    pub fn zookeeper_addresses(&self) -> BTreeMap<u64, String> {
        let others = self.others.lock();
        let own = (self.own.member, self.own.address.zookeeper.clone());
        let known = others.iter().map(|(member, other)| (*member, other.zookeeper.clone()));
        known.chain([own]).filter(|(_, address)| !address.is_empty()).collect()
    }

    /// Logs a warning about a peer, unless it repeats the previous one.
    pub(super) fn warn_once(&self, member: u64, last_warning: String) {
        let mut others = self.others.lock();
        let other = others.entry(member).or_default();
        if other.last_warning != last_warning {
            tracing::warn!("{last_warning}");
            other.last_warning = last_warning;
        }
    }
}
