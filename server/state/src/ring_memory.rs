//! Counts the hash rings that this member caches for each team's services.
//!
//! A policy of a few bytes can ask for a ring of a hundred megabytes, so the team's stored bytes do not limit them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_core::ring::Ring;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The rings of all teams.
#[derive(Debug, Default)]
pub struct RingMemory(Mutex<BTreeMap<Arc<str>, Arc<TeamRings>>>);

/// The rings of one team. A ring counts for as long as anything refers to it.
#[derive(Debug)]
pub struct TeamRings {
    rings: Mutex<Vec<Weak<Ring>>>,
    builder: Semaphore,
}

impl RingMemory {
    /// Returns the rings of a team.
    pub fn of(&self, team: &Arc<str>) -> Arc<TeamRings> {
        let new = || Arc::new(TeamRings { rings: Mutex::default(), builder: Semaphore::new(1) });
        self.0.lock().entry(team.clone()).or_insert_with(new).clone()
    }
}

impl TeamRings {
    /// Waits until no other ring of the team is being built. Concurrent builds would each pass the limit's check.
    pub async fn start_build(&self) -> SemaphorePermit<'_> {
        self.builder.acquire().await.expect("the semaphore is never closed")
    }

    /// Counts a ring, unless it is counted already.
    pub fn add(&self, ring: &Arc<Ring>) {
        let mut rings = self.rings.lock();
        rings.retain(|known| known.strong_count() > 0 && known.as_ptr() != Arc::as_ptr(ring));
        rings.push(Arc::downgrade(ring));
    }

    /// Returns the approximate size of the rings, other than the `excluded` ones.
    pub fn bytes_without(&self, excluded: &[Arc<Ring>]) -> usize {
        let rings = self.rings.lock();
        let live = rings.iter().filter_map(Weak::upgrade);
        let counted = live.filter(|ring| !excluded.iter().any(|other| Arc::ptr_eq(ring, other)));
        counted.map(|ring| ring.len() * Ring::POINT_BYTES).sum()
    }
}
