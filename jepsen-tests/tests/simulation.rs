//! A short run of the simulation: seeds that must pass, and checks of determinism and of the runner.

#[expect(dead_code, reason = "the cluster tests use the rest")]
#[path = "clusters/simulated.rs"]
mod simulated;

use std::path::PathBuf;
use std::time::Duration;

use jepsen_tests::simulation::disk_latency::DiskFault;
use jepsen_tests::simulation::one::Ending;
use jepsen_tests::simulation::runner::{Batch, Options, Summary, run};
use quorate_core::injected_bugs::{InjectedBug, inject};
use tokio::time::{sleep, timeout};

use self::simulated::{Cluster, write_through};

/// Fixed bugs, each with a simulation seed that triggered it. After a change to the simulation or to the
/// server's timing, a seed may no longer trigger its bug. `jepsen-tests injected-bugs --bugs NAME --time 8s
/// --ending ENDING` finds a new seed.
const REGRESSION_SEEDS: &[(&str, Ending, u64)] = &[
    ("forgets_new_leader", Ending::Healed, 0),
    ("no_peer_idle_timeout", Ending::Healed, 1),
    ("silence_not_withdrawn", Ending::Healed, 8),
    ("slow_leader_is_kept", Ending::Healed, 7),
    ("damaged_member_votes", Ending::Damaged, 3),
    ("pauses_ignored", Ending::Starved, 8),
];

/// The seeds of the short run. Together they take under a minute on two busy cores in a debug build.
const SEEDS: std::ops::Range<u64> = 0..12;

fn batch(seeds: impl IntoIterator<Item = u64>, time: Duration) -> Batch {
    Batch {
        program: PathBuf::from(env!("CARGO_BIN_EXE_jepsen-tests")),
        seeds: seeds.into_iter().collect(),
        options: Options { jobs: 2, time, ending: None },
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
    batch.options.ending = Some(Ending::Permanent);
    let summary = run(&batch);
    assert_passed(&batch, &summary);
    for outcome in &summary.outcomes {
        assert!(outcome.faults.0.keys().any(|fault| fault.starts_with("permanent ending")), "{outcome:?}");
    }
}

#[test]
fn damaged_members_heal_or_stop_and_lose_no_write() {
    let mut batch = batch(SEEDS.end..SEEDS.end + 8, Duration::from_secs(4));
    batch.options.ending = Some(Ending::Damaged);
    let summary = run(&batch);
    assert_passed(&batch, &summary);
    let faults = summary.outcomes.iter().flat_map(|outcome| outcome.faults.0.keys());
    assert!(faults.filter(|fault| fault.starts_with("damage")).count() >= batch.seeds.len() / 2);
}

#[test]
fn members_resume_after_passing_faults_and_lose_no_write() {
    let mut batch = batch(SEEDS.end..SEEDS.end + 6, Duration::from_secs(4));
    batch.options.ending = Some(Ending::Passing);
    let summary = run(&batch);
    assert_passed(&batch, &summary);
    for outcome in &summary.outcomes {
        assert!(outcome.faults.0.keys().any(|fault| fault.starts_with("passing")), "{outcome:?}");
    }
}

#[test]
#[ignore = "slow"]
fn regression_seeds_pass_and_fail_with_their_bugs() {
    for (bug, ending, seed) in REGRESSION_SEEDS {
        let mut batch = batch([*seed], Duration::from_secs(8));
        batch.options.ending = Some(*ending);
        assert_passed(&batch, &run(&batch));
        batch.bug = Some(bug);
        let failures = run(&batch).failures;
        assert!(
            failures.iter().any(|failure| failure.is_checked),
            "seed {seed} no longer reaches {bug}: {failures:#?}"
        );
    }
}

/// Few seeds reach this bug, so its faults are scripted. The other tests simulate in child processes, which the
/// injection does not affect.
#[tokio::test(start_paused = true)]
async fn a_transfer_whose_target_dies_while_the_third_member_lags_stalls_only_with_its_bug() {
    let commits = async || {
        let mut cluster = Cluster::start().await;
        drop(cluster.settle().await);
        // The target must have all entries, including those that a new cluster writes by itself.
        sleep(Duration::from_secs(5)).await;
        let [leader, target, third] = [2, 0, 1].map(|offset| (cluster.leader().node as usize + offset) % 3);
        cluster.network.cut(cluster.hosts[leader].node, cluster.hosts[third].node);
        write_through(&cluster.hosts[leader]).await;
        cluster.hosts[target].set_disk_fault(Some(DiskFault::Stalled));
        let admin =
            cluster.hosts[leader].with_components(|member| member.backend.admin.clone()).expect("it runs");
        admin
            .membership
            .transfer(Some(cluster.hosts[target].node))
            .await
            .expect_err("the target cannot store its vote");
        cluster.hosts[target].crash();
        sleep(Duration::from_secs(10)).await;
        cluster.network.heal();
        timeout(Duration::from_secs(60), write_through(&cluster.hosts[third])).await.is_ok()
    };
    assert!(commits().await);
    inject(InjectedBug::FailedTransferStalls);
    assert!(!commits().await);
}

/// In the first seed, the quorum needs two slow snapshots. In the second, a snapshot fills the leader's uplink.
#[test]
#[ignore = "slow"]
fn the_comparison_flags_a_leader_that_takes_its_snapshots_for_faults() {
    for (seed, action) in [("37", "suspend"), ("125", "yield_to_faster")] {
        let mut compare = std::process::Command::new(env!("CARGO_BIN_EXE_jepsen-tests"));
        compare.args(["compare", "--seeds", seed, "--actions", action, "--inject", "own_work_is_fault"]);
        let output = String::from_utf8(compare.output().expect("the harness runs").stdout).expect("text");
        assert!(output.contains(&format!("{action} hurts")), "{output}");
    }
}

#[test]
#[ignore = "slow"]
fn a_leader_that_commits_finishes_a_snapshot_that_any_other_quorum_would_need() {
    // The leader's peer port closes, or it loses a follower's large writes.
    for (seed, action) in
        [("436", "depose_unconfirmed"), ("1616", "depose_unconfirmed"), ("314", "request_takeover")]
    {
        let mut compare = std::process::Command::new(env!("CARGO_BIN_EXE_jepsen-tests"));
        compare.args(["compare", "--seeds", seed, "--actions", action]);
        let output = String::from_utf8(compare.output().expect("the harness runs").stdout).expect("text");
        assert!(
            output.contains(&format!("| `{action}` | 1 |")) && !output.contains(&format!("{action} hurts")),
            "{output}"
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
