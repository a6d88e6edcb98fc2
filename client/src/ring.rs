//! Finds the instance that owns a key, using the local copy of a service. Lookups need no network access and
//! no lock.
//!
//! `quorate_core::ring` builds the same hash ring as gRPC and Envoy, so all clients that see the same set of
//! instances agree on the owner.

use std::sync::Arc;

pub use quorate_core::ring::{Algorithm, Member, Placement, Ring, Sizing, hash_key};

use crate::registry::{Entry, ServiceFollower, ServiceRing};

impl ServiceFollower {
    /// Returns the consistent hash ring of the service's instances, built from the latest local copy.
    pub fn ring(&self) -> Arc<ServiceRing> {
        self.view.load().service.ring()
    }

    /// Returns the instance that owns a key, or `None` if no instance is usable. For the holder of a key in a
    /// sharded service, use [`ServiceFollower::shards`].
    pub fn locate(&self, key: impl AsRef<[u8]>) -> Option<Arc<Entry>> {
        let ring = self.ring();
        let owner = ring.ring.owner(hash_key(key))?;
        Some(ring.entries[owner].clone())
    }

    /// Returns up to `count` instances for a key: the owner first, then its fallbacks in ring order.
    pub fn replicas(&self, key: impl AsRef<[u8]>, count: usize) -> Vec<Arc<Entry>> {
        self.ring().locate(key.as_ref(), count).into_iter().cloned().collect()
    }

    /// Returns whether the instance `id` owns `key` on this client's copy of the hash ring.
    ///
    /// The result is **advisory**: an instance that has not yet seen a change still reports its old keys as its own, for
    /// up to a session timeout. For exclusive ownership, use [`Shards`](crate::registry::Shards).
    ///
    /// It is `false` even for the owner:
    /// - while the key's previous owner is draining;
    /// - if this client registered `id`, and another process has replaced that registration;
    /// - once this subscriber's session may be about to expire, also immediately after a pause of the process.
    pub fn may_own(&self, id: &str, key: impl AsRef<[u8]>) -> bool {
        self.changes.borrow().is_none() && self.view.load().may_own(id, key.as_ref())
    }
}
