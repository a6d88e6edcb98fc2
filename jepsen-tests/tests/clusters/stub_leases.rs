//! Registrations, locks and shards of callers that have only generated stubs.

use std::time::{Duration, Instant, UNIX_EPOCH};

use jepsen_tests::cluster::{Cluster, NetworkConditions, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::registry::{Health, Instance, Mode};
use quorate::{Client, ErrorKind, Zxid};
use quorate_proto::v1;
use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::shards_client::ShardsClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::links::restore;
use crate::support::wait_until;

const TIMEOUT: Duration = Duration::from_secs(60);
const LONG_MS: u32 = 40_000;
const SHORT_MS: u32 = 4000;

fn channel(cluster: &Cluster, member: u64) -> Channel {
    Channel::from_shared(format!("http://{}", cluster.member(member).client)).expect("a URI").connect_lazy()
}

fn registration(id: &str, ttl_ms: u32) -> v1::RegisterRequest {
    let generation = UNIX_EPOCH.elapsed().expect("a time").as_micros() as u64;
    let instance = Instance { generation, ..Instance::new(id, "127.0.0.1", id.as_bytes()[0].into()) };
    v1::RegisterRequest {
        service: "store".into(),
        instance: Some(instance.into()),
        ttl_ms,
        ..Default::default()
    }
}

#[derive(Clone)]
struct Caller {
    channel: Channel,
    request: v1::RenewRequest,
}

impl Caller {
    async fn register(cluster: &Cluster, id: &str, shard_count: u32, ttl_ms: u32) -> Caller {
        let channel = channel(cluster, 1);
        let registered = RegistryClient::new(channel.clone()).register(registration(id, ttl_ms)).await;
        let request = v1::RenewRequest {
            lease: registered.expect("a registration").into_inner().lease,
            shard_count,
            placement: v1::ShardPlacement::Even.into(),
            wait_ms: 20,
            revocation_timeout_ms: u32::MAX,
            ..Default::default()
        };
        Caller { channel, request }
    }

    async fn try_renew(&mut self) -> Result<v1::RenewResponse, Status> {
        let held = ShardsClient::new(self.channel.clone()).renew(self.request.clone()).await?.into_inner();
        self.request.known_digest = held.digest;
        Ok(held)
    }

    async fn renew(&mut self) -> v1::RenewResponse {
        self.try_renew().await.expect("a renewal")
    }

    async fn until(&mut self, condition: impl Fn(&v1::RenewResponse) -> bool) -> v1::RenewResponse {
        let began = Instant::now();
        loop {
            let held = self.renew().await;
            if condition(&held) {
                return held;
            }
            assert!(began.elapsed() < TIMEOUT, "{held:?}");
        }
    }

    async fn grant(&mut self) -> v1::ShardGrant {
        self.until(|held| !held.shards.is_empty()).await.shards[0]
    }
}

/// Confirms and releases shards until the callers have as many as `counts` says.
async fn settle(callers: &mut [Caller], counts: &[usize]) {
    let began = Instant::now();
    while !callers.iter().map(|caller| caller.request.confirmed.len()).eq(counts.iter().copied()) {
        assert!(began.elapsed() < TIMEOUT);
        for caller in &mut *callers {
            let grants = caller.renew().await.shards.into_iter();
            (caller.request.released, caller.request.confirmed) = grants.partition(|grant| grant.revoked);
        }
    }
}

fn on_one_member(test: impl AsyncFnOnce(&mut Cluster, Client) -> Result<(), Failure>) -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1)).await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        test(&mut cluster, client).await
    })
}

#[test]
fn only_its_token_releases_a_shard_and_no_late_call_revives_it() -> Result<(), Failure> {
    on_one_member(async |cluster, _| {
        let mut a = Caller::register(cluster, "a", 1, LONG_MS).await;
        let first = a.grant().await;
        a.request.released = vec![v1::ShardGrant { token: first.token - 1, ..first }];
        assert_eq!(a.renew().await.shards, [first]);
        let mut late = a.clone();
        late.request.confirmed = vec![first];
        a.request.released = vec![first];
        let second = a.grant().await;
        assert!(second.token > first.token);
        assert_eq!(late.renew().await.shards, [second]);
        assert_eq!(a.renew().await.shards, [second]);
        Ok(())
    })
}

#[test]
fn a_removed_or_replaced_instance_keeps_its_shard_until_it_releases_it() -> Result<(), Failure> {
    on_one_member(async |cluster, client| {
        let mut old = Caller::register(cluster, "a", 1, LONG_MS).await;
        for successor in ["a", "b"] {
            let grant = old.grant().await;
            if successor == "b" {
                assert!(client.registry().deregister("store", "a").await?);
            }
            let mut new = Caller::register(cluster, successor, 1, LONG_MS).await;
            assert!(!old.until(|held| held.shards[0].revoked).await.registered);
            assert_eq!(new.renew().await.shards, []);
            old.request.released = vec![grant];
            assert_eq!(old.renew().await.shards, []);
            assert!(new.grant().await.token > grant.token);
            old = new;
        }
        Ok(())
    })
}

#[test]
fn an_ignored_revocation_ends_the_lease_but_only_after_its_last_validity() -> Result<(), Failure> {
    on_one_member(async |cluster, _| {
        let mut old = Caller::register(cluster, "a", 1, SHORT_MS).await;
        old.request.revocation_timeout_ms = 500;
        // The response comes long after the renewal, so a validity that counted from its receipt would overlap.
        old.request.wait_ms = SHORT_MS;
        old.grant().await;
        let mut new = Caller::register(cluster, "a", 1, LONG_MS).await;
        let ignore = async {
            let mut valid_until = None;
            loop {
                let sent = Instant::now();
                match old.try_renew().await {
                    Ok(held) if held.valid_ms == 0 => {
                        assert!(held.warning.contains("shard 0"));
                        let heartbeat = v1::HeartbeatRequest { lease: old.request.lease.clone() };
                        RegistryClient::new(old.channel.clone())
                            .heartbeat(heartbeat)
                            .await
                            .expect_err("no call renews it");
                    }
                    Ok(held) => valid_until = Some(sent + Duration::from_millis(held.valid_ms.into())),
                    Err(status) => break (status.code(), valid_until.expect("a renewal")),
                }
            }
        };
        let succeed = async {
            new.grant().await;
            Instant::now()
        };
        let ((code, valid_until), granted) = tokio::join!(ignore, succeed);
        assert_eq!(code, Code::FailedPrecondition);
        assert!(valid_until < granted);
        Ok(())
    })
}

#[test]
fn a_member_without_a_quorum_renews_nothing() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let mut a = Caller::register(&cluster, "a", 1, LONG_MS).await;
        a.grant().await;
        cluster.kill(2)?;
        cluster.kill(3)?;
        assert_eq!(a.try_renew().await.expect_err("no quorum").code(), Code::Unavailable);
        Ok(())
    })
}

#[test]
fn a_restored_cluster_grants_nothing_while_earlier_leases_are_valid() -> Result<(), Failure> {
    on_one_member(async |cluster, _| {
        let snapshot = cluster.base_dir().join("snapshot").display().to_string();
        assert!(cluster.quorate(&["snapshot", "save", &snapshot]).await?.status.success());
        let mut old = Caller::register(cluster, "a", 1, LONG_MS).await;
        let grant = old.grant().await;
        let valid_until = Instant::now() + Duration::from_millis(old.renew().await.valid_ms.into());
        restore(cluster, &snapshot).await?;
        let shard = async {
            assert!(Caller::register(cluster, "b", 1, SHORT_MS).await.grant().await.token > grant.token);
            assert!(valid_until < Instant::now());
        };
        let lock = async {
            let request = v1::AcquireRequest { path: "/lock".into(), ttl_ms: SHORT_MS, ..Default::default() };
            LocksClient::new(channel(cluster, 1)).acquire(request).await.expect("the call waits");
            assert!(valid_until < Instant::now());
        };
        tokio::join!(shard, lock);
        Ok(())
    })
}

#[test]
fn the_token_fences_a_holder_whose_session_an_operator_has_closed() -> Result<(), Failure> {
    on_one_member(async |cluster, client| {
        let mut old = Caller::register(cluster, "a", 1, LONG_MS).await;
        let write =
            |token| client.transaction().guard_lock("/quorate/registry/default/store/shards/0", Zxid(token));
        let token = old.grant().await.token;
        write(token).await?;
        let close = v1::CloseSessionRequest { session_id: old.request.lease.expect("a lease").session_id };
        v1::cluster_client::ClusterClient::new(old.channel).close_session(close).await.expect("it closes");
        write(Caller::register(cluster, "b", 1, LONG_MS).await.grant().await.token).await?;
        assert_eq!(write(token).await.expect_err("a stale token").kind(), ErrorKind::GuardFailed);
        Ok(())
    })
}

#[test]
fn shards_spread_evenly_and_an_instance_that_dies_loading_is_reported() -> Result<(), Failure> {
    on_one_member(async |cluster, client| {
        let request = v1::WatchShardsRequest { service: "store".into(), ..Default::default() };
        let mut routes =
            ShardsClient::new(channel(cluster, 1)).watch(request).await.expect("a watch").into_inner();
        let mut callers = vec![Caller::register(cluster, "a", 64, LONG_MS).await];
        callers[0].grant().await;
        assert_eq!(callers[0].renew().await.shards.len(), 4, "none is confirmed");
        callers.push(Caller::register(cluster, "b", 64, LONG_MS).await);
        settle(&mut callers, &[32, 32]).await;
        let before = callers.clone();
        callers.push(Caller::register(cluster, "c", 64, LONG_MS).await);
        settle(&mut callers, &[22, 21, 21]).await;
        for (old, new) in before.iter().zip(&callers) {
            assert!(new.request.confirmed.iter().all(|grant| old.request.confirmed.contains(grant)));
        }
        let mut endpoints = vec![String::new(); 64];
        while callers[2]
            .request
            .confirmed
            .iter()
            .any(|grant| endpoints[grant.shard as usize] != "127.0.0.1:99")
        {
            let update = tokio::time::timeout(TIMEOUT, routes.message()).await.expect("a change");
            for route in update.expect("no error").expect("no end").routes {
                route.shards.iter().for_each(|shard| endpoints[*shard as usize].clone_from(&route.endpoint));
            }
        }
        let keyed = cluster.quorate(&["service", "policy", "store", "--balancing", "ring-hash"]).await?;
        assert!(String::from_utf8_lossy(&keyed.stderr).contains("xDS callers"), "{keyed:?}");

        // The last grants of c are not confirmed yet.
        for _ in 0..2 {
            let dead = callers.remove(2);
            let release = v1::ReleaseRequest { lease: dead.request.lease };
            LocksClient::new(dead.channel).release(release).await.expect("it ends");
            callers.push(Caller::register(cluster, "c", 64, LONG_MS).await);
            callers[2].grant().await;
        }
        let shown = cluster.quorate(&["-o", "json", "ring", "show", "store"]).await?;
        let shown: serde_json::Value = serde_json::from_slice(&shown.stdout).expect("JSON");
        assert_eq!(shown["shards"]["failed_loads"], serde_json::json!({"c": 2}));
        let check = cluster.quorate(&["cluster", "check"]).await?;
        assert!(
            String::from_utf8_lossy(&check.stdout).contains("instance c of store keeps dying"),
            "{check:?}"
        );
        settle(&mut callers, &[22, 21, 21]).await;

        callers[0].renew().await;
        let idle = client.sync("/").await?;
        callers[0].renew().await;
        assert_eq!(client.sync("/").await?, idle);
        Ok(())
    })
}

#[test]
fn one_renewal_covers_a_registration_and_its_locks() -> Result<(), Failure> {
    on_one_member(async |cluster, client| {
        let path = "/locks/of/a";
        let mut a = Caller::register(cluster, "a", 0, LONG_MS).await;
        let mut locks = LocksClient::new(a.channel.clone());
        let enqueue =
            v1::EnqueueRequest { lease: a.request.lease.clone(), path: path.into(), ..Default::default() };
        let token = locks.enqueue(enqueue.clone()).await.expect("a place").into_inner().token;
        assert_eq!(locks.enqueue(enqueue.clone()).await.expect("a retry").into_inner().token, token);
        assert_eq!(a.renew().await.locks[path], token);
        let lock = quorate::recipes::Lock::new(&client, path);
        assert!(lock.try_acquire().await?.is_none());

        let dequeue = v1::DequeueRequest {
            lease: a.request.lease.clone(),
            path: path.into(),
            token,
            ..Default::default()
        };
        locks.dequeue(dequeue.clone()).await.expect("a release");
        let other = lock.acquire().await?;
        let next = locks.enqueue(enqueue).await.expect("a place").into_inner().token;
        assert_eq!(locks.dequeue(dequeue).await.expect("a late retry").into_inner().zxid, 0);
        let held = a.renew().await;
        assert!(held.registered && held.locks.is_empty());
        a.request.wait_ms = LONG_MS;
        let (held, released) = tokio::join!(a.renew(), other.release());
        assert_eq!(held.locks[path], next);
        Ok(released?)
    })
}

#[test]
fn no_resumption_or_retry_of_a_registration_undoes_a_later_decision() -> Result<(), Failure> {
    on_one_member(async |cluster, client| {
        let registry = client.registry();
        let mut stub = RegistryClient::new(channel(cluster, 1));
        for (id, ttl_ms) in [("kept", LONG_MS), ("leased", LONG_MS), ("updated", LONG_MS), ("persistent", 0)]
        {
            let issued_at_ms = UNIX_EPOCH.elapsed().expect("a time").as_millis() as i64;
            let request_id =
                (id != "kept").then(|| v1::RequestId { issued_at_ms, nonce: format!("{id:16}").into() });
            let mut request = v1::RegisterRequest { request_id, ..registration(id, ttl_ms) };
            let lease = stub.register(request.clone()).await.expect("a registration").into_inner().lease;
            request.lease = lease.filter(|_| id == "kept" || id == "updated");
            if id == "updated" {
                request.request_id = Some(v1::RequestId { issued_at_ms, nonce: vec![7; 16].into() });
                stub.register(request.clone()).await.expect("an update");
            }
            let mut repeat = async || match id {
                "kept" => stub.keep(request.clone()).await.map(drop),
                _ => stub.register(request.clone()).await.map(drop),
            };
            let decide = |instance: &mut Instance| {
                instance.mode = Mode::Draining { window_ms: 0 };
                instance.health = Health::Critical;
                instance.weight = 7;
            };
            registry.update("store", id, decide).await?;
            let decided = registry.service("store").await?;
            repeat().await.expect("it is still registered");
            assert_eq!(registry.service("store").await?.entry(id), decided.entry(id), "{id}");
            registry.deregister("store", id).await?;
            assert_eq!(
                repeat().await.err().map(|status| status.code()),
                (ttl_ms > 0).then_some(Code::NotFound)
            );
            assert_eq!(registry.service("store").await?.entry(id), None, "{id}");
        }
        Ok(())
    })
}

#[test]
fn a_retried_mode_or_deregistration_does_not_undo_a_later_decision() -> Result<(), Failure> {
    on_one_member(async |cluster, client| {
        let registry = client.registry();
        let mut stub = RegistryClient::new(channel(cluster, 1));
        let issued_at_ms = UNIX_EPOCH.elapsed().expect("a time").as_millis() as i64;
        let request_id =
            |name: &str| Some(v1::RequestId { issued_at_ms, nonce: format!("{name:16}").into() });
        let set_mode = |mode: v1::Mode| v1::SetModeRequest {
            service: "store".into(),
            instance_id: "a".into(),
            mode: mode.into(),
            request_id: request_id(mode.as_str_name()),
            ..Default::default()
        };
        let removal = v1::DeregisterRequest {
            service: "store".into(),
            instance_id: "a".into(),
            request_id: request_id("removal"),
            ..Default::default()
        };
        stub.register(registration("a", LONG_MS)).await.expect("a registration");
        stub.set_mode(set_mode(v1::Mode::Serving)).await.expect("a mode");
        stub.deregister(removal.clone()).await.expect("a removal");
        stub.register(registration("a", LONG_MS)).await.expect("a registration");
        stub.set_mode(set_mode(v1::Mode::Maintenance)).await.expect("a mode");
        let decided = registry.service("store").await?;
        stub.set_mode(set_mode(v1::Mode::Serving)).await.expect("a retry");
        stub.deregister(removal).await.expect("a retry");
        assert_eq!(registry.service("store").await?.entry("a"), decided.entry("a"));
        assert!(client.exists(&decided.name().maintenance_path("a")).await?.is_some());
        Ok(())
    })
}

#[test]
fn a_drain_and_a_deregistration_outlast_the_lease_of_a_process_that_resumes() -> Result<(), Failure> {
    on_one_member(async |cluster, client| {
        let registry = client.registry();
        let new_process = || v1::RegisterRequest { resume: true, ..registration("a", LONG_MS) };
        let register = async |request: &v1::RegisterRequest| {
            let response = RegistryClient::new(channel(cluster, 1)).register(request.clone()).await;
            response.map(|response| response.into_inner().lease).map_err(|status| status.code())
        };
        let end = async |lease: Result<_, Code>| {
            let request = v1::ReleaseRequest { lease: lease.expect("a lease") };
            LocksClient::new(channel(cluster, 1)).release(request).await.expect("a release");
        };
        let mode = async || {
            registry.service("store").await.expect("a service").entry("a").map(|own| own.instance.mode)
        };
        let draining = Mode::Draining { window_ms: 0 };

        let first = new_process();
        let lease = register(&first).await;
        registry.update("store", "a", |instance| instance.mode = draining).await?;
        end(lease).await;
        let lease = register(&first).await;
        assert_eq!(mode().await, Some(draining));
        registry.deregister("store", "a").await?;
        assert_eq!(register(&first).await, Err(Code::NotFound));
        end(lease).await;
        assert_eq!(register(&first).await, Err(Code::NotFound));

        let second = new_process();
        let lease = register(&second).await;
        assert_eq!(mode().await, Some(Mode::Serving));
        register(&new_process()).await.expect("a replacement");
        end(lease).await;
        assert_eq!(register(&second).await, Err(Code::NotFound));
        Ok(())
    })
}

#[test]
fn a_drain_and_a_deregistration_hold_at_a_member_that_has_not_applied_them() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(3).with_fault_injection()).await?;
        let leader = cluster.leader().await?;
        let lagging = leader % 3 + 1;
        let client = Client::builder().endpoints([cluster.member(leader).client.clone()]).connect().await?;
        let registry = client.registry();
        let delay = NetworkConditions { delay_ms: (200, 200), ..Default::default() };
        cluster.network()?.set(leader, lagging, delay);
        let draining = Mode::Draining { window_ms: 0 };

        for (id, expected) in [("drained", Ok(())), ("removed", Err(Code::NotFound))] {
            let mut request = v1::RegisterRequest { resume: true, ..registration(id, LONG_MS) };
            let first = RegistryClient::new(channel(&cluster, leader)).register(request.clone()).await;
            if expected.is_ok() {
                registry.update("store", id, |instance| instance.mode = draining).await?;
            } else {
                registry.deregister("store", id).await?;
            }
            let release = v1::ReleaseRequest { lease: first.expect("a registration").into_inner().lease };
            LocksClient::new(channel(&cluster, leader)).release(release).await.expect("a release");

            let issued_at_ms = UNIX_EPOCH.elapsed().expect("a time").as_millis() as i64;
            request.request_id = Some(v1::RequestId { issued_at_ms, nonce: format!("{id:16}").into() });
            let second = RegistryClient::new(channel(&cluster, lagging)).register(request).await;
            assert_eq!(second.map(drop).map_err(|status| status.code()), expected);
            let mode = registry.service("store").await?.entry(id).map(|entry| entry.instance.mode);
            assert_eq!(mode, expected.ok().map(|()| draining));
        }
        Ok(())
    })
}

#[test]
fn shards_without_a_holder_are_granted_faster_with_each_confirmation() -> Result<(), Failure> {
    on_one_member(async |cluster, _| {
        let mut a = Caller::register(cluster, "a", 64, LONG_MS).await;
        for expected in [4, 20, 64] {
            let confirmed = a.request.confirmed.len();
            a.request.confirmed = a.until(|held| held.shards.len() > confirmed).await.shards;
            assert_eq!(a.request.confirmed.len(), expected);
        }
        Ok(())
    })
}

#[test]
fn a_lease_that_waited_for_its_lock_outlasts_one_that_was_renewed_before_the_grant() -> Result<(), Failure> {
    on_one_member(async |cluster, client| {
        let stub = LocksClient::new(channel(cluster, 1));
        let acquire = async |path: &str, ttl_ms| {
            let request = v1::AcquireRequest {
                path: path.into(),
                ttl_ms,
                wait_ms: Some(LONG_MS),
                ..Default::default()
            };
            stub.clone().acquire(request).await.expect("the lock").into_inner().lease.expect("a lease")
        };
        let holder = acquire("/lock", LONG_MS).await;
        // The pauses separate three deadlines: the waiter's first one, that of `earlier`, and the waiter's
        // after the grant. Both fit between the waiter's heartbeats, which are a third of its TTL apart.
        let step = Duration::from_millis(SHORT_MS.into()) / 8;
        let (waiter, earlier) = tokio::join!(acquire("/lock", SHORT_MS), async {
            let contenders = async || client.list("/lock").await.expect("the lock exists").children.len();
            wait_until("the waiter is queued", async || contenders().await == 2).await;
            tokio::time::sleep(step).await;
            let earlier = acquire("/other", SHORT_MS).await;
            tokio::time::sleep(step).await;
            stub.clone().release(v1::ReleaseRequest { lease: Some(holder) }).await.expect("a release");
            earlier
        });
        let (_, expiry) = client.exists(&waiter.path).and_watch().await?;
        tokio::time::timeout(TIMEOUT, expiry).await.expect("the lease expires")?;
        assert_eq!(client.exists(&earlier.path).await?, None);
        Ok(())
    })
}

#[test]
fn a_replaced_lease_is_not_confirmed_and_cannot_remove_its_successor() -> Result<(), Failure> {
    on_one_member(async |cluster, _| {
        let old = Caller::register(cluster, "a", 0, LONG_MS).await;
        let mut new = Caller::register(cluster, "a", 0, LONG_MS).await;
        let mut registry = RegistryClient::new(old.channel);
        let lease = old.request.lease;
        let lost = registry.heartbeat(v1::HeartbeatRequest { lease: lease.clone() }).await;
        assert_eq!(lost.expect_err("it holds nothing").code(), Code::NotFound);
        let late = v1::DeregisterRequest {
            service: "store".into(),
            instance_id: "a".into(),
            lease,
            ..Default::default()
        };
        registry.deregister(late).await.expect("nothing to remove");
        assert!(new.renew().await.registered);
        Ok(())
    })
}
