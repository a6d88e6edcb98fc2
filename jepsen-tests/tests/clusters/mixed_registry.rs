//! Tests that members of the last release and of this build agree on the registry, whichever of them changes it.

use std::time::Duration;

use jepsen_tests::cluster::{Binaries, Build, Cluster, Options, Released, admin};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate_proto::v1;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::ring_client::RingClient;

/// Arguments of `quorate service` that take instances and the policy through their states.
const CHANGES: [&str; 13] = [
    "register web a --address 127.0.0.1 --port 81 --persistent --release v1 --tag blue",
    "register web b --address 127.0.0.1 --port 82 --persistent --check ttl:1h",
    "register web c --address 127.0.0.1 --port 83 --persistent --check ttl:1h --no-panic",
    "policy web --balancing ring-hash --route prefix=/old,to=v1",
    "heartbeat web c",
    "heartbeat web c --health critical",
    "maintenance web a --reason repairs",
    "heartbeat web b --health warning",
    "policy web --route= --identity web.default --force",
    "deregister web a",
    "deregister web b",
    "deregister web c",
    "policy web --remove",
];

fn service(cluster: &Cluster, id: u64, arguments: &str) -> Result<String, Failure> {
    let mut command = std::process::Command::new(Binaries::find()?.quorate);
    let output = command
        .args(["--endpoints", &cluster.member(id).client, "service"])
        .args(arguments.split(' '))
        .output()?;
    assert!(output.status.success(), "{arguments} through member {id}: {output:?}");
    Ok(String::from_utf8_lossy(&output.stdout).into())
}

/// Returns the service and the owner of a key, as member `id` reports them.
async fn view(cluster: &Cluster, id: u64) -> (v1::DiscoverResponse, Result<v1::LocateResponse, tonic::Code>) {
    let channel = admin::channel(&cluster.member(id).client).await.expect("the member is up");
    let discover = v1::DiscoverRequest { service: "web".into(), ..Default::default() };
    let found = RegistryClient::new(channel.clone()).discover(discover).await.expect("readable").into_inner();
    let locate = v1::LocateRequest { service: "web".into(), key: "key".into(), ..Default::default() };
    let located = RingClient::new(channel).locate(locate).await;
    (found, located.map(tonic::Response::into_inner).map_err(|status| status.code()))
}

#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn both_builds_show_the_same_service_after_each_change() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3).build(Build::Released)).await?;
        crate::cli::wait(&cluster, "cluster upgrade --dry-run", |upgrade| {
            upgrade["rules_now"] == Released::CLUSTER_VERSION
        })
        .await?;
        cluster.kill(1)?;
        cluster.install(1, Build::Current);
        cluster.restart(1).await?;
        // The number of changes is odd, so in two rounds each build makes each change.
        for (change, id) in CHANGES.repeat(2).into_iter().zip([1, 2].into_iter().cycle()) {
            service(&cluster, id, change)?;
            // The leader may remove an empty container between the reads, but not twice in one step.
            let before = view(&cluster, 2).await;
            let current = view(&cluster, 1).await;
            let after = view(&cluster, 2).await;
            assert!(current.0 == before.0 || current.0 == after.0, "{change}: {current:?} and {after:?}");
            assert!(current.1 == before.1 || current.1 == after.1, "{change}: {current:?} and {after:?}");
            if change == CHANGES[1] {
                let table = service(&cluster, 1, "show web --traffic")?;
                assert!(table.contains("no traffic (health): it has not passed its checks yet"), "{table}");
            }
        }
        cluster.wait_digests_agree(Duration::from_secs(60)).await?;
        Ok(())
    })
}
