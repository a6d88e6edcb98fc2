//! Keeps a fixed number of operations in flight on each session, and starts a new one whenever one completes.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryFutureExt};
use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::Load;
use super::operation::{Operation, Start};
use crate::failure::Outcome;
use crate::targets::Connection;

/// The precision of latencies.
const SIGNIFICANT_DIGITS: u8 = 3;

/// The callers that share one session.
struct Callers {
    session: Box<dyn Connection>,
    index: usize,
    in_flight: usize,
    until: Instant,
    start: Start,
    /// The latency of each completed operation, in µs.
    latencies: Histogram<u64>,
}

/// Repeats an operation, and returns the number of operations and their latency.
pub async fn run(
    load: &mut Load,
    operation: Operation,
    callers: usize,
    duration: Duration,
) -> Outcome<Value> {
    let start = operation.prepare(load).await?;
    let in_flight = callers.div_ceil(load.sessions.len());
    let until = Instant::now() + duration;
    let mut all = Histogram::<u64>::new(SIGNIFICANT_DIGITS)?;
    let mut tasks = Vec::new();
    for (index, session) in load.sessions.drain(..).enumerate() {
        let is_ordered = operation.is_one_request() && session.responds_in_order();
        let callers =
            Callers { session, index, in_flight, until, start: start.clone(), latencies: all.clone() };
        tasks.push(if is_ordered {
            tokio::spawn(callers.in_order())
        } else {
            tokio::spawn(callers.in_any_order())
        });
    }
    for task in tasks {
        let callers = task.await??;
        all.add(&callers.latencies)?;
        load.sessions.push(callers.session);
    }
    let percentile_ms = |percentile| all.value_at_percentile(percentile) as f64 / 1000.0;
    Ok(json!({ "operations": all.len(), "p50_ms": percentile_ms(50.0), "p99_ms": percentile_ms(99.0) }))
}

impl Callers {
    /// Drives a session whose responses arrive in order. Awaiting only the oldest request lets one wakeup handle
    /// many responses.
    async fn in_order(mut self) -> Outcome<Callers> {
        let mut pending = VecDeque::with_capacity(self.in_flight);
        let mut count = 0;
        loop {
            while pending.len() < self.in_flight && Instant::now() < self.until {
                pending.push_back((Instant::now(), (self.start)(&*self.session, self.index, count)));
                count += 1;
            }
            let Some((started, response)) = pending.pop_front() else { return Ok(self) };
            response.await?;
            self.record(started)?;
        }
    }

    /// Drives a session whose operations may complete in any order. It starts at least one.
    async fn in_any_order(mut self) -> Outcome<Callers> {
        let mut pending = FuturesUnordered::new();
        let mut count = 0;
        loop {
            while pending.len() < self.in_flight && (count == 0 || Instant::now() < self.until) {
                let started = Instant::now();
                pending.push((self.start)(&*self.session, self.index, count).map_ok(move |()| started));
                count += 1;
            }
            let Some(completed) = pending.next().await else { return Ok(self) };
            self.record(completed?)?;
        }
    }

    fn record(&mut self, started: Instant) -> Outcome<()> {
        Ok(self.latencies.record(started.elapsed().as_micros().try_into()?)?)
    }
}
