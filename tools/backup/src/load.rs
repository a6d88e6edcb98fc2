//! Loads one backup file, and checks it against its checksums, its name and the backup's cluster.

use std::fmt;

use quorate_core::state::State;

use crate::objects::{ClusterIds, Entries, Object};
use crate::store::{Store, StoredObject};
use crate::{Result, snapshot_file};

/// A backup file that cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{problem}")]
pub struct Damage {
    pub object: Object,
    /// A description that names the file.
    problem: String,
}

impl Damage {
    pub fn new(object: &Object, cause: impl fmt::Display) -> Damage {
        Damage { object: object.clone(), problem: format!("{} {cause}", describe(object)) }
    }
}

/// Returns the files in `stored` that `damage` does not list as damaged.
pub fn intact(stored: &[StoredObject], damage: &[Damage]) -> Vec<StoredObject> {
    let damaged: std::collections::BTreeSet<&Object> = damage.iter().map(|damage| &damage.object).collect();
    stored.iter().filter(|stored| !damaged.contains(&stored.object)).cloned().collect()
}

/// Loads a snapshot from the backup. The inner error means that the file is damaged. The outer error means
/// that it could not be fetched or lacks a key, so it may still be intact.
pub async fn load_snapshot(store: &Store, object: &Object) -> Result<Result<State, Damage>> {
    let file = store.fetch(object).await?;
    Ok(match snapshot_file::read_named(file, &describe(object), &store.private_keys)? {
        Ok(snapshot) => check_snapshot(store, object, &snapshot).map(|()| snapshot.state),
        Err(failure) => Err(Damage { object: object.clone(), problem: failure.to_string() }),
    })
}

/// Loads a log segment from the backup. The inner error means that the file is damaged. The outer error means
/// that it could not be fetched or lacks a key, so it may still be intact.
pub async fn load_segment(store: &Store, object: &Object) -> Result<Result<Entries, Damage>> {
    let file = store.fetch(object).await?;
    let plaintext = store.private_keys.open(file, &describe(object))?;
    let entries = Entries::read(plaintext).map_err(|cause| Damage::new(object, cause));
    Ok(entries.and_then(|entries| check_segment(store, object, &entries).map(|()| entries)))
}

fn describe(object: &Object) -> String {
    format!("the backup file {}", object.name())
}

fn check_snapshot(store: &Store, object: &Object, snapshot: &snapshot_file::Snapshot) -> Result<(), Damage> {
    let state = &snapshot.state;
    if let Some(ids) = ClusterIds::of_record(state.cluster()) {
        check_cluster(store, object, &ids)?;
    }
    let (index, zxid) = (snapshot.applied_index, state.zxid().0);
    let time_ms = object.time_ms().max(state.time().0);
    match *object == (Object::Snapshot { index, zxid, time_ms }) {
        true => Ok(()),
        false => Err(Damage::new(
            object,
            format!(
                "does not match its name: it contains a snapshot at log entry {index}, transaction \
                 {zxid}, Unix time {} ms",
                state.time().0
            ),
        )),
    }
}

fn check_segment(store: &Store, object: &Object, entries: &Entries) -> Result<(), Damage> {
    check_cluster(store, object, &entries.meta.cluster)?;
    let (first, last) = (entries.meta.first, entries.meta.last);
    let is_named = *object == (Object::Entries { first, last, time_ms: object.time_ms() });
    match is_named && entries.commands.keys().all(|index| (first..=last).contains(index)) {
        true => Ok(()),
        false => Err(Damage::new(
            object,
            format!("does not match its name: it holds log entries {first} to {last}"),
        )),
    }
}

fn check_cluster(store: &Store, object: &Object, ids: &ClusterIds) -> Result<(), Damage> {
    match ids.difference(&store.cluster()) {
        Some((found, expected)) => Err(Damage::new(
            object,
            format!("belongs to cluster {found}, but the backup's archive.json names cluster {expected}"),
        )),
        None => Ok(()),
    }
}
