//! Enforces write rate quotas with token buckets. The leader applies them, so each limit holds for the whole
//! cluster. The leader's rejections go through the log, so each member first applies the same limits to its own clients.
//! It then proposes no more than the quota, however often they retry.
//!
//! A write that appears unauthorized must not use up a path's quota. But the leader cannot simply reject it,
//! because an earlier write that is still in flight may grant the missing permission. Each quota therefore
//! has a second bucket of the same size for writes that appear unauthorized. The leader proposes these writes
//! while that bucket has tokens. Once the bucket is empty, the leader rejects them with an authorization
//! error.
//!
//! A session may always delete its own ephemeral nodes, so that a quota never keeps a lock taken. Creating them
//! has used the quota already.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::access::acl::Identity;
use quorate_core::access::teams::Resource;
use quorate_core::access::tenants::{Tenants, covering, is_exempt_at_root};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::operations::command::{Command, Guard, MultiOperation, Operation, Origin};
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::ReadRequest;
use quorate_core::operations::reserve::changes_only_health;
use quorate_core::registry::layout;
use quorate_core::state::{Caller, State};
use quorate_core::tree::path::is_within;
use quorate_runtime::rate_limit::{Rate, RateLimiter};
use quorate_state::local_state::LocalState;
use tokio::sync::watch;

/// How often an instance may change its status without using its quota.
const STATUS_CHANGES_PER_SECOND: u64 = 2;

/// Token buckets for the paths with a write quota. The burst size is one second's worth of writes.
#[derive(Debug)]
pub struct Throttle {
    local: Arc<LocalState>,
    tenants: watch::Receiver<Arc<Tenants>>,
    /// The buckets, by path or team and by whether the writes are authorized.
    buckets: RateLimiter<(String, bool)>,
}

impl Throttle {
    /// Creates full buckets for the quotas in `local`.
    pub fn new(local: Arc<LocalState>) -> Throttle {
        Throttle { tenants: local.tenants(), local, buckets: RateLimiter::default() }
    }

    pub(super) fn local(&self) -> &Arc<LocalState> {
        &self.local
    }

    /// Returns the current quotas by path, or `None` if none of them limits the write rate.
    pub fn reload(&mut self) -> Option<Arc<Tenants>> {
        let tenants = self.tenants.borrow_and_update().clone();
        tenants.values().any(|limits| limits.writes.is_some()).then_some(tenants)
    }

    /// Takes a token from each quota that covers the command, or returns the error to reject it with. Locks the
    /// state.
    pub fn check(&mut self, tenants: &Tenants, command: &Command) -> Result<(), Error> {
        if command.origin == Origin::Internal {
            return Ok(());
        }
        let Command { operation, identities, .. } = command;
        let access = self.local.with_state(|state| state.access().clone());
        let budget_of = |path: &str| {
            let team = access.teams().owner_of(path)?;
            Some((&**team, access.teams().limit(team, Resource::Writes)?))
        };
        let has_quota = |path: &str| covering(tenants, path, |limits| limits.writes).next().is_some();
        if !operation.paths().any(|path| has_quota(path) || budget_of(path).is_some()) {
            return Ok(());
        }
        // The cluster writes check results and imports as the superuser. A client that uses up a namespace's
        // quota must not delay them, or traffic would stay on dead instances.
        let is_superuser = identities.iter().any(|identity| identity.scheme == Identity::SUPER);
        if is_superuser && operation.paths().all(|path| is_within(path, layout::ROOT)) {
            return Ok(());
        }
        let (levels, authorized) = self
            .local
            .with_state(|state| (state.quota_levels(), state.authorize_write(operation, identities)));
        if authorized.is_ok() && self.local.with_state(|state| is_release(state, command)) {
            return Ok(());
        }
        // Each instance may change its status a few times a second beside the quota, or traffic would stay on one that
        // reports its own failure.
        if let Some(instance) = operation.paths().next()
            && self.local.with_state(|state| changes_only_health(state, command))
        {
            let key = (instance.to_owned(), true);
            let rate = Rate::per_second(STATUS_CHANGES_PER_SECOND);
            if self.buckets.allows(&key, rate) {
                self.buckets.take(key, rate);
                return Ok(());
            }
        }
        let key = |path: &str| (path.to_owned(), authorized.is_ok());
        // A transaction takes one token from the bucket of each quota that covers one of its paths. If any of
        // those buckets is empty, it is rejected and takes no tokens.
        let mut limited = BTreeMap::new();
        for path in operation.paths() {
            limited.extend(budget_of(path));
            let quotas = covering(tenants, path, |limits| limits.writes).take(levels);
            limited
                .extend(quotas.filter(|(tenant, _)| *tenant != "/" || !is_exempt_at_root(path, identities)));
        }
        let exhausted = limited
            .iter()
            .filter(|(path, limit)| !self.buckets.allows(&key(path), Rate::per_second(**limit)));
        // If both are exhausted, report a team's budget rather than the quota of a path.
        let Some((path, limit)) = exhausted.min_by_key(|(path, _)| path.starts_with('/')) else {
            for (path, limit) in limited {
                self.buckets.take(key(path), Rate::per_second(limit));
            }
            return Ok(());
        };
        // A key that is no path is a team's name.
        if !path.starts_with('/') {
            authorized?;
            self.local.record_throttled(path);
            return Err(Resource::Writes.exceeded(path, *limit));
        }
        let detail = format!("the quota of {path} allows {limit} writes a second; retry with backoff");
        Err(authorized.err().unwrap_or(Error::new(ErrorKind::Overloaded, detail)))
    }
}

/// Returns whether `command` only gives up what exists, under conditions that hold: an ephemeral node, an instance or
/// the lock of a key. Each was charged when it was taken, so this cannot be repeated without limit.
fn is_release(state: &State, command: &Command) -> bool {
    let caller = Caller { identities: &[Identity::superuser()], session: None };
    let stat = |path: &str| match state.read(&ReadRequest::Exists { path: path.into(), watch: None }, &caller)
    {
        Ok(ReadResult::Exists(stat)) => Some(stat),
        _ => None,
    };
    let is_held = |path: &str, version: &i32| {
        let Some(stat) = stat(path) else { return false };
        let is_own = match command.origin {
            Origin::Session { session, .. } => stat.ephemeral_owner == session,
            _ => stat.ephemeral_owner != SessionId(0),
        };
        (is_own || is_within(path, layout::ROOT))
            && stat.num_children == 0
            && [-1, stat.version].contains(version)
    };
    match &command.operation {
        Operation::Delete { path, version } => is_held(path, version),
        Operation::Multi(operations) => {
            let mut deleted = BTreeSet::new();
            let succeeds = operations.iter().all(|operation| match operation {
                MultiOperation::Guard(Guard::Created { path, zxid }) => {
                    !deleted.contains(path) && stat(path).is_some_and(|stat| stat.czxid == *zxid)
                }
                MultiOperation::Guard(Guard::Modified { path, zxid }) => {
                    !deleted.contains(path) && stat(path).is_some_and(|stat| stat.mzxid == *zxid)
                }
                MultiOperation::Delete { path, version } => is_held(path, version) && deleted.insert(path),
                _ => false,
            });
            succeeds && !deleted.is_empty()
        }
        Operation::Kv(transaction) => state.is_kv_release(transaction),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_core::access::acl::AclEntry;
    use quorate_core::id::MemberId;
    use quorate_core::operations::command::{Create, EntryHeader};
    use quorate_core::tree::znode::CreateMode;

    use super::*;

    fn command(identities: &[Identity], operation: Operation) -> Command {
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
        Command { origin, identities: identities.into(), operation }
    }

    /// Returns a throttle for 10 writes a second at `/a`, 100 at `/a/wide`, and 10 at `/closed`, which only the
    /// superuser may write.
    fn throttle() -> Throttle {
        let mut state = State::new();
        let mut apply = |operation| state.apply(&EntryHeader::default(), &command(&[], operation));
        apply(Operation::Upgrade { cluster_version: 3, release: String::new(), cluster: 7 });
        let create = |path: String, data: &str, acl| {
            Operation::Create(Create {
                path,
                data: Some(data.to_owned().into()),
                acl,
                mode: CreateMode::Persistent,
            })
        };
        apply(create("/closed".into(), "", AclEntry::readable()));
        for (path, limits) in [
            ("/a", "writes=10"),
            ("/a/wide", "writes=100"),
            ("/closed", "writes=10"),
            ("/quorate", "writes=10"),
        ] {
            apply(create(format!("/zookeeper/quota{path}"), "", AclEntry::open()));
            apply(create(format!("/zookeeper/quota{path}/quorate_limits"), limits, AclEntry::open()));
        }
        Throttle::new(Arc::new(LocalState::new(MemberId(1), state, 1)))
    }

    /// Passes the same transaction through `throttle` 100 times, and returns the error of each rejection. The
    /// transaction writes to each of the space-separated `paths`.
    fn rejections(throttle: &mut Throttle, identities: &[Identity], paths: &str) -> Vec<ErrorKind> {
        let set = |path: &str| MultiOperation::SetData { path: path.into(), data: None, version: -1 };
        let operation = Operation::Multi(paths.split(' ').map(set).collect());
        let (command, tenants) =
            (command(identities, operation), throttle.reload().expect("there are quotas"));
        (0..100).filter_map(|_| throttle.check(&tenants, &command).err()).map(|error| error.kind).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn writes_per_second_are_limited_per_path() {
        let mut throttle = throttle();
        let mut passed = |paths: &str| 100 - rejections(&mut throttle, &[], paths).len();
        assert_eq!((passed("/a/b"), passed("/other")), (10, 100));
        tokio::time::advance(Duration::from_millis(500)).await;
        assert_eq!(passed("/a"), 5);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(passed("/a"), 10);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(passed("/other /a/b /a/c"), 10, "a transaction counts once, whichever path comes first");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(passed("/a/wide/b"), 10, "a deeper quota does not lift its parent's");
    }

    #[tokio::test(start_paused = true)]
    async fn the_clusters_own_registry_writes_are_not_limited() {
        let (mut throttle, path) = (throttle(), "/quorate/registry/shop/web/instances/a");
        assert_eq!(rejections(&mut throttle, &[], path).len(), 90);
        assert_eq!(rejections(&mut throttle, &[Identity::superuser()], path).len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn unauthorized_writes_do_not_use_the_quota() {
        let mut throttle = throttle();
        assert_eq!(rejections(&mut throttle, &[], "/closed"), [ErrorKind::NoAuth; 90]);
        assert_eq!(rejections(&mut throttle, &[], "/closed/missing"), [ErrorKind::NoNode; 100]);
        assert_eq!(
            rejections(&mut throttle, &[Identity::superuser()], "/closed"),
            [ErrorKind::Overloaded; 90]
        );
    }
}
