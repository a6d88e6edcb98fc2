//! Compares the files that a restore of the latest point needs with those that the store really has.

use std::collections::BTreeMap;

use crate::objects::Object;
use crate::store::{Store, StoredObject};
use crate::{Error, Result};

/// The sizes of the files that this job has stored, or has found at its start.
#[derive(Clone, Default)]
pub struct Inventory {
    /// All snapshots, and the segments after the newest.
    sizes: BTreeMap<Object, u64>,
    /// The snapshot from which the latest point is restored.
    base: Option<Object>,
    /// The latest segment that another job has stored under other keys since then.
    foreign: Option<Object>,
}

impl Inventory {
    /// `stored` must be sorted.
    pub fn of(stored: &[StoredObject]) -> Inventory {
        let mut inventory = Inventory::default();
        stored.iter().for_each(|file| inventory.add(file.clone()));
        inventory
    }

    pub fn add(&mut self, StoredObject { object, bytes }: StoredObject) {
        if object.is_snapshot() {
            self.sizes.retain(|known, _| known.is_snapshot() || known.last() > object.last());
            self.base = Some(object.clone());
            self.foreign = None;
        }
        if self.is_needed(&object) {
            self.sizes.insert(object, bytes);
        }
    }

    /// Returns whether a file has changed its size since this job first saw it.
    pub fn has_changed(&self, file: &StoredObject) -> bool {
        self.sizes.get(&file.object).is_some_and(|bytes| *bytes != file.bytes)
    }

    /// Returns why the backup needs a new snapshot, if it does.
    ///
    /// # Errors
    /// A conflict if a later job has changed the backup's keys.
    pub async fn inspect(&mut self, store: &Store) -> Result<Option<String>> {
        let Some(base) = &self.base else { return Ok(None) };
        let segments = self.sizes.keys().filter(|object| !object.is_snapshot());
        let first = segments.map(Object::first).min().unwrap_or(base.last());
        let stored = store.list_from(first).await?;
        let is_others = |file: &&StoredObject| {
            file.object.last() >= base.last()
                && (file.object.is_snapshot() || self.is_needed(&file.object))
                && self.sizes.get(&file.object) != Some(&file.bytes)
        };
        let (snapshots, segments): (Vec<_>, Vec<_>) =
            stored.iter().filter(is_others).partition(|file| file.object.is_snapshot());
        // A job with new keys begins with a snapshot.
        if let Some(snapshot) = snapshots.last()
            && let Some(label) = store.check_label(snapshot).await?
            && !label.key_ends().is_empty()
            && !store.public_keys.match_label(Some(&label))
        {
            return Err(Error::conflict(format!(
                "another job has changed the keys of the backup in {}",
                store.location()
            ))
            .with_hint("start this job with the same --encrypt-to"));
        }
        for (object, bytes) in self.sizes.iter().filter(|(object, _)| self.is_needed(object)) {
            match stored.binary_search_by(|file| file.object.cmp(object)).map(|index| stored[index].bytes) {
                Ok(found) if found == *bytes => {}
                Ok(found) => {
                    return Ok(Some(format!("{} has {found} bytes instead of {bytes}", object.name())));
                }
                Err(_) => return Ok(Some(format!("{} is missing", object.name()))),
            }
        }
        // A snapshot helps only once that job has stopped.
        if let Some(segment) = segments.last()
            && !store.public_keys.match_label(store.check_label(segment).await?.as_ref())
            && self.foreign.replace(segment.object.clone()).is_some_and(|earlier| earlier == segment.object)
        {
            return Ok(Some(format!(
                "another job has stored {} without this job's keys",
                segment.object.name()
            )));
        }
        Ok(None)
    }

    fn is_needed(&self, object: &Object) -> bool {
        self.base
            .as_ref()
            .is_none_or(|base| object == base || !object.is_snapshot() && object.last() > base.last())
    }
}
