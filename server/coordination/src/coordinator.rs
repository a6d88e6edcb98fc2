//! Builds the [parts](crate::capabilities) that serve clients, and hands them out.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use quorate_consensus::Replica;
use quorate_consensus::proposals::throttle::Throttle;
use quorate_core::id::MemberId;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::opaque::Opaque;
use quorate_state::local_state::LocalState;
use tokio::sync::{Semaphore, watch};

use crate::access::AccessControl;
use crate::connection::Connection;
use crate::deadlines::Deadlines;
use crate::heartbeat::Heartbeats;
use crate::limits::Limits;
use crate::slow_requests::SlowRequests;
use crate::write::Claimant;
use crate::{Authorizer, Availability, Reads, Sessions, System, View, Writes, client_memory};

/// The entry point through which frontends use sessions, reads, writes and watches. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Coordinator {
    parts: Opaque<Parts>,
}

#[derive(Clone, Debug)]
struct Parts {
    view: Opaque<View>,
    availability: Opaque<Availability>,
    authorizer: Opaque<Authorizer>,
    reads: Opaque<Reads>,
    writes: Opaque<Writes>,
    sessions: Arc<Sessions>,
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
        let local = Opaque::new(local);
        let limits = Opaque::new(limits);
        let metrics = Opaque::new(metrics);
        let view = Opaque::new(View { local: local.clone(), replica: replica.clone() });
        let availability = Opaque::new(Availability {
            is_ready: watch::Sender::new(false),
            serves_sessions: watch::Sender::new(false),
            write_stall: Default::default(),
            local: local.clone(),
            replica: replica.clone(),
            metrics: metrics.clone(),
        });
        let authorizer = Opaque::new(Authorizer {
            access: Opaque::new(AccessControl::default()),
            view: view.clone(),
            availability: availability.clone(),
            member,
            local: local.clone(),
            replica: replica.clone(),
            limits: limits.clone(),
        });
        let reads = Opaque::new(Reads {
            long_read: Semaphore::new(1),
            slow: SlowRequests::default(),
            availability: availability.clone(),
            authorizer: authorizer.clone(),
            local: local.clone(),
            replica: replica.clone(),
            limits: limits.clone(),
            metrics: metrics.clone(),
        });
        let writes = Opaque::new(Writes {
            ticket: Arc::new(AtomicU64::new(first_ticket)),
            fence: None,
            claimant: None,
            throttle: Opaque::new(Mutex::new(Throttle::new(Arc::clone(&local)))),
            view: view.clone(),
            availability: availability.clone(),
            authorizer: authorizer.clone(),
            reads: reads.clone(),
            member,
            local: local.clone(),
            replica: replica.clone(),
            limits: limits.clone(),
            metrics: metrics.clone(),
        });
        let sessions = Arc::new(Sessions {
            heartbeats: Opaque::new(Heartbeats::default()),
            deadlines,
            availability: availability.clone(),
            reads: reads.clone(),
            writes: writes.clone(),
            member,
            local,
            replica,
            limits,
            metrics,
        });
        Coordinator { parts: Opaque::new(Parts { view, availability, authorizer, reads, writes, sessions }) }
    }

    /// Returns a handle whose writes are appended only in `term`.
    pub(crate) fn fenced(&self, term: u64) -> Coordinator {
        let writes = Opaque::new(Writes { fence: Some(term), ..self.writes().clone() });
        let sessions = Arc::new(Sessions { writes: writes.clone(), ..Sessions::clone(self.sessions()) });
        Coordinator { parts: Opaque::new(Parts { writes, sessions, ..Parts::clone(&self.parts) }) }
    }

    /// Returns a handle whose writes run in the session of `connection`, and only while that connection has it. Such a
    /// write never reports an unknown outcome: it ends the connection instead, and does not return.
    pub fn for_claims_of(&self, connection: &Connection) -> Coordinator {
        let claimant = Some(Arc::new(Claimant::of(connection)));
        let writes = Opaque::new(Writes { claimant, ..self.writes().clone() });
        Coordinator { parts: Opaque::new(Parts { writes, ..Parts::clone(&self.parts) }) }
    }

    /// Inspects this member's state. The caller checks freshness and rights.
    pub fn view(&self) -> &View {
        &self.parts.view
    }

    /// Reports whether this member may serve clients.
    pub fn availability(&self) -> &Availability {
        &self.parts.availability
    }

    /// Checks credentials and rights, and audits reads.
    pub fn authorizer(&self) -> &Authorizer {
        &self.parts.authorizer
    }

    /// Reads nodes with a client's rights.
    pub fn reads(&self) -> &Reads {
        &self.parts.reads
    }

    /// Proposes writes with a client's rights.
    pub fn writes(&self) -> &Writes {
        &self.parts.writes
    }

    /// Opens, renews and ends sessions.
    pub fn sessions(&self) -> &Arc<Sessions> {
        &self.parts.sessions
    }

    /// Does the server's own work: leader-only tasks, and the nodes that it maintains.
    pub fn system(&self) -> System<'_> {
        System(self)
    }

    /// Returns this member's id.
    pub fn member(&self) -> MemberId {
        self.parts.sessions.member
    }

    /// Returns the limits that this member checks before a request reaches the log.
    pub fn limits(&self) -> &Limits {
        &self.parts.sessions.limits
    }

    /// Returns the memory budget for incoming client requests. Protocol frontends charge each request that
    /// they receive to it.
    pub fn request_budget(&self) -> &client_memory::RequestBudget {
        self.parts.sessions.local.request_budget()
    }

    /// Returns the counter of the bytes that wait in the queues and send buffers of all client connections.
    pub fn backlog(&self) -> &client_memory::Backlog {
        self.parts.sessions.local.backlog()
    }

    /// Returns the handle to this member's Raft node. It is meant for service discovery and cluster
    /// administration, not for serving ordinary client requests.
    pub fn replica(&self) -> &Replica {
        &self.parts.sessions.replica
    }

    /// Returns this member's copy of the replicated state. It is meant for service discovery and cluster
    /// administration. Protocol frontends should use the read-only methods in [`View`] instead.
    pub fn local(&self) -> &Arc<LocalState> {
        &self.parts.sessions.local
    }

    /// Returns this member's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.parts.sessions.metrics
    }
}
