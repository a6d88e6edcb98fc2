//! Tests links, through which one cluster imports services and configuration from another. Covers the error
//! messages of a misconfigured link, TLS, clock skew, and an exporting cluster that is restored to an older
//! state.

use std::process::Command;
use std::time::{Duration, Instant};

use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::registry::Instance;
use quorate_ca::{CertificateAuthority, Owner};
use serde_json::Value;

use crate::cli::{run_json, wait};
use crate::relay::{relay, slow_relay};

/// Returns the ids of a service's instances.
pub fn ids(service: &Value) -> Vec<&str> {
    let instances = service["instances"].as_array().into_iter().flatten();
    instances.filter_map(|instance| instance["id"].as_str()).collect()
}

async fn register(cluster: &Cluster, id: &str) -> Result<(), Failure> {
    run_json(cluster, &format!("service register orders {id} --address 10.0.0.1 --port 80 --persistent"))
        .await
        .map(drop)
}

pub async fn restore(cluster: &mut Cluster, snapshot: &str) -> Result<(), Failure> {
    cluster.kill(1)?;
    cluster.wipe(1)?;
    let restored = Command::new(Binaries::find()?.quorated)
        .args(["restore", "--snapshot", snapshot, "--member-id", "1", "--data-dir"])
        .arg(&cluster.member(1).data_dir)
        .output()?;
    assert!(restored.status.success(), "{restored:?}");
    cluster.restart(1).await?;
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_misconfigured_link_reports_a_remedy() -> Result<(), Failure> {
    run_local(async {
        let (east, mut west) =
            (Cluster::start(Options::members(1)).await?, Cluster::start(Options::members(1)).await?);
        let (own, there) = (east.member(1).client.clone(), west.member(1).client.clone());
        run_json(&east, &format!("link create west --endpoints {there} --as east")).await?;
        wait(&east, "link show west", |link| link["state"] == "connected").await?;
        for (name, endpoint, printed) in [
            ("self", &own, "quorate link remove self"),
            ("again", &there, "link west already points to the same cluster"),
        ] {
            run_json(&east, &format!("link create {name} --endpoints {endpoint} --as east")).await?;
            let link = wait(&east, &format!("link show {name}"), |link| link["state"] == "refused").await?;
            assert!(link["problem"].as_str().is_some_and(|problem| problem.contains(printed)), "{link}");
            run_json(&east, &format!("link remove {name}")).await?;
        }
        // A service that is too large for one znode is imported whole, and follows changes.
        for number in 0..80 {
            let large = "x".repeat(16_000);
            let register = format!(
                "service register large l-{number} --address 10.0.0.1 --port 80 --persistent --meta m={large}"
            );
            run_json(&west, &register).await?;
        }
        register(&west, "small").await?;
        for service in ["large", "orders"] {
            run_json(&west, &format!("service export {service} --to east")).await?;
        }
        wait(&east, "service show orders", |service| ids(service) == ["small.west"]).await?;
        wait(&east, "service show large", |service| ids(service).len() == 80).await?;
        for id in ["l-0", "l-9"] {
            run_json(&west, &format!("service deregister large {id}")).await?;
        }
        wait(&east, "service show large", |service| ids(service).len() == 78).await?;
        run_json(&west, "service export large --to east --stop").await?;
        let has_nodes = |listed: &Value| listed.to_string().contains("west");
        wait(&east, "ls /quorate/registry/default/large/imports", |listed| !has_nodes(listed)).await?;

        // Imports that cannot be updated become stale, although the linked cluster responds.
        run_json(&east, "quota set /quorate/registry/default --bytes 1").await?;
        register(&west, "more").await?;
        wait(&east, "link show west", |link| link["stale_services"] == 1 && link["state"] == "refused")
            .await?;
        run_json(&east, "quota set /quorate/registry/default --bytes none").await?;
        wait(&east, "link show west", |link| link["stale_services"] == 0 && link["state"] == "connected")
            .await?;
        wait(&east, "service show orders", |service| ids(service) == ["more.west", "small.west"]).await?;

        for (command, printed) in [
            (format!("link create west --endpoints {there} --as east"), "--replace"),
            ("link create north --endpoints nowhere --as east".into(), "HOST:PORT"),
            (format!("link create north --endpoints {there} --as north"), "need different names"),
            ("link remove north".into(), "quorate link list"),
        ] {
            let rejected = run_json(&east, &command).await?;
            assert!(
                rejected["error"]["message"].as_str().is_some_and(|why| why.contains(printed)),
                "{rejected}"
            );
        }
        run_json(&west, "config put orders.database db-1").await?;
        run_json(&west, "config export orders --to east").await?;
        wait(&east, "config get orders.database", |value| value["data"] == "db-1").await?;
        // A different cluster at the same address must not be mistaken for the linked one.
        let third = Cluster::start(Options::members(1)).await?;
        run_json(&third, "service export orders --to east").await?;
        register(&third, "stranger").await?;
        // Dropping the cluster would release its ports to other tests.
        west.kill(1)?;
        let listener = tokio::net::TcpListener::bind(&there).await?;
        let relaying = relay(listener, third.member(1).client.clone());
        let link = wait(&east, "link show west", |link| link["state"] == "refused").await?;
        assert!(
            link["problem"]
                .as_str()
                .is_some_and(|problem| problem.contains("the endpoint belongs to cluster")),
            "{link}"
        );
        run_json(&east, &format!("link create west --endpoints {there} --as east --replace")).await?;
        wait(&east, "service show orders", |service| ids(service) == ["stranger.west"]).await?;
        // The mirrored value is now the last copy.
        wait(&east, "link show west", |link| link["problem"].to_string().contains("orders.database")).await?;
        assert_eq!(run_json(&east, "config get orders.database").await?["data"], "db-1");
        relaying.abort();
        Ok(())
    })
}

#[test]
fn clock_skew_is_reported_and_does_not_affect_imports() -> Result<(), Failure> {
    run_local(async {
        let east = Cluster::start(Options::members(1)).await?;
        let mut west = Cluster::start(Options { faults: true, ..Options::members(1) }).await?;
        run_json(&west, "service export orders --to east").await?;
        run_json(&east, &format!("link create west --endpoints {} --as east", west.member(1).client)).await?;
        wait(&east, "link show west", |link| link["state"] == "connected").await?;
        west.faults(1)?.jump(24 * 3600)?;
        let is_reported = |link: &Value| link["problem"].as_str().is_some_and(|why| why.contains("clock"));
        wait(&east, "link show west", is_reported).await?;
        register(&west, "later").await?;
        wait(&east, "service show orders", |service| ids(service) == ["later.west"]).await?;
        let link = run_json(&east, "link show west").await?;
        assert_eq!((&link["state"], &link["stale_services"]), (&"connected".into(), &0.into()), "{link}");

        // The lag is measured with the importing cluster's clock.
        let lag = link["lag_ms"].as_u64().expect("the leader reports the lag");
        west.kill(1)?;
        wait(&east, "link show west", |link| link["lag_ms"].as_u64() > Some(lag + 3_000)).await?;
        Ok(())
    })
}

#[test]
fn over_tls_a_cluster_imports_what_its_certificate_may_see() -> Result<(), Failure> {
    run_local(async {
        let directory = tempfile::tempdir()?;
        let broken = |error: quorate_ca::CaError| Failure::Broken(error.to_string());
        let (authority, ca_pair) = CertificateAuthority::create("tests", 1).map_err(broken)?;
        let hosts = vec!["127.0.0.1".to_owned()];
        let member =
            authority.issue(&Owner::Member { cluster: "quorate".into(), id: 1, hosts }, 1).map_err(broken)?;
        let write = |name: &str, text: String| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).map(|()| path.display().to_string())
        };
        let own = write("member.pem", format!("{}{}", member.certificate, member.key))?;
        let ca = write("ca.pem", ca_pair.certificate)?;
        let options = || {
            let options = Options::members(1).flag("--tls-certificate", &own).flag("--tls-key", &own);
            options.flag("--tls-client-ca", &ca).flag("--client-tls", "both")
        };
        let (east, west) = (Cluster::start(options()).await?, Cluster::start(options()).await?);
        for id in ["open", "hidden"] {
            register(&west, id).await?;
        }
        run_json(&west, "acl set /quorate/registry/default/orders/instances/hidden x509:CN=nobody:cdrwa")
            .await?;
        run_json(&west, "service export orders --to east").await?;
        let there = &west.member(1).client;
        run_json(&east, &format!("link create west --endpoints https://{there} --as east --tls-ca {ca}"))
            .await?;
        wait(&east, "service show orders", |service| ids(service) == ["open.west"]).await?;
        // With a CA that did not sign the remote certificates, the link must fail.
        let (_, foreign) = CertificateAuthority::create("foreign", 1).map_err(broken)?;
        let foreign = write("foreign.pem", foreign.certificate)?;
        let replace =
            format!("link create west --endpoints https://{there} --as east --tls-ca {foreign} --replace");
        run_json(&east, &replace).await?;
        let link = wait(&east, "link show west", |link| link["state"] == "silent").await?;
        assert!(link["problem"].as_str().is_some_and(|problem| problem.contains("certificate")), "{link}");
        Ok(())
    })
}

#[test]
fn imports_follow_a_cluster_that_was_restored_to_an_older_state() -> Result<(), Failure> {
    run_local(async {
        let directory = tempfile::tempdir()?;
        let (east, mut west) =
            (Cluster::start(Options::members(1)).await?, Cluster::start(Options::members(1)).await?);
        for revision in 1..=3 {
            run_json(&west, &format!("config put orders.timeout {revision}s")).await?;
        }
        register(&west, "old").await?;
        let file = directory.path().join("snapshot").display().to_string();
        run_json(&west, &format!("snapshot save {file}")).await?;
        run_json(&west, "config put orders.timeout 4s").await?;
        register(&west, "new").await?;
        run_json(&west, "service export orders --to east").await?;
        run_json(&west, "config export orders --to east").await?;
        run_json(&east, &format!("link create west --endpoints {} --as east", west.member(1).client)).await?;
        wait(&east, "service show orders", |service| ids(service) == ["new.west", "old.west"]).await?;
        wait(&east, "config get orders.timeout", |value| value["revision"] == 4).await?;
        let rejected = run_json(&east, "config put orders.timeout 9s").await?;
        assert_eq!(rejected["error"]["kind"], "no_auth", "{rejected}");

        restore(&mut west, &file).await?;
        run_json(&west, "service export orders --to east").await?;
        run_json(&west, "config export orders --to east").await?;
        wait(&east, "service show orders", |service| ids(service) == ["old.west"]).await?;
        let history = wait(&east, "config history orders.timeout", |value| {
            value.as_array().is_some_and(|revisions| revisions.len() == 3)
        });
        assert_eq!(history.await?[2]["data"], "3s");
        wait(&east, "link show west", |link| link["state"] == "connected" && link["problem"].is_null())
            .await?;

        // After the link is removed, the mirrored configuration remains and becomes writable.
        run_json(&east, "link remove west").await?;
        wait(&east, "service show orders", |service| ids(service).is_empty()).await?;
        assert_eq!(run_json(&east, "config put orders.timeout 9s").await?["revision"], 4);
        Ok(())
    })
}

#[test]
fn a_value_is_mirrored_by_content_after_each_restore_of_one_backup() -> Result<(), Failure> {
    run_local(async {
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("snapshot").display().to_string();
        let (mut east, mut west) =
            (Cluster::start(Options::members(1)).await?, Cluster::start(Options::members(1)).await?);
        for command in ["config put db first", "config export db --to east", &format!("snapshot save {file}")]
        {
            run_json(&west, command).await?;
        }
        run_json(&east, &format!("link create west --endpoints {} --as east", west.member(1).client)).await?;
        for content in ["wrong", "corrected"] {
            east.kill(1)?;
            restore(&mut west, &file).await?;
            run_json(&west, &format!("config put db {content}")).await?;
            east.restart(1).await?;
            wait(&east, "config get db", |value| value["data"] == content && value["revision"] == 2).await?;
            assert_eq!(run_json(&east, "config history db").await?[1]["data"], content);
            wait(&east, "link show west", |link| link["state"] == "connected").await?;
        }
        // Only an admin's copy can change a value without a revision.
        run_json(&west, "create /direct direct").await?;
        run_json(&west, "cp /direct /quorate/config/db --overwrite").await?;
        wait(&east, "config get db", |value| value["data"] == "direct").await.map(drop)
    })
}

#[test]
#[ignore = "slow"]
fn on_a_slow_link_a_removal_overtakes_the_import_of_a_large_service() -> Result<(), Failure> {
    run_local(async {
        let (east, west) =
            (Cluster::start(Options::members(1)).await?, Cluster::start(Options::members(1)).await?);
        let client =
            quorate::Client::builder().endpoints(west.endpoints()).connect().await.expect("the member is up");
        let registry = client.registry();
        let register_large = |number: u32| {
            let mut instance = Instance::new(format!("i-{number}"), "10.0.0.1", 80);
            // Random text does not compress, so the import takes about ten seconds.
            instance
                .metadata
                .insert("note".into(), std::iter::repeat_with(fastrand::alphanumeric).take(330).collect());
            registry.register_persistent("large", instance)
        };
        for first in (0..5000).step_by(100) {
            futures_util::future::try_join_all((first..first + 100).map(register_large))
                .await
                .expect("the instances are valid");
        }
        register(&west, "small").await?;
        for service in ["large", "orders"] {
            run_json(&west, &format!("service export {service} --to east")).await?;
        }
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let relaying =
            slow_relay(listener, west.member(1).client.clone(), Duration::from_millis(300), 1_000_000);
        run_json(&east, &format!("link create west --endpoints {address} --as east")).await?;
        wait(&east, "link show west", |link| link["instances"] == 1).await?;
        let began = Instant::now();
        registry.deregister("orders", "small").await.expect("the member is up");
        wait(&east, "link show west", |link| link["instances"] == 0).await?;
        println!("the removal took {:?}", began.elapsed());
        let is_behind = |link: &Value| link["problem"].to_string().contains("behind");
        wait(&east, "link show west", |link| is_behind(link) && link["lag_ms"].as_u64() > Some(4000)).await?;
        wait(&east, "link show west", |link| link["instances"] == 5000).await?;
        println!("the import took {:?}", began.elapsed());
        let began = Instant::now();
        register_large(5000).await.expect("the instance is valid");
        wait(&east, "link show west", |link| link["instances"] == 5001 && !is_behind(link)).await?;
        println!("one more instance took {:?}", began.elapsed());
        relaying.abort();
        Ok(())
    })
}

#[test]
fn on_a_slow_disk_a_removal_overtakes_the_mirroring_of_many_values() -> Result<(), Failure> {
    const VALUES: usize = 3000;
    run_local(async {
        let mut east = Cluster::start(Options { faults: true, ..Options::members(1) }).await?;
        east.faults(1)?.slow_sync(Duration::from_millis(500))?;
        let west = Cluster::start(Options::members(1)).await?;
        for id in ["first", "second"] {
            register(&west, id).await?;
        }
        for command in
            ["config put v.first x", "config export v --to east", "service export orders --to east"]
        {
            run_json(&west, command).await?;
        }
        let client =
            quorate::Client::builder().endpoints(west.endpoints()).connect().await.expect("the member is up");
        let client = &client;
        let values =
            (0..VALUES).map(|number| async move { client.config(&format!("v.{number}"))?.put("x").await });
        futures_util::future::try_join_all(values).await.expect("the member is up");
        run_json(&east, &format!("link create west --endpoints {} --as east", west.member(1).client)).await?;
        let count = |listed: &Value| listed.to_string().matches("\"v.").count();
        wait(&east, "link show west", |link| link["instances"] == 2).await?;
        wait(&east, "ls /quorate/config", |listed| count(listed) > 0).await?;
        // The first removal can be in one batch with most of the values. The second arrives while they are written.
        for (id, left) in [("first", 1), ("second", 0)] {
            run_json(&west, &format!("service deregister orders {id}")).await?;
            wait(&east, "link show west", |link| link["instances"] == left).await?;
        }
        let mirrored = count(&run_json(&east, "ls /quorate/config").await?);
        assert!(mirrored < VALUES, "the removal has waited for all values");
        let is_behind = |link: &Value| link["problem"].to_string().contains("stores the changes slowly");
        wait(&east, "link show west", |link| is_behind(link) && link["lag_ms"].as_u64() > Some(4000)).await?;
        wait(&east, "ls /quorate/config", |listed| count(listed) > mirrored).await.map(drop)
    })
}

#[test]
#[ignore = "slow"]
fn a_link_between_clusters_with_slow_disks_survives_the_loss_of_both_leaders() -> Result<(), Failure> {
    run_local(async {
        let start = async || {
            let mut cluster = Cluster::start(Options { faults: true, ..Options::members(3) }).await?;
            for id in cluster.ids() {
                cluster.faults(id)?.slow_sync(Duration::from_millis(500))?;
            }
            Ok::<_, Failure>(cluster)
        };
        let run = async |cluster: &Cluster, command: &str| {
            let response = run_json(cluster, &format!("--timeout 60s {command}")).await?;
            assert!(response["error"].is_null(), "{command}: {response}");
            Ok::<_, Failure>(())
        };
        let (mut east, mut west) = (start().await?, start().await?);
        run(&west, "service register orders a --address 10.0.0.1 --port 80 --persistent").await?;
        for command in
            ["config put db first", "config export db --to east", "service export orders --to east"]
        {
            run(&west, command).await?;
        }
        run(&east, &format!("link create west --endpoints {} --as east", west.endpoints().join(","))).await?;
        let is_healthy = |link: &Value| {
            link["state"] == "connected" && link["stale_services"] == 0 && link["problem"].is_null()
        };
        wait(&east, "service show orders", |service| ids(service) == ["a.west"]).await?;
        wait(&east, "config get db", |value| value["data"] == "first").await?;
        wait(&east, "link show west", is_healthy).await?;

        for cluster in [&mut east, &mut west] {
            cluster.kill(cluster.leader().await?)?;
        }
        west.leader().await?;
        run(&west, "config put db second").await?;
        wait(&east, "config get db", |value| value["data"] == "second").await?;
        run(&west, "service deregister orders a").await?;
        let began = Instant::now();
        wait(&east, "link show west", |link| link["instances"] == 0 && is_healthy(link)).await?;
        println!("the removal took {:?}", began.elapsed());
        Ok(())
    })
}
