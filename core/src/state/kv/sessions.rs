//! The rules of [Consul's sessions](crate::kv::session): who may use one, when it gets a lock, and what its end
//! does to its keys.

use crate::access::acl::Identity;
use crate::access::roles::Role;
use crate::error::{Error, ErrorKind};
use crate::id::{MemberId, Zxid};
use crate::kv::layout::{DELAY, LOCK};
use crate::kv::session::{
    CLIENT_ADDRESS, KvSession, KvSessionId, KvSessionOptions, LOCK_DELAY_MS_MAX, client_address, creator_of,
};
use crate::kv::{Conflict, LockChange};
use crate::operations::command::Create;
use crate::operations::reply::WriteResult;
use crate::registry::{Health, Instance};
use crate::state::State;
use crate::state::transaction::Transaction;
use crate::tree::node::{Kind, Slot};
use crate::tree::path;
use crate::tree::znode::CreateMode;

impl State {
    /// Returns the session with this public id.
    pub fn kv_session(&self, id: KvSessionId) -> Option<&KvSession> {
        self.sessions.get(&id.session)?.kv.as_deref().filter(|session| session.id == id)
    }

    /// Returns all sessions of Consul's API.
    pub fn kv_sessions(&self) -> impl Iterator<Item = &KvSession> {
        self.sessions.values().filter_map(|session| session.kv.as_deref())
    }

    /// Returns the password with which a member renews or closes a session for this caller, or `None` if the
    /// session does not exist.
    ///
    /// # Errors
    /// `NoAuth` unless the caller is the creator or an admin. In a cluster without roles, every caller may use
    /// an anonymous client's session.
    pub fn authorize_kv_session(
        &self,
        id: KvSessionId,
        identities: &[Identity],
    ) -> Result<Option<[u8; 16]>, Error> {
        let Some(KvSession { creator, .. }) = self.kv_session(id) else { return Ok(None) };
        let is_public = || {
            creator.iter().all(|identity| ["ip", CLIENT_ADDRESS].contains(&identity.scheme.as_str()))
                && self.access.is_open()
                && !self.access.policy().requires_roles()
                && self.access.lines_of(Role::Admin.name()).is_empty()
        };
        let has = |identity: &Identity| match identity.scheme.as_str() {
            CLIENT_ADDRESS => client_address(identities).as_ref() == Some(identity),
            _ => identities.contains(identity),
        };
        let is_creator = !creator.is_empty() && creator.iter().all(has);
        if is_creator || is_public() || self.has_role(identities, Role::Admin) {
            return Ok(self.sessions.get(&id.session).map(|session| session.password));
        }
        Err(Error::new(ErrorKind::NoAuth, "only a session's creator and the role admin may use it"))
    }

    /// Returns the id of one of a session's checks that is critical, or has been deregistered since the session
    /// was `created`, even if it is registered again.
    pub fn failed_check<'a>(&self, options: &'a KvSessionOptions, created: Zxid) -> Option<&'a str> {
        let passes = |path: &str, id: &str| {
            let slot = self.tree.lookup(path).filter(|slot| self.tree.node(*slot).czxid <= created);
            let instance = slot.and_then(|slot| Instance::decode(self.tree.data_ref(slot)?).ok());
            let mut checks = instance.iter().flat_map(Instance::checks);
            checks.any(|check| check.id.eq_ignore_ascii_case(id) && check.state.health != Health::Critical)
        };
        options.checks.iter().find(|(path, id)| !passes(path, id)).map(|(_, id)| id.as_str())
    }

    pub(in crate::state) fn open_kv_session(
        &mut self,
        transaction: &Transaction<'_>,
        entropy: &[u8; 16],
        member: MemberId,
        options: &KvSessionOptions,
    ) -> Result<WriteResult, Error> {
        self.require_kv()?;
        let (identities, created) = (transaction.identities, transaction.zxid);
        // Such a session can last for days, so a caller that could lock nothing gets none.
        if self.access.policy().denies_by_default
            && self.access.rules_of(identities).is_empty()
            && !self.has_role(identities, Role::Admin)
        {
            return Err(Error::new(ErrorKind::NoAuth, "creating a session needs a role with a rule"));
        }
        let opened = self.open_session(entropy, options.timeout_ms(), member, identities)?;
        let id = KvSessionId::new(opened.session, &opened.password);
        let creator = creator_of(identities, self.cluster_version());
        let kv = KvSession { id, created, creator, options: options.clone() };
        self.edit_session(id.session, |session, _| session.kv = Some(Box::new(kv)));
        self.raise_index(|indexes| indexes.sessions = created);
        Ok(WriteResult::SessionOpened(opened))
    }

    /// Releases or deletes the keys of a session that is ending, and starts their lock-delay. `locks` are the
    /// session's ephemeral nodes, which have been removed.
    pub(in crate::state) fn release_keys(
        &mut self,
        transaction: &mut Transaction<'_>,
        options: &KvSessionOptions,
        locks: &[(String, Slot)],
    ) {
        let ttl_ms = options.lock_delay_ns.div_ceil(1_000_000).min(LOCK_DELAY_MS_MAX).cast_signed();
        for path in locks.iter().map(|(lock, _)| path::parent(lock)) {
            let Some(slot) = self.key_slot(path) else { continue };
            if ttl_ms > 0 && self.tree.child(slot, DELAY).is_none() {
                let delay = Create {
                    path: path::join(path, DELAY),
                    data: None,
                    acl: Vec::new(),
                    mode: CreateMode::Ttl { ttl_ms },
                };
                self.insert_node(transaction, slot, &delay.path, &self.acl_of(slot), &delay);
            }
            if options.deletes_keys {
                self.delete_key(transaction, path);
            } else {
                self.replace_data(transaction, slot, path, self.tree.data(slot).as_ref());
            }
        }
        self.raise_index(|indexes| indexes.sessions = transaction.zxid);
    }

    pub(super) fn key_holder(&self, key: Slot) -> Option<KvSessionId> {
        let owner = self.tree.node(self.tree.child(key, LOCK)?).ephemeral_owner();
        Some(self.sessions.get(&owner)?.kv.as_ref()?.id)
    }

    /// Returns what keeps a session from acquiring or releasing the key at `path`.
    pub(super) fn lock_conflict(
        &self,
        path: &str,
        change: LockChange,
        identities: &[Identity],
    ) -> Result<Option<Conflict>, Error> {
        let (LockChange::Acquire(id) | LockChange::Release(id)) = change else { return Ok(None) };
        let is_live = self.authorize_kv_session(id, identities)?.is_some();
        let holder = self.tree.lookup(path).and_then(|slot| self.key_holder(slot));
        let is_delayed =
            self.tree.lookup(&path::join(path, DELAY)).is_some_and(|slot| self.is_delaying(slot));
        Ok(match change {
            _ if holder == Some(id) => None,
            LockChange::Acquire(_) if is_delayed => Some(Conflict::LockDelay),
            LockChange::Acquire(_) if !is_live => Some(Conflict::InvalidSession),
            LockChange::Acquire(_) if holder.is_none() => None,
            _ => Some(Conflict::HeldBy(holder)),
        })
    }

    /// Returns whether the lock-delay with the node in `slot` is still running.
    fn is_delaying(&self, slot: Slot) -> bool {
        /// The leader removes TTL nodes once a second, which is too seldom for a shorter delay.
        const TIMED_BY_NODE_MS_MIN: i64 = 1000;
        let delay = self.tree.node(slot);
        let Kind::Ttl(ttl_ms) = delay.kind() else { return false };
        // The leader times the node on its monotonic clock, whereas the cluster's time follows steps of the wall clock.
        if self.cluster_version().times_lock_delays_by_their_nodes() && ttl_ms >= TIMED_BY_NODE_MS_MIN {
            return true;
        }
        self.time.0 < delay.ctime.0.saturating_add(ttl_ms)
    }
}
