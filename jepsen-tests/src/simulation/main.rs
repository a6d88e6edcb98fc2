//! The `simulate` command: runs one seed in this process, or many seeds in child processes.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use super::one::{self, Ending};
use super::runner::{self, Batch};

/// Simulates one seed in this process.
pub fn one(
    seed: u64,
    time: Duration,
    ending: Option<Ending>,
    trace: Option<&Path>,
    json: bool,
    log: bool,
) -> ExitCode {
    if log {
        quorate_runtime::logging::install(false, "info,openraft=info");
    }
    let file = match trace.map(File::create).transpose() {
        Ok(file) => file.map(|file| Box::new(BufWriter::new(file)) as Box<dyn Write + Send>),
        Err(error) => {
            eprintln!("jepsen-tests: cannot create the trace file: {error}");
            return ExitCode::from(2);
        }
    };
    exit_on_panic();
    let started = Instant::now();
    let outcome = one::run(seed, time, ending, file);
    if json {
        match serde_json::to_string(&outcome) {
            Ok(line) => println!("{line}"),
            Err(error) => eprintln!("jepsen-tests: {error}"),
        }
    } else {
        outcome.last.iter().for_each(|line| println!("{line}"));
        println!(
            "seed {seed}: trace {} ({} events), {:.1} simulated seconds in {:.2} s; {} operations, {} entries applied",
            outcome.hash,
            outcome.events,
            outcome.simulated_ms as f64 / 1000.0,
            started.elapsed().as_secs_f64(),
            outcome.operations,
            outcome.applies,
        );
        println!("faults: {}", outcome.faults);
        println!("checked by {}", outcome.checked_by.join(", "));
        outcome.violations.iter().for_each(|violation| println!("VIOLATED {violation}"));
    }
    if outcome.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Makes a panic fail the seed. tokio would swallow one in a task.
pub(super) fn exit_on_panic() {
    let show = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        show(panic);
        std::process::exit(70);
    }));
}

/// Simulates many seeds, each in a child process, and prints a summary.
pub fn many(
    seeds: &[u64],
    options: runner::Options,
    twice: bool,
    fail_fast: bool,
    bug: Option<&'static str>,
) -> ExitCode {
    let Some(program) = runner::own_program() else { return ExitCode::from(2) };
    let batch = Batch { program, seeds: seeds.to_vec(), options, twice, fail_fast, bug };
    let summary = runner::run(&batch);
    runner::show(&batch, &summary);
    if summary.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
