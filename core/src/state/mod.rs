//! The replicated state machine. It has a single transition: `(State, EntryHeader, Command) -> (State,
//! Applied)`.
//!
//! Invariants:
//! - [`State::apply`] reads only the state, the log entry's header and the command.
//! - Every transaction consumes exactly one zxid, whether it succeeds or fails. No zxid is consumed by
//!   retries, out-of-order writes, commands rejected before execution, session resumptions or outdated
//!   internal commands.
//! - Every change is reported to `journal.rs` before it is made. This keeps the state's checksum (the digest)
//!   correct, and lets a running checkpoint save the old value.
//!
//! Writes are in `node_ops`, `multi`, `bulk_write`, `kv`, `session_ops`, `internal_ops` and `quota`; reads are in
//! `read` and `bulk_read`. Storage is in `journal` (change tracking), `frozen` and `full_view` (the point-in-time
//! views that checkpoints read), `records` and `loader`.

mod accounts;
mod authorization;
mod budgets;
mod bulk_read;
mod bulk_write;
mod denied;
mod derived;
mod digest_scan;
mod expirable;
mod frozen;
mod full_view;
mod imports;
mod internal_ops;
mod journal;
mod kv;
mod loader;
mod lock_listing;
mod memory;
mod multi;
mod node_ops;
mod quota;
mod quota_access;
mod read;
mod records;
#[cfg(test)]
mod request_tests;
mod requests;
mod restore;
mod sequences;
mod session_import;
mod session_ops;
#[cfg(test)]
mod session_tests;
mod shared_subjects;
#[cfg(test)]
mod storage_tests;
mod tenant_quota;
mod transaction;
mod views;

use self::tenant_quota::TenantTable;
use crate::access::Access;
use crate::access::acl::AclEntry;
use crate::access::acl_table::AclTable;
use crate::cluster::ClusterRecord;
use crate::cluster::settings::Settings;
use crate::cluster::version::ClusterVersion;
use crate::codec::error_texts::restore_released_text;
use crate::error::{Error, ErrorKind};
use crate::id::{Position, SessionId, Timestamp, Zxid};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::operations::command::{Command, EntryHeader, Operation, Origin};
use crate::operations::reply::{WriteReply, WriteResult};
use crate::sessions::Sessions;
use crate::sessions::request_table::RequestTable;
use crate::tree::node::{Kind, Slot};
use crate::tree::{NewNode, ROOT, Tree};
use crate::watches::change::Change;
use crate::watches::change_log::ChangeLog;
pub use budgets::TeamUsage;
pub use expirable::ExpirableId;
pub use internal_ops::published_version;
use journal::Journal;
pub use kv::KvListing;
pub use loader::{LoadError, StateLoader};
pub use lock_listing::{LockQueue, QueuedNode};
pub use node_ops::EPHEMERALS_MAX;
pub use restore::RESTORE_WAIT_MS;
pub use session_ops::SKIPPED_REPLIES_MAX;
pub use tenant_quota::QuotaUse;
use transaction::Transaction;
pub use views::{Applied, Caller, CommandOutcome, Counts, Digest, Expirable, ExpirableNode, SessionView};

/// The slot of `/zookeeper`.
const ZOOKEEPER: Slot = 1;
/// The slot of `/zookeeper/quota`.
const QUOTA: Slot = 2;
/// The slot of `/zookeeper/config`.
const CONFIG: Slot = 3;
/// The maximum number of expired request ids that are evicted per command. The limit bounds the time to apply
/// one command.
const EVICTIONS_PER_APPLY_MAX: usize = 64;

/// The complete replicated state, held in memory.
#[derive(Debug)]
pub struct State {
    zxid: Zxid,
    time: Timestamp,
    /// The most recently allocated session id.
    session_last: u64,
    settings: Settings,
    cluster: ClusterRecord,
    tree: Tree,
    acls: AclTable,
    /// A counter of ACL changes, used to invalidate cached permissions ([`State::acl_changes`]). Not
    /// replicated.
    acl_changes: u64,
    /// The parsed roles and access policy, which determine who may access which paths. They are rebuilt from
    /// the nodes under [`crate::access::roles::ROOT`] whenever those change.
    access: std::sync::Arc<Access>,
    past_access: derived::PastAccess,
    /// The per-subtree quota limits, parsed from the nodes below `/zookeeper/quota`, and the sessions that
    /// count towards those limits.
    tenants: TenantTable,
    ledger: budgets::Ledger,
    sessions: Sessions,
    /// The total number of ephemeral nodes.
    ephemerals: u64,
    requests: RequestTable,
    changes: ChangeLog,
    journal: Journal,
}

/// The outcome of executing an operation: the reply for the client, the changes to the tree, and the session
/// that the operation ended, if any.
struct Executed {
    reply: WriteReply,
    changes: Vec<Change>,
    ended_session: Option<SessionId>,
}

impl Default for State {
    fn default() -> State {
        State::new()
    }
}

impl State {
    /// Creates the state of a new cluster, with the nodes `/`, `/zookeeper`, `/zookeeper/quota` and
    /// `/zookeeper/config`.
    pub fn new() -> State {
        State::with_index_seed(0)
    }

    /// Like [`State::new`], with a hash seed for the in-memory name index. The seed does not affect any
    /// result. A random seed prevents hash-flooding attacks.
    pub fn with_index_seed(seed: u64) -> State {
        let mut state = State::empty(seed);
        state.rehash_settings();
        state.rehash_cluster();
        for (slot, parent, name) in [
            (ROOT, crate::tree::node::NO_SLOT, ""),
            (ZOOKEEPER, ROOT, "zookeeper"),
            (QUOTA, ZOOKEEPER, "quota"),
            (CONFIG, ZOOKEEPER, "config"),
        ] {
            let acl = match slot {
                CONFIG => state.acquire_acl(&AclEntry::readable()),
                _ => state.acquire_acl(&AclEntry::open()),
            };
            let taken = state.tree.take_slot();
            debug_assert_eq!(taken, slot);
            state.touch_node(slot);
            let new = NewNode {
                parent,
                name,
                kind: Kind::Persistent,
                acl,
                data: Some(b""),
                zxid: Zxid(0),
                time: Timestamp(0),
            };
            state.tree.insert(slot, &new);
        }
        state.finish_command();
        state
    }

    /// Returns the seed that was passed to [`State::with_index_seed`].
    pub fn index_seed(&self) -> u64 {
        self.tree.index_seed()
    }

    /// Creates a state without any nodes, not even the root.
    fn empty(index_seed: u64) -> State {
        State {
            zxid: Zxid(0),
            time: Timestamp(0),
            session_last: 0,
            settings: Settings::default(),
            cluster: ClusterRecord::default(),
            tree: Tree::new(index_seed),
            acls: AclTable::default(),
            acl_changes: 0,
            access: Default::default(),
            past_access: Default::default(),
            tenants: TenantTable::default(),
            ledger: budgets::Ledger::new(),
            sessions: Sessions::new(),
            ephemerals: 0,
            requests: RequestTable::default(),
            changes: ChangeLog::default(),
            journal: Journal::default(),
        }
    }

    /// Applies one committed command.
    pub fn apply(&mut self, header: &EntryHeader, command: &Command) -> Applied {
        self.advance_time(header.time);
        let nested_quotas = self.cluster_version().nests_quotas();
        let outcome = match &command.origin {
            Origin::Session { session, epoch, number, acknowledged } => {
                self.apply_numbered(header, command, *session, *epoch, *number, *acknowledged)
            }
            Origin::Claim { session, epoch, ticket, .. } => {
                self.apply_claimed(header, command, *session, *epoch, *ticket)
            }
            Origin::Call { request: Some(request), .. } => self.apply_request(header, command, request),
            Origin::Call { request: None, .. } | Origin::Internal => Ok(self.execute(header, command)),
        };
        if self.cluster_version().nests_quotas() != nested_quotas {
            self.recount_quotas();
        }
        self.record_restore_point();
        self.finish_command();
        let zxid = self.zxid;
        match outcome {
            Ok(Executed { reply, changes, ended_session }) => {
                Applied { zxid, outcome: CommandOutcome::Reply(reply), changes, ended_session }
            }
            Err(mut outcome) => {
                if let CommandOutcome::Stale(error) = &mut outcome {
                    restore_released_text(error, self.cluster_version());
                }
                Applied { zxid, outcome, changes: Vec::new(), ended_session: None }
            }
        }
    }

    /// Returns the zxid of the last transaction.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Returns the state machine's clock: the highest of the timestamps that leaders put in the log entries
    /// applied so far.
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Returns the replicated settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the replicated cluster metadata.
    pub fn cluster(&self) -> &ClusterRecord {
        &self.cluster
    }

    /// Returns the cluster version, which determines how commands are applied.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster.cluster_version
    }

    /// Returns the position after which the change log has all changes.
    pub fn change_log_floor(&self) -> Position {
        self.changes.floor
    }

    /// Returns the changes strictly after `position`, oldest first.
    ///
    /// # Errors
    /// [`ErrorKind::WatchGap`] if some of those changes have been evicted from the change log.
    pub fn changes_since(&self, position: Position) -> Result<impl Iterator<Item = Change> + '_, Error> {
        self.changes_within("/", position)
    }

    /// Like [`State::changes_since`], for the subtree at `root`. Changes elsewhere cost almost nothing.
    ///
    /// # Errors
    /// [`ErrorKind::WatchGap`] if any change after `position` has been evicted from the change log.
    pub fn changes_within<'a>(
        &'a self,
        root: &'a str,
        position: Position,
    ) -> Result<impl Iterator<Item = Change> + 'a, Error> {
        if position < self.changes.floor {
            let floor = self.changes.floor;
            let detail = format!(
                "cannot replay from the requested position: only changes after position {}.{} are retained",
                floor.zxid, floor.ordinal
            );
            return Err(Error::new(ErrorKind::WatchGap, detail));
        }
        Ok(self.changes.since(position, root, &self.acls))
    }

    /// Reads the log of recent changes backwards. The log is stored in blocks, and each call reads the newest
    /// block that ends before `position`.
    ///
    /// Returns the block's start position, and those of its changes whose paths satisfy `matches_path`,
    /// oldest first. Pass the start position to the next call to continue. Returns `None` if there is no such
    /// block.
    pub fn changes_before(
        &self,
        position: Position,
        matches_path: impl Fn(&str) -> bool,
    ) -> Option<(Position, Vec<Change>)> {
        self.changes.block_before(position, &self.acls, matches_path)
    }

    /// Returns the retained changes to one node of the registry, newest first. The cost does not depend on the changes to
    /// other nodes.
    pub fn registry_history<'a>(&'a self, path: &'a str) -> impl Iterator<Item = Change> + 'a {
        self.changes.registry_history(path, &self.acls)
    }

    /// Returns a counter of ACL changes. These changes trigger no watch, so a cache of permissions must check
    /// this counter, along with [`State::access`], to notice that it is stale.
    ///
    /// The counter also increases when a bulk write (as used by restores and migrations) creates a node,
    /// because the same path may have had another ACL before. The counter is not stored, and restarts at 0
    /// when the state is loaded.
    pub fn acl_changes(&self) -> u64 {
        self.acl_changes
    }

    /// Returns size statistics, for metrics and limits.
    pub fn counts(&self) -> Counts {
        Counts {
            znodes: self.tree.count(),
            data_bytes: self.tree.data_bytes(),
            sessions: self.sessions.len() as u64,
            ephemerals: self.ephemerals,
            change_log_bytes: self.changes.bytes(),
            changes: self.changes.count(),
            request_ids: self.requests.count(),
            request_table_bytes: self.requests.bytes(),
        }
    }

    fn advance_time(&mut self, time: Timestamp) {
        self.extend_restore_wait(time);
        self.time = self.time.max(time);
        let window = self.settings.request_window_ms.max(0);
        let floor = Timestamp(self.time.0.saturating_sub(window));
        self.requests.floor = self.requests.floor.max(floor);
        for _ in 0..EVICTIONS_PER_APPLY_MAX {
            if !self.evict_oldest_request() {
                break;
            }
        }
    }

    /// Executes the command's operation. The caller has already handled ordering and deduplication.
    fn execute(&mut self, header: &EntryHeader, command: &Command) -> Executed {
        let mut executed = self.execute_operation(header, command);
        // The error of a rejected command is part of the log entry, and every release caches it unchanged.
        if let Err(error) = &mut executed.reply.result
            && !matches!(command.operation, Operation::Rejected(_))
        {
            restore_released_text(error, self.cluster_version());
        }
        executed
    }

    fn execute_operation(&mut self, header: &EntryHeader, command: &Command) -> Executed {
        let session = command.origin.session();
        let operation = &command.operation;
        if session.is_none() {
            if self.is_paused(operation) {
                return self.without_transaction(Ok(WriteResult::Done));
            }
            if let Operation::Attach { session, password, member, timeout_ms } = operation {
                let admitted = self.check_imports(operation, &command.identities);
                let result = admitted.and_then(|()| self.attach(*session, password, *member, *timeout_ms));
                if result.is_ok() {
                    self.charge_session(*session, &command.identities);
                }
                return self.without_transaction(result);
            }
            if let Operation::ChargeSession { session } = operation {
                let charged = self.charge_after_login(*session, &command.identities);
                return self.without_transaction(charged.map(|()| WriteResult::Done));
            }
            if let Operation::RecordSilence(silences) = operation {
                self.record_silence(silences);
                return self.without_transaction(Ok(WriteResult::Done));
            }
            if self.update_cluster_record(header, operation) || self.is_noop(operation) {
                return self.without_transaction(Ok(WriteResult::Done));
            }
        }
        if let Err(retired) = self.cluster.check_active() {
            return self.without_transaction(Err(retired));
        }
        let mut transaction = Transaction {
            zxid: Zxid(self.zxid.0 + 1),
            time: self.time,
            identities: &command.identities,
            acl_cache: Default::default(),
            session,
            changes: Vec::new(),
            change_acls: std::mem::take(&mut self.journal.change_acls),
            released_acls: Vec::new(),
            undo: None,
            ended_session: None,
            counted: 0,
        };
        let result = if session.is_some() && !operation.describe().is_for_sessions {
            Err(Error::bad_arguments("this operation cannot be sent in a session"))
        } else {
            self.transact(&mut transaction, header, command)
        };
        if result.is_err() && is_injected(InjectedBug::RejectionsConsumeNoZxid) {
            transaction.zxid = self.zxid;
        }
        let reply = WriteReply { zxid: transaction.zxid, result };
        let ended_session = transaction.ended_session;
        let changes = self.commit(transaction);
        Executed { reply, changes, ended_session }
    }

    fn without_transaction(&self, result: Result<WriteResult, Error>) -> Executed {
        let reply = WriteReply { zxid: self.zxid, result };
        Executed { reply, changes: Vec::new(), ended_session: None }
    }

    fn transact(
        &mut self,
        transaction: &mut Transaction<'_>,
        header: &EntryHeader,
        command: &Command,
    ) -> Result<WriteResult, Error> {
        self.check_imports(&command.operation, &command.identities)?;
        match &command.operation {
            Operation::Create(create) => self.create(transaction, create),
            Operation::Delete { path, version } => self.delete(transaction, path, *version),
            Operation::DeleteRecursive { path, version, limit } => {
                self.delete_recursive(transaction, path, *version, *limit)
            }
            Operation::SetData { path, data, version } => {
                self.set_data(transaction, path, data.as_ref(), *version)
            }
            Operation::SetAcl { path, acl, version } => self.set_acl(transaction, path, acl, *version),
            Operation::Multi(operations) => self.multi(transaction, operations),
            Operation::Bulk(write) => self.bulk_write(transaction, write),
            Operation::Kv(write) => self.kv_transact(transaction, write),
            Operation::OpenKvSession { member, options } => {
                self.open_kv_session(transaction, &header.entropy, *member, options)
            }
            Operation::Rejected(error) => Err(error.clone()),
            Operation::Denied { operations, error } => Err(self.deny(transaction, operations, error)),
            Operation::OpenSession { timeout_ms, member } => self
                .open_session(&header.entropy, *timeout_ms, *member, &command.identities)
                .map(WriteResult::SessionOpened),
            Operation::OpenSessionWithClaims { timeout_ms, member } => {
                let attachment = self.create_session(&header.entropy, *timeout_ms, *member);
                self.edit_session(attachment.session, |session, _| session.last_claim_ticket = Some(0));
                self.charge_session(attachment.session, &command.identities);
                Ok(WriteResult::SessionOpened(attachment))
            }
            Operation::CloseSession { session, reason } => {
                self.close_session(transaction, &command.origin, *session, *reason)
            }
            Operation::ExpireNode { path, .. } => Ok(self.expire_node(transaction, path)),
            Operation::Set(setting) => Ok(self.set(setting)),
            Operation::PublishConfig { text } => Ok(self.publish_config(transaction, text)),
            Operation::Attach { .. }
            | Operation::DigestMark
            | Operation::RecordSilence(_)
            | Operation::ChargeSession { .. }
            | Operation::SkipWrites { .. }
            | Operation::Upgrade { .. }
            | Operation::Started { .. } => Err(Error::new(
                ErrorKind::Internal,
                "an operation that takes no zxid was applied as a transaction",
            )),
        }
    }
}
