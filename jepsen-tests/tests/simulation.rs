//! A short run of the simulation: seeds that must pass, and checks of determinism and of the runner.

use std::path::PathBuf;
use std::time::Duration;

use jepsen_tests::simulation::one::Ending;
use jepsen_tests::simulation::runner::{Batch, Summary, run};

/// Fixed bugs, each with a simulation seed that triggered it. After a change to the simulation or to the
/// server's timing, a seed may no longer trigger its bug. `jepsen-tests injected-bugs --bugs NAME --time 8s`
/// finds a new seed.
const REGRESSION_SEEDS: &[(&str, u64)] = &[
    ("forgets_new_leader", 1),
    ("no_peer_idle_timeout", 5),
    ("slow_leader_is_kept", 6),
    ("failed_writes_stay_queued", 37),
    ("failed_transfer_stalls", 67),
];

/// The seeds of the short run. Together they take under a minute on two busy cores in a debug build.
const SEEDS: std::ops::Range<u64> = 0..12;

fn batch(seeds: impl IntoIterator<Item = u64>, time: Duration) -> Batch {
    Batch {
        program: PathBuf::from(env!("CARGO_BIN_EXE_jepsen-tests")),
        seeds: seeds.into_iter().collect(),
        jobs: 2,
        time,
        ending: None,
        twice: false,
        fail_fast: false,
        bug: None,
    }
}

fn assert_passed(batch: &Batch, summary: &Summary) {
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    assert_eq!(summary.outcomes.len(), batch.seeds.len());
}

#[test]
fn short_seeds_pass_and_inject_faults() {
    let batch = batch(SEEDS, Duration::from_secs(4));
    let summary = run(&batch);
    assert_passed(&batch, &summary);
    let faults: u64 = summary.outcomes.iter().flat_map(|outcome| outcome.faults.0.values()).sum();
    assert!(faults > summary.outcomes.len() as u64, "these seeds inject too few faults: {faults}");
    for checker in ["linearizable", "sequence", "set", "fencing", "watch"] {
        let checked_by =
            summary.outcomes.iter().filter(|outcome| outcome.checked_by.iter().any(|name| name == checker));
        assert!(checked_by.count() > 0, "the {checker} checker validated no seed");
    }
}

#[test]
fn a_healed_quorum_commits_while_other_faults_stay() {
    let mut batch = batch(SEEDS.end..SEEDS.end + 8, Duration::from_secs(4));
    batch.ending = Some(Ending::Permanent);
    let summary = run(&batch);
    assert_passed(&batch, &summary);
    for outcome in &summary.outcomes {
        assert!(outcome.faults.0.keys().any(|fault| fault.starts_with("permanent ending")), "{outcome:?}");
    }
}

#[test]
fn damaged_members_heal_or_stop_and_lose_no_write() {
    let mut batch = batch(SEEDS.end..SEEDS.end + 8, Duration::from_secs(4));
    batch.ending = Some(Ending::Damaged);
    let summary = run(&batch);
    assert_passed(&batch, &summary);
    let faults = summary.outcomes.iter().flat_map(|outcome| outcome.faults.0.keys());
    assert!(faults.filter(|fault| fault.starts_with("damage")).count() >= batch.seeds.len() / 2);
}

#[test]
fn regression_seeds_pass_and_fail_with_their_bugs() {
    for (bug, seed) in REGRESSION_SEEDS {
        let mut batch = batch([*seed], Duration::from_secs(8));
        assert_passed(&batch, &run(&batch));
        batch.bug = Some(bug);
        let failures = run(&batch).failures;
        assert!(
            failures.iter().any(|failure| failure.is_checked),
            "seed {seed} no longer reaches {bug}: {failures:#?}"
        );
    }
}

#[test]
fn a_seed_determines_the_trace_across_processes() {
    let mut batch = batch([5, 6], Duration::from_secs(3));
    batch.twice = true;
    let summary = run(&batch);
    assert_passed(&batch, &summary);
    assert_ne!(summary.outcomes[0].hash, summary.outcomes[1].hash);
}

#[test]
fn a_seed_fails_if_its_process_prints_no_outcome() {
    let mut batch = batch([1], Duration::from_secs(1));
    batch.program = PathBuf::from("/bin/false");
    let summary = run(&batch);
    assert_eq!((summary.outcomes.len(), summary.failures.len()), (0, 1), "{summary:?}");
}
