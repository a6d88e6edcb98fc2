//! Batches of runs, each run in its own process.
//!
//! - [`matrix`]: each combination of workload and nemesis, resumable;
//! - [`releases`]: each lasting fault during each routine activity, for this build and for releases;
//! - [`soak`]: random combinations of workloads and faults, for hours.

pub mod matrix;
pub mod releases;
pub mod soak;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::cluster::{self, Released};
use crate::run::{self, Outcome, Plan};

/// Runs a plan in a child process and returns its outcome.
///
/// # Errors
/// Fails if the process cannot be started or reaches no verdict. The message includes the start of its
/// stderr.
pub fn run_in_subprocess(plan: &Plan, dir: &Path) -> Result<Outcome, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let output = Command::new(program)
        .args(plan.arguments())
        .arg("--folder")
        .arg(dir)
        .env(cluster::RELEASED, Released::dir())
        .stdin(Stdio::null())
        .output()
        .map_err(|error| error.to_string())?;
    if output.status.code() == Some(0) || output.status.code() == Some(1) {
        return run::load(dir).map_err(|error| error.to_string());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let first: Vec<&str> = stderr.lines().take(6).collect();
    Err(format!("{}: {}", output.status, first.join(" | ")))
}

/// Returns the output directory: `given`, or a subdirectory `name` of the default temporary location.
fn runs_dir(given: Option<PathBuf>, name: &str) -> PathBuf {
    given.unwrap_or_else(|| std::env::temp_dir().join("quorate-jepsen-runs").join(name))
}

/// Summarizes a run in one line: "valid", the checkers that did not pass, or why there is no verdict.
fn verdict(plan: &Plan, outcome: &Result<Outcome, String>) -> String {
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(reason) => return format!("no verdict: {reason}"),
    };
    if !outcome.is_valid() {
        let bad = outcome.findings.iter().filter(|finding| !finding.verdict.is_valid());
        let mut names: Vec<&str> = bad.map(|finding| finding.checker.as_str()).collect();
        // Add the first member panic or unexpected exit, if any.
        names.extend(outcome.panics.first().map(String::as_str));
        return names.join(", ");
    }
    // A run that was meant to inject faults but injected none does not count as valid.
    match outcome.faults == 0 && plan.nemesis.iter().any(|name| name != "none") {
        true => "no fault was injected".into(),
        false => "valid".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(nemesis: &[&str], faults: u64, panics: &[&str]) -> String {
        let plan = Plan::new("set", nemesis, 1_000);
        let panics = panics.iter().map(|line| (*line).to_owned()).collect();
        let network_description = String::new();
        verdict(
            &plan,
            &Ok(Outcome {
                plan: plan.clone(),
                network_description,
                findings: vec![],
                panics,
                operations: 1,
                faults,
            }),
        )
    }

    #[test]
    fn a_run_under_faults_that_had_none_is_not_valid() {
        assert_eq!(summary(&["kill-one"], 1, &[]), "valid");
        assert_eq!(summary(&["none"], 0, &[]), "valid");
        assert_eq!(summary(&["kill-one"], 0, &[]), "no fault was injected");
        assert_eq!(summary(&["kill-one", "pause"], 0, &[]), "no fault was injected");
    }

    #[test]
    fn unexpected_member_exit_makes_a_run_invalid() {
        let ended = "member 2 exited unexpectedly: exit status: 1";
        assert_eq!(summary(&["kill-one"], 3, &[ended]), ended);
    }
}
