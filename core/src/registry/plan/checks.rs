//! Computes an instance's record after a change to its health checks, for an [`update`](super::update).

use crate::error::{Error, ErrorKind};
use crate::registry::instance::TEXT_BYTES_MAX;
use crate::registry::{CheckState, Health, HealthCheck, Instance, ParsedEntry};

/// Adds `check`. A check with the same id, ignoring case, is replaced but keeps its state.
pub fn with_check(entry: &ParsedEntry, mut check: HealthCheck) -> Instance {
    let mut checks = entry.checks().to_vec();
    match find_check(entry, &check.id) {
        Ok(index) => {
            check.state = checks[index].state.clone();
            checks[index] = check;
        }
        Err(_) => {
            check.state = CheckState::initial(check.initial_health);
            checks.push(check);
        }
    }
    with_checks(entry, &checks)
}

/// Removes the check `id`.
///
/// # Errors
/// Those of [`find_check`].
pub fn without_check(entry: &ParsedEntry, id: &str) -> Result<Instance, Error> {
    let mut checks = entry.checks().to_vec();
    checks.remove(find_check(entry, id)?);
    Ok(with_checks(entry, &checks))
}

/// Stores the states of `results` that are [changes](is_state_change). Ignores the result of a check that has been
/// redefined meanwhile.
pub fn with_check_states(entry: &ParsedEntry, results: &[HealthCheck]) -> Instance {
    let mut checks = entry.checks().to_vec();
    for check in &mut checks {
        let result =
            results.iter().find(|new| new.is_same_check(check) && is_state_change(check, &new.state));
        if let Some(result) = result {
            check.state = result.state.clone();
        }
    }
    with_checks(entry, &checks)
}

/// Returns whether `state` must replace the check's stored state. A new reason alone is not worth a write.
pub fn is_state_change(check: &HealthCheck, state: &CheckState) -> bool {
    // The first failure of a TTL check starts the timer for removing the instance.
    let is_first_failure =
        state.health == Health::Critical && check.state.is_initial && check.ttl_ms().is_some();
    check.state.health != state.health || is_first_failure
}

/// Returns the index of the check `id`, ignoring case.
///
/// # Errors
/// `NoNode` if the instance has no such check.
pub fn find_check(entry: &ParsedEntry, id: &str) -> Result<usize, Error> {
    entry.checks().iter().position(|check| check.id.eq_ignore_ascii_case(id)).ok_or_else(|| {
        let id = &id[..id.floor_char_boundary(TEXT_BYTES_MAX)];
        Error::new(ErrorKind::NoNode, format!("instance {} has no check {id:?}", entry.instance.id))
    })
}

fn with_checks(entry: &ParsedEntry, checks: &[HealthCheck]) -> Instance {
    let mut instance = entry.instance.clone();
    instance.set_checks(checks);
    instance
}
