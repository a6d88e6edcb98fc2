//! Beside: small sets, one at a time, while other sessions keep many large ones under way.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::task::JoinSet;

use super::{Figures, Shape, Subject, closed_loop, ensure};
use crate::failure::Outcome;
use crate::targets::Connection;

/// ZooKeeper takes no request of more than 1,048,575 bytes.
const LARGE_BYTES: usize = 1_000_000;
/// Large sets that one session has under way.
const IN_FLIGHT: usize = 4;

/// Runs it with `count` large sets under way.
pub async fn run(subject: &Subject, shape: &Shape, count: usize) -> Outcome<Vec<Figures>> {
    let small = subject.connect_all(shape.connections).await?;
    ensure(&*small[0], "/bench/beside/small").await;
    let large = Bytes::from(vec![b'x'; LARGE_BYTES]);
    let written = Arc::new(AtomicU64::new(0));
    // Ends with this workload.
    let mut writers = JoinSet::new();
    for (index, connection) in subject.connect_all(count.div_ceil(IN_FLIGHT)).await?.into_iter().enumerate() {
        let path = format!("/bench/beside/{index}");
        ensure(&*connection, &path).await;
        let in_flight = IN_FLIGHT.min(count - index * IN_FLIGHT);
        writers.spawn(write(connection, path, large.clone(), in_flight, written.clone()));
    }
    let value = shape.value();
    let send: Arc<closed_loop::Send> =
        Arc::new(move |connection, _, _| connection.set("/bench/beside/small", &value));
    let (before, started) = (written.load(Ordering::Relaxed), Instant::now());
    let mut figures =
        closed_loop::run(&format!("set, beside {count} large"), small, &subject.pids, shape, send).await?;
    let rate = (written.load(Ordering::Relaxed) - before) as f64 / started.elapsed().as_secs_f64();
    // They did the large ones, too.
    (figures.server_cpu, figures.client_cpu) = (None, None);
    if let Some(ended) = writers.try_join_next() {
        ended??;
    }
    Ok(vec![
        figures,
        Figures { throughput: Some(rate), ..Figures::named(format!("set of 1 MB, {count} in flight")) },
    ])
}

async fn write(
    connection: Box<dyn Connection>,
    path: String,
    value: Bytes,
    in_flight: usize,
    written: Arc<AtomicU64>,
) -> Outcome<()> {
    let mut under_way: FuturesUnordered<_> = (0..in_flight).map(|_| connection.set(&path, &value)).collect();
    while let Some(answer) = under_way.next().await {
        answer?;
        written.fetch_add(1, Ordering::Relaxed);
        under_way.push(connection.set(&path, &value));
    }
    Ok(())
}
