//! Collects the invariant violations and the operation history of a simulation.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::trace::Trace;
use crate::history::{Entry, History, Kind, Operation, Process};

/// The maximum number of violations kept. Later violations are usually consequences of the first.
const MAX_VIOLATIONS: usize = 20;

/// Collects violations. Cheap to clone.
#[derive(Clone)]
pub struct Violations {
    found: Arc<Mutex<Vec<String>>>,
    count: watch::Sender<usize>,
    trace: Trace,
}

impl fmt::Debug for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Violations").finish_non_exhaustive()
    }
}

impl Violations {
    /// Creates an empty collection.
    pub fn new(trace: Trace) -> Violations {
        Violations { found: Arc::default(), count: watch::Sender::new(0), trace }
    }

    /// Records a violation of an invariant.
    pub fn violated(&self, invariant: &str, what: impl fmt::Display) {
        let line = format!("{invariant}: {what}");
        self.trace.note(format_args!("VIOLATION {line}"));
        let mut found = self.found.lock();
        if found.len() < MAX_VIOLATIONS {
            found.push(format!("{} at {:.3} s", line, self.trace.now_us() as f64 / 1e6));
        }
        self.count.send_replace(found.len());
    }

    /// Records a violation if `outcome` is an error.
    pub fn check(&self, invariant: &str, outcome: Result<(), String>) {
        if let Err(what) = outcome {
            self.violated(invariant, what);
        }
    }

    /// Resolves at the first violation.
    pub async fn any(&self) {
        // `self` owns the sender, so the channel cannot close.
        let _ = self.count.subscribe().wait_for(|count| *count > 0).await;
    }

    /// Returns the violations recorded so far.
    pub fn found(&self) -> Vec<String> {
        self.found.lock().clone()
    }
}

/// Records the history of client operations. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    history: Arc<Mutex<History>>,
    trace: Trace,
}

impl Recorder {
    /// Creates a recorder with an empty history.
    pub fn new(trace: Trace) -> Recorder {
        Recorder { history: Arc::default(), trace }
    }

    /// Appends an entry to the history and to the trace.
    pub fn note(
        &self,
        process: Process,
        kind: Kind,
        operation: Operation,
        zxid: Option<u64>,
        error: Option<String>,
    ) {
        self.trace.note(format_args!("p{process} {kind:?} {operation:?} {zxid:?}"));
        let time_us = self.trace.now_us();
        self.history.lock().entries.push(Entry { time_us, process, kind, operation, zxid, error });
    }

    /// Returns a copy of the history so far.
    pub fn history(&self) -> History {
        self.history.lock().clone()
    }
}
