//! Relates the claims on a service's shards to its instances and its ring.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};

use super::{Attempt, Claim, Queue, ShardPlacement, ShardTable, even, shard_key, shard_of, shard_of_hash};
use crate::id::Zxid;
use crate::registry::{Entry, Service};
use crate::ring::{Placement, hash_key};

/// The holders of a service's shards at one moment. Use it to route requests: only a lease proves ownership.
#[derive(Debug)]
pub struct ShardMap {
    service: Arc<Service>,
    table: ShardTable,
    count: NonZeroU32,
    /// The indexes of the ring's members that take shards, with the placement that each asks for.
    participants: OnceLock<BTreeMap<usize, ShardPlacement>>,
    /// The index of the ring's member that is proposed for each shard.
    proposals: OnceLock<Arc<[Option<usize>]>>,
    /// The queues in which each instance has claims, by its id.
    queues: OnceLock<BTreeMap<Arc<str>, Vec<Queue>>>,
}

/// The state of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shard {
    /// The shard's number, from 0.
    pub number: u32,
    /// The holder of the shard's lock.
    pub holder: Option<Holder>,
    /// The instance that should hold the shard, unless it is the holder.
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
    /// The registered instances that are loading shards or are passed over, by id.
    pub attempts: BTreeMap<Arc<str>, Attempt>,
}

impl ShardMap {
    /// Returns the map of a service, or `None` if it is not sharded.
    pub fn new(service: Arc<Service>, table: ShardTable) -> Option<ShardMap> {
        Some(ShardMap {
            service,
            count: table.count()?,
            table,
            participants: OnceLock::new(),
            proposals: OnceLock::new(),
            queues: OnceLock::new(),
        })
    }

    /// Returns the number of shards.
    pub fn count(&self) -> u32 {
        self.count.get()
    }

    /// Returns the service.
    pub fn service(&self) -> &Arc<Service> {
        &self.service
    }

    /// Returns the claims.
    pub fn table(&self) -> &ShardTable {
        &self.table
    }

    /// Returns the queue of each claim of instance `id`, in order. All readers of this map share one pass over the claims.
    #[doc(hidden)]
    pub fn queues_of(&self, id: &str) -> &[Queue] {
        let by_id = self.queues.get_or_init(|| {
            let mut by_id = BTreeMap::<_, Vec<Queue>>::new();
            for (queue, claim) in self.table.all_claims() {
                by_id.entry(claim.id.clone()).or_default().push(queue);
            }
            by_id
        });
        by_id.get(id).map_or(&[], Vec::as_slice)
    }

    /// Derives the index of [`ShardMap::queues_of`] from that of `earlier`, without a pass over all claims.
    #[doc(hidden)]
    pub fn reuse_queues(&self, earlier: &ShardMap) {
        let Some(mut by_id) = earlier.queues.get().filter(|_| self.count == earlier.count).cloned() else {
            return;
        };
        for queue in self.table.changed_shards(&earlier.table).map(Queue::Shard).chain([Queue::Participants])
        {
            for claim in earlier.table.claims(queue) {
                by_id.entry(claim.id.clone()).or_default().retain(|known| *known != queue);
            }
            for claim in self.table.claims(queue) {
                let queues = by_id.entry(claim.id.clone()).or_default();
                queues.insert(queues.partition_point(|known| *known < queue), queue);
            }
        }
        by_id.retain(|_, queues| !queues.is_empty());
        self.queues.get_or_init(|| by_id);
    }

    /// Returns whether `path` is a claim on a shard that instance `id` neither claims nor should hold.
    #[doc(hidden)]
    pub fn is_unrelated_claim(&self, path: &str, id: &str) -> bool {
        let Some((queue @ Queue::Shard(shard), _)) = self.table.split(path) else { return false };
        self.table.claims(queue).all(|claim| *claim.id != *id)
            && self.proposed(shard).is_none_or(|entry| entry.instance.id != id)
    }

    /// Returns the placement in effect. An instance that asks for the ring keeps what the ring
    /// gives it, so all must ask for even placement.
    pub fn placement(&self) -> ShardPlacement {
        let is_unanimous = self.participants().values().all(|asked| *asked == ShardPlacement::Even);
        if is_unanimous && self.has_participants() && !self.service.policy().balancing.is_keyed() {
            ShardPlacement::Even
        } else {
            ShardPlacement::Ring
        }
    }

    /// Returns the shard of a key. It needs only that shard's claims, and so reports a move of the even placement
    /// only once the successor is waiting.
    pub fn locate(&self, key: impl AsRef<[u8]>) -> Shard {
        let number = shard_of(key, self.count);
        if self.placement() == ShardPlacement::Ring {
            return self.shard(number);
        }
        let newest = self.table.claims(Queue::Shard(number)).last();
        self.describe(number, newest.and_then(|claim| self.entry(claim)).cloned())
    }

    /// Returns a shard by its number.
    pub fn shard(&self, number: u32) -> Shard {
        self.describe(number, self.proposed(number))
    }

    fn describe(&self, number: u32, proposed: Option<Arc<Entry>>) -> Shard {
        let claim = self.table.claims(Queue::Shard(number)).next();
        let entry = claim.and_then(|claim| self.entry(claim));
        let moving_to = proposed.filter(|to| entry.is_none_or(|from| from.instance.id != to.instance.id));
        let holder =
            claim.map(|claim| Holder { id: claim.id.clone(), token: claim.token, entry: entry.cloned() });
        Shard { number, holder, moving_to }
    }

    /// Returns the registered instance that holds the key with this hash.
    pub fn holder_of_hash(&self, hash: u64) -> Option<&Arc<Entry>> {
        self.entry(self.table.claims(Queue::Shard(shard_of_hash(hash, self.count))).next()?)
    }

    /// Returns the instance that should hold a shard.
    pub fn proposed(&self, shard: u32) -> Option<Arc<Entry>> {
        if shard >= self.count() {
            return None;
        }
        let member = if self.proposals.get().is_none() && self.placement() == ShardPlacement::Ring {
            self.on_ring(shard)
        } else {
            self.proposals()[shard as usize]
        };
        Some(self.service.ring().entries[member?].clone())
    }

    /// Takes over the proposals that `earlier` has computed, if they still apply.
    pub fn reuse_proposals(&self, earlier: &ShardMap) {
        let Some(proposals) = earlier.proposals.get() else { return };
        if self.proposes_like(earlier) || self.continues_even_plan(earlier, proposals) {
            self.proposals.get_or_init(|| proposals.clone());
        }
    }

    /// Returns whether only moves of the even `plan` of `earlier` have happened since, which leave that plan unchanged.
    /// Every instance sees every move, and would otherwise place all shards again for each.
    fn continues_even_plan(&self, earlier: &ShardMap, plan: &[Option<usize>]) -> bool {
        let rings = [self.service.ring(), earlier.service.ring()];
        let [instances, earlier_instances] = rings
            .each_ref()
            .map(|ring| ring.entries.iter().map(|entry| (&entry.instance.id, entry.instance.weight)));
        if [self.placement(), earlier.placement()] != [ShardPlacement::Even; 2]
            || self.count != earlier.count
            || instances.ne(earlier_instances)
            || self.participants() != earlier.participants()
        {
            return false;
        }
        self.table.changed_shards(&earlier.table).all(|shard| {
            let before = earlier.newest_claim(shard);
            let now = self.newest_claim(shard);
            let is_planned =
                |claim: Option<(usize, Zxid)>| claim.map(|(member, _)| member) == plan[shard as usize];
            now == before || is_planned(now) && !is_planned(before)
        })
    }

    /// Returns the member and the token of the last claim that a participant has on a shard.
    fn newest_claim(&self, shard: u32) -> Option<(usize, Zxid)> {
        let claims = self
            .table
            .claims(Queue::Shard(shard))
            .filter_map(|claim| Some((self.member(&claim.id)?, claim.token)));
        claims.filter(|(member, _)| self.participants().contains_key(member)).last()
    }

    /// Returns whether [`ShardMap::proposed`] is certain to name the same instances in both maps.
    pub fn proposes_like(&self, other: &ShardMap) -> bool {
        self.count == other.count
            && Arc::ptr_eq(&self.service.ring().ring, &other.service.ring().ring)
            && self.participants() == other.participants()
            && [self.placement(), other.placement()] == [ShardPlacement::Ring; 2]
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
        for entry in self.service.entries() {
            if let Some((attempt, _)) = self.table.attempt(&entry.instance.id) {
                summary.attempts.insert(entry.instance.id.as_str().into(), *attempt);
            }
        }
        summary
    }

    /// Returns the shards that instance `id` should hold, in ascending order.
    #[doc(hidden)]
    pub fn proposed_for(&self, id: &str) -> Vec<u32> {
        let Some(member) = self.member(id) else { return Vec::new() };
        (0..).zip(self.proposals()).filter(|(_, to)| **to == Some(member)).map(|(shard, _)| shard).collect()
    }

    /// Returns whether the status of instance `id` lets it take new work.
    pub(super) fn is_usable(&self, id: &str) -> bool {
        self.member(id).is_some()
    }

    pub(super) fn has_participants(&self) -> bool {
        !self.participants().is_empty()
    }

    fn proposals(&self) -> &[Option<usize>] {
        self.proposals.get_or_init(|| match self.placement() {
            ShardPlacement::Ring => (0..self.count()).map(|shard| self.on_ring(shard)).collect(),
            ShardPlacement::Even => self.place_evenly(),
        })
    }

    /// Returns the first member on the ring, from the shard's key, that takes shards.
    fn on_ring(&self, shard: u32) -> Option<usize> {
        if !self.has_participants() {
            return None;
        }
        self.service
            .ring()
            .ring
            .walk(hash_key(shard_key(shard)))
            .find(|member| self.participants().contains_key(member))
    }

    fn place_evenly(&self) -> Arc<[Option<usize>]> {
        let ring = self.service.ring();
        let members: Vec<usize> = self.participants().keys().copied().collect();
        let instances: Vec<_> = members.iter().map(|member| &ring.entries[*member].instance).collect();
        let mut newest = vec![None; self.count() as usize];
        let mut last = 0;
        for (queue, claim) in self.table.all_claims() {
            // Claims count by their id, so that a replacement gets the shards of its predecessor. Neighbouring
            // shards often have one holder, which saves the search.
            if instances[last].id != *claim.id {
                let Ok(found) = instances.binary_search_by(|each| each.id.as_str().cmp(&claim.id)) else {
                    continue;
                };
                last = found;
            }
            if let Queue::Shard(shard) = queue
                && let Some(slot) = newest.get_mut(shard as usize)
            {
                *slot = Some((last, claim.token));
            }
        }
        let weights: Vec<u32> = instances.iter().map(|instance| instance.weight.max(1)).collect();
        even::place(&weights, &newest).into_iter().map(|index| Some(members[index])).collect()
    }

    fn participants(&self) -> &BTreeMap<usize, ShardPlacement> {
        self.participants.get_or_init(|| {
            let current = self.table.claims(Queue::Participants).filter(|claim| self.entry(claim).is_some());
            current.filter_map(|claim| Some((self.member(&claim.id)?, claim.placement()))).collect()
        })
    }

    /// Returns the index of instance `id` among the ring's members.
    fn member(&self, id: &str) -> Option<usize> {
        self.service.ring().entries.binary_search_by(|member| member.instance.id.as_str().cmp(id)).ok()
    }

    /// Returns the registration that made a claim. A later one with the same id does not inherit the claim.
    pub fn entry(&self, claim: &Claim) -> Option<&Arc<Entry>> {
        self.service
            .entry(&claim.id)
            .filter(|entry| entry.owner == claim.session && entry.registered < claim.token)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::registry::{Catalog, Instance, ServiceName};
    use crate::tree::znode::Stat;

    const SHARDS: u32 = 40;
    const INSTANCES: usize = 3;

    fn claim(table: &mut ShardTable, name: &ServiceName, queue: Queue, instance: usize) {
        let zxid = Zxid(table.zxid().0 + 1);
        let stat = Stat { czxid: zxid, mzxid: zxid, ..Stat::default() };
        let prefix = if queue == Queue::Participants { ShardPlacement::Even.prefix() } else { "" };
        let path = format!("{}/{prefix}lock-{:010}", queue.path(name), zxid.0);
        table.put(&path, Some(instance.to_string().as_bytes()), &stat);
    }

    fn unclaimed(name: &ServiceName) -> ShardMap {
        let mut catalog = Catalog::default();
        let mut table = ShardTable::new(name, Zxid(1));
        table.put(&name.shards_path(), Some(format!("{{\"count\":{SHARDS}}}").as_bytes()), &Stat::default());
        for number in 0..INSTANCES {
            let instance = Instance::new(number.to_string(), "127.0.0.1", 80 + number as u16);
            catalog.put(&name.instance_path(&instance.id), Some(&instance.encode()), &Stat::default());
            claim(&mut table, name, Queue::Participants, number);
        }
        ShardMap::new(catalog.settle().remove(0), table).expect("the service is sharded")
    }

    proptest! {
        #[test]
        fn an_even_plan_is_reused_for_its_own_moves_and_never_wrongly(
            // The last instance is not registered, and `None` releases the shard.
            steps in prop::collection::vec((0..SHARDS, prop::option::of(0..=INSTANCES)), 80),
        ) {
            let name: ServiceName = "store".parse().expect("a valid name");
            let mut map = unclaimed(&name);
            for (shard, instance) in steps {
                let queue = Queue::Shard(shard);
                let is_move = map.proposals()[shard as usize] == instance
                    && map.newest_claim(shard).map(|(member, _)| member) != instance;
                let mut table = map.table.clone();
                if let Some(instance) = instance {
                    claim(&mut table, &name, queue, instance);
                } else if let Some(holder) = map.table.claims(queue).next() {
                    let stat = Stat { czxid: holder.token, ..Stat::default() };
                    table.remove(&holder.path(&name, queue), &stat, table.zxid());
                }
                let next = ShardMap::new(map.service.clone(), table).expect("the service is sharded");
                next.reuse_proposals(&map);
                prop_assert!(!is_move || next.proposals.get().is_some(), "a planned move needs no new plan");
                prop_assert_eq!(next.proposals(), &*next.place_evenly());
                next.reuse_queues(&map);
                let scanned = next.table.all_claims().filter(|(_, claim)| &*claim.id == "0");
                prop_assert_eq!(next.queues_of("0"), Vec::from_iter(scanned.map(|(queue, _)| queue)));
                map = next;
            }
        }
    }
}
