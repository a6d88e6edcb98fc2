//! One cluster imports from another over a link. Link errors include a remedy, TLS works, configuration is
//! mirrored, clock skew is tolerated, and the importer follows a cluster that was restored to an older state.

use std::process::Command;
use std::time::{Duration, Instant};

use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate_authority::{Authority, Owner};
use serde_json::Value;
use tokio::time::sleep;

use crate::relay::relay;

/// The timeout for every wait in these tests.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs a CLI command and returns its JSON output, or its JSON error if it fails.
async fn ask(cluster: &Cluster, arguments: &str) -> Result<Value, Failure> {
    let words: Vec<&str> = ["-o", "json"].into_iter().chain(arguments.split(' ')).collect();
    let output = cluster.quorate(&words).await?;
    let said = if output.status.success() { output.stdout } else { output.stderr };
    serde_json::from_slice(&said)
        .map_err(|error| Failure::Broken(format!("{arguments}: {error}: {}", String::from_utf8_lossy(&said))))
}

/// Repeats a CLI command until its output satisfies the predicate.
async fn wait(
    cluster: &Cluster,
    arguments: &str,
    is_right: impl Fn(&Value) -> bool,
) -> Result<Value, Failure> {
    let began = Instant::now();
    loop {
        let answer = ask(cluster, arguments).await?;
        if is_right(&answer) {
            return Ok(answer);
        }
        if began.elapsed() > PATIENCE {
            return Err(Failure::Broken(format!("{arguments}: {answer}")));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the ids of a service's instances.
fn ids(service: &Value) -> Vec<&str> {
    let instances = service["instances"].as_array().into_iter().flatten();
    instances.filter_map(|instance| instance["id"].as_str()).collect()
}

async fn register(cluster: &Cluster, id: &str) -> Result<(), Failure> {
    ask(cluster, &format!("service register orders {id} --address 10.0.0.1 --port 80 --lasting"))
        .await
        .map(drop)
}

#[test]
fn a_wrong_link_says_what_to_do() -> Result<(), Failure> {
    run_local(async {
        let (east, west) =
            (Cluster::start(Options::members(1)).await?, Cluster::start(Options::members(1)).await?);
        let (own, there) = (east.member(1).client.clone(), west.member(1).client.clone());
        ask(&east, &format!("link create west --endpoints {there} --as east")).await?;
        wait(&east, "link show west", |link| link["state"] == "connected").await?;
        for (name, endpoint, said) in [
            ("self", &own, "quorate link remove self"),
            ("again", &there, "the link west leads to this cluster, too"),
        ] {
            ask(&east, &format!("link create {name} --endpoints {endpoint} --as east")).await?;
            let link = wait(&east, &format!("link show {name}"), |link| link["state"] == "refused").await?;
            assert!(link["problem"].as_str().is_some_and(|problem| problem.contains(said)), "{link}");
            ask(&east, &format!("link remove {name}")).await?;
        }
        // A service that is too large for a node must not block the import of other services.
        for number in 0..80 {
            let large = "x".repeat(16_000);
            let register = format!(
                "service register large l-{number} --address 10.0.0.1 --port 80 --lasting --meta m={large}"
            );
            ask(&west, &register).await?;
        }
        register(&west, "small").await?;
        for service in ["large", "orders"] {
            ask(&west, &format!("service export {service} --to east")).await?;
        }
        wait(&east, "service show orders", |service| ids(service) == ["small.west"]).await?;
        let is_told =
            |link: &Value| link["problem"].as_str().is_some_and(|why| why.contains("large is not imported"));
        assert_eq!(wait(&east, "link show west", is_told).await?["state"], "connected");

        for (command, said) in [
            (format!("link create west --endpoints {there} --as east"), "--replace"),
            ("link create north --endpoints nowhere --as east".into(), "HOST:PORT"),
            (format!("link create north --endpoints {there} --as north"), "a name of its own"),
            ("link remove north".into(), "quorate link list"),
        ] {
            let refused = ask(&east, &command).await?;
            assert!(refused["error"]["message"].as_str().is_some_and(|why| why.contains(said)), "{refused}");
        }
        // A different cluster at the same address must not be mistaken for the linked one.
        let third = Cluster::start(Options::members(1)).await?;
        ask(&third, "service export orders --to east").await?;
        register(&third, "stranger").await?;
        drop(west);
        let listener = tokio::net::TcpListener::bind(&there).await?;
        let relaying = relay(listener, third.member(1).client.clone(), Duration::ZERO);
        let link = wait(&east, "link show west", |link| link["state"] == "refused").await?;
        assert!(
            link["problem"].as_str().is_some_and(|problem| problem.contains("another cluster answers")),
            "{link}"
        );
        ask(&east, &format!("link create west --endpoints {there} --as east --replace")).await?;
        wait(&east, "service show orders", |service| ids(service) == ["stranger.west"]).await?;
        relaying.abort();
        Ok(())
    })
}

#[test]
fn clocks_that_differ_are_told_and_change_nothing() -> Result<(), Failure> {
    run_local(async {
        let east = Cluster::start(Options::members(1)).await?;
        let mut west = Cluster::start(Options { faults: true, ..Options::members(1) }).await?;
        ask(&west, "service export orders --to east").await?;
        ask(&east, &format!("link create west --endpoints {} --as east", west.member(1).client)).await?;
        wait(&east, "link show west", |link| link["state"] == "connected").await?;
        west.faults(1)?.jump(24 * 3600)?;
        let is_told = |link: &Value| link["problem"].as_str().is_some_and(|why| why.contains("clock"));
        wait(&east, "link show west", is_told).await?;
        register(&west, "later").await?;
        wait(&east, "service show orders", |service| ids(service) == ["later.west"]).await?;
        let link = ask(&east, "link show west").await?;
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
        let folder = tempfile::tempdir()?;
        let broken = |error: quorate_authority::AuthorityError| Failure::Broken(error.to_string());
        let (authority, believed) = Authority::create("tests", 1).map_err(broken)?;
        let hosts = vec!["127.0.0.1".to_owned()];
        let member =
            authority.issue(&Owner::Member { cluster: "quorate".into(), id: 1, hosts }, 1).map_err(broken)?;
        let write = |name: &str, text: String| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).map(|()| path.display().to_string())
        };
        let own = write("member.pem", format!("{}{}", member.certificate, member.key))?;
        let ca = write("ca.pem", believed.certificate)?;
        let options = || {
            let options = Options::members(1).flag("--tls-certificate", &own).flag("--tls-key", &own);
            options.flag("--tls-client-ca", &ca).flag("--client-tls", "both")
        };
        let (east, west) = (Cluster::start(options()).await?, Cluster::start(options()).await?);
        for id in ["open", "hidden"] {
            register(&west, id).await?;
        }
        ask(&west, "acl set /quorate/registry/default/orders/instances/hidden x509:CN=nobody:cdrwa").await?;
        ask(&west, "service export orders --to east").await?;
        let there = &west.member(1).client;
        ask(&east, &format!("link create west --endpoints https://{there} --as east --tls-ca {ca}")).await?;
        wait(&east, "service show orders", |service| ids(service) == ["open.west"]).await?;
        // With a CA that did not sign the remote certificates, the link must fail.
        let (_, foreign) = Authority::create("foreign", 1).map_err(broken)?;
        let foreign = write("foreign.pem", foreign.certificate)?;
        let replace =
            format!("link create west --endpoints https://{there} --as east --tls-ca {foreign} --replace");
        ask(&east, &replace).await?;
        let link = wait(&east, "link show west", |link| link["state"] == "silent").await?;
        assert!(link["problem"].as_str().is_some_and(|problem| problem.contains("certificate")), "{link}");
        Ok(())
    })
}

#[test]
fn a_restored_cluster_is_followed_as_it_is() -> Result<(), Failure> {
    run_local(async {
        let folder = tempfile::tempdir()?;
        let (east, mut west) =
            (Cluster::start(Options::members(1)).await?, Cluster::start(Options::members(1)).await?);
        for revision in 1..=3 {
            ask(&west, &format!("config put orders.timeout {revision}s")).await?;
        }
        register(&west, "old").await?;
        let file = folder.path().join("snapshot").display().to_string();
        ask(&west, &format!("snapshot save {file}")).await?;
        ask(&west, "config put orders.timeout 4s").await?;
        register(&west, "new").await?;
        ask(&west, "service export orders --to east").await?;
        ask(&west, "config export orders --to east").await?;
        ask(&east, &format!("link create west --endpoints {} --as east", west.member(1).client)).await?;
        wait(&east, "service show orders", |service| ids(service) == ["new.west", "old.west"]).await?;
        wait(&east, "config get orders.timeout", |value| value["revision"] == 4).await?;
        let refused = ask(&east, "config put orders.timeout 9s").await?;
        assert_eq!(refused["error"]["kind"], "no_auth", "{refused}");

        west.kill(1)?;
        west.wipe(1)?;
        let data = west.member(1).data_dir.clone();
        let restored = Command::new(Binaries::find()?.quorated)
            .args(["restore", "--snapshot", &file, "--member-id", "1", "--data-dir"])
            .arg(data)
            .output()?;
        assert!(restored.status.success(), "{restored:?}");
        west.restart(1).await?;
        ask(&west, "service export orders --to east").await?;
        ask(&west, "config export orders --to east").await?;
        wait(&east, "service show orders", |service| ids(service) == ["old.west"]).await?;
        let history = wait(&east, "config history orders.timeout", |value| {
            value.as_array().is_some_and(|revisions| revisions.len() == 3)
        });
        assert_eq!(history.await?[2]["data"], "3s");
        assert_eq!(ask(&east, "link show west").await?["problem"], Value::Null);

        // After the link is removed, the mirrored configuration remains and becomes writable.
        ask(&east, "link remove west").await?;
        wait(&east, "service show orders", |service| ids(service).is_empty()).await?;
        assert_eq!(ask(&east, "config put orders.timeout 9s").await?["revision"], 4);
        Ok(())
    })
}
