//! Grants locks and shards, and keeps ephemeral nodes and registrations for clients.
//!
//! A lock is a queue of [`contenders`], and the first of them holds it. A client with a session stream sends [`claims`],
//! and `claims/lock.rs` grants its lock. A caller without a stream has a *lease*: a session that its unary calls renew.
//! [`grants`] gives it a new lease with its lock, and this file renews and ends leases.
//!
//! A member keeps nothing between two calls for a lease, so a caller can send each to another member. A call can also run late,
//! beside a newer one. Invariants:
//! - a response lists what the lease held at some time after the leader confirmed its renewal;
//! - a node that is first in its queue may have been listed by any member. It is deleted only if the caller names
//!   its token, or with its session;
//! - a node is created only from a state that was read after attaching to the session. Attaching fences the writes
//!   of earlier calls, so no queue is joined twice.

pub mod claims;
mod contenders;
mod grants;
mod maps;
mod queues;
mod routes;
mod sessions;
mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_coordination::Coordinator;
use quorate_coordination::connection::Connection;
use quorate_coordination::watcher::Watcher;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::queue_number;
use quorate_core::operations::request::WatchId;
use quorate_core::registry::layout::{ROOT, RegistryPath, classify};
use quorate_core::ring::hash_key;
use quorate_core::tree::path::last_name;
use quorate_core::tree::znode::Stat;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};

pub use self::grants::{Granted, IfDeleted, NewLease, Wait};
pub(crate) use self::maps::ShardMaps;
pub use self::maps::crash_loops;
pub(crate) use self::queues::LockQueues;
pub use self::routes::{Route, RouteWatch};
pub use self::sessions::LeaseKey;
pub(crate) use self::sessions::LeaseSessions;
pub use self::shards::{ShardGrant, ShardReport};

use self::shards::ShardTaker;
use crate::restore_grace::GRACE;
use crate::resumption::Adjustments;
use crate::writer::Writer;
use crate::{Discovery, resumption};

/// The steps that a call takes even without time to wait: to declare the shards, join and queue for some.
const STEPS_MIN: usize = 3;
/// The maximum number of watch events that one wake-up consumes.
const EVENTS_MAX: usize = 4096;
/// The warning during a [`CallerSession::restore_delay`].
const RESTORED: &str = "the cluster was restored; waiting until earlier leases have ended";
/// A lease whose caller waits is renewed at least this many times in a TTL.
const RENEWALS_PER_TTL: u32 = 3;
/// Idle leases are renewed at multiples of this interval.
const RENEWAL_TICK: Duration = Duration::from_millis(100);
/// A shorter wait is not rounded to [`RENEWAL_TICK`].
const ROUNDED_WAIT_MIN: Duration = Duration::from_millis(500);

/// A session with its caller's identities: a lease during one call, or a stream's session during a keeper's step.
#[derive(Clone, Copy)]
pub struct CallerSession<'a> {
    discovery: &'a Discovery,
    session: SessionId,
    password: [u8; 16],
    identities: &'a [Identity],
    /// Writes in the session, if that has a stream. A unary call must attach to the session instead.
    stream: Option<&'a Writer>,
}

/// A request to renew a lease.
#[derive(Debug)]
pub struct Renewal {
    /// The path of the node for which the lease was granted.
    pub path: String,
    /// The caller's shards, if it takes any.
    pub shards: Option<ShardReport>,
    /// The [digest](Holdings::digest) that the caller has.
    pub known_digest: u64,
    /// How long to wait for another digest.
    pub wait: Duration,
}

/// Everything that a lease holds.
#[derive(Debug, Default)]
pub struct Holdings {
    /// For how long, from when the caller sent its request.
    pub validity: Duration,
    /// Whether the lease still owns the node for which it was granted.
    pub is_registered: bool,
    /// The token of each lock, by its path.
    pub locks: BTreeMap<String, Zxid>,
    /// The shards, in ascending order.
    pub shards: Vec<ShardGrant>,
    /// Why the instance gets no further shards for now.
    pub warning: Option<String>,
    /// What the instance should bring if it has to register again.
    pub adjustments: Option<Adjustments>,
}

impl Holdings {
    /// Returns a hash of what is held, which is the same on every member.
    pub fn digest(&self) -> u64 {
        let mut bytes = vec![u8::from(self.is_registered)];
        bytes.extend(self.locks.values().flat_map(|token| token.0.to_le_bytes()));
        for grant in &self.shards {
            bytes.extend(grant.shard.to_le_bytes());
            bytes.extend(grant.token.0.to_le_bytes());
            bytes.push(grant.is_revoked.into());
        }
        hash_key(bytes)
    }
}

impl Discovery {
    /// Returns when a wait between two renewals ends. A long wait ends slightly early, together with those of other
    /// leases, so that their next renewals share one quorum round.
    pub fn renewal_time(&self, wait: Duration) -> Instant {
        let end = Instant::now() + wait;
        if wait < ROUNDED_WAIT_MIN {
            end
        } else {
            self.coordinator().replica().ticker().round_down(end, RENEWAL_TICK)
        }
    }
}

impl<'a> CallerSession<'a> {
    /// Returns the lease that a unary call with these `identities` names.
    pub fn new(
        discovery: &'a Discovery,
        (session, password): LeaseKey,
        identities: &'a [Identity],
    ) -> CallerSession<'a> {
        CallerSession { discovery, session, password, identities, stream: None }
    }

    /// Renews the lease, takes the next steps for its shards, and returns what it holds.
    ///
    /// # Errors
    /// `SessionExpired` if the lease has ended, `NoAuth` after a denial, and `BadArguments` if the service cannot
    /// have such shards.
    ///
    /// # Cancel safety
    /// This method is cancel safe: the next call continues from whatever was committed.
    pub async fn renew(self, renewal: &Renewal) -> Result<Holdings, Error> {
        let began = Instant::now();
        let ttl = self.authenticate().await?;
        let wait = renewal.wait.min(ttl / RENEWALS_PER_TTL);
        let deadline = self.discovery.renewal_time(wait.saturating_sub(began.elapsed()));
        let mut taker =
            renewal.shards.as_ref().map(|report| ShardTaker::new(self, &renewal.path, report)).transpose()?;
        let mut holdings = Holdings::default();
        match self.sessions().renew(self.key(), renewal.shards.as_ref()).await {
            // A tenth of the TTL is left for the caller to stop. A restored cluster waits for at most `GRACE`.
            Ok(ttl_ms) => holdings.validity = (Duration::from_millis(ttl_ms.into()) * 9 / 10).min(GRACE),
            // The caller needs the response to learn what it must release.
            Err(error) if error.kind == ErrorKind::GuardFailed => holdings.warning = Some(error.detail),
            Err(error) => return Err(error),
        }
        let grace = self.restore_delay(ttl);
        let own_changes = self.coordinator().local().own_changes(self.session);
        let mut changes = Changes::new(self.coordinator(), self.identities);
        if grace.is_some() {
            holdings.warning = Some(RESTORED.into());
        } else if let Some(taker) = &taker {
            changes.watch(&taker.service.path())?;
        }
        for steps in 1.. {
            let own_change = own_changes.notified();
            let mut is_busy = false;
            if grace.is_none() {
                if let Some(taker) = &mut taker {
                    let is_renewed = !holdings.validity.is_zero();
                    match taker.advance(is_renewed).await {
                        Ok(has_written) => is_busy = has_written,
                        // The caller must not lose what it holds because it cannot get more.
                        Err(error) if is_limit(&error) => {
                            holdings.warning = Some(format!("cannot move shards: {error}"))
                        }
                        Err(error) => return Err(error),
                    }
                    holdings.shards = taker.grants().await?;
                }
                holdings.locks = self.held_locks(&mut changes)?;
            }
            holdings.is_registered = self.owns(&renewal.path);
            // A new instance should get its first shards in this call, even if it may not wait.
            if is_busy && holdings.shards.is_empty() && steps < STEPS_MIN {
                continue;
            }
            if holdings.digest() != renewal.known_digest || Instant::now() >= deadline {
                break;
            }
            if !is_busy {
                tokio::select! {
                    biased;
                    changed = changes.next_for(taker.as_ref()) => changed?,
                    () = own_change => {}
                    () = sleep_until(deadline) => {}
                }
            }
        }
        if let Some(shortage) = changes.shortage {
            holdings
                .warning
                .get_or_insert_with(|| format!("locks and shards move only at each renewal: {shortage}"));
        }
        holdings.adjustments = self.adjustments(&renewal.path);
        // An expiry during the wait must not look like a deregistration.
        self.authenticate().await?;
        Ok(holdings)
    }

    /// Renews the lease for a call whose response cannot list what it holds, and returns the TTL in milliseconds. `path` is
    /// the node for which the lease was granted, if the caller names it.
    ///
    /// # Errors
    /// - `SessionExpired` if the lease has ended, or has lost the lock for which it was granted.
    /// - `NoNode` if it holds nothing any more.
    /// - `GuardFailed` while it keeps a revoked shard for too long.
    pub async fn extend(self, path: &str) -> Result<u32, Error> {
        let ttl_ms = self.keep_alive().await?;
        if self.owns(path) {
            return Ok(ttl_ms);
        }
        // The path is that of a lock's contender, so the caller has lost the lock, whatever else it holds.
        if !path.starts_with(ROOT) && queue_number(last_name(path)).is_some() {
            return Err(contenders::lost());
        }
        // An expiry must not look like a deregistration. After an expiry, the caller registers again.
        let nodes = self.nodes();
        self.authenticate().await?;
        if nodes.iter().all(|(path, _)| resumption::is_marker(path)) {
            return Err(Error::new(ErrorKind::NoNode, "the lease's instance or node was removed"));
        }
        Ok(ttl_ms)
    }

    /// Renews the lease whatever it holds, and returns the TTL in milliseconds.
    pub async fn keep_alive(self) -> Result<u32, Error> {
        self.sessions().renew(self.key(), None).await
    }

    /// Ends the lease with all that it holds. Returns the zxid, or 0 if it had already ended.
    pub async fn release(self) -> Result<Zxid, Error> {
        match self.coordinator().sessions().close_session(self.session, self.password).await {
            Err(error) if error.kind == ErrorKind::SessionExpired => Ok(Zxid(0)),
            outcome => outcome,
        }
    }

    /// Returns for how long a session with this `ttl` gets no lock or shard. A restore drops all locks, while their
    /// holders may still trust their last renewals.
    fn restore_delay(&self, ttl: Duration) -> Option<Duration> {
        let left = self.discovery.directory().restore_grace()?.left;
        let since_restore = GRACE - left;
        ttl.min(GRACE).checked_sub(since_restore)
    }

    fn owns(&self, path: &str) -> bool {
        self.discovery.directory().stat(path).is_some_and(|stat| stat.ephemeral_owner == self.session)
    }

    fn adjustments(&self, path: &str) -> Option<Adjustments> {
        let RegistryPath::Instance(name, id) = classify(path) else { return None };
        let service = self.discovery.directory().service(&name);
        let own = service.entry(id).filter(|entry| entry.owner == self.session)?;
        Some(Adjustments::of(&own.instance))
    }

    fn nodes(&self) -> Vec<(String, Stat)> {
        self.coordinator().view().with_state(|state| state.ephemeral_nodes(self.session, |_| true))
    }

    async fn authenticate(&self) -> Result<Duration, Error> {
        self.sessions().authenticate(self.key()).await
    }

    async fn attach(&self) -> Result<(OwnedSemaphorePermit, Connection), Error> {
        self.sessions().attach(self.key(), self.identities).await
    }

    fn writer(&self) -> &Writer {
        self.stream.unwrap_or(self.discovery.writer())
    }

    fn key(&self) -> LeaseKey {
        (self.session, self.password)
    }

    fn sessions(&self) -> &LeaseSessions {
        &self.discovery.registrar().sessions
    }

    fn coordinator(&self) -> &Coordinator {
        self.discovery.coordinator()
    }
}

fn is_limit(error: &Error) -> bool {
    matches!(
        error.kind,
        ErrorKind::QuotaExceeded | ErrorKind::Throttled | ErrorKind::Overloaded | ErrorKind::TooLarge
    )
}

/// Wakes a call when one of some subtrees changes.
struct Changes {
    watcher: Watcher,
    paths: BTreeSet<String>,
    /// The limit that has kept a subtree from being watched.
    shortage: Option<Error>,
}

impl Changes {
    fn new(coordinator: &Coordinator, identities: &[Identity]) -> Changes {
        Changes {
            watcher: Watcher::new(coordinator, identities.to_vec()),
            paths: BTreeSet::new(),
            shortage: None,
        }
    }

    /// Adds a subtree, unless the caller has reached a limit on watches. A renewal must work without one.
    fn watch(&mut self, path: &str) -> Result<(), Error> {
        if !self.paths.insert(path.into()) {
            return Ok(());
        }
        let id = WatchId(self.paths.len() as u64);
        let Err(error) = self.watcher.add_subtree(id, path) else { return Ok(()) };
        if !is_limit(&error) {
            return Err(error);
        }
        self.shortage = Some(error);
        Ok(())
    }

    /// Fails unless all subtrees are watched. A call that has no deadline would otherwise never wake.
    fn check_complete(&self) -> Result<(), Error> {
        self.shortage.clone().map_or(Ok(()), Err)
    }

    /// Waits for a change, but skips those that leave `taker` with nothing to do.
    async fn next_for(&mut self, taker: Option<&ShardTaker<'_>>) -> Result<(), Error> {
        let Some(taker) = taker else { return self.next().await };
        while !taker.is_affected_by(&self.watcher.take(EVENTS_MAX).await?).await? {
            // A steady stream of events must not keep the caller from seeing its deadline.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<(), Error> {
        self.watcher.take(EVENTS_MAX).await.map(drop)
    }
}
