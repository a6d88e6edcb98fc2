//! Cluster administration: operator commands, periodic maintenance, backups, auditing and health monitoring.
//!
//! - [`membership`], [`operators`], [`upgrade`]: change members and leader, close sessions, raise the cluster version;
//! - [`access`]: the access policy, users and tokens; [`initial_access`]: those of a new cluster;
//! - [`digests`], [`publication`], [`resource_guard`]: periodic maintenance;
//! - [`backup`]: the log and snapshots for backups; [`health`]: the cluster monitor; [`audit`]: the audit log;
//! - [`diagnostics`]: the cluster's recent events, and its busiest clients.

pub mod access;
pub mod audit;
pub mod backup;
pub mod diagnostics;
pub mod digests;
pub mod health;
pub mod initial_access;
mod member_digests;
pub mod membership;
pub mod operators;
pub mod publication;
pub mod resource_guard;
mod session_details;
pub mod upgrade;

use std::sync::Arc;

use quorate_consensus::peers::messages::{PeerRequest, PeerResponse, rejected};
use quorate_consensus::peers::routes::Topic;
use quorate_coordination::Coordinator;
use quorate_transport::peer::PeerError;

pub use self::backup::Backups;
pub use self::diagnostics::Diagnostics;
pub use self::health::Monitor;

/// Carries out administrative operations and periodic maintenance. Cheap to clone.
///
/// `ClusterAdmin` checks no permissions: frontends authorize the caller first.
#[derive(Clone, Debug)]
pub struct ClusterAdmin {
    coordinator: Coordinator,
    comparisons: Arc<digests::ComparisonMetrics>,
}

impl ClusterAdmin {
    /// Creates the handle. The caller spawns its `run_*` tasks.
    pub fn new(coordinator: Coordinator) -> ClusterAdmin {
        ClusterAdmin {
            comparisons: Arc::new(digests::ComparisonMetrics::new(coordinator.metrics())),
            coordinator,
        }
    }

    /// Serves the other members' requests for digests and session details, until the future is dropped.
    pub fn serve_peers(self) -> impl Future<Output = ()> {
        let replica = self.coordinator.replica().clone();
        replica.serve(Topic::Admin, move |_, request| self.clone().handle_peer(request)).hold()
    }

    async fn handle_peer(self, request: PeerRequest) -> Result<PeerResponse, PeerError> {
        match request {
            PeerRequest::Sessions(sessions) => {
                Ok(PeerResponse::Sessions(self.own_session_details(&sessions)))
            }
            PeerRequest::Digest { mark, recompute } => {
                let (digest, again) = self.digest_at(mark, recompute).await.map_err(rejected)?;
                Ok(PeerResponse::Digest(digest, again))
            }
            PeerRequest::StopIfDiverged { mark, majority } => {
                self.stop_if_diverged(mark, majority);
                Ok(PeerResponse::Done)
            }
            _ => Err(rejected("not an administrative request")),
        }
    }

    /// Returns a copy of this handle whose writes take effect only while this member leads in the current
    /// Raft term. `leader` must come from `System::as_leader`, which ties its writes to that term.
    fn fenced(&self, leader: Coordinator) -> ClusterAdmin {
        ClusterAdmin { coordinator: leader, comparisons: self.comparisons.clone() }
    }
}
