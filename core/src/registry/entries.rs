//! A copy-on-write list of a service's instances. Successive versions of the service share the unchanged
//! chunks of the list. Creating a new version, or comparing it with the previous one, therefore visits only
//! the changed chunks.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Entry, ParsedEntry};

/// The maximum number of entries in one chunk of the instance list. A chunk that outgrows it is split in
/// half.
const CHUNK_ENTRIES_MAX: usize = 64;

type Chunk = Arc<Vec<ParsedEntry>>;

/// Entries sorted by id, in copy-on-write chunks. No chunk is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    chunks: Vec<Chunk>,
    /// The ids that separate the chunks: `bounds[i]` is the inclusive lower bound of the ids in chunk `i +
    /// 1`. Lookups binary-search this list, because reading ids from the chunks themselves would cost four
    /// cache misses per step.
    bounds: Arc<Vec<Arc<str>>>,
}

impl Entries {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.iter_parsed().map(ParsedEntry::entry)
    }

    pub(super) fn iter_parsed(&self) -> impl Iterator<Item = &ParsedEntry> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    pub(super) fn get(&self, id: &str) -> Option<&Arc<Entry>> {
        self.get_parsed(id).map(ParsedEntry::entry)
    }

    pub(super) fn get_parsed(&self, id: &str) -> Option<&ParsedEntry> {
        let chunk = self.chunks.get(self.chunk_index(id))?;
        search(chunk, id).ok().map(|position| &chunk[position])
    }

    /// Inserts or replaces the entry with this id, or removes it if `entry` is `None`.
    pub(super) fn set(&mut self, id: &str, entry: Option<Arc<Entry>>) {
        let index = self.chunk_index(id);
        if self.chunks.is_empty() {
            self.chunks.push(Chunk::default());
        }
        let chunk = Arc::make_mut(&mut self.chunks[index]);
        match (search(chunk, id), entry.map(ParsedEntry::from)) {
            (Ok(position), Some(entry)) => chunk[position] = entry,
            (Ok(position), None) => drop(chunk.remove(position)),
            (Err(position), Some(entry)) => chunk.insert(position, entry),
            (Err(_), None) => {}
        }
        if chunk.is_empty() {
            self.chunks.remove(index);
            if !self.chunks.is_empty() {
                Arc::make_mut(&mut self.bounds).remove(index.saturating_sub(1));
            }
        } else if chunk.len() > CHUNK_ENTRIES_MAX {
            let upper = chunk.split_off(CHUNK_ENTRIES_MAX / 2);
            Arc::make_mut(&mut self.bounds).insert(index, upper[0].instance.id.as_str().into());
            self.chunks.insert(index + 1, Arc::new(upper));
        }
    }

    /// Returns the entries that may differ from those of `other`. Skips the chunks that both lists share in
    /// memory.
    pub(super) fn unshared<'a>(&'a self, other: &Entries) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let leading = self.chunks.iter().zip(&other.chunks).take_while(|(a, b)| Arc::ptr_eq(a, b)).count();
        let (own, others) = (&self.chunks[leading..], &other.chunks[leading..]);
        let from_end = own.iter().rev().zip(others.iter().rev());
        let trailing = from_end.take_while(|(a, b)| Arc::ptr_eq(a, b)).count();
        // Two changes may be far apart, with shared chunks between them.
        let address = |chunk: &Chunk| Arc::as_ptr(chunk).addr();
        let between: BTreeSet<usize> = others[..others.len() - trailing].iter().map(address).collect();
        let unshared =
            own[..own.len() - trailing].iter().filter(move |chunk| !between.contains(&address(chunk)));
        unshared.flat_map(|chunk| chunk.iter().map(ParsedEntry::entry))
    }

    /// Returns the index of the chunk that `id` belongs in, or 0 if there are no chunks.
    fn chunk_index(&self, id: &str) -> usize {
        self.bounds.partition_point(|bound| **bound <= *id)
    }
}

impl FromIterator<Arc<Entry>> for Entries {
    fn from_iter<I: IntoIterator<Item = Arc<Entry>>>(all: I) -> Entries {
        let mut entries = Entries::default();
        all.into_iter().for_each(|entry| entries.set(&entry.instance.id, Some(entry.clone())));
        entries
    }
}

fn search(chunk: &[ParsedEntry], id: &str) -> Result<usize, usize> {
    chunk.binary_search_by(|entry| entry.instance.id.as_str().cmp(id))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::id::{SessionId, Zxid};
    use crate::registry::Instance;

    fn entry(id: &str, zxid: Zxid) -> Arc<Entry> {
        let (instance, owner) = (Instance::new(id, "10.0.0.1", 80), SessionId(0));
        Arc::new(Entry { instance, registered: zxid, changed: zxid, version: 0, owner, is_stale: false })
    }

    #[test]
    fn a_comparison_skips_the_entries_between_distant_changes() {
        let earlier: Entries = (1000..2000).map(|number| entry(&format!("i-{number}"), Zxid(1))).collect();
        let (mut entries, ids) = (earlier.clone(), ["i-1000", "i-1500", "i-1999"]);
        ids.iter().for_each(|id| entries.set(id, Some(entry(id, Zxid(2)))));
        let changed = entries.unshared(&earlier).filter(|entry| entry.changed == Zxid(2));
        assert_eq!(changed.map(|entry| entry.instance.id.as_str()).collect::<Vec<_>>(), ids);
        assert!(entries.unshared(&earlier).count() <= ids.len() * CHUNK_ENTRIES_MAX);
    }

    #[test]
    fn entries_match_a_map_and_a_change_copies_one_chunk() {
        let (mut entries, mut model) = (Entries::default(), BTreeMap::new());
        // Inserts 500 entries in a scattered order, replaces them, removes them, and removes them again.
        for step in 0..2000_u64 {
            let (id, earlier) = (format!("i-{}", step * 37 % 500), entries.clone());
            let entry = (step < 1000).then(|| entry(&id, Zxid(step)));
            entries.set(&id, entry.clone());
            let replaced = match &entry {
                Some(entry) => model.insert(id.clone(), entry.clone()),
                None => model.remove(&id),
            };
            assert!(entries.iter().eq(model.values()), "step {step}");
            assert_eq!(entries.is_empty(), model.is_empty());
            for (version, other, expected) in [(&entries, &earlier, entry), (&earlier, &entries, replaced)] {
                assert_eq!(version.get(&id), expected.as_ref());
                assert_eq!(version.unshared(other).find(|own| own.instance.id == id), expected.as_ref());
                assert!(version.unshared(other).count() <= CHUNK_ENTRIES_MAX + 1, "step {step}");
            }
        }
    }
}
