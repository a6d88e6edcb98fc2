//! Closed-loop load driver: each session keeps a fixed number of requests in flight, and sends a new request
//! whenever one completes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

use super::{Params, Recorder, Stats, histogram, micros};
use crate::failure::Outcome;
use crate::targets::{Connection, ResponseFuture};

/// Sends a session's next request. The arguments are the connection, the session's index, and the number of
/// requests sent so far.
pub(super) type Send = dyn Fn(&dyn Connection, usize, u64) -> ResponseFuture<()> + std::marker::Send + Sync;

/// The latencies and operation count of one session.
struct Tally {
    times: Histogram<u64>,
    operations: u64,
}

/// Runs `send` in a closed loop on every connection for the configured duration.
pub(super) async fn run(
    label: &str,
    connections: Vec<Box<dyn Connection>>,
    pids: &[u32],
    params: &Params,
    send: Arc<Send>,
) -> Outcome<Stats> {
    let recorder = Recorder::start(pids);
    let until = recorder.started() + params.duration;
    let warm_until = recorder.started() + params.duration / 10;
    let mut sessions = JoinSet::new();
    for (index, connection) in connections.into_iter().enumerate() {
        let (send, in_flight) = (send.clone(), params.in_flight);
        sessions.spawn(async move {
            let tally = if connection.responds_in_order() {
                in_order(&*connection, index, in_flight, warm_until, until, &*send).await
            } else {
                in_any_order(&*connection, index, in_flight, warm_until, until, &*send).await
            };
            tally.map(|tally| (tally, connection))
        });
    }
    let (mut times, mut operations) = (histogram(), 0);
    let mut connections = Vec::new();
    while let Some(session) = sessions.join_next().await {
        let (tally, connection) = session??;
        times.add(&tally.times)?;
        operations += tally.operations;
        connections.push(connection);
    }
    let warm = warm_until.elapsed().as_secs_f64();
    let mut stats = recorder.finish(label, operations).with_times(&times);
    stats.throughput = Some(times.len() as f64 / warm);
    for connection in connections {
        connection.close().await?;
    }
    Ok(stats)
}

/// Drives a session whose responses arrive in order. Awaiting only the oldest request lets one wakeup handle
/// many responses.
async fn in_order(
    connection: &dyn Connection,
    session: usize,
    in_flight: usize,
    warm_until: Instant,
    until: Instant,
    send: &Send,
) -> Outcome<Tally> {
    let mut tally = Tally { times: histogram(), operations: 0 };
    let mut pending = VecDeque::with_capacity(in_flight);
    let mut count = 0;
    loop {
        let mut now = Instant::now();
        while now < until && pending.len() < in_flight {
            pending.push_back((now, send(connection, session, count)));
            count += 1;
            now = Instant::now();
        }
        let Some((sent, response)) = pending.pop_front() else { return Ok(tally) };
        response.await?;
        tally.record(sent, warm_until)?;
    }
}

/// Drives a session whose responses may arrive in any order.
async fn in_any_order(
    connection: &dyn Connection,
    session: usize,
    in_flight: usize,
    warm_until: Instant,
    until: Instant,
    send: &Send,
) -> Outcome<Tally> {
    let mut tally = Tally { times: histogram(), operations: 0 };
    let mut pending = FuturesUnordered::new();
    let mut count = 0;
    loop {
        while Instant::now() < until && pending.len() < in_flight {
            let (sent, response) = (Instant::now(), send(connection, session, count));
            pending.push(async move { response.await.map(|()| sent) });
            count += 1;
        }
        let Some(completed) = pending.next().await else { return Ok(tally) };
        tally.record(completed?, warm_until)?;
    }
}

impl Tally {
    fn record(&mut self, sent: Instant, warm_until: Instant) -> Outcome<()> {
        self.operations += 1;
        if sent >= warm_until {
            self.times.record(micros(sent.elapsed()))?;
        }
        Ok(())
    }
}
