//! What a client without a role sees of the cluster's status: the members and their progress.

use quorate_proto::convert::health::evaluate;
use quorate_proto::v1;

/// Removes what names the cluster's data, its backups or its security settings.
pub(crate) fn reduce(status: &mut v1::StatusResponse) {
    status.backups.clear();
    // A digest would confirm a guess of a value.
    status.digest.clear();
    if let Some(diagnostics) = &mut status.diagnostics {
        diagnostics.security_settings.clear();
        diagnostics.issuer_problems.clear();
        diagnostics.low_sequences.clear();
        diagnostics.near_limits.clear();
    }
}

/// Reduces each member's status, and keeps only the findings that follow from the rest.
pub(crate) fn reduce_health(health: &mut v1::HealthResponse) {
    let members = health.members.iter_mut().filter_map(|member| member.status.as_mut());
    members.chain(&mut health.status).for_each(reduce);
    health.links.clear();
    health.digests.clear();
    evaluate(health);
}
