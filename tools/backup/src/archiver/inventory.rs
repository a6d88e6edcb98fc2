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
}

/// What the store holds of an [`Inventory`].
pub enum Condition {
    Intact,
    /// The files are intact, and `segment` is the latest one that the inventory lacks.
    Shared {
        segment: Object,
        has_other_keys: bool,
    },
    /// The description of a file that is missing, or has changed its size.
    Lost(String),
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
        }
        if self.is_needed(&object) {
            self.sizes.insert(object, bytes);
        }
    }

    pub fn base(&self) -> Option<&Object> {
        self.base.as_ref()
    }

    pub fn contains(&self, object: &Object) -> bool {
        self.sizes.contains_key(object)
    }

    /// Returns the files that a restore of the latest point reads, beginning with its snapshot.
    pub fn needed(&self) -> Vec<StoredObject> {
        let needed = self.sizes.iter().filter(|(object, _)| self.is_needed(object));
        needed.map(|(object, &bytes)| StoredObject { object: object.clone(), bytes }).collect()
    }

    /// Returns whether a file has changed its size since this job first saw it.
    pub fn has_changed(&self, file: &StoredObject) -> bool {
        self.sizes.get(&file.object).is_some_and(|bytes| *bytes != file.bytes)
    }

    /// Compares the inventory with the store, and writes `archive.json` again if it is gone.
    ///
    /// # Errors
    /// - Unavailable if a request fails, for any reason, so that the condition is unknown.
    /// - A conflict if a later job has changed the backup's keys.
    /// - Any other error if `archive.json` is damaged or stays missing.
    pub async fn inspect(&self, store: &Store) -> Result<Condition> {
        let Some(base) = &self.base else { return Ok(Condition::Intact) };
        let archive = store.keep_archive().await;
        if archive.as_ref().is_err_and(|failure| !failure.is_unavailable()) {
            return archive.map(|()| Condition::Intact);
        }
        match self.compare(store, base).await.map_err(Error::retryable)? {
            lost @ Condition::Lost(_) => Ok(lost),
            condition => archive.map(|()| condition),
        }
    }

    async fn compare(&self, store: &Store, base: &Object) -> Result<Condition> {
        let segments = self.sizes.keys().filter(|object| !object.is_snapshot());
        let first = segments.map(Object::first).min().unwrap_or(base.last());
        let listed = match store.list_from(first).await {
            Ok(listed) => listed,
            // A request for each segment would cost too much, but the snapshot matters most.
            Err(failure) => return self.find_loss(store, base).await?.map(Condition::Lost).ok_or(failure),
        };
        let is_foreign = |file: &&StoredObject| {
            file.object.last() >= base.last()
                && (file.object.is_snapshot() || self.is_needed(&file.object))
                && self.sizes.get(&file.object) != Some(&file.bytes)
        };
        let (snapshots, segments): (Vec<_>, Vec<_>) =
            listed.iter().filter(is_foreign).partition(|file| file.object.is_snapshot());
        // A job with new keys begins with a snapshot. The old keys may have leaked, so this job must not go on.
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
        for (object, &bytes) in self.sizes.iter().filter(|(object, _)| self.is_needed(object)) {
            // A listing may lag behind the uploads, so only a request for the file itself proves a loss.
            if listed.binary_search(&StoredObject { object: object.clone(), bytes }).is_err()
                && let Some(problem) = self.find_loss(store, object).await?
            {
                return Ok(Condition::Lost(problem));
            }
        }
        let Some(segment) = segments.last() else { return Ok(Condition::Intact) };
        let has_other_keys = !store.public_keys.match_label(store.check_label(segment).await?.as_ref());
        Ok(Condition::Shared { segment: segment.object.clone(), has_other_keys })
    }

    /// Requests the size of a file, and describes how that differs from the inventory.
    async fn find_loss(&self, store: &Store, object: &Object) -> Result<Option<String>> {
        let expected = self.sizes[object];
        Ok(match store.size(object).await? {
            Some(found) if found == expected => None,
            Some(found) => Some(format!("{} has {found} bytes instead of {expected}", object.name())),
            None => Some(format!("{} is missing", object.name())),
        })
    }

    fn is_needed(&self, object: &Object) -> bool {
        self.base
            .as_ref()
            .is_none_or(|base| object == base || !object.is_snapshot() && object.last() > base.last())
    }
}
