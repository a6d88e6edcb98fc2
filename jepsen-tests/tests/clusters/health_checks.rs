//! Health checks and maintenance on clusters of real processes.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use jepsen_tests::cluster::admin::{channel, http_get};
use jepsen_tests::cluster::{Cluster, Options, PortBlock};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::registry::{Check, CheckKind, Health, HealthCheck, Instance, Mode, Probe, ServiceName};
use quorate::{Client, ErrorKind};
use quorate_ca::{CertificateAuthority, Owner};
use quorate_proto::v1;
use quorate_proto::v1::registry_client::RegistryClient;
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Identity, Server, ServerTlsConfig};

use crate::support::wait_until;
use crate::traffic_agreement::{from_dns, from_xds};

/// The timeout for every wait in these tests.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a CLI command that must succeed, and returns its JSON output.
pub async fn cli(cluster: &Cluster, arguments: &str) -> Value {
    let words: Vec<&str> = ["-o", "json"].into_iter().chain(arguments.split(' ')).collect();
    let output = cluster.quorate(&words).await.expect("the CLI starts");
    assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("the output is JSON")
}

/// Polls `service show web` until one field of the service's instances has the expected values. `pointer` is
/// the JSON pointer to the field within an instance, and `expected` is an array with one value per instance.
async fn expect(cluster: &Cluster, pointer: &str, expected: Value) {
    let began = Instant::now();
    loop {
        let shown = cli(cluster, "service show web").await;
        let instances = shown["instances"].as_array().into_iter().flatten();
        if instances.map(|instance| instance.pointer(pointer).cloned()).collect::<Value>() == expected {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "{pointer} is not {expected}: {shown}");
        sleep(Duration::from_millis(100)).await;
    }
}

async fn connect(cluster: &Cluster) -> Client {
    Client::builder().endpoints(cluster.endpoints()).connect().await.expect("the client connects")
}

/// Starts an HTTP server and returns its port. `/private` requires a header, and `/moved` redirects there.
fn web_server() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("the listener is bound").port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let status = match head.first().and_then(|line| line.split(' ').nth(1)) {
                Some("/moved") => 302,
                Some("/private") if head.iter().any(|line| line == "Token: hunter2") => 200,
                _ => 401,
            };
            // A TCP check closes the connection without reading.
            let _ = write!(stream, "HTTP/1.1 {status} X\r\nLocation: /private\r\n\r\n");
        }
    });
    port
}

#[test]
fn checks_use_their_options_and_show_their_last_results() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let (authority, root) = CertificateAuthority::create("checks", 1).expect("a CA");
        let names = vec!["web.test".into()];
        let pair = authority
            .issue(&Owner::Member { cluster: "checks".into(), id: 1, hosts: names }, 1)
            .expect("a certificate");
        let ca = cluster.base_dir().join("ca.pem");
        std::fs::write(&ca, root.certificate).expect("the file is written");
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let secure = listener.local_addr().expect("the listener is bound").port();
        let tls = ServerTlsConfig::new().identity(Identity::from_pem(pair.certificate, pair.key));
        let mut server = Server::builder().tls_config(tls).expect("the certificate is valid");
        let (_reporter, health) = tonic_health::server::health_reporter();
        tokio::spawn(server.add_service(health).serve_with_incoming(TcpListenerStream::new(listener)));

        let (plain, ca) = (web_server(), ca.display());
        let cases = [
            ("http:/private".into(), "critical"),
            ("http:/private --check-header Token:hunter2".into(), "passing"),
            ("http:/private --check-status 200,400-401".into(), "passing"),
            ("http:/moved --check-header Token:hunter2".into(), "critical"),
            ("http:/moved --check-header Token:hunter2 --check-follow-redirects".into(), "passing"),
            ("tcp --check http:/private".into(), "critical"),
            (format!("grpcs@{secure} --check-ca {ca} --check-server-name web.test"), "passing"),
            (format!("grpcs@{secure} --check-ca {ca} --check-server-name other.test"), "critical"),
            (format!("tls@{secure} --check-skip-verify"), "passing"),
            (format!("tls@{secure} --check-server-name web.test"), "critical"),
            ("http:/other --check-header Token:hunter2".into(), "critical"),
        ];
        for (number, (check, _)) in cases.iter().enumerate() {
            let common =
                format!("--port {plain} --persistent --check-interval 200ms --tag t{number} --tag all");
            cli(&cluster, &format!("service register web i{number:02} {common} --check {check}")).await;
        }
        let statuses: Vec<&str> = cases.iter().map(|(_, status)| *status).collect();
        expect(&cluster, "/status", json!(statuses)).await;
        let mut first_results = statuses.clone();
        first_results[5] = "passing";
        expect(&cluster, "/checks/0/last/status", json!(first_results)).await;
        // Most instances have never passed. They neither receive traffic nor cause panic mode.
        let shares = statuses.iter().map(|status| if *status == "passing" { 0.2 } else { 0.0 });
        expect(&cluster, "/traffic", shares.collect()).await;

        let checks = cli(&cluster, "service checks web i03").await;
        assert_eq!(checks["checks"][0]["last"]["output"], "HTTP 302");
        let tagged = cli(&cluster, "service show web --tag ALL --tag t1").await;
        assert_eq!(tagged["instances"].as_array().map(Vec::len), Some(1));
        assert_eq!(tagged["instances"][0]["tags"], json!(["t1", "all"]));
        assert!(!tagged.to_string().contains("hunter2"), "{tagged}");
        Ok(())
    })
}

#[test]
fn a_failure_that_only_the_leader_sees_does_not_count() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3).flag("--check-targets", "127.0.0.0/8")).await?;
        // Every probe fails on member 1, because it may not connect to the instances.
        cluster.kill(1)?;
        cluster.set_flag("--check-targets", "127.0.0.99/32");
        cluster.restart(1).await?;
        while cluster.leader().await? != 1 {
            cluster.quorate(&["cluster", "transfer", "1"]).await?;
        }
        let (client, listener) =
            (connect(&cluster).await, TcpListener::bind("127.0.0.1:0").expect("a port is free"));
        let check =
            Check { interval_ms: 100, timeout_ms: 1000, remove_after_ms: 2000, ..Check::new(CheckKind::Tcp) };
        for (id, port) in [("a", web_server()), ("b", listener.local_addr().expect("bound").port())] {
            let instance = Instance { check: Some(check.clone()), ..Instance::new(id, "127.0.0.1", port) };
            client.registry().register_persistent("web", instance).await?;
        }
        expect(&cluster, "/status", json!(["passing", "passing"])).await;
        drop(listener);
        expect(&cluster, "/id", json!(["a"])).await;
        Ok(())
    })
}

#[test]
fn heartbeats_write_only_changes_and_survive_a_leader_change() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let client = connect(&cluster).await;
        let registry = client.registry();
        let mut instance = Instance::new("a", "127.0.0.1", 80);
        instance.set_checks(&[HealthCheck::new("alive", Probe::Ttl { ttl_ms: 2000 })]);
        registry.register_persistent("web", instance).await?;
        let unknown = registry.ttl_check("web", "a", "other")?.report(Health::Passing, "").await;
        assert_eq!(unknown.map_err(|error| error.kind()), Err(ErrorKind::NoNode));

        let mut check = registry.ttl_check("web", "a", "")?;
        check.report(Health::Passing, "first").await?;
        let passing = registry.service("web").await?;
        assert_eq!(passing.entries()[0].instance.health, Health::Passing);
        cluster.kill(cluster.leader().await?)?;
        for number in 0..25 {
            check.report(Health::Passing, &format!("beat {number}")).await?;
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(registry.service("web").await?.version(), passing.version());
        expect(&cluster, "/status", json!(["critical"])).await;
        expect(&cluster, "/reason", json!(["TTL expired: no heartbeat for 2000 ms"])).await;
        cli(&cluster, "service register web a --port 80 --persistent --check ttl:1h").await;
        cli(&cluster, "service heartbeat web a --health warning --note busy").await;
        expect(&cluster, "/checks/0/last/output", json!(["busy"])).await;
        Ok(())
    })
}

#[test]
fn maintenance_survives_registrations_until_it_is_ended() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let client = connect(&cluster).await;
        let (registry, ephemeral) = (client.registry(), Instance::new("b", "127.0.0.1", 81));
        cli(&cluster, "service register web a --port 80 --persistent").await;
        let registration = registry.register("web", ephemeral.clone()).await?;
        for id in ["a", "b"] {
            cli(&cluster, &format!("service maintenance web {id} --reason disk")).await;
        }
        cli(&cluster, "service register web a --port 82 --persistent --generation 1").await;
        registration.deregister().await?;
        let registration = registry.register("web", ephemeral.clone()).await?;
        expect(&cluster, "/maintenance_reason", json!(["disk", "disk"])).await;

        registry.set_mode("web", "a", Mode::Serving).await?;
        registration.deregister().await?;
        cli(&cluster, "service resume web b").await;
        let registration = registry.register("web", ephemeral.clone()).await?;
        expect(&cluster, "/status", json!(["passing", "passing"])).await;

        // Maintenance can begin between two registrations, but not for an id that was never in use.
        registration.deregister().await?;
        registry.set_mode("web", "b", Mode::Maintenance).await?;
        let mistyped = registry.set_mode("web", "c", Mode::Maintenance).await;
        assert_eq!(mistyped.map_err(|error| error.kind()), Err(quorate::ErrorKind::NoNode));
        let _registration = registry.register("web", ephemeral).await?;
        expect(&cluster, "/status", json!(["passing", "maintenance"])).await;
        Ok(())
    })
}

#[test]
fn the_autoscaler_and_prometheus_distinguish_other_clusters_and_critical_instances() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        for options in ["a --tag x --tag y", "b", "c --cluster west", "d --check ttl:1h"] {
            cli(&cluster, &format!("service register web {options} --port 80 --persistent")).await;
        }
        assert_eq!(cli(&cluster, "service scale web --dry-run").await["instances"], 2);
        let labels = async |query: &str, label: &str| {
            let page = http_get(&cluster.member(1).http, &format!("/v1/prometheus/targets?{query}")).await;
            let targets: Vec<Value> =
                serde_json::from_str(&page.expect("a response").1).expect("a JSON list");
            targets.iter().map(|target| target["labels"][label].clone()).collect::<Value>()
        };
        assert_eq!(labels("service=web", "cluster").await, json!([null, null, "west", null]));
        assert_eq!(labels("cluster=", "__meta_quorate_instance").await, json!(["a", "b", "d"]));
        assert_eq!(labels("tag=X", "__meta_quorate_tags").await, json!([",x,y,"]));
        Ok(())
    })
}

/// Tests that instances' health statuses still change, and lookups still work, when a member runs out of disk
/// space. To simulate a nearly full disk, the test raises the disk reserve (the space that a member keeps
/// free) above the actual free space.
#[test]
fn statuses_change_below_the_disk_reserve_and_lookups_survive_a_full_disk() -> Result<(), Failure> {
    run_local(async {
        let block = PortBlock::take()?;
        let options = Options::members(1).flag("--dns-listen", format!("127.0.0.1:{}", block.first()));
        let mut cluster = Cluster::start(options.flag("--disk-reserve-mb", "16")).await?;
        let west = Cluster::start(Options::members(1)).await?;
        let address = cluster.member(1).client.clone();
        let open = async || channel(&address).await.expect("the member listens");
        let register = async |service: &str, id: String, ttl_ms: u32| {
            let instance = Some(v1::Instance::from(Instance::new(id, "127.0.0.1", 83)));
            let request =
                v1::RegisterRequest { service: service.into(), instance, ttl_ms, ..Default::default() };
            RegistryClient::new(open().await).register(request).await
        };
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let checked =
            format!("a --port {} --check tcp --check-interval 200ms", listener.local_addr()?.port());
        for options in [checked.as_str(), "b --port 81", "c --port 82"] {
            cli(&cluster, &format!("service register web {options} --persistent")).await;
        }
        cli(&cluster, &format!("link create west --endpoints {} --as east", west.member(1).client)).await;
        expect(&cluster, "/status", json!(["passing", "passing", "passing"])).await;
        register("web", "leased".into(), 40_000).await.expect("the disk has free space");

        let disk = rustix::fs::statvfs(cluster.base_dir()).expect("a file system");
        let free_mb = (disk.f_bavail * disk.f_frsize) >> 20;
        cluster.kill(1)?;
        cluster.set_flag("--disk-reserve-mb", 2 * free_mb);
        cluster.restart(1).await?;
        let is_for_disk = |status: tonic::Status| status.message().contains("disk_reserve_mb");
        let mut number = 0;
        wait_until("a registration is rejected", async || {
            number += 1;
            register("other", format!("i-{number}"), 0).await.is_err_and(is_for_disk)
        })
        .await;
        cli(&cluster, "service maintenance web leased --reason disk").await;
        let marker = "web".parse::<ServiceName>().expect("a valid name").maintenance_path("leased");
        assert!(connect(&cluster).await.exists(&marker).await?.is_some());
        cli(&cluster, "service deregister web leased").await;
        // This would update the record in place, and changes more than the status.
        assert!(register("web", "b".into(), 0).await.is_err_and(is_for_disk));
        cli(&cluster, "service drain web c --window 1h").await;
        drop(listener);
        cli(&west, "service register web w --port 84 --persistent").await;
        cli(&west, "service export web --to east").await;
        expect(&cluster, "/status", json!(["critical", "passing", "draining", "passing"])).await;

        cluster.kill(1)?;
        cluster.set_flag("--disk-reserve-mb", 100 * free_mb);
        cluster.launch(1)?;
        wait_until("all writes are rejected", async || {
            let page = http_get(&cluster.member(1).http, "/readyz").await;
            page.is_ok_and(|(_, body)| body.contains("disk_reserve_mb"))
        })
        .await;
        let request =
            v1::DeregisterRequest { service: "web".into(), instance_id: "b".into(), ..Default::default() };
        wait_until("a deregistration fails with the cause", async || {
            RegistryClient::new(open().await).deregister(request.clone()).await.is_err_and(is_for_disk)
        })
        .await;
        let only_b = BTreeMap::from([(81, 1.0)]);
        wait_until("DNS responds", async || {
            from_dns(block.first(), "web", 0).await.is_ok_and(|shares| shares == only_b)
        })
        .await;
        assert_eq!(from_xds(&open().await, "web", "").await, only_b);
        Ok(())
    })
}
