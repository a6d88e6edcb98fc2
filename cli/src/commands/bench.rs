//! `quorate bench`: measures a cluster's latency and throughput, and checks that its disks are fast enough.

use std::future::Future;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use quorate::{Client, CreateMode};
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::parse_duration;

/// The maximum duration of one workload.
const TIME_MAX: Duration = Duration::from_secs(600);
/// The maximum number of nodes that a workload cycles through.
const NODES_MAX: usize = 64;
/// The highest p99 latency of serial writes that counts as fast enough, in microseconds. OpenShift's
/// documentation recommends this 10 ms limit for etcd's fsyncs.
const SERIAL_WRITE_P99_US_MAX: u64 = 10_000;
/// The width of the longest histogram bar, in characters.
const BAR_WIDTH: usize = 12;

/// Measure the cluster's latency and throughput.
///
/// Runs write and read workloads for a few seconds each, first serially and then concurrently. Uses its own
/// ephemeral nodes and deletes them afterwards. The load affects other clients.
#[derive(Args, Debug)]
pub struct BenchArguments {
    /// Create the benchmark nodes under this path.
    #[arg(long, default_value = "/")]
    path: String,
    /// Duration of each of the four workloads; at most 10m.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    time: Duration,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    size: u32,
    /// Number of requests in flight in the concurrent workloads.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u16).range(2..=10_000))]
    depth: u16,
}

#[derive(Debug, Serialize)]
struct BenchJson {
    loads: Vec<LoadJson>,
    /// The estimated disk latency, in microseconds. It is the median latency of serial writes minus that of
    /// serial reads, because reads do not touch the disk.
    disks_us: u64,
    is_fast_enough: bool,
}

#[derive(Debug, Serialize)]
struct LoadJson {
    what: &'static str,
    #[serde(rename = "under_way")]
    in_flight: u16,
    operations: u64,
    per_second: u64,
    median_us: u64,
    p99_us: u64,
    slowest_us: u64,
    /// The latency histogram, with bucket bounds of 1, 2, 5, 10 … µs. Counts are not cumulative.
    steps: Vec<StepJson>,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct StepJson {
    up_to_us: u64,
    operations: u64,
}

pub async fn run(arguments: BenchArguments, context: &mut Context) -> Outcome {
    if arguments.time.is_zero() || arguments.time > TIME_MAX {
        return Err(Failure::usage("--time must be greater than 0 and at most 10m"));
    }
    let client = context.session().await?;
    let data = Bytes::from(vec![b'x'; arguments.size as usize]);
    let parent = arguments.path.trim_end_matches('/');
    let count = usize::from(arguments.depth).min(NODES_MAX);
    let name = |number| format!("{parent}/quorate-bench-{:x}-{number}", client.session_id().0);
    let names: Vec<String> = (0..count).map(name).collect();
    for name in &names {
        let created = client.create(name, data.clone()).mode(CreateMode::Ephemeral).await;
        created.map_err(|error| Failure::from_client(&error, &arguments.path))?;
    }
    let bar = context.output.progress("{spinner} {msg}  {elapsed}");
    let loads = measure_all(&client, &names, &data, &arguments, &bar).await;
    bar.finish_and_clear();
    for name in &names {
        // Ignore errors: the benchmark nodes are ephemeral, so they are deleted with the session anyway.
        let _ = client.delete(name).await;
    }
    let loads = loads?;
    let disks_us = loads[0].median_us.saturating_sub(loads[1].median_us);
    let is_fast_enough = loads[0].p99_us <= SERIAL_WRITE_P99_US_MAX;
    let document = BenchJson { loads, disks_us, is_fast_enough };
    context.output.show(&document, |style| draw(&document, style))
}

async fn measure_all(
    client: &Client,
    names: &[String],
    data: &Bytes,
    arguments: &BenchArguments,
    bar: &ProgressBar,
) -> Outcome<Vec<LoadJson>> {
    let write = |number: usize| {
        let call = client.set(&names[number % names.len()], data.clone()).send();
        async move { call.await.map(drop) }
    };
    let read = |number: usize| {
        let call = client.get(&names[number % names.len()]).send();
        async move { call.await.map(drop) }
    };
    let mut loads = Vec::new();
    for in_flight in [1, arguments.depth] {
        for what in ["write", "read"] {
            bar.set_message(title(what, in_flight));
            bar.enable_steady_tick(Duration::from_millis(100));
            let times = match what {
                "write" => measure(write, in_flight, arguments.time).await,
                _ => measure(read, in_flight, arguments.time).await,
            };
            let (times, took) = times.map_err(|error| Failure::from_client(&error, &names[0]))?;
            loads.push(LoadJson::new(what, in_flight, &times, took));
        }
    }
    Ok(loads)
}

/// Keeps the given number of calls in flight for `time`. Returns their latencies in microseconds and the
/// elapsed time.
async fn measure<F: Future<Output = quorate::Result<()>>>(
    call: impl Fn(usize) -> F,
    in_flight: u16,
    time: Duration,
) -> quorate::Result<(Histogram<u64>, Duration)> {
    let mut times = histogram();
    let timed = |number| {
        let (began, call) = (Instant::now(), call(number));
        async move { call.await.map(|()| began.elapsed()) }
    };
    let began = Instant::now();
    let mut started = usize::from(in_flight);
    let mut calls: FuturesUnordered<_> = (0..started).map(timed).collect();
    while let Some(took) = calls.next().await {
        times.saturating_record(u64::try_from(took?.as_micros()).unwrap_or(u64::MAX).max(1));
        if began.elapsed() < time {
            calls.push(timed(started));
            started += 1;
        }
    }
    Ok((times, began.elapsed()))
}

/// Creates a latency histogram in microseconds, with three significant digits.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_max(2 * TIME_MAX.as_micros() as u64, 3).expect("the histogram bounds are valid")
}

impl LoadJson {
    fn new(what: &'static str, in_flight: u16, times: &Histogram<u64>, took: Duration) -> LoadJson {
        let mut steps = vec![StepJson { up_to_us: 1, operations: 0 }];
        for recorded in times.iter_recorded() {
            let time = times.lowest_equivalent(recorded.value_iterated_to());
            while let Some(last) = steps.last().filter(|last| last.up_to_us < time) {
                // Bounds follow the series 1, 2, 5, 10, …
                let up_to_us = last.up_to_us * 2 + u64::from(steps.len() % 3 == 2) * last.up_to_us / 2;
                steps.push(StepJson { up_to_us, operations: 0 });
            }
            if let Some(last) = steps.last_mut() {
                last.operations += recorded.count_at_value();
            }
        }
        LoadJson {
            what,
            in_flight,
            operations: times.len(),
            per_second: (times.len() as f64 / took.as_secs_f64()) as u64,
            median_us: times.value_at_quantile(0.5),
            p99_us: times.value_at_quantile(0.99),
            slowest_us: times.max(),
            steps,
        }
    }
}

fn title(operation: &str, in_flight: u16) -> String {
    match in_flight {
        1 => format!("{operation}, serial"),
        _ => format!("{operation}, {in_flight} in flight"),
    }
}

/// Formats a latency, for example as 950 µs, 1.5 ms or 12 ms.
fn latency(microseconds: u64) -> String {
    match microseconds {
        0..1_000 => format!("{microseconds} µs"),
        1_000..10_000 => format!("{:.1} ms", microseconds as f64 / 1_000.0),
        10_000..10_000_000 => format!("{} ms", microseconds / 1_000),
        _ => format!("{} s", microseconds / 1_000_000),
    }
}

fn draw(document: &BenchJson, style: &Style) -> String {
    let mut table = Table::new(&["WORKLOAD", "OPS/S", "MEDIAN", "P99", "MAX"]);
    for load in &document.loads {
        table.row(vec![
            Cell::text(title(load.what, load.in_flight)),
            Cell::number(load.per_second),
            Cell::number(latency(load.median_us)),
            Cell::number(latency(load.p99_us)),
            Cell::number(latency(load.slowest_us)),
        ]);
    }
    let mut text = table.render(style) + "\n" + &chart(&document.loads).render(style) + "\n";
    let write = &document.loads[0];
    let disk_summary = format!(
        "disks account for about {} of the median write latency of {}",
        latency(document.disks_us),
        latency(write.median_us)
    );
    text += &match document.is_fast_enough {
        true => style.good(&format!("Fast enough: {disk_summary}.\n")),
        false => {
            let p99_latency = latency(write.p99_us);
            let advice = match document.disks_us * 2 > write.median_us {
                true => "Check for slow disks: each write waits for an fsync on a majority of the members",
                false => "Check the network between the members and the load on their hosts",
            };
            style.warn(&format!(
                "Slow: the p99 latency of serial writes is {p99_latency}; {disk_summary}. {advice}.\n"
            ))
        }
    };
    text
}

/// Builds the latency histogram table, with one column per workload.
fn chart(loads: &[LoadJson]) -> Table {
    let mut table = Table::new(&["UP TO", "WRITE", "READ", "CONCURRENT WRITE", "CONCURRENT READ"]);
    let share = |load: &LoadJson, step: usize| {
        let operations = load.steps.get(step).map_or(0, |step| step.operations);
        operations as f64 / load.operations.max(1) as f64
    };
    let longest = loads.iter().max_by_key(|load| load.steps.len());
    let steps = longest.map(|load| load.steps.as_slice()).unwrap_or_default();
    let is_empty = |step: &usize| loads.iter().all(|load| share(load, *step) == 0.0);
    for step in (0..steps.len()).skip_while(is_empty) {
        let mut row = vec![Cell::number(latency(steps[step].up_to_us))];
        row.extend(loads.iter().map(|load| Cell::text(bar(share(load, step)))));
        table.row(row);
    }
    table
}

/// Draws a bar for a fraction from 0 to 1, with a resolution of one eighth of a character.
fn bar(share: f64) -> String {
    let eighths = (share * (BAR_WIDTH * 8) as f64).ceil() as usize;
    let rest = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"][eighths % 8];
    "█".repeat(eighths / 8) + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_falls_into_one_bucket() {
        let mut times = histogram();
        for microseconds in [1, 2, 3, 900, 1_000, 1_001, 70_000] {
            times.saturating_record(microseconds);
        }
        let load = LoadJson::new("write", 1, &times, Duration::from_secs(2));
        let filled = load.steps.iter().filter(|step| step.operations > 0);
        let filled: Vec<(u64, u64)> = filled.map(|step| (step.up_to_us, step.operations)).collect();
        assert_eq!(filled, [(1, 1), (2, 1), (5, 1), (1_000, 2), (2_000, 1), (100_000, 1)]);
        assert_eq!((load.operations, load.per_second), (7, 3));
    }

    #[test]
    fn a_tiny_share_still_draws_a_bar() {
        assert_eq!([bar(0.0), bar(1e-6), bar(1.0)], [String::new(), "▏".into(), "█".repeat(BAR_WIDTH)]);
    }
}
