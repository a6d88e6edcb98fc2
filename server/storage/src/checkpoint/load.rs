//! Loads and verifies a checkpoint into an in-memory state, and stores a complete state as a checkpoint.

use quorate_core::state::{State, StateLoader};

use super::{CheckpointError, CheckpointMeta, CheckpointStore};
use crate::types::LogId;

/// Loads the durable checkpoint, or returns `None` if none exists. `label` names the store in error messages.
/// For `index_seed`, see [`State::with_index_seed`].
///
/// # Errors
///
/// `Damaged` if the records are invalid or do not match the checkpoint's zxid and digest.
pub fn load_state(
    store: &dyn CheckpointStore,
    label: &std::path::Path,
    index_seed: u64,
) -> Result<Option<(State, CheckpointMeta)>, CheckpointError> {
    let Some(meta) = store.meta()? else { return Ok(None) };
    let mut loader = StateLoader::with_index_seed(index_seed);
    store.visit(&mut |key, value| {
        loader.push(key, value).map_err(|error| CheckpointError::damaged(label, error.to_string()))
    })?;
    let state = loader.finish().map_err(|error| CheckpointError::damaged(label, error.to_string()))?;
    check_state(&state, &meta).map_err(|what| CheckpointError::damaged(label, what))?;
    Ok(Some((state, meta)))
}

/// Durably replaces the current checkpoint with the complete `state`.
///
/// # Errors
/// Returns any error from the store.
pub fn store_state(
    store: &dyn CheckpointStore,
    state: &State,
    meta: &CheckpointMeta,
) -> Result<(), CheckpointError> {
    let mut replacement = store.begin_replacement()?;
    for record in state.all_records() {
        replacement.add(&record.key, &record.value)?;
    }
    replacement.seal(meta)?;
    replacement.finish()
}

/// Checks that the zxid and digest of a state loaded from a checkpoint match `meta`. The digest is recomputed
/// during loading, so a match shows that the loaded state equals the one that was checkpointed.
pub(crate) fn check_state(state: &State, meta: &CheckpointMeta) -> Result<(), String> {
    if state.zxid() != meta.zxid {
        return Err(format!("the stored state has zxid {}, expected {}", state.zxid(), meta.zxid));
    }
    if state.digest() != meta.digest {
        return Err(format!(
            "the stored state has digest {:032x}, expected {:032x}",
            state.digest().0,
            meta.digest.0
        ));
    }
    Ok(())
}

/// Checks that the checkpoint described by `meta` includes all entries that were purged from the log. Fails
/// if the checkpoint is missing or older than `log_purged`, because a member that started anyway would
/// silently skip entries.
pub fn check_covers_purged(
    meta: Option<&CheckpointMeta>,
    log_purged: Option<LogId>,
    label: &std::path::Path,
) -> Result<(), CheckpointError> {
    let applied = meta.map(|meta| meta.applied.index);
    match log_purged {
        Some(purged) if applied.is_none_or(|applied| applied < purged.index) => {
            let checkpoint_position = applied.map_or("there is no checkpoint".into(), |index| {
                format!("the checkpoint is at entry {index}")
            });
            let what = format!("the log was purged up to entry {}, but {checkpoint_position}", purged.index);
            Err(CheckpointError::missing(label, what))
        }
        _ => Ok(()),
    }
}
