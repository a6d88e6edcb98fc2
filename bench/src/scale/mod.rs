//! `quorate-bench scale`: measures how costs change when the number of sessions, watches or other resources
//! grows tenfold.
//!
//! Each measurement uses a new three-member cluster. [`idle`] covers idle clients, [`watches`] covers
//! watches, and [`busy`] covers long lock queues, long child lists, large services and large writes.

mod busy;
mod idle;
mod watches;

use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::cluster::{Cluster, Programs, processes};
use crate::failure::Outcome;
use crate::progress::{progress_bar, show_step};
use crate::targets::Protocol;

/// Time to wait for members to return freed memory to the OS, which they do every five seconds.
const MEMORY_RELEASE_DELAY: Duration = Duration::from_secs(7);

/// Options of `quorate-bench scale`.
#[derive(Args)]
pub struct Scale {
    /// Resources to scale up. Default: all.
    #[arg(value_enum)]
    resources: Vec<Resource>,
    /// The count N for the first measurement; the second uses 10 × N. The default depends on the resource.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    count: Option<u32>,
}

/// The resource whose count is scaled.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Resource {
    /// Idle sessions, each with a connection of its own. Default count: 1,000.
    Sessions,
    /// Likewise, with a keep-alive timeout of 12 s, so that they send only heartbeats. Default count: 1,000.
    QuietSessions,
    /// Idle watch streams without a session. Default count: 1,000.
    Streams,
    /// Watches on one member. Default count: 100,000.
    Watches,
    /// Contenders for one lock. Default count: 300.
    Contenders,
    /// Instances of a service that 200 clients watch. Default count: 2,000.
    Instances,
    /// Children of one node. Default count: 50,000.
    Children,
    /// Concurrent writes of 1 MB each, while the latency of small writes is measured. Default count: 10.
    Large,
}

/// One measured value, with its label and unit.
struct Cost {
    what: &'static str,
    amount: f64,
    unit: &'static str,
}

impl Resource {
    /// Returns the resource's label in the table and its default count.
    fn name_and_count(self) -> (&'static str, usize) {
        match self {
            Resource::Sessions => ("idle sessions", 1_000),
            Resource::QuietSessions => ("idle sessions, no pings", 1_000),
            Resource::Streams => ("idle watch streams", 1_000),
            Resource::Watches => ("watches", 100_000),
            Resource::Contenders => ("contenders for a lock", 300),
            Resource::Instances => ("instances, 200 watchers", 2_000),
            Resource::Children => ("children", 50_000),
            Resource::Large => ("sets of 1 MB in flight", 10),
        }
    }

    async fn measure(self, programs: &Programs, count: usize) -> Outcome<Vec<Cost>> {
        let cluster = &Cluster::start(Protocol::Quorate, programs).await?;
        match self {
            Resource::Sessions => idle::sessions(cluster, count, idle::Pings::Default).await,
            Resource::QuietSessions => idle::sessions(cluster, count, idle::Pings::None).await,
            Resource::Streams => idle::streams(cluster, count).await,
            Resource::Watches => watches::run(cluster, count).await,
            Resource::Contenders => busy::contenders(cluster, count).await,
            Resource::Instances => busy::instances(cluster, count).await,
            Resource::Children => busy::children(cluster, count).await,
            Resource::Large => busy::large(cluster, count).await,
        }
    }
}

impl Scale {
    /// Runs the measurements and prints them as a Markdown table. Returns whether all succeeded.
    pub async fn run(self) -> Outcome<bool> {
        let programs = Programs::find()?;
        let resources = if self.resources.is_empty() { Resource::value_variants() } else { &self.resources };
        println!("{}\n|---|---|--:|--:|", row("N", "cost", "with N", "with 10 N"));
        let bar = progress_bar(resources.len() as u64);
        let mut all_succeeded = true;
        for resource in bar.wrap_iter(resources.iter()) {
            let (name, own_count) = resource.name_and_count();
            let count = self.count.map_or(own_count, |count| count as usize);
            show_step(&bar, name);
            let both = async {
                Outcome::Ok((
                    resource.measure(&programs, count).await?,
                    resource.measure(&programs, 10 * count).await?,
                ))
            };
            match both.await {
                Ok((few, many)) => bar.suspend(|| print_rows(&format!("{count} {name}"), &few, &many)),
                Err(error) => {
                    bar.suspend(|| eprintln!("{name}: {error}"));
                    all_succeeded = false;
                }
            }
        }
        bar.finish_and_clear();
        Ok(all_succeeded)
    }
}

fn print_rows(mut resource: &str, few: &[Cost], many: &[Cost]) {
    let cell = |cost: &Cost| format!("{:.*} {}", usize::from(cost.amount < 10.0), cost.amount, cost.unit);
    for (few, many) in few.iter().zip(many) {
        println!("{}", row(std::mem::take(&mut resource), few.what, &cell(few), &cell(many)));
    }
}

fn row(resource: &str, what: &str, few: &str, many: &str) -> String {
    format!("| {resource:<30} | {what:<38} | {few:>10} | {many:>10} |")
}

/// Returns the total resident memory of all members, in KiB.
fn resident_kib(cluster: &Cluster) -> f64 {
    cluster.pids().into_iter().filter_map(|pid| processes::resident_mib(&[pid])).sum::<f64>() * 1024.0
}
