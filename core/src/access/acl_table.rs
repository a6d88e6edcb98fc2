//! Interns ACLs: each distinct ACL is stored once, and nodes refer to it by a four-byte id.
//!
//! The ids are part of the replicated state, so all members must allocate the same ones: a new ACL gets the
//! lowest unused id. An id is freed when no node and no entry in the log of recent changes refers to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::acl::AclEntry;
use crate::tree::slab::FreeSlots;

/// The id of an interned ACL.
pub(crate) type AclId = u32;

#[derive(Debug, Default)]
pub(crate) struct AclTable {
    entries: Vec<Option<Interned>>,
    unused: FreeSlots,
    by_list: BTreeMap<Arc<[AclEntry]>, AclId>,
    /// The id that `acquire` returned most recently. `acquire` compares with this ACL first, to avoid a map
    /// lookup: nodes that are created in a row usually have the same ACL.
    latest: AclId,
    total_weight: u64,
}

#[derive(Debug)]
struct Interned {
    list: Arc<[AclEntry]>,
    weight: u64,
    users: u64,
}

/// The highest ACL id that is accepted when a stored state is loaded. Ids are indexes into a vector, so a
/// corrupt id could otherwise cause a huge allocation.
pub(crate) const ID_LOADED_MAX: AclId = 1 << 24;

/// The estimated size in bytes of an ACL entry, excluding its strings.
const ENTRY_BYTES: usize = 64;

impl AclTable {
    /// Returns the ACL of an id that is in use.
    pub fn list(&self, id: AclId) -> &Arc<[AclEntry]> {
        &self.entry(id).list
    }

    /// Returns the estimated size of the ACL in bytes. All members compute the same estimate.
    pub fn weight(&self, id: AclId) -> u64 {
        self.entry(id).weight
    }

    /// Returns the estimated size of all ACLs in bytes.
    pub fn total_weight(&self) -> u64 {
        self.total_weight
    }

    /// Returns an id above all ids in use.
    pub fn id_end(&self) -> AclId {
        self.entries.len() as AclId
    }

    /// Returns whether the id is in use.
    pub fn contains(&self, id: AclId) -> bool {
        matches!(self.entries.get(id as usize), Some(Some(_)))
    }

    /// Returns all ids in use, in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = AclId> + '_ {
        (0..self.entries.len() as AclId).filter(|id| self.contains(*id))
    }

    /// Interns `list` and increments its reference count. Returns its id and whether it was newly added.
    pub fn acquire(&mut self, list: &[AclEntry]) -> (AclId, bool) {
        if let Some(Some(latest)) = self.entries.get_mut(self.latest as usize)
            && *latest.list == *list
        {
            latest.users += 1;
            return (self.latest, false);
        }
        if let Some(id) = self.by_list.get(list) {
            self.latest = *id;
            self.retain(self.latest);
            return (self.latest, false);
        }
        let id = self.unused.lowest().unwrap_or(self.entries.len() as AclId);
        self.unused.remove(id);
        self.put(id, list.into());
        self.retain(id);
        self.latest = id;
        (id, true)
    }

    /// Increments the reference count of an id that is in use.
    pub fn retain(&mut self, id: AclId) {
        self.entry_mut(id).users += 1;
    }

    /// Decrements an ACL's reference count. Returns true if the count reached zero; the caller must then call
    /// [`AclTable::remove`].
    pub fn release(&mut self, id: AclId) -> bool {
        let entry = self.entry_mut(id);
        entry.users -= 1;
        entry.users == 0
    }

    /// Removes an ACL whose reference count is zero.
    pub fn remove(&mut self, id: AclId) {
        if let Some(entry) = self.entries[id as usize].take() {
            self.by_list.remove(&entry.list);
            self.total_weight -= entry.weight;
            self.unused.insert(id);
        }
    }

    /// Inserts a stored ACL under `id` during loading. Returns false if the id or the ACL is already present.
    pub fn load(&mut self, id: AclId, list: Vec<AclEntry>) -> bool {
        if self.contains(id) || self.by_list.contains_key(list.as_slice()) {
            return false;
        }
        for unused in self.entries.len() as AclId..id {
            self.unused.insert(unused);
        }
        self.unused.remove(id);
        self.put(id, list.into());
        true
    }

    /// Returns the id of an ACL whose reference count is zero, if there is one. A consistent state has no
    /// such ACL, so the loader calls this to detect corruption.
    pub fn find_unused(&self) -> Option<AclId> {
        self.ids().find(|id| self.entry(*id).users == 0)
    }

    fn put(&mut self, id: AclId, list: Arc<[AclEntry]>) {
        if self.entries.len() <= id as usize {
            self.entries.resize_with(id as usize + 1, || None);
        }
        self.by_list.insert(Arc::clone(&list), id);
        let weigh = |entry: &AclEntry| ENTRY_BYTES + entry.scheme.len() + entry.id.len();
        let weight = list.iter().map(weigh).sum::<usize>() as u64;
        self.total_weight += weight;
        self.entries[id as usize] = Some(Interned { list, weight, users: 0 });
    }

    fn entry(&self, id: AclId) -> &Interned {
        self.entries[id as usize].as_ref().expect("a referenced ACL id is always in the table")
    }

    fn entry_mut(&mut self, id: AclId) -> &mut Interned {
        self.entries[id as usize].as_mut().expect("a referenced ACL id is always in the table")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::Permissions;

    fn list(id: &str) -> Vec<AclEntry> {
        vec![AclEntry { permissions: Permissions::ALL, scheme: "digest".into(), id: id.into() }]
    }

    #[test]
    fn equal_lists_share_an_id_and_the_lowest_unused_is_reused() {
        let mut table = AclTable::default();
        let ids: Vec<_> = ["a", "b", "a", "c"].map(|name| table.acquire(&list(name))).into();
        assert_eq!(ids, [(0, true), (1, true), (0, false), (2, true)]);
        assert!(!table.release(0));
        assert!(table.release(0));
        table.remove(0);
        assert_eq!(table.acquire(&list("d")), (0, true));
        assert_eq!(table.acquire(&list("a")), (3, true));
        assert_eq!(table.ids().collect::<Vec<_>>(), [0, 1, 2, 3]);
    }

    #[test]
    fn a_loaded_table_gives_the_same_ids() {
        let mut table = AclTable::default();
        assert!(table.load(2, list("c")) && table.load(5, list("f")));
        assert!(!table.load(2, list("x")) && !table.load(7, list("c")));
        let ids: Vec<_> = ["c", "p", "q", "r", "s", "t"].map(|name| table.acquire(&list(name)).0).into();
        assert_eq!(ids, [2, 0, 1, 3, 4, 6]);
        assert_eq!(table.find_unused(), Some(5));
    }
}
