//! Applies operations on nodes: create, delete, set data, set ACL, version checks, and other preconditions of
//! a transaction (guards).
//!
//! Each operation runs its checks in ZooKeeper's order, because clients can observe which error comes first
//! (docs/reference/semantics.md, "Order of path checks"). It changes nothing until all checks have passed.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::State;
use super::transaction::Transaction;
use crate::access::acl::{self, AclEntry, Identity, Permissions};
use crate::access::acl_table::AclId;
use crate::access::roles::{self, Role};
use crate::error::{Error, ErrorKind};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::operations::bulk::{TTL_END_MS, next_version};
use crate::operations::command::{CONTENDER, Create, Guard, is_contender, queue_number};
use crate::operations::reply::WriteResult;
use crate::registry::{Instance, registration};
use crate::tree::node::{Kind, Slot};
use crate::tree::path;

/// The maximum number of ephemeral nodes per session; further creates are rejected with
/// [`ErrorKind::TooLarge`]. The limit bounds the time to close a session, which deletes all its ephemeral
/// nodes in one transaction.
pub const EPHEMERALS_MAX: usize = 100_000;

/// The maximum total path length in bytes of the nodes in one recursive delete; a larger delete is rejected
/// with [`ErrorKind::TooLarge`]. The limit bounds memory use, because the transaction holds a change with the
/// full path of every deleted node.
const DELETE_PATH_BYTES_MAX: usize = 64 << 20;

/// A search key for finding a lock's first child with a non-negative sequence number. Clients queue for a
/// lock by creating children named `lock-NUMBER`. This key sorts after the names whose number has overflowed
/// to negative (`lock--…`), and before all others (`lock-0…`).
const FIRST_POSITIVE: &str = "lock-/";

/// Limits how many child nodes one transaction may examine to evaluate lock guards (preconditions on who
/// holds a lock). Once the limit is reached, any further lock guard fails with [`ErrorKind::TooLarge`]. The
/// first guard may examine any number of children.
const GUARDED_CHILDREN_MAX: u64 = 100_000;

/// Cached results of ACL checks for one caller, by ACL and requested permissions.
pub(super) type AclCache = BTreeMap<(AclId, Permissions), bool>;

/// The results of permission checks are cached only for ACLs with at least this many entries. Evaluating a
/// shorter ACL is faster than looking it up in the cache.
const ACL_CACHE_ENTRIES_MIN: usize = 8;

impl State {
    /// Creates a node of any mode.
    pub(super) fn create(
        &mut self,
        transaction: &mut Transaction<'_>,
        create: &Create,
    ) -> Result<WriteResult, Error> {
        if let Some(ttl_ms) = create.mode.ttl_ms()
            && !(0 < ttl_ms && ttl_ms < TTL_END_MS)
        {
            return Err(Error::bad_arguments("ttl_ms must be between 1 and 2^40 - 1"));
        }
        if create.mode.is_ephemeral() && transaction.session.is_none() {
            return Err(Error::bad_arguments("mode: an ephemeral node can be created only in a session"));
        }
        let (parent_path, _) = path::split_last(&create.path)?;
        let acl = acl::resolve(&create.acl, transaction.identities, self.cluster.cluster_version)?;
        let parent = self.find(parent_path, &create.path)?;
        self.require(parent, Permissions::CREATE, transaction, &create.path)?;
        let numbered;
        let path = if create.mode.is_sequential() {
            numbered = format!("{}{:010}", create.path, self.sequence_number(parent)?);
            &numbered
        } else {
            &create.path
        };
        path::validate(path)?;
        if path == "/" || self.tree.child(parent, path::last_name(path)).is_some() {
            return Err(at(ErrorKind::NodeExists, path));
        }
        // Check the roles only after checking whether the node exists. Clients that create a path's ancestors
        // one by one expect `NodeExists` for an existing ancestor, even if a role restricts it.
        self.check_role_permissions(path, Permissions::CREATE, transaction.identities)?;
        if matches!(self.tree.node(parent).kind(), Kind::Ephemeral(_)) {
            return Err(at(ErrorKind::NoChildrenForEphemerals, path));
        }
        if create.mode.is_ephemeral()
            && let Some(session) = transaction.session.and_then(|id| self.sessions.get(&id))
            && session.ephemerals.len() >= EPHEMERALS_MAX
        {
            let detail =
                format!("the session has {EPHEMERALS_MAX} ephemeral nodes, which is the limit per session");
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        if let Some(session) = transaction.session.filter(|_| create.mode.is_ephemeral()) {
            self.check_first_ephemeral(session)?;
        }
        let growth = create.data.as_ref().map_or(0, Bytes::len) as i64 + self.acl_quota_bytes(&acl);
        self.check_role(path, create.data.as_ref())?;
        self.check_limits(path, create.data.as_ref())?;
        self.check_sessions(path, create, transaction.session)?;
        self.check_quota(transaction, path, 1, growth)?;
        self.check_quota_fill(transaction, path)?;
        let slot = self.insert_node(transaction, parent, path, &acl, create);
        Ok(WriteResult::Created { path: path.clone(), stat: self.tree.stat(slot) })
    }

    /// Deletes a childless node.
    pub(super) fn delete(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        version: i32,
    ) -> Result<WriteResult, Error> {
        let slot = self.find_to_delete(transaction, path, version)?;
        if self.tree.children_count(slot) > 0 {
            return Err(at(ErrorKind::NotEmpty, path));
        }
        self.remove_node(transaction, slot, path);
        Ok(WriteResult::Deleted)
    }

    /// Deletes a subtree: children before parents, and siblings in reverse name order.
    pub(super) fn delete_recursive(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        version: i32,
        limit: u32,
    ) -> Result<WriteResult, Error> {
        let top = self.find_to_delete(transaction, path, version)?;
        let (mut to_delete, mut path_bytes) = (Vec::new(), 0);
        for slot in std::iter::once(top).chain(self.tree.descendants(top)) {
            if to_delete.len() as u64 >= u64::from(limit) {
                let detail = format!("more than {limit} nodes would be deleted");
                return Err(Error::new(ErrorKind::TooLarge, detail));
            }
            path_bytes += self.tree.path_length(slot);
            if path_bytes > DELETE_PATH_BYTES_MAX {
                let detail = format!(
                    "nodes with more than {DELETE_PATH_BYTES_MAX} bytes of paths in total cannot \
                     be deleted at once; delete the subtree in parts"
                );
                return Err(Error::new(ErrorKind::TooLarge, detail));
            }
            to_delete.push(slot);
        }
        for slot in &to_delete {
            if self.tree.children_count(*slot) > 0 {
                self.require(*slot, Permissions::DELETE, transaction, path)?;
            } else if !self.roles_permit(*slot, Permissions::DELETE, transaction.identities) {
                return Err(at(ErrorKind::NoAuth, path));
            }
        }
        let mut guarded = roles::admin_only_below(path).filter(|root| self.tree.lookup(root).is_some());
        if self.cluster.cluster_version.supports_roles()
            && let Some(root) = guarded.next()
        {
            self.require_role(Role::Admin, transaction.identities, root)?;
        }
        // Reverse pre-order deletes each node after all its descendants.
        for slot in to_delete.iter().rev() {
            let path = self.tree.path(*slot);
            self.remove_node(transaction, *slot, &path);
        }
        Ok(WriteResult::DeletedRecursive { count: to_delete.len() as u32 })
    }

    /// Sets a node's data.
    pub(super) fn set_data(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        data: Option<&Bytes>,
        version: i32,
    ) -> Result<WriteResult, Error> {
        path::validate(path)?;
        let slot = self.find(path, path)?;
        self.require(slot, Permissions::WRITE, transaction, path)?;
        self.check_role(path, data)?;
        self.check_limits(path, data)?;
        let growth = data.map_or(0, Bytes::len) as i64 - self.tree.data_length(slot) as i64;
        if let Err(exceeded) = self.check_quota(transaction, path, 0, growth) {
            let old = self.tree.data_ref(slot).unwrap_or_default();
            let is_exempt = self.cluster_version().exempts_status_from_quotas()
                && data.is_some_and(|new| {
                    let is_supported = self.cluster_version().supports_consul_options()
                        || Instance::decode(new).is_ok_and(|instance| !instance.needs_version_4());
                    is_supported && registration::is_status_change(path, old, new)
                });
            if !is_exempt {
                return Err(exceeded);
            }
        }
        expect_version(version, self.tree.node(slot).version, path)?;
        Ok(WriteResult::DataSet(self.replace_data(transaction, slot, path, data)))
    }

    /// Sets a node's ACL. This triggers no watch.
    pub(super) fn set_acl(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        list: &[AclEntry],
        version: i32,
    ) -> Result<WriteResult, Error> {
        path::validate(path)?;
        let list = acl::resolve(list, transaction.identities, self.cluster.cluster_version)?;
        let slot = self.find(path, path)?;
        self.require(slot, Permissions::ADMIN, transaction, path)?;
        expect_version(version, self.tree.node(slot).aversion, path)?;
        let growth =
            self.acl_quota_bytes(&list) - self.acl_quota_bytes(self.acls.list(self.tree.node(slot).acl));
        self.check_quota(transaction, path, 0, growth)?;
        self.count_quota(transaction, path, 0, growth);
        self.touch_node(slot);
        let acl = self.acquire_acl(&list);
        self.acl_changes += 1;
        if super::kv::is_indexed(path) {
            self.raise_index(|indexes| indexes.access = transaction.zxid);
        }
        let node = self.tree.node_mut(slot);
        node.aversion = next_version(node.aversion);
        transaction.released_acls.push(std::mem::replace(&mut node.acl, acl));
        Ok(WriteResult::AclSet(self.tree.stat(slot)))
    }

    /// Checks that the node exists and has the expected version.
    pub(super) fn check(
        &self,
        transaction: &Transaction<'_>,
        path: &str,
        version: i32,
    ) -> Result<WriteResult, Error> {
        path::validate(path)?;
        let slot = self.find(path, path)?;
        self.require(slot, Permissions::READ, transaction, path)?;
        expect_version(version, self.tree.node(slot).version, path)?;
        Ok(WriteResult::Checked)
    }

    /// Checks a guard: a precondition on a node that must hold for the transaction to succeed. The caller
    /// needs READ permission, because the result reveals the state of the node.
    pub(super) fn guard(
        &self,
        transaction: &mut Transaction<'_>,
        guard: &Guard,
    ) -> Result<WriteResult, Error> {
        let (Guard::Lock { path, .. }
        | Guard::Modified { path, .. }
        | Guard::Created { path, .. }
        | Guard::Absent { path }) = guard;
        path::validate(path)?;
        let slot = self.tree.lookup(path);
        if let Some(slot) = slot {
            self.require(slot, Permissions::READ, transaction, path)?;
        }
        let holds = match (guard, slot) {
            (Guard::Absent { .. }, slot) => slot.is_none(),
            (_, None) => false,
            (Guard::Modified { zxid, .. }, Some(slot)) => self.tree.node(slot).mzxid == *zxid,
            (Guard::Created { zxid, .. }, Some(slot)) => self.tree.node(slot).czxid == *zxid,
            (Guard::Lock { token, .. }, Some(slot)) => {
                if self.cluster_version().guards_all_lock_recipes() {
                    if transaction.counted >= GUARDED_CHILDREN_MAX {
                        let detail = format!(
                            "the locks that this transaction guards have more than \
                             {GUARDED_CHILDREN_MAX} child nodes in total; use fewer lock guards"
                        );
                        return Err(Error::new(ErrorKind::TooLarge, detail));
                    }
                    transaction.counted += u64::from(self.tree.children_count(slot));
                }
                let holder = self.holder(slot);
                holder.is_some_and(|holder| self.tree.node(holder).czxid == *token)
                    || is_injected(InjectedBug::GuardsIgnoreToken)
            }
        };
        if holds { Ok(WriteResult::Checked) } else { Err(at(ErrorKind::GuardFailed, path)) }
    }

    /// Returns the child of the node `lock` that holds the lock. Clients queue for a lock by creating
    /// sequential children, and the first in that queue holds it. If no child is named like a queue entry,
    /// returns the first child in name order.
    fn holder(&self, lock: Slot) -> Option<Slot> {
        if self.cluster_version().guards_all_lock_recipes() {
            // Most recipes start a contender's name with a random id, so name order is not queue order.
            let numbered = |child| Some((queue_number(self.tree.node(child).name())?, child));
            let first = self.tree.children(lock, None).filter_map(numbered).min_by_key(|(number, _)| *number);
            return first.map(|(_, child)| child).or_else(|| self.tree.children(lock, None).next());
        }
        if self.cluster.cluster_version.handles_wrapped_lock_numbers() {
            let number = |child: &Slot| {
                Some(self.tree.node(*child).name())
                    .filter(|name| name.starts_with(CONTENDER))
                    .and_then(queue_number)
            };
            // Name order is queue order, except that wrapped (negative) numbers sort first by name but come
            // last in the queue.
            let first =
                self.tree.children(lock, Some(FIRST_POSITIVE)).next().filter(|child| number(child).is_some());
            let negative = || {
                let begun =
                    self.tree.children(lock, Some(CONTENDER)).take_while(|child| number(child).is_some());
                begun.min_by_key(number)
            };
            return first.or_else(negative).or_else(|| self.tree.children(lock, None).next());
        }
        let next = self.tree.children(lock, Some(CONTENDER)).next();
        next.filter(|child| is_contender(self.tree.node(*child).name()))
            .or_else(|| self.tree.children(lock, None).next())
    }

    /// Returns the node at `path`. If it does not exist, returns a `NoNode` error that names `requested`, the
    /// path in the client's request.
    pub(super) fn find(&self, path: &str, requested: &str) -> Result<Slot, Error> {
        self.tree.lookup(path).ok_or_else(|| at(ErrorKind::NoNode, requested))
    }

    /// Returns whether both the node's ACL and the roles grant these identities one of the permissions.
    pub(super) fn permits(&self, slot: Slot, requested: Permissions, identities: &[Identity]) -> bool {
        self.acl_grants(slot, requested, identities) && self.roles_permit(slot, requested, identities)
    }

    /// Returns whether both the node's ACL and the roles grant these identities one of the `requested`
    /// permissions. Unlike [`State::permits`], it caches the results for long ACLs in `acl_cache`. The cache
    /// is keyed by ACL id, so ids must not be reassigned while the cache is in use.
    pub(super) fn permits_cached(
        &self,
        slot: Slot,
        requested: Permissions,
        identities: &[Identity],
        acl_cache: &RefCell<AclCache>,
    ) -> bool {
        let id = self.tree.node(slot).acl;
        let list = self.acls.list(id);
        let evaluate = || acl::permits(list, requested, identities);
        let is_permitted = match list.len() < ACL_CACHE_ENTRIES_MIN {
            true => evaluate(),
            false => *acl_cache.borrow_mut().entry((id, requested)).or_insert_with(evaluate),
        };
        is_permitted && self.roles_permit(slot, requested, identities)
    }

    fn require(
        &self,
        slot: Slot,
        requested: Permissions,
        transaction: &Transaction<'_>,
        path: &str,
    ) -> Result<(), Error> {
        if requested != Permissions::READ
            && roles::is_admin_only(path)
            && self.cluster.cluster_version.supports_roles()
        {
            return self.require_role(Role::Admin, transaction.identities, path);
        }
        if self.permits_cached(slot, requested, transaction.identities, &transaction.acl_cache)
            || self.is_exempt(slot, requested, transaction.identities, path)
        {
            Ok(())
        } else {
            Err(at(ErrorKind::NoAuth, path))
        }
    }

    fn find_to_delete(&self, transaction: &Transaction<'_>, path: &str, version: i32) -> Result<Slot, Error> {
        if path::is_reserved(path) {
            return Err(Error::bad_arguments(format!("{path} is reserved")));
        }
        let (parent_path, _) = path::split_last(path)?;
        let parent = self.find(parent_path, path)?;
        // Check permissions first, so that a caller without DELETE cannot learn whether the node exists.
        self.require(parent, Permissions::DELETE, transaction, path)?;
        self.check_role_permissions(path, Permissions::DELETE, transaction.identities)?;
        // Look up the full path instead of a child of `parent`, so that "//a" does not resolve to "/a".
        let slot = self.find(path, path)?;
        expect_version(version, self.tree.node(slot).version, path)?;
        Ok(slot)
    }
}

fn expect_version(expected: i32, version: i32, path: &str) -> Result<(), Error> {
    if expected == -1 || expected == version || is_injected(InjectedBug::VersionsIgnored) {
        return Ok(());
    }
    let detail = format!("{} has version {version}, expected {expected}", path::excerpt(path));
    Err(Error::new(ErrorKind::BadVersion, detail))
}

/// Returns an error whose detail is the (truncated) path.
pub(super) fn at(kind: ErrorKind, path: &str) -> Error {
    Error::new(kind, path::excerpt(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::MemberId;
    use crate::operations::command::{Command, EntryHeader, MultiOperation, Operation, Origin};
    use crate::operations::reply::WriteReply;
    use crate::state::CommandOutcome;
    use crate::tree::znode::CreateMode;

    fn write(state: &mut State, operation: MultiOperation) -> WriteResult {
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
        let operation = Operation::Multi(vec![operation]);
        let applied =
            state.apply(&EntryHeader::default(), &Command { origin, identities: [].into(), operation });
        match applied.outcome {
            CommandOutcome::Reply(WriteReply { result: Ok(WriteResult::Multi(mut results)), .. }) => {
                results.remove(0)
            }
            other => panic!("unexpected outcome of a valid write: {other:?}"),
        }
    }

    fn create(path: &str, mode: CreateMode) -> MultiOperation {
        MultiOperation::Create(Create { path: path.into(), data: None, acl: AclEntry::open(), mode })
    }

    #[test]
    fn counters_wrap_where_clients_expect_it() {
        let mut state = State::new();
        write(&mut state, create("/p", CreateMode::Persistent));
        let slot = state.tree.lookup("/p").expect("just created");
        state.touch_node(slot);
        state.tree.node_mut(slot).creates = i32::MAX;
        state.finish_command();
        for expected in ["/p/n-2147483647", "/p/n--2147483648", "/p/n--2147483647"] {
            match write(&mut state, create("/p/n-", CreateMode::PersistentSequential)) {
                WriteResult::Created { path, .. } => assert_eq!(path, expected),
                other => panic!("unexpected result of a create: {other:?}"),
            }
        }
        for (version, expected) in [(i32::MAX, i32::MIN), (-3, -2), (-2, 0)] {
            state.touch_node(slot);
            state.tree.node_mut(slot).version = version;
            state.finish_command();
            match write(&mut state, MultiOperation::SetData { path: "/p".into(), data: None, version: -1 }) {
                WriteResult::DataSet(stat) => assert_eq!(stat.version, expected),
                other => panic!("unexpected result of a set: {other:?}"),
            }
        }
        assert_eq!(state.digest(), state.recompute_digest());
    }

    #[test]
    fn a_lock_has_its_first_contender_as_holder_after_its_numbers_have_wrapped() {
        let mut state = State::new();
        let upgrade = Operation::Upgrade { cluster_version: 2, release: String::new(), cluster: 7 };
        let command = Command { origin: Origin::Internal, identities: [].into(), operation: upgrade };
        state.apply(&EntryHeader::default(), &command);
        write(&mut state, create("/l", CreateMode::Persistent));
        let slot = state.tree.lookup("/l").expect("just created");
        state.touch_node(slot);
        state.tree.node_mut(slot).creates = i32::MAX;
        state.finish_command();
        let mut contenders: Vec<String> = (0..3)
            .map(|_| match write(&mut state, create("/l/lock-", CreateMode::PersistentSequential)) {
                WriteResult::Created { path, .. } => path,
                other => panic!("unexpected result of a create: {other:?}"),
            })
            .collect();
        assert_eq!(contenders, ["/l/lock-2147483647", "/l/lock--2147483648", "/l/lock--2147483647"]);
        while !contenders.is_empty() {
            let lock = state.tree.lookup("/l").expect("the lock node exists");
            let holder = state.holder(lock).map(|holder| state.tree.node(holder).name().to_owned());
            let first = contenders.remove(0);
            assert_eq!(holder.as_deref(), first.strip_prefix("/l/"));
            write(&mut state, MultiOperation::Delete { path: first, version: -1 });
        }
    }

    #[test]
    fn a_recursive_delete_is_bounded_by_the_bytes_of_paths_too() {
        let mut state = State::new();
        let top = format!("/{}", "x".repeat(4_000));
        write(&mut state, create(&top, CreateMode::Persistent));
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
        let mut apply = |operation| {
            let command = Command { origin: origin.clone(), identities: [].into(), operation };
            match state.apply(&EntryHeader::default(), &command).outcome {
                CommandOutcome::Reply(reply) => reply.result,
                other => panic!("unexpected outcome of a call: {other:?}"),
            }
        };
        let nodes = DELETE_PATH_BYTES_MAX / 4_000;
        let creates = (0..nodes).map(|node| create(&format!("{top}/{node}"), CreateMode::Persistent));
        assert!(apply(Operation::Multi(creates.collect())).is_ok());
        let mut delete_all =
            |path: &str| apply(Operation::DeleteRecursive { path: path.into(), version: -1, limit: 100_000 });
        let released = "nodes with more than 67108864 bytes of paths would be deleted";
        assert_eq!(delete_all(&top), Err(Error::new(ErrorKind::TooLarge, released)));
        assert_eq!(delete_all(&format!("{top}/7")), Ok(WriteResult::DeletedRecursive { count: 1 }));
    }
}
