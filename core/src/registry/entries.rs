//! The instances of a service, stored so that its versions share most of their memory. Creating the next version,
//! and comparing it with the previous one, visits only the instances near a change.

use std::sync::Arc;

use super::service::Entry;

/// A chunk with more entries is split in half.
const CHUNK_ENTRIES_MAX: usize = 64;

type Chunk = Arc<Vec<Arc<Entry>>>;

/// Entries sorted by id, in copy-on-write chunks. No chunk is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries(Vec<Chunk>);

impl Entries {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Entry>> {
        flatten(&self.0)
    }

    pub(super) fn get(&self, id: &str) -> Option<&Arc<Entry>> {
        let chunk = self.0.get(self.chunk_index(id))?;
        search(chunk, id).ok().map(|position| &chunk[position])
    }

    /// Inserts or replaces the entry with this id, or removes it if `entry` is `None`.
    pub(super) fn set(&mut self, id: &str, entry: Option<Arc<Entry>>) {
        let index = self.chunk_index(id);
        if self.0.is_empty() {
            self.0.push(Chunk::default());
        }
        let chunk = Arc::make_mut(&mut self.0[index]);
        match (search(chunk, id), entry) {
            (Ok(position), Some(entry)) => chunk[position] = entry,
            (Ok(position), None) => drop(chunk.remove(position)),
            (Err(position), Some(entry)) => chunk.insert(position, entry),
            (Err(_), None) => {}
        }
        if chunk.is_empty() {
            self.0.remove(index);
        } else if chunk.len() > CHUNK_ENTRIES_MAX {
            let upper = chunk.split_off(CHUNK_ENTRIES_MAX / 2);
            self.0.insert(index + 1, Arc::new(upper));
        }
    }

    /// Returns the entries that may differ from those of `other`. Skips the chunks at the start and at the
    /// end that both lists share in memory.
    pub(super) fn unshared<'a>(&'a self, other: &Entries) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let leading = self.0.iter().zip(&other.0).take_while(|(a, b)| Arc::ptr_eq(a, b)).count();
        let (own, others) = (&self.0[leading..], &other.0[leading..]);
        let from_end = own.iter().rev().zip(others.iter().rev());
        let trailing = from_end.take_while(|(a, b)| Arc::ptr_eq(a, b)).count();
        flatten(&own[..own.len() - trailing])
    }

    /// Returns the index of the chunk that `id` belongs in, or 0 if there are no chunks.
    fn chunk_index(&self, id: &str) -> usize {
        self.0.partition_point(|chunk| chunk[0].instance.id.as_str() <= id).saturating_sub(1)
    }
}

impl FromIterator<Arc<Entry>> for Entries {
    fn from_iter<I: IntoIterator<Item = Arc<Entry>>>(all: I) -> Entries {
        let mut entries = Entries::default();
        all.into_iter().for_each(|entry| entries.set(&entry.instance.id, Some(entry.clone())));
        entries
    }
}

fn flatten(chunks: &[Chunk]) -> impl Iterator<Item = &Arc<Entry>> {
    chunks.iter().flat_map(|chunk| chunk.iter())
}

fn search(chunk: &[Arc<Entry>], id: &str) -> Result<usize, usize> {
    chunk.binary_search_by(|entry| entry.instance.id.as_str().cmp(id))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::id::{SessionId, Zxid};
    use crate::registry::Instance;

    #[test]
    fn entries_match_a_map_and_a_change_copies_one_chunk() {
        let (mut entries, mut model) = (Entries::default(), BTreeMap::new());
        // Inserts 500 entries in a scattered order, replaces them, removes them, and removes them again.
        for step in 0..2000_u64 {
            let (id, earlier) = (format!("i-{}", step * 37 % 500), entries.clone());
            let entry = (step < 1000).then(|| {
                let (instance, zxid) = (Instance::new(id.as_str(), "10.0.0.1", 80), Zxid(step));
                let owner = SessionId(0);
                Arc::new(Entry {
                    instance,
                    registered: zxid,
                    changed: zxid,
                    version: 0,
                    owner,
                    is_stale: false,
                })
            });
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
