//! Tests each [automatic action](quorate_core::automatic_actions) against its absence.
//!
//! A seed draws a `scenario`, whose `faults` strike while `clients` write and renew sessions. For each action that
//! was due in that run, the seed runs again without it. Both runs are identical up to that moment. The `table` counts
//! the seeds in which the action helped or hurt.

mod clients;
mod faults;
mod scenario;
mod table;

use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use indicatif::ProgressBar;
use parking_lot::Mutex;
use quorate_core::automatic_actions::{AUTOMATIC_ACTIONS, AutomaticAction};
use quorate_core::injected_bugs::{HAS_INJECTED_BUGS, InjectedBug, inject};

use self::scenario::Outcome;
use self::table::{Table, hurts};
use super::{injected_bugs, one, runner};

/// The delays of the fault, in milliseconds, at which a cost must recur to count as harm. Otherwise the action has only
/// moved the fault to an unlucky moment, such as just before the end of a snapshot.
const REPEAT_DELAYS_MS: [&str; 2] = ["700", "1400"];

/// The arguments of the `compare` command.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// Seeds to run: a range (0..1000), one seed (7), or a list (1,2,3).
    #[arg(long, value_parser = |text: &str| runner::parse_seeds(text).map(Arc::new), default_value = "0..2000")]
    seeds: Arc<Vec<u64>>,
    /// The actions to compare, comma-separated. Default: all.
    #[arg(long, value_delimiter = ',', value_parser = parse_action)]
    actions: Vec<AutomaticAction>,
    /// Number of parallel processes.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Enable the deliberate server bug with this name in all runs.
    #[arg(long, value_parser = injected_bugs::parse)]
    inject: Option<(InjectedBug, &'static str)>,
    /// Run one seed once in this process, and print its outcome as JSON.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// With --seed: switch this action off.
    #[arg(long, value_parser = parse_action, requires = "seed")]
    without: Option<AutomaticAction>,
    /// With --seed: inject the fault this much later.
    #[arg(long, default_value_t = 0, requires = "seed")]
    delay_ms: u64,
    /// With --seed: print the members' log lines, and each change of their state, to standard error.
    #[arg(long, requires = "seed")]
    log: bool,
}

/// Runs the command. It fails if an action hurts beyond the bound in any seed, or helps in none.
pub fn main(plan: &Plan) -> ExitCode {
    if !HAS_INJECTED_BUGS {
        eprintln!("jepsen-tests: a release build cannot switch actions off; build with --profile harness");
        return ExitCode::from(2);
    }
    if let Some(seed) = plan.seed {
        run_here(plan, seed);
        return ExitCode::SUCCESS;
    }
    let Some(program) = runner::own_program() else { return ExitCode::from(2) };
    let table = Mutex::new(Table::new(&plan.actions));
    let bar = ProgressBar::new(plan.seeds.len() as u64);
    crate::parallel::for_each(plan.jobs, plan.seeds.iter(), |&seed| {
        if let Err(failure) = compare(&program, plan, seed, &table) {
            table.lock().record_failure(seed, failure);
        }
        bar.inc(1);
    });
    bar.finish_and_clear();
    let table = table.into_inner();
    print!("{table}");
    if table.passes() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_here(plan: &Plan, seed: u64) {
    if plan.log {
        quorate_runtime::logging::install(false, "info,openraft=off");
    }
    if let Some((bug, _)) = plan.inject {
        inject(bug);
    }
    if let Some(action) = plan.without {
        action.disable();
    }
    super::main::exit_on_panic();
    let (delay, log) = (Duration::from_millis(plan.delay_ms), plan.log);
    let outcome = one::deterministically(seed, move || scenario::run(seed, delay, log));
    println!("{}", serde_json::to_string(&outcome).expect("an outcome is plain data"));
}

fn compare(program: &Path, plan: &Plan, seed: u64, table: &Mutex<Table>) -> Result<(), String> {
    let run = |arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(["compare", "--seed", &seed.to_string()]).args(arguments);
        command.args(plan.inject.iter().flat_map(|(_, bug)| ["--inject", bug]));
        runner::outcome_of::<Result<Outcome, String>>(command).flatten()
    };
    let with = run(&[])?;
    for (action, name) in AUTOMATIC_ACTIONS {
        if with.attempted.contains(action) && table.lock().has(*action) {
            let without =
                run(&["--without", name]).map_err(|failure| format!("without {name}: {failure}"))?;
            let mut is_harm = hurts(*action, &with, &without);
            for delay in REPEAT_DELAYS_MS {
                is_harm = is_harm
                    && hurts(
                        *action,
                        &run(&["--delay-ms", delay])?,
                        &run(&["--delay-ms", delay, "--without", name])?,
                    );
            }
            table.lock().record(seed, *action, &with, &without, is_harm);
        }
    }
    Ok(())
}

fn parse_action(name: &str) -> Result<AutomaticAction, String> {
    let names: Vec<&str> = AUTOMATIC_ACTIONS.iter().map(|(_, name)| *name).collect();
    let found = AUTOMATIC_ACTIONS.iter().find(|(_, known)| *known == name);
    found.map(|(action, _)| *action).ok_or_else(|| format!("expected one of: {}", names.join(", ")))
}
