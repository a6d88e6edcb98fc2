//! Reports a configuration that contradicts the stored membership or access, as a problem in the status.

use std::time::Duration;

use quorate_consensus::config::ReplicaConfig;
use quorate_runtime::log_throttle::LogThrottle;

use super::Monitor;
use crate::initial_access::InitialAccess;

/// How often this member checks whether its configuration lists servers of another cluster. The check
/// contacts each configured server that has never joined this cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

const REMEDY: &str = "initial_cluster applies only to an empty data directory. To form one cluster, keep one member's \
     data, start the others with empty data directories and join = true, and run `quorate cluster add` for each";

impl Monitor {
    /// Returns a description of how `initial_cluster` contradicts the stored membership, or `None` if it does
    /// not.
    pub(super) fn configuration_conflict(&self) -> Option<String> {
        // A member that is not current may not know the latest membership.
        if !self.is_serving() {
            return None;
        }
        let peers = self.observed().foreign_peers.join(", ");
        if !peers.is_empty() {
            return Some(format!(
                "peers lists members of another cluster, which grants the same locks: {peers}. To form one cluster, keep \
                 one member's data, start the others with empty data directories, and run `quorate cluster reconcile`"
            ));
        }
        let replica = self.coordinator.replica();
        let foreign = self.observed().foreign_members.clone();
        let unknown = replica.membership().unknown_configured_members().into_iter();
        let foreign: Vec<String> = unknown
            .filter(|(id, _)| foreign.contains(id))
            .map(|(id, address)| format!("{id} ({address})"))
            .collect();
        let conflict = if !foreign.is_empty() {
            format!("initial_cluster lists members that belong to another cluster: {}", foreign.join(", "))
        } else if replica.membership().is_alone_by_accident() {
            "this member bootstrapped a cluster of one member, but initial_cluster or join describes a \
             different cluster"
                .to_owned()
        } else {
            return None;
        };
        Some(format!("the configuration contradicts the stored membership: {conflict}. {REMEDY}"))
    }

    /// Makes health checks compare these lines of `KEY = VALUE` with those of the other members.
    pub fn report_security_settings(&self, settings: Vec<String>) {
        self.observed().security_settings = settings;
    }

    /// Makes health checks remind of `quorate migrate finish` for this member.
    pub fn report_unfinished_move(&self) {
        self.observed().has_unfinished_move = true;
    }

    /// Compares the cluster with the settings for its bootstrap, for as long as the member runs.
    pub async fn watch_initial_access(self, initial: InitialAccess) {
        loop {
            self.coordinator.availability().until_current().await;
            let differences = initial.differences(&self.coordinator).await;
            self.observed().initial_access_differences = differences;
            self.coordinator.replica().ticker().next(CHECK_INTERVAL).await;
        }
    }

    /// Looks for other clusters among the configured `peers`, for as long as the member runs.
    pub async fn watch_peers(self, config: ReplicaConfig) {
        loop {
            self.coordinator.availability().until_current().await;
            let foreign = self.coordinator.replica().membership().foreign_peers(&config).await;
            self.observed().foreign_peers = foreign;
            self.coordinator.replica().ticker().next(CHECK_INTERVAL).await;
        }
    }

    /// Checks the configuration periodically, and logs a conflict as an error.
    pub(super) async fn watch_configuration(&self) {
        let log = LogThrottle::default();
        self.coordinator.availability().until_current().await;
        loop {
            let foreign = self.coordinator.replica().membership().foreign_configured_members().await;
            self.observed().foreign_members = foreign;
            if let Some(conflict) = self.configuration_conflict()
                && log.admit()
            {
                tracing::error!("{conflict}");
            }
            self.coordinator.replica().ticker().next(CHECK_INTERVAL).await;
        }
    }
}
