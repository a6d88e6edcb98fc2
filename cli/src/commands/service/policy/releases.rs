//! Finds the splits and routes that seem to misspell the release of a service's instances.

use std::collections::BTreeSet;

use quorate_core::registry::policy::Split;
use quorate_proto::v1;

use super::Current;

/// Explains why a change from `old` to `new` would send traffic to other instances than it seems to mean.
pub(super) fn problem(service: &v1::DiscoverResponse, old: &Current, new: &Current) -> Option<String> {
    let running = BTreeSet::from_iter(service.instances.iter().map(|instance| instance.version.as_str()));
    let is_running = |part: &Split| running.contains(part.version.as_str());
    let split = if new.policy.split == old.policy.split { &[][..] } else { &new.policy.split };
    // A split may name a release that is about to start, but one that also omits a running release has misspelt that.
    if let Some(unknown) = split.iter().find(|part| part.weight > 0 && !is_running(part))
        && let Some(omitted) =
            running.iter().find(|release| split.iter().all(|part| part.version != **release))
    {
        return Some(format!(
            "the split names the release {:?}, which has no instances, and takes all traffic from {omitted:?}",
            unknown.version
        ));
    }
    // A route omits releases on purpose, so only the letter case shows a mistake.
    let added = new.routes.iter().filter(|route| !old.routes.contains(route));
    added.flat_map(|route| &route.split).filter(|part| !is_running(part)).find_map(|part| {
        let meant = running.iter().find(|release| release.eq_ignore_ascii_case(&part.version))?;
        Some(format!("a route names the release {:?}, but the instances have {meant:?}", part.version))
    })
}

/// Returns whether a new split has an empty release, although every instance has a release.
pub(super) fn has_empty_name(service: &v1::DiscoverResponse, old: &Current, new: &Current) -> bool {
    new.policy.split != old.policy.split
        && new.policy.split.iter().any(|part| part.version.is_empty())
        && service.instances.iter().all(|instance| !instance.version.is_empty())
}

/// Returns whether a policy sends traffic to an instance.
pub(super) fn is_called(instance: &v1::Instance, policy: &Current) -> bool {
    let mut parts = policy.policy.split.iter().chain(policy.routes.iter().flat_map(|route| &route.split));
    policy.policy.split.is_empty() || parts.any(|part| part.weight > 0 && part.version == instance.version)
}
