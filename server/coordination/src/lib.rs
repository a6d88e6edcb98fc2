//! The coordinator: serves the requests of all frontends. They use no other part of the server.
//!
//! - [`connection`]: opens and resumes sessions, and serves a session's requests in order;
//! - [`write`](mod@write): turns a request into a command and keeps it until it has applied here;
//! - [`read`]: waits until this member's state is fresh enough; [`serving`]: what a stale member does with its clients;
//! - [`heartbeat`]: gathers heartbeats and passes them to the leader;
//! - [`expiry`]: the leader's timers, which end sessions and remove nodes through the log; [`deadlines`]: which
//!   sessions are silent;
//! - [`directory`]: the registry on this member; [`registrar`]: registers and removes instances; [`reports`]:
//!   what instances report of themselves; [`checks`]: the leader's health checks;
//! - [`links`]: services of other clusters; `leader`: fences leader-only work by term;
//! - [`locks`]: locks and elections, for people who look at them; [`operators`]: what these do to a running cluster;
//! - [`digests`], [`publication`], [`resource_guard`]: regular tasks of the leader;
//! - [`upgrade`]: raises the rules of the whole cluster; [`backup`]: the log for `quorate backup`;
//! - [`auth`]: turns credentials into identities; [`gauges`]: sizes for the metrics; [`health`]: the cluster monitor.
//!
//! frontends/ speaks the protocols, replica/ replicates commands, and local_state/ holds the state.

pub mod audit;
pub mod auth;
pub mod backup;
pub mod check_targets;
pub mod checks;
pub mod connection;
pub mod deadlines;
pub mod demand;
pub mod digests;
pub mod directory;
pub mod expiry;
pub mod gauges;
pub mod health;
pub mod heartbeat;
mod leader;
pub mod limits;
pub mod links;
pub mod locks;
mod next_due;
pub mod operators;
pub mod publication;
pub mod read;
pub mod registrar;
pub mod reports;
pub mod resource_guard;
pub mod serving;
mod status_node;
pub mod upgrade;
pub mod write;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_core::id::MemberId;
use tokio::sync::{Semaphore, watch};

use crate::deadlines::Deadlines;
use crate::heartbeat::Heartbeats;
use crate::limits::Limits;
use quorate_consensus::Replica;
use quorate_runtime::metrics::Metrics;
use quorate_state::local_state::LocalState;

/// The handle that every frontend has. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Coordinator {
    shared: Arc<Shared>,
    /// The only term in which writes through this handle may be appended; see `leader`.
    fence: Option<u64>,
}

#[derive(Debug)]
struct Shared {
    member: MemberId,
    local: Arc<LocalState>,
    replica: Replica,
    limits: Limits,
    heartbeats: Heartbeats,
    deadlines: Arc<Deadlines>,
    metrics: Metrics,
    comparisons: digests::Meters,
    directory: directory::Directory,
    damper: registrar::Damper,
    reports: reports::Reports,
    /// Whether this member is ready for clients.
    is_ready: watch::Sender<bool>,
    monitor: health::Monitor,
    /// Allows one long read of the tree at a time.
    long_read: Semaphore,
    /// The last ticket given; starts at a random point so that a restarted member never answers
    /// a call of its former life.
    ticket: AtomicU64,
}

impl Coordinator {
    /// Builds the coordinator. `quorate_server::server` starts its tasks: [`Coordinator::run_heartbeats`],
    /// [`Coordinator::run_resends`] and [`Coordinator::run_expiry`].
    pub fn new(
        member: MemberId,
        local: Arc<LocalState>,
        replica: Replica,
        limits: Limits,
        deadlines: Arc<Deadlines>,
        metrics: Metrics,
        first_ticket: u64,
    ) -> Coordinator {
        let shared = Shared {
            member,
            local,
            replica,
            limits,
            heartbeats: Heartbeats::default(),
            deadlines,
            comparisons: digests::Meters::new(&metrics),
            monitor: health::Monitor::new(&metrics),
            metrics,
            directory: Default::default(),
            damper: Default::default(),
            reports: Default::default(),
            is_ready: watch::Sender::new(false),
            long_read: Semaphore::new(1),
            ticket: AtomicU64::new(first_ticket),
        };
        Coordinator { shared: Arc::new(shared), fence: None }
    }

    /// This member.
    pub fn member(&self) -> MemberId {
        self.shared.member
    }

    /// The admission limits.
    pub fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// The replica: shows and changes the members.
    pub fn replica(&self) -> &Replica {
        &self.shared.replica
    }

    /// This member's local state.
    pub fn local(&self) -> &Arc<LocalState> {
        &self.shared.local
    }

    /// The member's meters.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    fn next_ticket(&self) -> u64 {
        self.shared.ticket.fetch_add(1, Ordering::Relaxed) + 1
    }
}
