//! Sessions, reads, writes and watches: the [`Coordinator`] serves them for every frontend.
//!
//! - [`connection`]: opens and resumes sessions, and serves a session's requests in order;
//! - [`write`](mod@write): turns a request into a command and tracks it until it has applied here;
//! - [`read`]: waits until this member's state is fresh enough; [`view`]: local reads without a wait;
//! - [`watcher`]: watches without a session; [`locks`]: lists locks and elections;
//! - [`serving`]: moves clients away from a stale member;
//! - [`heartbeat`]: batches session heartbeats for the leader; [`deadlines`], [`expiry`]: expire sessions;
//! - `node_deadlines`, `node_expiry`: expire TTL and container nodes;
//! - [`outages`]: keeps the time without a quorum from counting against timers;
//! - `kv_sessions`: opens Consul's sessions, and enforces their health checks;
//! - `leader`: fences leader-only work by term; `system_nodes`: nodes that the server maintains;
//! - [`access`]: enforces the access policy, and ends revoked access;
//! - [`auth`]: turns credentials into identities; [`limits`], [`check_targets`]: validate requests.

pub mod access;
mod acl_ids;
pub mod auth;
mod capabilities;
pub mod check_targets;
pub mod connection;
pub mod deadlines;
pub mod expiry;
pub mod exports;
mod first_upgrade;
pub mod heartbeat;
mod kv_sessions;
mod leader;
pub mod limits;
pub mod locks;
mod next_due;
mod node_deadlines;
mod node_expiry;
pub mod outages;
pub mod read;
pub mod serving;
mod system_nodes;
pub mod view;
pub mod watcher;
pub mod write;

pub use capabilities::{Authorizer, Availability, Reads, Sessions, System, View, Writes};
pub use quorate_state::client_memory;
pub use quorate_state::sessions::{inbox, outbox};

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_consensus::Replica;
use quorate_core::id::MemberId;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::opaque::Opaque;
use quorate_state::local_state::LocalState;
use tokio::sync::{Semaphore, watch};

use crate::deadlines::Deadlines;
use crate::heartbeat::Heartbeats;
use crate::limits::Limits;

/// The entry point through which frontends use sessions, reads, writes and watches. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Coordinator {
    shared: Opaque<Shared>,
    /// If set, writes through this handle are appended to the log only while this member is the leader of
    /// this Raft term. See the `leader` module.
    fence: Option<u64>,
}

#[derive(Debug)]
struct Shared {
    member: MemberId,
    local: Arc<LocalState>,
    replica: Replica,
    limits: Limits,
    access: access::AccessControl,
    heartbeats: Heartbeats,
    deadlines: Arc<Deadlines>,
    metrics: Metrics,
    /// Whether this member is ready for clients.
    is_ready: watch::Sender<bool>,
    /// Ensures that only one slow read, such as counting all descendants of a znode, runs at a time.
    long_read: Semaphore,
    /// The last ticket issued. A ticket is an id that matches the log entry of a write without a session to
    /// the caller that waits for the result. The counter starts at a random value, so that entries from
    /// before a restart do not match new callers.
    ticket: AtomicU64,
}

impl Coordinator {
    /// Builds the coordinator. `quorate_server::server` starts its tasks: [`Sessions::run_heartbeats`],
    /// [`Writes::run_resends`] and [`Sessions::run_expiry`].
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
            access: access::AccessControl::default(),
            heartbeats: Heartbeats::default(),
            deadlines,
            metrics,
            is_ready: watch::Sender::new(false),
            long_read: Semaphore::new(1),
            ticket: AtomicU64::new(first_ticket),
        };
        Coordinator { shared: Opaque::new(shared), fence: None }
    }

    /// Returns this member's id.
    pub fn member(&self) -> MemberId {
        self.shared.member
    }

    /// Returns the limits that this member checks before a request reaches the log.
    pub fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// Returns the memory budget for incoming client requests. Protocol frontends charge each request that
    /// they receive to it.
    pub fn request_budget(&self) -> &client_memory::RequestBudget {
        self.shared.local.request_budget()
    }

    /// Returns the counter of the bytes that wait in the queues and send buffers of all client connections.
    pub fn backlog(&self) -> &client_memory::Backlog {
        self.shared.local.backlog()
    }

    /// Returns the handle to this member's Raft node. It is meant for service discovery and cluster
    /// administration, not for serving ordinary client requests.
    pub fn replica(&self) -> &Replica {
        &self.shared.replica
    }

    /// Returns this member's copy of the replicated state. It is meant for service discovery and cluster
    /// administration. Protocol frontends should use the read-only methods in [`view`] instead.
    pub fn local(&self) -> &Arc<LocalState> {
        &self.shared.local
    }

    /// Returns this member's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// Returns a new id for a write without a session. The id is stored in the write's log entry, so that
    /// this member can pass the result to the waiting caller when it applies the entry.
    pub fn next_ticket(&self) -> u64 {
        self.shared.ticket.fetch_add(1, Ordering::Relaxed) + 1
    }
}
