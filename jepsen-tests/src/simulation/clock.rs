//! A member's wall clock and random numbers.
//!
//! All members share the simulation's monotonic time. Their wall clocks differ, drift and jump.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use quorate_core::id::Timestamp;
use quorate_runtime::environment::EnvironmentSource;
use tokio::time::Instant;

/// The wall-clock time at the start of a simulation, in Unix milliseconds.
const EPOCH_MS: i64 = 1_700_000_000_000;

/// The wall clock and random number generator of one member. Both persist across the member's restarts.
#[derive(Clone)]
pub struct Clock {
    started: Instant,
    /// The clock skew in milliseconds. Positive values mean that the clock is ahead.
    ahead_ms: Arc<AtomicI64>,
    random: Arc<Mutex<fastrand::Rng>>,
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clock").finish_non_exhaustive()
    }
}

impl Clock {
    /// Creates a clock without skew.
    pub fn new(started: Instant, random: fastrand::Rng) -> Clock {
        Clock { started, ahead_ms: Arc::default(), random: Arc::new(Mutex::new(random)) }
    }

    /// Sets the clock skew in milliseconds.
    pub fn set_ahead(&self, ms: i64) {
        self.ahead_ms.store(ms, Ordering::Relaxed);
    }
}

impl EnvironmentSource for Clock {
    fn wall_clock(&self) -> Timestamp {
        let elapsed = self.started.elapsed().as_millis() as i64;
        Timestamp(EPOCH_MS + elapsed + self.ahead_ms.load(Ordering::Relaxed))
    }

    fn entropy(&self) -> [u8; 16] {
        let mut random = self.random.lock();
        random.u128(..).to_le_bytes()
    }
}
