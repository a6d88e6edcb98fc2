//! The trace of a simulation: a hash of all events, in order.
//!
//! Two runs are the same if and only if their hashes are equal. The last lines are kept in memory, to show
//! when a seed fails.

use std::collections::VecDeque;
use std::fmt;
use std::io::Write;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

/// The number of most recent lines kept for the failure report.
const RECENT_LINES: usize = 60;

/// Collects a simulation's events. Cheap to clone.
#[derive(Clone)]
pub struct Trace {
    inner: Arc<Mutex<Inner>>,
    started: Instant,
}

struct Inner {
    hasher: Xxh3,
    events: u64,
    recent: VecDeque<String>,
    file: Option<Box<dyn Write + Send>>,
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace").finish_non_exhaustive()
    }
}

impl Trace {
    /// Starts a trace. Every line is also written to `file`, if given.
    pub fn begin(file: Option<Box<dyn Write + Send>>) -> Trace {
        let inner = Inner { hasher: Xxh3::new(), events: 0, recent: VecDeque::new(), file };
        Trace { inner: Arc::new(Mutex::new(inner)), started: Instant::now() }
    }

    /// Returns the simulated microseconds since the trace started.
    pub fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// Records an event with the current simulated time.
    pub fn note(&self, what: fmt::Arguments<'_>) {
        let line = format!("{:>10} {what}", self.now_us());
        let mut inner = self.lock();
        inner.hasher.update(line.as_bytes());
        inner.hasher.update(b"\n");
        inner.events += 1;
        if let Some(file) = &mut inner.file {
            writeln!(file, "{line}").expect("the trace file is writable");
        }
        if inner.recent.len() == RECENT_LINES {
            inner.recent.pop_front();
        }
        inner.recent.push_back(line);
    }

    /// Returns the hash and the number of all events so far.
    pub fn hash(&self) -> (u128, u64) {
        let inner = self.lock();
        (inner.hasher.digest128(), inner.events)
    }

    /// Returns the most recent events.
    pub fn last(&self) -> Vec<String> {
        self.lock().recent.iter().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}
