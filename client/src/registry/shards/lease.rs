//! A lease: one grant of one shard to this instance.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use quorate_core::id::Zxid;
use quorate_core::operations::command::{Guard, MultiOperation};
use tokio::sync::{Notify, watch};

use crate::registry::Liveness;
use crate::session::Hold;
use crate::sync::locked;
use crate::transaction::Transaction;

/// The exclusive right to a shard. A lease that has ended is never held again. Clones share their state, and
/// dropping them releases nothing.
///
/// If the session expires, the client's writes fail until the application has read the event `Lost`, or has released or
/// dropped the lease.
#[derive(Clone)]
pub struct Lease {
    inner: Arc<Inner>,
    /// Only the application's clones have this.
    _hold: Option<Arc<Hold>>,
}

struct Inner {
    shard: u32,
    token: Zxid,
    path: String,
    session: Liveness,
    end: OnceLock<End>,
    is_revoked: AtomicBool,
    is_confirmed: AtomicBool,
    /// Whether the application has received the lease, from an event or a lookup.
    is_seen: AtomicBool,
    hold: Mutex<Weak<Hold>>,
    /// Wakes the driver.
    changed: Arc<Notify>,
    /// Closed when the queue node no longer exists.
    node_exists: watch::Receiver<()>,
}

/// How a lease ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Released,
    Lost,
}

impl Lease {
    pub(super) fn new(
        shard: u32,
        token: Zxid,
        path: String,
        session: Liveness,
        changed: Arc<Notify>,
        node_exists: watch::Receiver<()>,
    ) -> Lease {
        let inner = Arc::new(Inner {
            shard,
            token,
            path,
            session,
            end: OnceLock::new(),
            is_revoked: false.into(),
            is_confirmed: false.into(),
            is_seen: false.into(),
            hold: Mutex::default(),
            changed,
            node_exists,
        });
        Lease { inner, _hold: None }
    }

    /// Returns the shard's number.
    pub fn shard(&self) -> u32 {
        self.inner.shard
    }

    /// Returns the fencing token, which is greater than that of every earlier lease on this shard.
    pub fn token(&self) -> Zxid {
        self.inner.token
    }

    /// Returns the absolute path of the shard's lock, for [`Transaction::guard_lock`].
    pub fn path(&self) -> &str {
        &self.inner.path
    }

    /// Returns whether the lease is held, without a request. It reads the clock, and so is right immediately after
    /// a pause of the process. A pause can also follow this call, so guard writes with the token.
    pub fn is_held(&self) -> bool {
        self.end().is_none()
    }

    /// Returns whether the holder was asked to release the lease.
    pub fn is_revoked(&self) -> bool {
        self.inner.is_revoked.load(Ordering::Acquire)
    }

    /// Reports that the instance can serve the shard, and so is ready for another one. Reading the next event does
    /// the same, unless the instance uses [explicit confirmation](super::ShardOptions::with_explicit_confirmation).
    pub fn confirm(&self) {
        if !self.inner.is_confirmed.swap(true, Ordering::AcqRel) {
            self.inner.changed.notify_one();
        }
    }

    /// Ends the lease, and frees the shard in the background. If the shard need not move, the instance gets a new
    /// lease on it. The shard of a lease that has ended is not affected.
    pub fn release(&self) {
        self.allow_writes();
        if self.is_held() {
            self.finish(End::Released);
        }
    }

    /// Waits until the cluster has freed the shard, or the session has ended.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn released(&self) {
        // Nothing is ever sent, so this returns when the channel closes.
        let _ = self.inner.node_exists.clone().changed().await;
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.inner.is_confirmed.load(Ordering::Acquire)
    }

    /// Returns a clone for the application.
    pub(super) fn hand_out(&self) -> Lease {
        self.inner.is_seen.store(true, Ordering::Release);
        let mut shared = locked(&self.inner.hold);
        let hold = shared.upgrade().unwrap_or_else(|| Arc::new(self.inner.session.hold()));
        *shared = Arc::downgrade(&hold);
        Lease { inner: self.inner.clone(), _hold: Some(hold) }
    }

    /// Records that the application no longer relies on the lease.
    pub(super) fn allow_writes(&self) {
        if let Some(hold) = locked(&self.inner.hold).upgrade() {
            hold.release();
        }
    }

    pub(super) fn is_seen(&self) -> bool {
        self.inner.is_seen.load(Ordering::Acquire)
    }

    pub(super) fn revoke(&self) {
        self.inner.is_revoked.store(true, Ordering::Release);
    }

    pub(super) fn finish(&self, end: End) {
        if self.inner.end.set(end).is_ok() {
            self.inner.changed.notify_one();
        }
    }

    pub(super) fn end(&self) -> Option<End> {
        if !self.inner.session.is_live() || self.inner.node_exists.has_changed().is_err() {
            self.finish(End::Lost);
        }
        self.inner.end.get().copied()
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("shard", &self.shard())
            .field("token", &self.token())
            .finish_non_exhaustive()
    }
}

impl Transaction<'_> {
    /// Requires that `lease` holds its shard. Unlike [`Transaction::guard_lock`], it ignores the client's chroot.
    pub fn guard_lease(self, lease: &Lease) -> Self {
        self.and(MultiOperation::Guard(Guard::Lock { path: lease.path().into(), token: lease.token() }))
    }
}
