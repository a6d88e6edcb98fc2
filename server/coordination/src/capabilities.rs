//! The parts of a [`Coordinator`], by what callers need. The architecture test lists which frontend may use which.
//!
//! Each part lists its own state first, and then what it uses. It uses only the parts that precede it in this file.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_consensus::Replica;
use quorate_consensus::proposals::throttle::Throttle;
use quorate_core::id::MemberId;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::opaque::Opaque;
use quorate_state::local_state::LocalState;
use tokio::sync::{Semaphore, watch};

use crate::Coordinator;
use crate::access::AccessControl;
use crate::deadlines::Deadlines;
use crate::heartbeat::Heartbeats;
use crate::limits::Limits;
use crate::slow_requests::SlowRequests;
use crate::write::Claimant;

/// Inspects this member's state. The caller checks freshness and rights.
#[derive(Debug)]
pub struct View {
    pub(crate) local: Opaque<Arc<LocalState>>,
    pub(crate) replica: Replica,
}

/// Reports whether this member may serve clients.
#[derive(Debug)]
pub struct Availability {
    /// Whether this member is ready for clients.
    pub(crate) is_ready: watch::Sender<bool>,
    /// Whether this member is ready, or would be if the disks were not full.
    pub(crate) serves_sessions: watch::Sender<bool>,
    /// How long writes have been pending, while none was applied.
    pub(crate) write_stall: Mutex<Duration>,
    pub(crate) local: Opaque<Arc<LocalState>>,
    pub(crate) replica: Replica,
    pub(crate) metrics: Opaque<Metrics>,
}

/// Checks credentials and rights, and audits reads.
#[derive(Debug)]
pub struct Authorizer {
    pub(crate) access: Opaque<AccessControl>,
    pub(crate) view: Opaque<View>,
    pub(crate) availability: Opaque<Availability>,
    pub(crate) member: MemberId,
    pub(crate) local: Opaque<Arc<LocalState>>,
    pub(crate) replica: Replica,
    pub(crate) limits: Opaque<Limits>,
}

/// Reads nodes with a client's rights.
#[derive(Debug)]
pub struct Reads {
    /// Ensures that only one slow read, such as counting all descendants of a znode, runs at a time.
    pub(crate) long_read: Semaphore,
    pub(crate) slow: SlowRequests,
    pub(crate) availability: Opaque<Availability>,
    pub(crate) authorizer: Opaque<Authorizer>,
    pub(crate) local: Opaque<Arc<LocalState>>,
    pub(crate) replica: Replica,
    pub(crate) limits: Opaque<Limits>,
    pub(crate) metrics: Opaque<Metrics>,
}

/// Proposes writes with a client's rights.
#[derive(Clone, Debug)]
pub struct Writes {
    /// The last [ticket](Writes::next_ticket) issued. The counter starts at a random value, so that entries from
    /// before a restart do not match new callers.
    pub(crate) ticket: Arc<AtomicU64>,
    /// If set, writes are appended to the log only while this member is the leader of this Raft term. See the
    /// `leader` module.
    pub(crate) fence: Option<u64>,
    /// If set, writes are made for the claims of this connection.
    pub(crate) claimant: Option<Arc<Claimant>>,
    /// Applies the rate quotas to this member's own clients.
    pub(crate) throttle: Opaque<Mutex<Throttle>>,
    pub(crate) view: Opaque<View>,
    pub(crate) availability: Opaque<Availability>,
    pub(crate) authorizer: Opaque<Authorizer>,
    pub(crate) reads: Opaque<Reads>,
    pub(crate) member: MemberId,
    pub(crate) local: Opaque<Arc<LocalState>>,
    pub(crate) replica: Replica,
    pub(crate) limits: Opaque<Limits>,
    pub(crate) metrics: Opaque<Metrics>,
}

/// Opens, renews and ends sessions.
#[derive(Clone, Debug)]
pub struct Sessions {
    pub(crate) heartbeats: Opaque<Heartbeats>,
    pub(crate) deadlines: Arc<Deadlines>,
    pub(crate) availability: Opaque<Availability>,
    pub(crate) reads: Opaque<Reads>,
    pub(crate) writes: Opaque<Writes>,
    pub(crate) member: MemberId,
    pub(crate) local: Opaque<Arc<LocalState>>,
    pub(crate) replica: Replica,
    pub(crate) limits: Opaque<Limits>,
    pub(crate) metrics: Opaque<Metrics>,
}

/// Does the server's own work: leader-only tasks, and the nodes that it maintains.
#[derive(Clone, Copy, Debug)]
pub struct System<'a>(pub(crate) &'a Coordinator);
