//! Finds out from the labels of a backup's files which keys a restore needs, and whether plaintext remains.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::Result;
use crate::encryption::Label;
use crate::store::{Store, StoredObject};

/// How the files of an encrypted backup are protected.
#[derive(Debug, Default, Serialize)]
pub struct Protection {
    /// A restore of the latest point needs one key of each of these sets.
    pub latest_keys: BTreeSet<Vec<String>>,
    /// The further sets that earlier points need.
    pub earlier_keys: BTreeSet<Vec<String>>,
    pub has_plaintext: bool,
}

impl Protection {
    /// Reads the labels of the sorted files: of all, or else only of the snapshots and the first and last segments.
    /// Returns `None` unless the newest snapshot or segment is encrypted.
    pub async fn of(store: &Store, stored: &[StoredObject], reads_all: bool) -> Result<Option<Protection>> {
        let (snapshots, segments) = stored.split_at(stored.partition_point(|file| file.object.is_snapshot()));
        let (Some(base), Some(last)) = (snapshots.last(), stored.last()) else { return Ok(None) };
        if store.label(base).await?.is_none() && store.label(last).await?.is_none() {
            return Ok(None);
        }
        let step = if reads_all { 1 } else { segments.len().saturating_sub(1).max(1) };
        let mut protection = Protection::default();
        for file in snapshots.iter().chain(segments.iter().step_by(step)) {
            let is_latest = file == base || file.object.last() > base.object.last();
            let start = store.start(file).await?;
            match Label::parse(&start) {
                // An object in cold storage shows neither a label nor plaintext.
                None => protection.has_plaintext |= !start.is_empty(),
                Some(label) if is_latest => _ = protection.latest_keys.insert(label.key_ends()),
                Some(label) => _ = protection.earlier_keys.insert(label.key_ends()),
            }
        }
        protection.earlier_keys.retain(|keys| !protection.latest_keys.contains(keys));
        Ok(Some(protection))
    }

    /// Returns a line of text for each fact.
    pub fn lines(&self) -> Vec<String> {
        let name = |keys: &Vec<String>| {
            if keys.is_empty() { "an unknown recipient".into() } else { keys.join(" or ") }
        };
        let latest =
            self.latest_keys.iter().map(|keys| format!("the latest point needs the key of {}", name(keys)));
        let earlier =
            self.earlier_keys.iter().map(|keys| format!("earlier points need the key of {}", name(keys)));
        latest.chain(earlier).chain(self.has_plaintext.then(|| "unencrypted files remain".into())).collect()
    }
}
