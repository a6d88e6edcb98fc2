//! Sustains a write load far above the cluster's capacity. There must be no election or disconnect, memory
//! must stay bounded, no accepted write may be lost, and the members must recover afterwards.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate::Client;

use super::stability::Monitor;
use super::{Failure, Measured, STEP_TIMEOUT, ensure, with_timeout};
use crate::cluster::{Cluster, Options};

/// The number of writing clients.
const CLIENTS: u64 = 24;
/// The number of writes that each client keeps in flight.
const MAX_IN_FLIGHT: usize = 1024;
/// The number of znodes that each client writes repeatedly.
const ZNODES: u64 = 32;
/// The interval for sampling memory and progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the scenario for the given duration.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run(time: Duration) -> Result<Measured, Failure> {
    let cluster = Cluster::start(Options::members(3).zookeeper()).await?;
    let monitor = Monitor::start(&cluster).await?;
    let done = Rc::new(Cell::new(0_u64));
    let stop = Rc::new(Cell::new(false));
    let clients: Vec<_> = (1..=CLIENTS)
        .map(|client| {
            let endpoints = cluster.endpoints();
            tokio::task::spawn_local(write(endpoints, client, done.clone(), stop.clone()))
        })
        .collect();

    let started = Instant::now();
    let (mut progress, mut slowest) = ((0, started), Duration::ZERO);
    let mut resident = Vec::new();
    while started.elapsed() < time {
        tokio::time::sleep(POLL_INTERVAL).await;
        if done.get() > progress.0 {
            slowest = slowest.max(progress.1.elapsed());
            progress = (done.get(), Instant::now());
        }
        ensure(progress.1.elapsed() < STEP_TIMEOUT, || {
            format!("no write completed for {STEP_TIMEOUT:?}, after {} writes", done.get())
        })?;
        let largest = cluster.ids().into_iter().filter_map(|id| cluster.member(id).resident_kib()).max();
        resident.push(largest.unwrap_or(0) / 1024);
    }
    let took = started.elapsed().as_secs_f64();
    stop.set(true);
    let mut acknowledged = Vec::new();
    for client in clients {
        let written = with_timeout("a client to finish", client)
            .await?
            .map_err(|error| Failure::Broken(format!("a client panicked: {error}")))??;
        acknowledged.push(written);
    }

    let stability = monitor.finish(&cluster).await?;
    let reader = Client::builder().endpoints(cluster.endpoints()).connect().await?;
    for (client, versions) in (1..=CLIENTS).zip(&acknowledged) {
        for (znode, version) in versions.iter().enumerate() {
            let stat = reader.exists(&path(client, znode as u64)).await?;
            ensure(stat.as_ref().is_some_and(|stat| stat.version == *version), || {
                format!("{}: {stat:?}, acknowledged up to version {version}", path(client, znode as u64))
            })?;
        }
    }
    reader.close().await?;

    let mut measured = Measured::default();
    measured.note(format!(
        "{} sets in {took:.0} s ({:.0}/s) with {} in flight, longest time without progress {slowest:?}",
        done.get(),
        done.get() as f64 / took,
        CLIENTS as usize * MAX_IN_FLIGHT
    ));
    measured.note(stability);
    let quarter = resident.len() / 4;
    let peak = |range: &[u64]| range.iter().max().copied().unwrap_or(0);
    measured.note(format!(
        "resident memory of the largest member: peak {} MiB in the first quarter, {} MiB in the last",
        peak(&resident[..quarter]),
        peak(&resident[resident.len() - quarter..])
    ));
    cluster.wait_digests_agree(Duration::from_secs(30)).await?;
    measured.note("every acknowledged write is stored; the digests of all members agree");
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

fn path(client: u64, znode: u64) -> String {
    format!("/overload/{client}/{znode}")
}

/// Writes znodes until `stop` is set. Returns the last acknowledged version of each znode.
async fn write(
    endpoints: Vec<String>,
    id: u64,
    done: Rc<Cell<u64>>,
    stop: Rc<Cell<bool>>,
) -> Result<Vec<i32>, Failure> {
    let client = Client::builder().endpoints(endpoints).connect().await?;
    let mut state = client.state();
    state.mark_unchanged();
    client.ensure_path(&format!("/overload/{id}")).await?;
    for znode in 0..ZNODES {
        client.create(&path(id, znode), "").await?;
    }
    let client = &client;
    let set = |number: u64| async move {
        let znode = number % ZNODES;
        let data = number.to_string();
        loop {
            match client.set(&path(id, znode), data.clone()).await {
                Ok(stat) => return Ok((znode, stat.version)),
                Err(error) if error.is_retryable() => tokio::time::sleep(Duration::from_millis(50)).await,
                Err(error) => return Err(error),
            }
        }
    };
    let mut versions = vec![0; ZNODES as usize];
    let mut in_flight: FuturesUnordered<_> = (0..MAX_IN_FLIGHT as u64).map(set).collect();
    let mut next = MAX_IN_FLIGHT as u64;
    while let Some(outcome) = in_flight.next().await {
        let (znode, version) = outcome?;
        versions[znode as usize] = versions[znode as usize].max(version);
        done.set(done.get() + 1);
        if !stop.get() {
            in_flight.push(set(next));
            next += 1;
        }
    }
    ensure(matches!(state.has_changed(), Ok(false)), || format!("client {id} was disconnected"))?;
    client.clone().close().await?;
    Ok(versions)
}
