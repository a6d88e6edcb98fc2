//! Holds locks and shards for callers that have a lease, but no session stream.
//!
//! A member keeps nothing between two calls, so a caller can send each to another member. A call can also run late,
//! beside a newer one. Invariants:
//! - a response lists what the lease held at some time after the leader confirmed its renewal;
//! - a node that is first in its queue may have been listed by any member. It is deleted only if the caller names
//!   its token, or with its session;
//! - a node is created only from a state that was read after attaching to the session. Attaching fences the writes
//!   of earlier calls, so no queue is joined twice.

mod locks;
mod maps;
mod routes;
mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_coordination::Coordinator;
use quorate_coordination::watcher::Watcher;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::request::{Consistency, ReadRequest, WatchId, WatchKind};
use quorate_core::ring::hash_key;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::maps::ShardMaps;
pub use self::routes::{Route, RouteWatch};
pub use self::shards::{ShardGrant, ShardReport};

use self::shards::ShardTaker;
use crate::Discovery;
use crate::restore_grace::GRACE;

/// The steps that a call takes even without time to wait: enough to declare the shards, join and claim.
const STEPS_MIN: usize = 3;
/// The maximum number of watch events that one wake-up consumes.
const EVENTS_MAX: usize = 4096;

/// A caller's lease, for the duration of one call.
#[derive(Clone, Copy)]
pub struct Lease<'a> {
    /// The member's registry.
    pub discovery: &'a Discovery,
    /// The lease's session.
    pub session: SessionId,
    /// The session's password.
    pub password: [u8; 16],
    /// The caller's identities.
    pub identities: &'a [Identity],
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

impl Lease<'_> {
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
        let deadline = began + renewal.wait.min(ttl / 3);
        let taker =
            renewal.shards.as_ref().map(|report| ShardTaker::new(self, &renewal.path, report)).transpose()?;
        let overdue = match &taker {
            Some(taker) => taker.overdue().await?,
            None => None,
        };
        let mut holdings = Holdings::default();
        if let Some(shard) = overdue {
            // Deleting the claim could break an earlier response's promise. An expiry cannot.
            holdings.warning =
                Some(format!("the lease is not renewed until revoked shard {shard} is released"));
        } else {
            let ttl_ms = self.coordinator().sessions().keep_alive(self.session, self.password).await?;
            holdings.validity = (Duration::from_millis(ttl_ms.into()) * 9 / 10).min(GRACE);
        }
        // A restore drops all locks, while their holders may still trust their last renewals.
        let grace = self.discovery.directory().restore_grace().filter(|grace| GRACE - grace.left < ttl);
        let mut changes = Changes::new(self.coordinator(), self.identities);
        if grace.is_some() {
            holdings.warning =
                Some("the cluster was restored; waiting until earlier leases have ended".into());
        } else if let Some(taker) = &taker {
            changes.watch(&taker.service.path())?;
        }
        for steps in 1.. {
            let mut is_busy = false;
            if grace.is_none() {
                if let Some(taker) = &taker {
                    is_busy = taker.advance(&mut holdings).await?;
                }
                holdings.locks = self.held_locks(&mut changes)?;
            }
            let node = self.discovery.directory().stat(&renewal.path);
            holdings.is_registered = node.is_some_and(|stat| stat.ephemeral_owner == self.session);
            if is_busy && holdings.shards.is_empty() && steps < STEPS_MIN {
                continue;
            }
            if holdings.digest() != renewal.known_digest || Instant::now() >= deadline {
                break;
            }
            if !is_busy && let Ok(changed) = timeout_at(deadline, changes.next()).await {
                changed?;
            }
        }
        // An expiry during the wait must not look like a deregistration.
        self.authenticate().await?;
        Ok(holdings)
    }

    /// Checks the password without renewing the lease, and returns the TTL.
    async fn authenticate(&self) -> Result<Duration, Error> {
        let ttl = || {
            self.coordinator().view().with_state(|state| {
                let session = state.session(self.session)?;
                state
                    .check_password(self.session, &self.password)
                    .then(|| Duration::from_millis(session.timeout_ms.into()))
            })
        };
        if ttl().is_none() {
            self.coordinator().reads().wait_fresh(Consistency::Linearizable).await?;
        }
        ttl().ok_or_else(|| Error::new(ErrorKind::SessionExpired, "unknown session or wrong password"))
    }

    fn coordinator(&self) -> &Coordinator {
        self.discovery.coordinator()
    }
}

impl std::fmt::Debug for Lease<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lease").field("session", &self.session).finish_non_exhaustive()
    }
}

/// Wakes a call when one of some subtrees changes.
struct Changes {
    watcher: Watcher,
    paths: BTreeSet<String>,
}

impl Changes {
    fn new(coordinator: &Coordinator, identities: &[Identity]) -> Changes {
        Changes { watcher: Watcher::new(coordinator, identities.to_vec()), paths: BTreeSet::new() }
    }

    /// Adds a subtree, and returns whether it is new.
    fn watch(&mut self, path: &str) -> Result<bool, Error> {
        if !self.paths.insert(path.into()) {
            return Ok(false);
        }
        let id = WatchId(self.paths.len() as u64);
        let kind = WatchKind::Recursive;
        self.watcher.add(&ReadRequest::AddWatch {
            id,
            path: path.into(),
            kind,
            since: None,
            with_value: false,
        })?;
        Ok(true)
    }

    async fn next(&mut self) -> Result<(), Error> {
        self.watcher.take(EVENTS_MAX).await.map(drop)
    }
}
