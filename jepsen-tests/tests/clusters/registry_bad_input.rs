//! Invalid registrations get typed errors, a flapping instance is throttled, and other instances are not
//! affected.

use std::time::{Duration, Instant};

use jepsen_tests::cluster::{Cluster, Options, admin};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::proto::registry_client::RegistryClient;
use quorate::proto::{DeregisterRequest, Instance, InstanceReport, RegisterRequest, ReportRequest};
use quorate::registry::{self, Health};
use quorate::{Client, ErrorKind, error_from_status, proto};
use tonic::Status;
use tonic::transport::Channel;

const STABLE: &str = "stable";
const FLAPPING: &str = "wild";

fn instance(id: &str) -> Instance {
    let ports = [("main".to_string(), 8080)].into();
    Instance { id: id.into(), address: "10.0.0.1".into(), ports, ..Instance::default() }
}

fn request(service: &str, instance: Instance) -> RegisterRequest {
    RegisterRequest { service: service.into(), instance: Some(instance), ..RegisterRequest::default() }
}

async fn rejection(client: &RegistryClient<Channel>, request: RegisterRequest) -> (ErrorKind, String) {
    let response = client.clone().max_encoding_message_size(64 << 20).register(request).await;
    let error = error_from_status(&response.expect_err("an invalid registration is rejected"));
    (error.kind, error.detail)
}

#[test]
fn bad_registrations_are_rejected_and_flapping_is_throttled() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(3).flag("--check-targets", "127.0.0.1/32")).await?;
        let channel = admin::channel(&cluster.member(1).client).await.map_err(Failure::Broken)?;
        let frontend = RegistryClient::new(channel);
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        let stable = registry::Instance::new("a", "10.0.0.1", 80);
        let stable = client.registry().register(STABLE, stable).await?;
        let follower = client.registry().follow(STABLE).await?;
        let stable_version = follower.current().version();

        frontend
            .clone()
            .register(request(FLAPPING, instance("a")))
            .await
            .expect("a valid registration is accepted");
        let mut second = request(FLAPPING, instance("a"));
        second.ttl_ms = 4000;
        assert_eq!(rejection(&frontend, second).await.0, ErrorKind::NodeExists);
        for name in ["", ".", "..", "../x", "a/b", "A", "a b", "-a", "a-", "ä", "a\0", &"x".repeat(64)] {
            let (kind, detail) = rejection(&frontend, request(FLAPPING, instance(name))).await;
            let is_typed = matches!(kind, ErrorKind::BadArguments | ErrorKind::TooLarge);
            assert!(is_typed && detail.contains("instance.id"), "{name:?}: {kind:?} {detail}");
            let (kind, detail) = rejection(&frontend, request(name, instance("b"))).await;
            let is_typed = matches!(kind, ErrorKind::BadArguments | ErrorKind::TooLarge);
            assert!(is_typed && detail.contains("service"), "{name:?}: {kind:?} {detail}");
        }
        let mut large = instance("b");
        large.metadata.insert("blob".into(), "x".repeat(1 << 20));
        assert_eq!(rejection(&frontend, request(FLAPPING, large)).await.0, ErrorKind::TooLarge);
        for weight in [0, u32::MAX] {
            let weighed = Instance { weight: Some(weight), ..instance("b") };
            let (kind, detail) = rejection(&frontend, request(FLAPPING, weighed)).await;
            assert_eq!(
                (kind, detail.contains("instance.weight")),
                (ErrorKind::BadArguments, true),
                "{detail}"
            );
        }
        let kind = Some(proto::health_check::Kind::Http(proto::HttpCheck { path: "/latest".into() }));
        let check = Some(proto::HealthCheck { kind, ..Default::default() });
        let probing = Instance { address: "127.0.0.2".into(), check, ..instance("b") };
        let (kind, detail) = rejection(&frontend, request(FLAPPING, probing)).await;
        assert_eq!((kind, detail.contains("instance.address")), (ErrorKind::BadArguments, true), "{detail}");

        let changes = flap_health(&client, &frontend).await?;
        let throttled = flap_registration(&frontend).await;
        println!("{changes}; registered {throttled} times before it was throttled");
        assert_eq!(
            follower.current().version(),
            stable_version,
            "subscribers of other services get no updates"
        );
        stable.update(|instance| instance.weight = 2).await?;
        assert!(cluster.panics().is_empty());
        Ok(())
    })
}

/// Flips an instance's reported health between passing and critical about 100 times per second, ending with
/// critical. Checks that the member rate-limits the resulting writes to the registry. Returns a summary for
/// printing.
async fn flap_health(client: &Client, frontend: &RegistryClient<Channel>) -> Result<String, Failure> {
    let before =
        client.registry().service(FLAPPING).await?.entry("a").expect("the instance is registered").version;
    let started = Instant::now();
    let mut reports = 0;
    while started.elapsed() < Duration::from_secs(3) {
        reports += 1;
        let health = match reports % 2 {
            0 => proto::Health::Passing,
            _ => proto::Health::Critical,
        };
        report(frontend, health).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    report(frontend, proto::Health::Critical).await;
    let deadline = Instant::now() + Duration::from_secs(20);
    let after = loop {
        let service = client.registry().service(FLAPPING).await?;
        let entry = service.entry("a").expect("the instance is registered");
        if entry.instance.health == Health::Critical {
            break entry.version;
        }
        assert!(Instant::now() < deadline, "the last report was not applied");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let took = started.elapsed();
    let written = (after - before) as u64;
    assert!(written <= 2 + took.as_secs(), "{written} writes for {reports} reports in {took:?}");
    Ok(format!("{written} writes for {reports} reports in {took:?}"))
}

async fn report(frontend: &RegistryClient<Channel>, health: proto::Health) {
    let report =
        InstanceReport { instance_id: "a".into(), health: Some(health.into()), ..InstanceReport::default() };
    let request =
        ReportRequest { service: FLAPPING.into(), reports: vec![report], ..ReportRequest::default() };
    frontend.clone().report(request).await.expect("the report is accepted");
}

/// Registers and deregisters an instance until it is throttled. Returns the number of successful rounds.
async fn flap_registration(frontend: &RegistryClient<Channel>) -> u32 {
    for times in 0..400 {
        let rejected: Status = match frontend.clone().register(request(FLAPPING, instance("c"))).await {
            Err(status) => status,
            Ok(_) => {
                let service = FLAPPING.into();
                let gone = DeregisterRequest { service, instance_id: "c".into(), ..Default::default() };
                frontend.clone().deregister(gone).await.expect("the instance deregisters");
                continue;
            }
        };
        let error = error_from_status(&rejected);
        assert_eq!(error.kind, ErrorKind::Throttled, "{rejected}");
        return times;
    }
    panic!("repeated registration was never throttled");
}
