//! Sends the same requests to a real ZooKeeper and to Quorate, and finds differences.
//!
//! Test cases are generated from a random seed. Each is a sequence of steps that a few sessions perform,
//! including pipelined requests, watches, multis, reconnects and many deliberate errors. Each step runs on
//! both servers before the next one starts. All output is compared: reply headers and records, Stats, watch
//! events and their order relative to replies, and whether a connection is closed.
//!
//! - [`request`] defines requests and their replies, and [`generator`] and `random_request` generate
//!   requests.
//! - [`driver`] holds the sessions on one server, and [`compare`] compares the responses.
//! - [`test_case`](mod@test_case) runs one test case.
//! - [`servers`] starts both servers, unless their addresses are given.
//!
//! This code does not compute expected responses: the real ZooKeeper is the reference.

pub mod compare;
pub mod driver;
pub mod generator;
mod random_request;
pub mod request;
pub mod servers;
pub mod test_case;

use std::process::ExitCode;
use std::time::Instant;

use compare::Mapping;
use servers::Servers;
use test_case::TestCase;

/// The options of the `differential` command.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// Compare at least this many requests.
    #[arg(long, default_value_t = 100_000)]
    pub operations: u64,
    /// Generate the requests from this seed.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Run only the test case with this number.
    #[arg(long)]
    pub test_case: Option<u64>,
    /// Use the running ZooKeeper at this address, with superuser super:test. By default, Debian's ZooKeeper
    /// is started.
    #[arg(long, requires = "quorate")]
    pub zookeeper: Option<String>,
    /// Use the running Quorate at this address, with superuser super:test. By default, one member is started.
    #[arg(long, requires = "zookeeper")]
    pub quorate: Option<String>,
    /// Start the ZooKeeper version whose jars are in this directory.
    #[arg(long, conflicts_with = "zookeeper")]
    pub zookeeper_jars: Option<std::path::PathBuf>,
    /// Print every step, even in test cases without a difference.
    #[arg(long)]
    pub show: bool,
}

/// An error that prevented the comparison.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The servers could not be started.
    #[error("cannot start the servers: {0}")]
    Servers(String),
    /// A server is unreachable or violated the protocol.
    #[error("{side}: {reason}")]
    Server {
        /// Which server failed: "ZooKeeper" or "Quorate".
        side: &'static str,
        /// A description of the failure.
        reason: String,
    },
}

/// Runs the comparison. Exits with 0 if the servers agree, 1 if they differ and 2 on an error.
pub fn main(plan: &Plan) -> ExitCode {
    match run(plan) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(failure) => {
            eprintln!("differential: {failure}");
            ExitCode::from(2)
        }
    }
}

fn run(plan: &Plan) -> Result<bool, Failure> {
    let servers = match (&plan.zookeeper, &plan.quorate) {
        (Some(zookeeper), Some(quorate)) => Servers::given(zookeeper, quorate),
        _ => Servers::start(plan.zookeeper_jars.as_deref())?,
    };
    let started = Instant::now();
    let mut mapping = Mapping::default();
    let (mut requests, mut events, mut steps) = (0, 0, 0);
    let test_cases = plan.test_case.map_or(0..u64::MAX, |test_case| test_case..test_case + 1);
    for number in test_cases {
        let mut test_case = TestCase::new(plan.seed, number, &servers, &mut mapping);
        let result = test_case.execute()?;
        if plan.show || result.difference.is_some() {
            test_case.show_transcript();
        }
        if let Some(difference) = result.difference {
            println!("\nDIFFERENCE in test case {number}, after {requests} equal requests: {difference}");
            println!(
                "to reproduce: jepsen-tests differential --seed {} --test-case {number}   ({})",
                plan.seed,
                servers.describe()
            );
            return Ok(false);
        }
        requests += result.requests;
        events += result.events;
        steps += result.steps;
        if requests >= plan.operations {
            break;
        }
    }
    println!(
        "equal: {requests} requests in {steps} steps, {events} events, {} zxids mapped, in {:.0} s (seed {})",
        mapping.transactions(),
        started.elapsed().as_secs_f64(),
        plan.seed
    );
    for (what, count) in mapping.explained() {
        println!("  differs as documented, {count} times: {what}");
    }
    Ok(true)
}
