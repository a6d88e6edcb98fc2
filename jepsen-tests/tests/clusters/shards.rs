//! Shards on a cluster of real processes: the workload with its checker, and what operators see.

use std::time::Duration;

use jepsen_tests::checkers::shards::Ownership;
use jepsen_tests::checkers::{Checker, Verdict};
use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::history::{History, Operation, Recorder};
use jepsen_tests::observation::Observation;
use jepsen_tests::run::{HISTORY_FILE, Plan, RunError, run};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use jepsen_tests::workloads::shards::Shards;
use jepsen_tests::workloads::{Workload, WorkloadContext};
use quorate::registry::{Instance, Route, ShardOptions};
use quorate::{Client, ErrorKind};
use serde_json::{Value, json};

fn history_of(workload: &str, nemesis: &str) -> Result<History, RunError> {
    let directory = tempfile::tempdir()?;
    let plan = Plan { seed: 2, workers: 6, rate: 60, ..Plan::new(workload, &[nemesis], 6000) };
    let outcome = run_local(run(&plan, directory.path()))?;
    assert!(outcome.panics.is_empty(), "{outcome:#?}");
    Ok(History::read(&directory.path().join(HISTORY_FILE))?)
}

fn assert_finds(history: &History, what: &str) {
    let verdict = Ownership.check(history);
    assert!(
        matches!(&verdict, Verdict::Invalid { anomalies } if anomalies.iter().any(|one| one.what.contains(what))),
        "{what}: {verdict:?}"
    );
}

#[test]
fn leases_are_exclusive_under_faults() -> Result<(), RunError> {
    let mut history = history_of("shards", "kill-leader")?;
    let verdict = Ownership.check(&history);
    assert!(verdict.is_valid(), "{verdict:?}");
    for entry in &mut history.entries {
        match &mut entry.operation {
            Operation::Probe(Observation::Owned { token, .. }) => *token = Some(1),
            Operation::Probe(Observation::Unowned { shards }) => shards.push(1),
            _ => {}
        }
    }
    assert_finds(&history, "did not rise");
    assert_finds(&history, "no owner");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn leases_are_exclusive_across_a_restore_with_either_placement() -> Result<(), Failure> {
    let check = async |workload: Shards| {
        let mut cluster = Cluster::start(Options::members(1)).await?;
        let context = WorkloadContext {
            protocol: Default::default(),
            endpoints: cluster.endpoints(),
            guest: None,
            topology: Default::default(),
            recorder: Recorder::start(None).expect("it needs no file"),
            workers: 6,
            rate: 10.0,
            stop: Default::default(),
        };
        workload.prepare(context.clone()).await?;
        let work =
            |process| workload.work(context.clone(), process, fastrand::Rng::with_seed(process as u64));
        let faults = async {
            let snapshot = cluster.base_dir().join("snapshot").display().to_string();
            tokio::time::sleep(Duration::from_secs(3)).await;
            assert!(
                cluster.quorate(&["snapshot", "save", &snapshot]).await.expect("it runs").status.success()
            );
            tokio::time::sleep(Duration::from_secs(4)).await;
            crate::links::restore(&mut cluster, &snapshot).await.expect("a restore");
            // No shard is granted in the first 40 seconds.
            tokio::time::sleep(Duration::from_secs(46)).await;
            context.stop.set(true);
        };
        tokio::join!(futures_util::future::join_all((1..=6).map(work)), faults);
        workload.finish(context.clone()).await?;
        let verdict = Ownership.check(&context.recorder.finish().expect("a history"));
        assert!(verdict.is_valid(), "{}: {verdict:?}", workload.name());
        Ok::<(), Failure>(())
    };
    run_local(check(Shards::default()))?;
    run_local(check(Shards::even()))
}

#[test]
fn the_checker_finds_two_owners_without_leases() -> Result<(), RunError> {
    assert_finds(&history_of("may-own", "none")?, "two owners");
    Ok(())
}

#[test]
fn operators_see_holders_and_moves_and_cannot_split_a_sharded_service() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let binary = Binaries::find()?.quorate;
        let quorate = async |line: &str| {
            let mut command = tokio::process::Command::new(&binary);
            command.args(["--endpoints", &cluster.endpoints().join(","), "-o", "json"]).args(line.split(' '));
            command.output().await.expect("the command starts")
        };
        let json = async |line| serde_json::from_slice::<Value>(&quorate(line).await.stdout).expect("JSON");
        let registry = Client::builder().endpoints(cluster.endpoints()).connect().await?.registry();
        let a = registry.register("store", Instance::new("a", "127.0.0.1", 1)).await?;
        let old = a.shards(ShardOptions::new(1).with_revocation_timeout(Duration::MAX)).await?;
        let token = old.next().await.expect("an event")?.lease().token().0;
        a.drain(Duration::from_secs(600)).await?;
        let b = registry.register("store", Instance::new("b", "127.0.0.1", 2)).await?;
        let (new, mut store) = (b.shards(1).await?, registry.follow("store").await?);
        while store.shards().is_none_or(|map| map.shard(0).moving_to.is_none()) {
            store.changed().await?;
        }

        let shard =
            json!({"number": 0, "ring_key": "shard-0", "holder": "a", "token": token, "moving_to": "b"});
        let located = &json("ring locate store key").await[0];
        assert_eq!(located["shard"], shard);
        assert_eq!((&located["holder"]["id"], &located["owners"][0]["id"]), (&json!("a"), &json!("b")));
        let expected = json!({"count": 1, "holders": {"a": [0]}, "unheld": 0, "moving": 1, "moves": [shard]});
        let shown = json("ring show store").await;
        for (field, value) in expected.as_object().expect("an object") {
            assert_eq!(&shown["shards"][field], value);
        }

        for line in [
            "service policy store --split v1=1 --force",
            r#"set /quorate/registry/default/store/shards {"count":2}"#,
        ] {
            let output = quorate(line).await;
            assert!(
                !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(" shards"),
                "{output:?}"
            );
        }
        let routed =
            registry.set_routes("store", &[Route::default().with_prefix("/a").with_release("v2", 1)]).await;
        assert_eq!(routed.expect_err("routes split the traffic").kind(), ErrorKind::BadArguments);

        for port in 3..23 {
            registry
                .register_persistent("store", Instance::new(format!("i{port}"), "127.0.0.1", port))
                .await?;
        }
        for balancing in ["ring-hash", "random"] {
            assert!(quorate(&format!("service policy store --balancing {balancing}")).await.status.success());
            let warnings = json("ring show store").await["warnings"].to_string();
            assert!(warnings.contains("grpc_ring_cap"), "{warnings}");
            assert_eq!(warnings.contains("not_keyed"), balancing == "random");
        }

        // Follow the remedy for another number of shards.
        let error = b.shards(2).await.expect_err("the number differs").to_string();
        tokio::join!(old.close(), new.close());
        assert!(quorate(error.split_once("run: quorate ").expect("a remedy").1).await.status.success());
        assert!(b.shards(2).await?.next().await.expect("an event").is_ok());
        Ok(())
    })
}
