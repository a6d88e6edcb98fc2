//! Compares this build with the last release, on real processes: each lasting fault during each routine activity,
//! and under each standing condition.
//!
//! A rule that was added for one fault tends to fail when a second thing happens. The simulator's comparison cannot see
//! that, because it only switches actions off.

mod cell;

use std::process::ExitCode;

use clap::ValueEnum;
use parking_lot::Mutex;

use self::cell::{Activity, Cell, Condition, Costs, Fault, Victim};
use crate::cluster::Build;
use crate::parallel::{self, side_by_side};
use crate::run_local;
use crate::scenarios::Failure;

/// A cell counts as worse only if it looks so this many times in a row.
const ATTEMPTS: usize = 2;

/// The arguments of the `releases` command.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// The faults, comma-separated. Default: all.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// The members that suffer them. Default: each kind.
    #[arg(long, value_delimiter = ',')]
    victims: Vec<Victim>,
    /// The activities. Default: all.
    #[arg(long, value_delimiter = ',')]
    activities: Vec<Activity>,
    /// The standing conditions. Default: all.
    #[arg(long, value_delimiter = ',')]
    conditions: Vec<Condition>,
    /// Runs only this many of the cells, which the seed selects.
    #[arg(long)]
    sample: Option<usize>,
    /// The seed of the sample.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of cells at a time. A cell runs its builds side by side.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

/// Runs the command. It fails if a cell is worse, or cannot be run.
pub fn main(plan: &Plan) -> ExitCode {
    let mut cells = Vec::new();
    for &fault in or_all(&plan.faults) {
        for &victim in or_all(&plan.victims) {
            for &activity in or_all(&plan.activities) {
                for &condition in or_all(&plan.conditions) {
                    cells.extend([3, 5].map(|voters| Cell { fault, victim, activity, condition, voters }));
                }
            }
        }
    }
    cells.retain(|cell| cell.is_meaningful());
    if let Some(count) = plan.sample {
        cells = fastrand::Rng::with_seed(plan.seed).choose_multiple(cells, count);
    }
    println!(
        "For this build and the last release: seconds without commits / sessions lost / seconds to catch up / seconds ready while cut off"
    );
    let failed = Mutex::new(0_usize);
    parallel::for_each(plan.jobs, cells.iter(), |cell| {
        if !passes(*cell) {
            *failed.lock() += 1;
        }
    });
    let failed = failed.into_inner();
    println!("{} passed, {failed} failed", cells.len() - failed);
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs a cell, and prints a row for each attempt.
fn passes(cell: Cell) -> bool {
    (0..ATTEMPTS).any(|_| {
        let runs = side_by_side(&[Build::Current, Build::Released], |build| run_local(cell.run(*build)));
        let costs = match Result::<Vec<Costs>, Failure>::from_iter(runs) {
            Ok(costs) => costs,
            Err(failure) => {
                println!("{cell}: no result: {failure}");
                return false;
            }
        };
        let is_worse = cell.is_worse(&costs[0], &costs[1]);
        let columns = Vec::from_iter(costs.iter().map(Costs::to_string));
        println!("{cell}: {}{}", columns.join(" | "), if is_worse { "  WORSE" } else { "" });
        !is_worse
    })
}

fn or_all<T: ValueEnum>(chosen: &[T]) -> &[T] {
    if chosen.is_empty() { T::value_variants() } else { chosen }
}
