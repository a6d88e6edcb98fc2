//! What a member needs of its machine. The simulator replaces all of it.

use std::sync::Arc;

use quorate_runtime::environment::Environment;
use quorate_runtime::threads::Threads;
use quorate_state::local_state::ApplyObserver;
use quorate_transport::peer::{PeerSwitch, PeerTransport};

use crate::startup::Disk;

/// A member's clock, threads, network and disk, either real or simulated.
pub struct Platform {
    /// The wall clock and randomness.
    pub environment: Environment,
    /// The threads. The member must be started on the consensus thread.
    pub threads: Threads,
    /// Sends messages to peers.
    pub transport: Arc<dyn PeerTransport>,
    /// Dispatches messages from peers.
    pub switch: PeerSwitch,
    /// Durable storage.
    pub disk: Disk,
    /// An optional observer that is notified of every applied log entry.
    pub observer: Option<Arc<dyn ApplyObserver>>,
}
