//! Cluster administration: operator commands, periodic maintenance, backups, auditing and health monitoring.
//!
//! - [`membership`], [`sessions`], [`upgrade`]: change members and leader, close sessions, raise the cluster version;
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
pub mod publication;
pub mod resource_guard;
pub mod sessions;
pub mod upgrade;

use quorate_consensus::peers::messages::{PeerRequest, PeerResponse, rejected};
use quorate_consensus::peers::routes::Topic;
use quorate_coordination::Coordinator;
use quorate_transport::peer::PeerError;

pub use self::backup::Backups;
pub use self::diagnostics::Diagnostics;
pub use self::health::Monitor;

use self::digests::Digests;
use self::membership::Membership;
use self::sessions::SessionAdmin;
use self::upgrade::Upgrades;

/// The parts that carry out administrative operations. Each is cheap to clone.
///
/// They check no permissions: frontends authorize the caller first.
#[derive(Clone, Debug)]
pub struct ClusterAdmin {
    /// Changes the members and the leader, and publishes the membership to clients.
    pub membership: Membership,
    /// Raises the cluster version.
    pub upgrades: Upgrades,
    /// Compares the members' states.
    pub digests: Digests,
    /// Inspects and closes sessions.
    pub sessions: SessionAdmin,
    coordinator: Coordinator,
}

impl ClusterAdmin {
    /// Creates the parts. The caller spawns their tasks.
    pub fn new(coordinator: Coordinator) -> ClusterAdmin {
        ClusterAdmin {
            membership: Membership::new(coordinator.clone()),
            upgrades: Upgrades::new(coordinator.clone()),
            digests: Digests::new(coordinator.clone()),
            sessions: SessionAdmin::new(coordinator.clone()),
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
                Ok(PeerResponse::Sessions(self.sessions.own_details(&sessions)))
            }
            PeerRequest::Labels(sessions) => Ok(PeerResponse::Labels(self.sessions.own_labels(&sessions))),
            PeerRequest::Digest { mark, recompute } => {
                let (digest, again) = self.digests.digest_at(mark, recompute).await.map_err(rejected)?;
                Ok(PeerResponse::Digest(digest, again))
            }
            PeerRequest::StopIfDiverged { mark, majority } => {
                self.digests.stop_if_diverged(mark, majority);
                Ok(PeerResponse::Done)
            }
            _ => Err(rejected("not an administrative request")),
        }
    }
}
