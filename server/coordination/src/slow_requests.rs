//! Logs slow requests, at most one a minute, with their client, their path and the likely cause.

use std::time::Duration;

use quorate_consensus::Replica;
use quorate_core::access::acl::Identity;
use quorate_core::operations::command::Command;
use quorate_runtime::log_throttle::LogThrottle;
use quorate_state::load::client_name;
use quorate_state::local_state::SLOW_REQUEST;

/// One member's log of slow requests.
#[derive(Debug, Default)]
pub(crate) struct SlowRequests(LogThrottle);

impl SlowRequests {
    /// Logs a read that waited too long for this member's data to be current.
    pub fn read(&self, replica: &Replica, client: &[Identity], path: &str, took: Duration) {
        if took >= SLOW_REQUEST && !client.is_empty() {
            self.log(replica, "read", client, path, took);
        }
    }

    /// Logs a write that took too long from its submission until this member applied it.
    pub fn write(&self, replica: &Replica, encoded: &[u8], took: Duration) {
        if took >= SLOW_REQUEST
            && let Ok(Command { identities, operation, .. }) = Command::decode(encoded)
            && let Some(name) = operation.describe().name.filter(|_| !identities.is_empty())
        {
            self.log(replica, name, &identities, operation.path().unwrap_or_default(), took);
        }
    }

    fn log(&self, replica: &Replica, request: &str, client: &[Identity], path: &str, took: Duration) {
        if self.0.admit() {
            let client = client_name(client);
            let waited_for = cause(replica, took);
            tracing::warn!(
                request,
                client,
                path,
                took_ms = took.as_millis(),
                waited_for,
                "a request was slow"
            );
        }
    }
}

/// Returns the first measured delay that explains at least a quarter of `took`.
fn cause(replica: &Replica, took: Duration) -> String {
    let timing = replica.timing();
    let status = replica.own_status();
    let explains = |delay: &Duration| *delay >= took / 4;
    let sync = Some(timing.slowest_sync()).filter(explains);
    let distances = replica.members().into_iter().filter_map(|member| timing.round_trip(member.id.0));
    let round_trip = distances.filter(|delay| !delay.is_zero()).min().filter(explains);
    let queued = replica.proposal_queue_depth();
    let unapplied = replica.committed_index().saturating_sub(status.applied_index);
    match (sync, round_trip) {
        // Pauses also lengthen the other measurements.
        _ if timing.of_quorum().is_starved() => {
            "a member that is short of CPU time; run `quorate cluster check`".into()
        }
        (Some(sync), _) => format!("the disk, which took {} ms to sync", sync.as_millis()),
        (_, Some(delay)) => format!("the network, which has a round trip of {} ms", delay.as_millis()),
        _ if queued > 0 => format!("the proposal queue, which holds {queued} batches; run `quorate top`"),
        _ if unapplied > 0 => format!("this member to apply {unapplied} entries; run `quorate top`"),
        _ => "the leader and its quorum; run `quorate cluster events`".into(),
    }
}
