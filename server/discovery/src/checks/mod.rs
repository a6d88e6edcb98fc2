//! Runs the health checks of service instances. Also removes draining instances (those that are shutting
//! down) if they do not deregister in time.
//!
//! Only the leader schedules checks. It writes an instance's record only when a check's health changes. A new
//! leader starts from the stored records and restarts all timers, so a leader change alone does not affect
//! any instance. Checks continue while results are being written, so a slow Raft log does not make an
//! instance look unhealthy. A TTL check expires only after a quorum round, which shows whether an
//! [outage](quorate_coordination::outages) kept its heartbeats from arriving.
//!
//! - `scheduler` decides what the leader probes and writes, and `tracked` holds its state per instance.
//! - `leader` carries out the scheduler's decisions.
//! - `removal` decides when instances are removed, and protects against removing many at once.
//! - `probe_queue` shares the limit on concurrent probes fairly between namespaces and services.
//! - `probing` runs a probe, and has other members confirm a failure.
//! - `heartbeats` handles TTL checks. `results` reads the checks' last results.
//! - `peers` defines the requests between members, and `mailbox` batches them.
//!
//! Time comes from the async runtime and network access from a [`Prober`], so that tests and the simulator
//! can control both. The jitter in probe intervals is deterministic too: it comes from a hash of the
//! instance's id and the number of probes so far.

mod heartbeats;
mod leader;
mod mailbox;
mod peers;
mod probe_queue;
mod probing;
mod removal;
mod results;
mod scheduler;
mod successors;
#[cfg(test)]
mod tests;
mod tracked;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_consensus::peers::messages::{self, PeerResponse, rejected};
use quorate_consensus::peers::routes::{Route, Topic};
use quorate_core::error::Error;
use quorate_core::registry::ServiceName;

pub use self::heartbeats::Heartbeats;
pub use self::probing::{ProbeResult, Prober};
pub use self::results::{CheckResult, LastResult, Results};

use self::leader::{LeaderTerm, SharedScheduler};
use self::peers::{PeerRequest, Peers, encode};
use self::probing::{Confirmations, LimitedProber};
use crate::writer::Writer;

/// Identifies an instance by service and instance id.
type InstanceKey = (ServiceName, String);

/// This member's part in the health checks. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Checks {
    /// Accepts the heartbeats of TTL checks.
    pub heartbeats: Arc<Heartbeats>,
    /// Reads the checks' last results.
    pub results: Arc<Results>,
    confirmations: Arc<Confirmations>,
    scheduler: SharedScheduler,
    writer: Writer,
}

impl Checks {
    pub(crate) fn new(writer: Writer) -> Checks {
        let scheduler = SharedScheduler::default();
        let peers = Peers { coordinator: writer.coordinator.clone() };
        Checks {
            heartbeats: Arc::new(Heartbeats::new(scheduler.clone(), peers.clone(), writer.clone())),
            results: Arc::new(Results::new(scheduler.clone(), peers.clone())),
            confirmations: Arc::new(Confirmations::new(peers)),
            scheduler,
            writer,
        }
    }

    /// Checks the instances while this member leads. In any role, forwards heartbeats to the leader, and repeats the
    /// probes that failed there. At most `probes_max` probes run at once.
    pub(crate) async fn run(&self, prober: Arc<dyn Prober>, probes_max: usize) {
        let prober: Arc<dyn Prober> = Arc::new(LimitedProber::new(prober, probes_max));
        let _route = self.serve_peers(prober.clone());
        let in_term = |leader| {
            let term = LeaderTerm::begin(self.scheduler.clone(), self.writer.fenced(leader));
            term.run(&self.confirmations, prober.clone(), probes_max)
        };
        tokio::join!(
            self.writer.coordinator.system().while_leader(in_term),
            self.heartbeats.run(),
            self.confirmations.run(probes_max),
        );
    }

    /// Serves other members' requests until the route is dropped.
    fn serve_peers(&self, prober: Arc<dyn Prober>) -> Route {
        let checks = self.clone();
        self.writer.coordinator.replica().serve(Topic::Checks, move |_, request| {
            let checks = checks.clone();
            let prober = prober.clone();
            async move {
                let messages::PeerRequest::Discovery(request) = request else {
                    return Err(rejected("not a discovery request"));
                };
                checks
                    .handle_peer(&request, prober.as_ref())
                    .await
                    .map(PeerResponse::Discovery)
                    .map_err(rejected)
            }
        })
    }

    async fn handle_peer(&self, request: &[u8], prober: &dyn Prober) -> Result<Bytes, String> {
        let request =
            serde_json::from_slice(request).map_err(|error| format!("invalid discovery request: {error}"))?;
        let not_leader = || format!("member {} is not the leader", self.writer.coordinator.member());
        Ok(match request {
            PeerRequest::Probe(targets) => {
                encode(&join_all(targets.iter().map(|target| target.probe(prober))).await)
            }
            PeerRequest::Heartbeats(heartbeats) => {
                encode(&self.heartbeats.record(heartbeats).ok_or_else(not_leader)?)
            }
            PeerRequest::Results { service, instance } => {
                let service = service.parse().map_err(|error: Error| error.detail)?;
                encode(&self.results.last_results(&service, instance.as_deref()).ok_or_else(not_leader)?)
            }
        })
    }
}
