//! Relates the claims on a service's shards to its instances and its ring.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};

use super::{Claim, Queue, ShardTable, shard_key, shard_of, shard_of_hash};
use crate::id::Zxid;
use crate::registry::{Entry, Service};
use crate::ring::{Placement, hash_key};

/// The holders of a service's shards at one moment. Use it to route requests: only a lease proves ownership.
#[derive(Debug)]
pub struct ShardMap {
    service: Arc<Service>,
    table: ShardTable,
    count: NonZeroU32,
    participants: OnceLock<BTreeSet<usize>>,
}

/// The state of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shard {
    /// The shard's number, from 0.
    pub number: u32,
    /// The holder of the shard's lock.
    pub holder: Option<Holder>,
    /// The instance that the ring proposes, unless it is the holder.
    pub moving_to: Option<Arc<Entry>>,
}

/// The holder of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The instance's id.
    pub id: Arc<str>,
    /// The fencing token of its lease.
    pub token: Zxid,
    /// Its registration, or `None` if that was removed or replaced.
    pub entry: Option<Arc<Entry>>,
}

/// The state of all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardSummary {
    /// The shards of each holder, by instance id.
    pub held: BTreeMap<Arc<str>, Vec<u32>>,
    /// The shards that are moving.
    pub moves: Vec<Shard>,
    /// The number of shards without a holder.
    pub unheld: u32,
}

impl ShardMap {
    /// Returns the map of a service, or `None` if it is not sharded.
    pub fn new(service: Arc<Service>, table: ShardTable) -> Option<ShardMap> {
        Some(ShardMap { service, count: table.count()?, table, participants: OnceLock::new() })
    }

    /// Returns the number of shards.
    pub fn count(&self) -> u32 {
        self.count.get()
    }

    /// Returns the shard of a key.
    pub fn locate(&self, key: impl AsRef<[u8]>) -> Shard {
        self.shard(shard_of(key, self.count))
    }

    /// Returns a shard by its number.
    pub fn shard(&self, number: u32) -> Shard {
        let claim = self.table.claims(Queue::Shard(number)).next();
        let entry = claim.and_then(|claim| self.entry(claim));
        let moving_to =
            self.proposed(number).filter(|to| entry.is_none_or(|from| from.instance.id != to.instance.id));
        let holder =
            claim.map(|claim| Holder { id: claim.id.clone(), token: claim.token, entry: entry.cloned() });
        Shard { number, holder, moving_to }
    }

    /// Returns the registered instance that holds the key with this hash.
    pub fn holder_of_hash(&self, hash: u64) -> Option<&Arc<Entry>> {
        self.entry(self.table.claims(Queue::Shard(shard_of_hash(hash, self.count))).next()?)
    }

    /// Returns the instance that should hold a shard: the first one on the ring, from the shard's key, that takes
    /// shards.
    pub fn proposed(&self, shard: u32) -> Option<Arc<Entry>> {
        let (ring, participants) = (self.service.ring(), self.participants());
        if participants.is_empty() || shard >= self.count() {
            return None;
        }
        let member =
            ring.ring.walk(hash_key(shard_key(shard))).find(|member| participants.contains(member))?;
        Some(ring.entries[member].clone())
    }

    /// Returns whether [`ShardMap::proposed`] is certain to name the same instances in both maps.
    pub fn proposes_like(&self, other: &ShardMap) -> bool {
        self.count == other.count
            && Arc::ptr_eq(&self.service.ring().ring, &other.service.ring().ring)
            && self.participants() == other.participants()
    }

    /// Groups the shards by holder, and finds the pending moves.
    pub fn summary(&self) -> ShardSummary {
        let mut summary = ShardSummary::default();
        for shard in (0..self.count()).map(|number| self.shard(number)) {
            match &shard.holder {
                Some(holder) => summary.held.entry(holder.id.clone()).or_default().push(shard.number),
                None => summary.unheld += 1,
            }
            if shard.moving_to.is_some() {
                summary.moves.push(shard);
            }
        }
        summary
    }

    /// Returns the indexes of the ring's members that take shards.
    fn participants(&self) -> &BTreeSet<usize> {
        self.participants.get_or_init(|| {
            let ring = self.service.ring();
            let entries = self.table.claims(Queue::Participants).filter_map(|claim| self.entry(claim));
            let index = |id| ring.entries.binary_search_by(|member| member.instance.id.cmp(id)).ok();
            entries.filter_map(|entry| index(&entry.instance.id)).collect()
        })
    }

    /// Returns the registration that made a claim. A later one with the same id does not inherit the claim.
    fn entry(&self, claim: &Claim) -> Option<&Arc<Entry>> {
        self.service
            .entry(&claim.id)
            .filter(|entry| entry.owner == claim.session && entry.registered < claim.token)
    }
}
