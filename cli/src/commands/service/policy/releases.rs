//! Finds the splits and routes that seem to misspell the release of a service's instances.

use quorate_core::registry::policy_edit::Releases;
use quorate_proto::v1;

use super::Current;

fn running(service: &v1::DiscoverResponse) -> Releases<'_> {
    Releases(service.instances.iter().map(|instance| instance.version.as_str()).collect())
}

/// Explains why a change from `old` to `new` would send traffic to other instances than it seems to mean.
pub(super) fn problem(service: &v1::DiscoverResponse, old: &Current, new: &Current) -> Option<String> {
    let running = running(service);
    let of_split = running.split_problem(&new.policy.split).filter(|_| new.policy.split != old.policy.split);
    let mut added = new.routes.iter().filter(|route| !old.routes.contains(route));
    of_split.or_else(|| added.find_map(|route| running.route_problem(route)))
}

/// Returns whether a new split has an empty release, although every instance has a release.
pub(super) fn has_empty_name(service: &v1::DiscoverResponse, old: &Current, new: &Current) -> bool {
    new.policy.split != old.policy.split && running(service).rejects_empty_name(&new.policy.split)
}

/// Returns whether a policy sends traffic to an instance.
pub(super) fn is_called(instance: &v1::Instance, policy: &Current) -> bool {
    let mut parts = policy.policy.split.iter().chain(policy.routes.iter().flat_map(|route| &route.split));
    policy.policy.split.is_empty() || parts.any(|part| part.weight > 0 && part.version == instance.version)
}
