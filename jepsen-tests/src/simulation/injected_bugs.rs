//! Tests the simulation itself: enables each deliberately injected server bug in turn, and searches for a
//! seed whose simulation detects it.

use std::process::ExitCode;

use quorate_core::injected_bugs::{HAS_INJECTED_BUGS, INJECTED_BUGS, InjectedBug};

use super::runner::{self, Batch, Failure};

/// Parses the name of an injected bug.
///
/// # Errors
/// Fails if the name is unknown, or if this build contains no injected bugs.
pub fn parse(name: &str) -> Result<(InjectedBug, &'static str), String> {
    if !HAS_INJECTED_BUGS {
        return Err("a release build contains no injected bugs; build with --profile harness".into());
    }
    let found = INJECTED_BUGS.iter().find(|(_, known)| *known == name).copied();
    found.ok_or_else(|| {
        format!(
            "expected one of: {}",
            INJECTED_BUGS.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(", ")
        )
    })
}

/// Returns the names of the injected bugs that random faults must reveal. The [comparison](super::comparison) finds
/// the remaining one.
pub fn all() -> Vec<&'static str> {
    INJECTED_BUGS
        .iter()
        .filter(|(bug, _)| *bug != InjectedBug::OwnWorkIsFault)
        .map(|(_, name)| *name)
        .collect()
}

/// For each of the deliberately injected `bugs`, simulates `seeds` until a simulation detects the bug. Prints
/// a table with the seed and the reported violation for each bug.
pub fn show(bugs: &[&'static str], seeds: &[u64], options: runner::Options) -> ExitCode {
    let Some(program) = runner::own_program() else { return ExitCode::from(2) };
    println!("| injected bug | caught by | seed | seeds tried | time to catch |");
    println!("|---|---|---|---|---|");
    let mut all_caught = true;
    for bug in bugs {
        let batch = Batch {
            program: program.clone(),
            seeds: seeds.to_vec(),
            options,
            twice: false,
            fail_fast: true,
            bug: Some(*bug),
        };
        let summary = runner::run(&batch);
        let tried = summary.outcomes.len() + summary.failures.len();
        let seconds = summary.wall.as_secs_f64();
        let what = |failure: &Failure| {
            failure.violations.first().and_then(|text| text.lines().next()).unwrap_or("").replace('|', "/")
        };
        match summary.failures.first() {
            Some(failure) if failure.is_checked => {
                println!("| {bug} | {} | {} | {tried} | {seconds:.0} s |", what(failure), failure.seed);
            }
            // A process that exited without reporting a violation does not count as catching the bug.
            Some(failure) => {
                all_caught = false;
                println!(
                    "| {bug} | **no violation reported**: {} | {} | {tried} | {seconds:.0} s |",
                    what(failure),
                    failure.seed
                );
            }
            None => {
                all_caught = false;
                println!("| {bug} | **not caught** | | {tried} | {seconds:.0} s |");
            }
        }
    }
    if all_caught { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
