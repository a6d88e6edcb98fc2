//! The timers that clients renew, across an outage of the quorum in which none of them ends.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use jepsen_tests::cluster::admin::channel;
use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::registry::{Health, HealthCheck, Instance, Probe};
use quorate::{Client, CreateMode};
use quorate_proto::v1;
use quorate_proto::v1::registry_client::RegistryClient;
use tokio::time::sleep;

const TTL_MS: u32 = 14_000;
const OUTAGE: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "slow"]
fn an_outage_counts_against_no_timer_that_clients_renew() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let leader = cluster.leader().await?;
        let address = cluster.member(leader).client.clone();
        let connect = async || Client::builder().endpoints([address.clone()]).connect().await;
        let (client, started) = (connect().await?, Instant::now());

        let instance = Some(Instance::new("leased", "127.0.0.1", 80).into());
        let lease =
            v1::RegisterRequest { service: "web".into(), instance, ttl_ms: TTL_MS, ..Default::default() };
        let mut registry = RegistryClient::new(channel(&address).await.expect("the leader listens"));
        registry.register(lease).await.expect("the lease is granted");
        let mut instance = Instance::new("checked", "127.0.0.1", 81);
        instance.set_checks(&[HealthCheck::new("alive", Probe::Ttl { ttl_ms: TTL_MS })]);
        client.registry().register_persistent("web", instance).await?;
        client.registry().ttl_check("web", "checked", "")?.report(Health::Passing, "").await?;
        client.create("/node", "").mode(CreateMode::Ttl { ttl_ms: TTL_MS.into() }).await?;
        client.close().await?;

        let followers: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
        followers.iter().try_for_each(|id| cluster.kill(*id))?;
        sleep(OUTAGE).await;
        followers.iter().try_for_each(|id| cluster.launch(*id))?;
        cluster.wait_all_ready().await?;

        // A slow machine can only make a timer end later.
        let earliest_end = Duration::from_millis(TTL_MS.into()) + OUTAGE / 2;
        let (client, mut early) = (connect().await?, BTreeSet::new());
        loop {
            let service = client.registry().service("web").await?;
            let has_ended = [
                ("session", service.entry("leased").is_none()),
                (
                    "check",
                    service.entry("checked").is_some_and(|entry| entry.instance.health == Health::Critical),
                ),
                ("node", client.exists("/node").await?.is_none()),
            ];
            let ended: Vec<_> =
                has_ended.iter().filter_map(|(timer, ended)| ended.then_some(*timer)).collect();
            if started.elapsed() < earliest_end {
                early.extend(ended);
            } else if ended.len() == has_ended.len() {
                break;
            }
            assert!(started.elapsed() < TIMEOUT, "a timer never ends: {has_ended:?}");
            sleep(Duration::from_millis(200)).await;
        }
        assert!(early.is_empty(), "the outage counted against {early:?}");
        Ok(())
    })
}

/// The followers still confirm the leader, but a client could not reconnect.
#[test]
#[ignore = "slow"]
fn stalled_commits_do_not_count_against_a_session() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options { faults: true, ..Options::members(3) }).await?;
        let leader = cluster.leader().await?;
        let address = cluster.member(leader).client.clone();
        let client = Client::builder().endpoints([address.clone()]).connect().await?;
        let instance = Some(Instance::new("leased", "127.0.0.1", 80).into());
        let lease =
            v1::RegisterRequest { service: "web".into(), instance, ttl_ms: TTL_MS, ..Default::default() };
        let mut registry = RegistryClient::new(channel(&address).await.expect("the leader listens"));
        registry.register(lease).await.expect("the lease is granted");

        for follower in cluster.ids().into_iter().filter(|id| *id != leader) {
            cluster.hang_fsync(follower)?;
        }
        let stall = sleep(Duration::from_millis(TTL_MS.into()) + OUTAGE / 5);
        let heal = async {
            stall.await;
            cluster.heal()
        };
        let (_, healed) = tokio::join!(async { client.create("/stalled", "").await }, heal);
        healed?;
        cluster.wait_all_ready().await?;

        // An expiry that was proposed during the stall precedes this client's session in the log.
        let client = Client::builder().endpoints([address]).connect().await?;
        assert!(client.registry().service("web").await?.entry("leased").is_some());
        Ok(())
    })
}
