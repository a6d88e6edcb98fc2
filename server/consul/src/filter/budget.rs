//! Limits the work of evaluating a filter, and keeps long evaluations from delaying other clients.
//!
//! Work is counted instead of timed, so that a busy machine rejects no filter that an idle one accepts. One unit is one
//! byte of text against one byte of a compiled pattern, which takes at most about a third of a nanosecond.

use std::sync::atomic::{AtomicI64, Ordering};

use quorate_runtime::threads::long_work;
use tokio::sync::Semaphore;

use crate::failure::Failure;

/// The work of converting an item to JSON.
pub(super) const ITEM_WORK: usize = 8 << 10;
/// The work of one condition, apart from its text.
pub(super) const CONDITION_WORK: usize = 64;
/// The work that a thread that serves clients does by itself.
const SHORT_WORK: i64 = 4 << 20;
/// The work of a plain filter on a large catalog, which must not wait behind expensive filters.
const ORDINARY_WORK: i64 = 256 << 20;
const WORK_MAX: i64 = 8 << 30;

/// The work that is left for one response.
#[derive(Debug, Default)]
pub(super) struct Budget(AtomicI64);

impl Budget {
    pub fn full() -> Budget {
        Budget(WORK_MAX.into())
    }

    /// Returns whether the work may be done.
    pub fn spend(&self, work: usize) -> bool {
        self.0.fetch_sub(work as i64, Ordering::Relaxed);
        !self.is_exhausted()
    }

    pub fn is_exhausted(&self) -> bool {
        self.0.load(Ordering::Relaxed) < 0
    }

    /// Calls `evaluate`, and again on a thread of its own if it turns out to take long.
    pub async fn run<T>(&self, mut evaluate: impl FnMut() -> T) -> Result<T, Failure> {
        // Expensive filters take turns, so that they leave threads for other long work, such as building rings.
        static TURN: Semaphore = Semaphore::const_new(1);
        let mut attempt = |work| {
            self.0.store(work, Ordering::Relaxed);
            let result = evaluate();
            (!self.is_exhausted()).then_some(result)
        };
        if let Some(result) = attempt(SHORT_WORK) {
            return Ok(result);
        }
        if let Some(result) = long_work(|| attempt(ORDINARY_WORK)).await {
            return Ok(result);
        }
        let _turn = TURN.acquire().await;
        long_work(|| attempt(WORK_MAX)).await.ok_or_else(|| {
            Failure::invalid(
                "filter: it exceeds the limit of about 2 s of CPU time; simplify its regular expressions, \
                 or query a single service",
            )
        })
    }
}
