//! Prints the reasons why clients may disagree on the owner of a key.

use quorate_proto::v1;

use crate::output::Output;

/// Prints `warnings` to standard error, where they do not disturb a table, and returns them for JSON output.
pub fn report(output: &Output, warnings: Vec<v1::OwnershipWarning>) -> Vec<v1::OwnershipWarning> {
    warnings.iter().for_each(|warning| output.note(&format!("warning: {}", warning.message)));
    warnings
}

/// Returns a warning if a service with a keyed policy has imported instances, whose cluster has its own policy.
pub fn of_imports(service: &v1::DiscoverResponse) -> Option<v1::OwnershipWarning> {
    service
        .policy
        .as_ref()
        .filter(|policy| matches!(policy.balancing(), v1::Balancing::RingHash | v1::Balancing::Maglev))?;
    let (_, link) = service.instances.iter().find_map(|instance| instance.id.split_once('.'))?;
    let message = format!(
        "clients in {link} follow their own policy and prefer their own instances; they find the same owners only \
         while both clusters use the same instances, --balancing, --ring-points and --points-per-weight"
    );
    Some(v1::OwnershipWarning { cause: "linked_cluster".into(), message })
}
