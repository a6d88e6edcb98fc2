//! Simulates many seeds, each in its own child process. Runs that shared a process would not be reproducible,
//! because libraries keep global state.
//!
//! A child prints its outcome as one line of JSON. If it prints nothing, after a panic or a hang, the seed
//! has failed.

use std::io::Read;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use super::one::{Ending, Outcome};

/// The wall-clock time limit for one seed.
const SEED_TIMEOUT: Duration = Duration::from_secs(180);
/// The interval for polling a child process.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns the running executable, for [`Batch::program`]. Prints an error if it cannot be found.
pub fn own_program() -> Option<PathBuf> {
    let report =
        |error: &std::io::Error| eprintln!("jepsen-tests: cannot find the current executable: {error}");
    std::env::current_exe().inspect_err(report).ok()
}

/// The options of every command that simulates seeds.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Options {
    /// Number of parallel processes.
    #[arg(long, default_value_t = 2)]
    pub jobs: usize,
    /// Simulated duration of the fault phase for each seed.
    #[arg(long, default_value = "20s", value_parser = crate::parse_duration)]
    pub time: Duration,
    /// How the fault phase ends. By default, each seed picks its own ending.
    #[arg(long)]
    pub ending: Option<Ending>,
}

/// A set of seeds and the options for running them.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The executable that simulates one seed, usually the current one.
    pub program: PathBuf,
    /// The seeds to simulate.
    pub seeds: Vec<u64>,
    /// How to simulate them.
    pub options: Options,
    /// Run each seed in two processes and compare their traces.
    pub twice: bool,
    /// Stop at the first failing seed.
    pub fail_fast: bool,
    /// The name of a deliberate server bug to enable, to test that the simulation detects it.
    pub bug: Option<&'static str>,
}

/// A seed that failed.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed that reproduces the failure.
    pub seed: u64,
    /// The violations found, or the reason why the process failed.
    pub violations: Vec<String>,
    /// True if an invariant or a checker reported the failure, false if the process crashed or hung.
    pub is_checked: bool,
    /// The last lines of the trace.
    pub last: Vec<String>,
}

/// The results of a batch.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The outcomes of the seeds that passed, in seed order.
    pub outcomes: Vec<Outcome>,
    /// The seeds that failed, in seed order.
    pub failures: Vec<Failure>,
    /// The wall-clock duration of the batch.
    pub wall: Duration,
}

/// Parses `0..1000`, `7` or `1,2,3`.
///
/// # Errors
/// Returns a message that lists the accepted forms.
pub fn parse_seeds(text: &str) -> Result<Vec<u64>, String> {
    let bad = || format!("invalid seeds {text:?}: use the form 0..1000, 7, or 1,2,3");
    if let Some((from, to)) = text.split_once("..") {
        let range: Range<u64> = from.parse().map_err(|_| bad())?..to.parse().map_err(|_| bad())?;
        return if range.is_empty() { Err(bad()) } else { Ok(range.collect()) };
    }
    text.split(',').map(|seed| seed.trim().parse().map_err(|_| bad())).collect()
}

/// Runs a batch, with a progress bar on a terminal.
pub fn run(batch: &Batch) -> Summary {
    let started = Instant::now();
    let bar = ProgressBar::new(batch.seeds.len() as u64);
    let style =
        ProgressStyle::with_template("{bar:30} {pos}/{len} seeds  {elapsed} of about {duration}  {msg}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    let summary = Mutex::new(Summary::default());
    let seeds = batch.seeds.iter().take_while(|_| !batch.fail_fast || summary.lock().failures.is_empty());
    crate::parallel::for_each(batch.options.jobs, seeds, |seed| {
        let result = run_seed(batch, *seed);
        let mut summary = summary.lock();
        match result {
            Ok(outcome) => summary.outcomes.push(outcome),
            Err(failure) => {
                bar.suspend(|| println!("seed {} FAILED: {}", failure.seed, failure.violations[0]));
                summary.failures.push(failure);
            }
        }
        let failed = summary.failures.len();
        let hours = summary.simulated().as_secs_f64() / 3600.0;
        bar.set_message(format!("{hours:.1} simulated hours, {failed} failed"));
        bar.inc(1);
    });
    bar.finish_and_clear();
    let mut summary = summary.into_inner();
    summary.outcomes.sort_by_key(|outcome| outcome.seed);
    summary.failures.sort_by_key(|failure| failure.seed);
    summary.wall = started.elapsed();
    summary
}

impl Summary {
    /// Returns the total simulated time of the seeds that passed.
    pub fn simulated(&self) -> Duration {
        Duration::from_millis(self.outcomes.iter().map(|outcome| outcome.simulated_ms).sum())
    }
}

/// Runs one seed. If the batch sets `twice`, runs it again and compares the traces.
fn run_seed(batch: &Batch, seed: u64) -> Result<Outcome, Failure> {
    let failed = |violations, last| Failure { seed, violations, is_checked: true, last };
    let ended = |why| Failure { seed, violations: vec![why], is_checked: false, last: Vec::new() };
    let outcome = child(batch, seed).map_err(ended)?;
    if !outcome.violations.is_empty() {
        return Err(failed(outcome.violations, outcome.last));
    }
    if batch.twice {
        let again = child(batch, seed).map_err(ended)?;
        if again.hash != outcome.hash {
            let what = format!(
                "determinism: the trace hash was {} ({} events) in the first run and {} ({} events) in the second",
                outcome.hash, outcome.events, again.hash, again.events
            );
            return Err(failed(vec![what], Vec::new()));
        }
    }
    Ok(outcome)
}

/// Simulates one seed in a process of its own.
fn child(batch: &Batch, seed: u64) -> Result<Outcome, String> {
    let mut command = Command::new(&batch.program);
    command.args(["simulate", "--json", "--seed", &seed.to_string()]);
    command.args(["--time", &format!("{}ms", batch.options.time.as_millis())]);
    if let Some(ending) = batch.options.ending {
        command.args(["--ending", ending.name()]);
    }
    if let Some(bug) = batch.bug {
        command.args(["--inject", bug]);
    }
    outcome_of(command)
}

/// Runs a child process, and decodes the line of JSON that it prints.
pub(super) fn outcome_of<T: serde::de::DeserializeOwned>(mut command: Command) -> Result<T, String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running =
        command.spawn().map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let output = drain(running.stdout.take());
    let stderr = drain(running.stderr.take());
    let started = Instant::now();
    let status = loop {
        match running.try_wait() {
            Ok(Some(status)) => break Some(status),
            Ok(None) if started.elapsed() > SEED_TIMEOUT => {
                let _ = running.kill();
                let _ = running.wait();
                break None;
            }
            Ok(None) => std::thread::sleep(POLL_INTERVAL),
            Err(error) => return Err(error.to_string()),
        }
    };
    let output = output.join().unwrap_or_default();
    let stderr = stderr.join().unwrap_or_default();
    if let Ok(outcome) = serde_json::from_str(output.trim()) {
        return Ok(outcome);
    }
    let last = stderr.lines().take(3).collect::<Vec<_>>().join(" | ");
    match status {
        None => Err(format!("hang: no outcome within {} s", SEED_TIMEOUT.as_secs())),
        Some(status) => Err(format!("panic: the process ended with {status}: {last}")),
    }
}

fn drain(pipe: Option<impl Read + Send + 'static>) -> std::thread::JoinHandle<String> {
    std::thread::spawn(move || {
        let mut text = String::new();
        if let Some(mut pipe) = pipe {
            // Keep the partial output if reading fails.
            let _ = pipe.read_to_string(&mut text);
        }
        text
    })
}

/// Prints the totals of a batch, and the command that reproduces each failure.
pub fn show(batch: &Batch, summary: &Summary) {
    let simulated = summary.simulated().as_secs_f64();
    let sum = |of: fn(&Outcome) -> u64| summary.outcomes.iter().map(of).sum::<u64>();
    println!(
        "{} seeds passed, {} failed; {:.2} simulated hours in {:.0} s: {:.0} simulated seconds per second",
        summary.outcomes.len(),
        summary.failures.len(),
        simulated / 3600.0,
        summary.wall.as_secs_f64(),
        simulated / summary.wall.as_secs_f64().max(0.001),
    );
    println!(
        "{} client operations, {} log entries applied, {} disk operations",
        sum(|outcome| outcome.operations),
        sum(|outcome| outcome.applies),
        sum(|outcome| outcome.disk_operations),
    );
    let mut faults = super::chaos::Faults::default();
    let mut checked_by = std::collections::BTreeMap::<&str, u64>::new();
    for outcome in &summary.outcomes {
        for (kind, count) in &outcome.faults.0 {
            *faults.0.entry(kind.clone()).or_default() += count;
        }
        for checker in &outcome.checked_by {
            *checked_by.entry(checker).or_default() += 1;
        }
    }
    println!("faults: {faults}");
    let checked_by: Vec<String> =
        checked_by.iter().map(|(checker, seeds)| format!("{checker} {seeds}")).collect();
    println!("seeds validated per checker: {}", checked_by.join(", "));
    if batch.twice {
        println!("each seed that passed gave the same trace in two processes");
    }
    for failure in &summary.failures {
        println!("\nseed {}:", failure.seed);
        failure.violations.iter().take(5).for_each(|violation| println!("  {violation}"));
        println!("  to reproduce: {}", repeat(batch, failure.seed));
    }
}

/// Returns the command that reproduces a seed.
pub fn repeat(batch: &Batch, seed: u64) -> String {
    format!(
        "cargo run -p jepsen-tests --profile harness -- simulate --seed {seed} --time {}ms{}{}",
        batch.options.time.as_millis(),
        batch.options.ending.map(|ending| format!(" --ending {}", ending.name())).unwrap_or_default(),
        batch.bug.map(|bug| format!(" --inject {bug}")).unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::parse_seeds;

    #[test]
    fn seeds_parse_as_a_range_a_list_or_a_single_number() {
        assert_eq!(parse_seeds("2..5"), Ok(vec![2, 3, 4]));
        assert_eq!(parse_seeds("7"), Ok(vec![7]));
        assert_eq!(parse_seeds("1, 9"), Ok(vec![1, 9]));
        for bad in ["", "5..5", "a..b", "1..", "-1"] {
            assert!(parse_seeds(bad).is_err(), "{bad}");
        }
    }
}
