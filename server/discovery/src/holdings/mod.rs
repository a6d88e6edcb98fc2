//! Registrations and shards, on top of the leases and claims of [`quorate_locks`].
//!
//! This file renews a lease and lists what it holds, and [`claims`] does the same for a session with a stream. Both move
//! shards through `shards`, from the member's one copy in `maps`. `routes` shows the holders to callers.

pub mod claims;
mod maps;
mod routes;
mod shards;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_coordination::View;
use quorate_coordination::restore_grace::GRACE;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::queue_number;
use quorate_core::registry::layout::{ROOT, RegistryPath, classify};
use quorate_core::ring::hash_key;
use quorate_core::tree::path::last_name;
use quorate_locks::{CallerSession, Changes, RENEWALS_PER_TTL, RESTORED, is_limit, lost};
use tokio::time::{Instant, sleep_until};

pub(crate) use self::maps::ShardMaps;
pub use self::maps::crash_loops;
pub use self::routes::{Route, RouteWatch};
pub(crate) use self::shards::overdue_revocation;
pub use self::shards::{ShardGrant, ShardReport};

use self::shards::{ShardTaker, next_change};
use crate::resumption::Adjustments;
use crate::{Discovery, resumption};

/// The steps that a call takes even without time to wait: to declare the shards, join and queue for some.
const STEPS_MIN: usize = 3;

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
    /// Renews the lease, takes the next steps for its shards, and returns what it holds.
    ///
    /// # Errors
    /// `SessionExpired` if the lease has ended, `NoAuth` after a denial, and `BadArguments` if the service cannot
    /// have such shards.
    ///
    /// # Cancel safety
    /// This method is cancel safe: the next call continues from whatever was committed.
    pub async fn renew(&self, lease: CallerSession<'_>, renewal: &Renewal) -> Result<Holdings, Error> {
        let began = Instant::now();
        let ttl = lease.authenticate().await?;
        let wait = renewal.wait.min(ttl / RENEWALS_PER_TTL);
        let deadline = self.locks().renewal_time(wait.saturating_sub(began.elapsed()));
        let mut taker = renewal
            .shards
            .as_ref()
            .map(|report| ShardTaker::new(self, lease, &renewal.path, report))
            .transpose()?;
        let veto = |view: &View, session| overdue_revocation(view, session, renewal.shards.as_ref());
        let mut holdings = Holdings::default();
        match self.locks().sessions().renew_unless(lease.key(), &veto).await {
            // A tenth of the TTL is left for the caller to stop. `GRACE` is within the wait after a restore.
            Ok(ttl_ms) => holdings.validity = (Duration::from_millis(ttl_ms.into()) * 9 / 10).min(GRACE),
            // The caller needs the response to learn what it must release.
            Err(error) if error.kind == ErrorKind::GuardFailed => holdings.warning = Some(error.detail),
            Err(error) => return Err(error),
        }
        let grace = lease.restore_delay();
        let own_changes = self.coordinator().local().own_changes(lease.session);
        let mut changes = Changes::new(self.coordinator(), lease.identities);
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
                holdings.locks = lease.held_locks(&mut changes)?;
            }
            holdings.is_registered = lease.owns(&renewal.path);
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
                    changed = next_change(&mut changes, taker.as_ref()) => changed?,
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
        holdings.adjustments = self.adjustments(lease.session, &renewal.path);
        // An expiry during the wait must not look like a deregistration.
        lease.authenticate().await?;
        Ok(holdings)
    }

    /// Renews the lease for a call whose response cannot list what it holds, and returns the TTL in milliseconds. `path` is
    /// the node for which the lease was granted, if the caller names it.
    ///
    /// # Errors
    /// - `SessionExpired` if the lease has ended, or has lost the lock for which it was granted.
    /// - `NoNode` if it holds nothing any more.
    /// - `GuardFailed` while it keeps a revoked shard for too long.
    pub async fn extend(&self, lease: CallerSession<'_>, path: &str) -> Result<u32, Error> {
        let ttl_ms = lease.keep_alive().await?;
        if lease.owns(path) {
            return Ok(ttl_ms);
        }
        // The path is that of a lock's contender, so the caller has lost the lock, whatever else it holds.
        if !path.starts_with(ROOT) && queue_number(last_name(path)).is_some() {
            return Err(lost());
        }
        // An expiry must not look like a deregistration. After an expiry, the caller registers again.
        let nodes = lease.nodes();
        lease.authenticate().await?;
        if nodes.iter().all(|(path, _)| resumption::is_marker(path)) {
            return Err(Error::new(ErrorKind::NoNode, "the lease's instance or node was removed"));
        }
        Ok(ttl_ms)
    }

    fn adjustments(&self, session: SessionId, path: &str) -> Option<Adjustments> {
        let RegistryPath::Instance(name, id) = classify(path) else { return None };
        let service = self.directory().service(&name);
        let own = service.entry(id).filter(|entry| entry.owner == session)?;
        Some(Adjustments::of(&own.instance))
    }
}
