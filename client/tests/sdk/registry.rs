//! Tests of registrations, service followers and balanced channels, mainly after a session has ended.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::Fake;
use quorate::balance::{self, Balanced};
use quorate::registry::{Instance, Mode, ServiceName};
use quorate::{AclEntry, Client, Error, ErrorKind, Permissions};
use tokio::task::JoinSet;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns an instance with the fake member's address, so that connections to the instance succeed.
fn instance(fake: &Fake, id: &str) -> Instance {
    let (address, port) = fake.address.rsplit_once(':').expect("host:port");
    Instance::new(id, address, port.parse().expect("the port is a number"))
}

async fn register(client: &Client, fake: &Fake, id: &str) {
    client
        .registry()
        .register_persistent("orders", instance(fake, id))
        .await
        .expect("register should succeed");
}

/// Waits until the channel's candidates have exactly these ids.
async fn until_ids(channel: &Balanced, expected: &[&str]) {
    let waiting = async {
        loop {
            let selection = channel.selection();
            let ids: Vec<&str> = selection.candidates().map(|one| one.entry.instance.id.as_str()).collect();
            if ids == expected {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let waited = timeout(TIMEOUT, waiting).await;
    assert!(waited.is_ok(), "still {:?} rather than {expected:?}", channel.selection());
}

#[tokio::test]
async fn a_balanced_channel_opens_a_new_session_after_an_expiry() {
    let fake = Fake::start().await;
    let (client, other) = (fake.client().await, fake.client().await);
    register(&other, &fake, "a").await;
    let channel = balance::channel(&client, "orders").await.expect("follow should succeed");
    until_ids(&channel, &["a"]).await;
    fake.member.expire(client.session_id());
    assert_eq!(client.ended().await, Error::SessionExpired);
    register(&other, &fake, "b").await;
    until_ids(&channel, &["a", "b"]).await;
    // Expire the second session too, this time while new sessions are rejected. The channel keeps using the
    // instances that it knows.
    let next = client.ensure_session().await.expect("connect should succeed");
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    fake.member.expire(next.session_id());
    assert_eq!(next.ended().await, Error::SessionExpired);
    other.registry().deregister("orders", "a").await.expect("deregister should succeed");
    until_ids(&channel, &["a", "b"]).await;
    fake.member.faults.reject_connects.store(false, Ordering::SeqCst);
    until_ids(&channel, &["b"]).await;
}

#[tokio::test]
async fn a_balanced_channel_of_a_closed_client_opens_no_session() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    register(&client, &fake, "a").await;
    let channel = balance::channel(&client, "orders").await.expect("follow should succeed");
    until_ids(&channel, &["a"]).await;
    client.clone().close().await.expect("close should succeed");
    assert_eq!(client.ensure_session().await.expect_err("the client was closed"), Error::Closed);
    until_ids(&channel, &["a"]).await;
    assert_eq!(fake.member.sessions(), 0);
}

#[tokio::test]
async fn may_own_is_false_after_the_session_expires() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    register(&client, &fake, "a").await;
    let follower = client.registry().follow("orders").await.expect("follow should succeed");
    assert!(follower.may_own("a", "key"));
    fake.member.expire(client.session_id());
    client.ended().await;
    assert!(!follower.may_own("a", "key"), "an expired session must not claim ownership");
    assert!(follower.locate("key").is_some(), "lookups still use the last known instances");
    let next = client.ensure_session().await.expect("connect should succeed");
    let follower = next.registry().follow("orders").await.expect("follow should succeed");
    assert!(follower.may_own("a", "key"));
}

#[tokio::test]
async fn may_own_is_false_after_a_pause() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let client = fake.client_with_timeout(Duration::from_secs(2)).await;
    register(&client, &fake, "a").await;
    let follower = client.registry().follow("orders").await?;
    assert!(follower.may_own("a", "key"));
    std::thread::sleep(client.session_timeout());
    assert!(!follower.may_own("a", "key"));
    Ok(())
}

#[tokio::test]
async fn may_own_is_false_in_a_replaced_process() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let (old, new, observer) = (fake.client().await, fake.client().await, fake.client().await);
    let _old = old.registry().register("orders", instance(&fake, "a")).await?;
    let _new = new.registry().register("orders", Instance { generation: 1, ..instance(&fake, "a") }).await?;
    for (client, expected) in [(&old, false), (&new, true), (&observer, true)] {
        assert_eq!(client.registry().follow("orders").await?.may_own("a", "key"), expected);
        assert_eq!(balance::Builder::new(client, "orders").resolver().await?.may_own("a", "key"), expected);
    }
    Ok(())
}

#[tokio::test]
async fn may_own_honours_a_drain_while_the_ring_changes() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let registry = fake.client().await.registry();
    let add = |id, port| registry.register_persistent("orders", Instance::new(id, "127.0.0.1", port));
    add("a", 1).await?;
    add("b", 2).await?;
    let mut early = registry.follow("orders").await?;
    let (drained, others): (Vec<_>, Vec<_>) =
        (0..200).map(|key| key.to_string()).partition(|key| early.may_own("a", key));
    registry.set_mode("orders", "a", Mode::Draining { window_ms: 600_000 }).await?;
    registry.update("orders", "b", |instance| instance.weight = 5).await?;
    add("c", 3).await?;
    while early.changed().await?.entry("c").is_none() {}
    let late = registry.follow("orders").await?;
    let is_owned =
        |by: &quorate::registry::ServiceFollower, key| by.may_own("b", key) || by.may_own("c", key);
    assert!(!drained.iter().any(|key| is_owned(&early, key) || is_owned(&late, key)));
    assert!(others.iter().any(|key| is_owned(&early, key)));
    registry.deregister("orders", "a").await?;
    while early.changed().await?.entry("a").is_some() {}
    assert!(drained.iter().all(|key| is_owned(&early, key)));
    Ok(())
}

#[tokio::test]
async fn a_registration_removes_only_what_it_registered() {
    let fake = Fake::start().await;
    let (one, two) = (fake.client().await, fake.client().await);
    let registered = async |client: &Client, generation| {
        let instance = Instance { generation, ..instance(&fake, "a") };
        client.registry().register("orders", instance).await.expect("register should succeed")
    };
    let is_registered = async || {
        let service = one.registry().service("orders").await.expect("read should succeed");
        service.entry("a").is_some()
    };
    let old = registered(&one, 1).await;
    let newer = registered(&two, 2).await;
    old.deregister().await.expect("deregistering a replaced instance succeeds");
    assert!(is_registered().await, "another session's newer generation must remain");
    let again = registered(&two, 2).await;
    drop(newer);
    two.sync("/").await.expect("sync should succeed");
    assert!(is_registered().await, "a newer registration in the same session must remain");
    drop(again);
    two.sync("/").await.expect("sync should succeed");
    assert!(!is_registered().await);
}

#[tokio::test]
async fn a_registration_changes_only_what_it_registered() {
    let fake = Fake::start().await;
    let (one, two) = (fake.client().await, fake.client().await);
    let registered = async |client: &Client, generation| {
        let instance = Instance { generation, ..instance(&fake, "a") };
        client.registry().register("orders", instance).await.expect("register should succeed")
    };
    let old = registered(&one, 1).await;
    old.update(|instance| instance.weight = 7).await.expect("the owner may update");
    let newer = registered(&two, 2).await;
    let lost = old.drain(Duration::from_secs(30)).await.expect_err("the registration was replaced");
    assert_eq!(lost.kind(), ErrorKind::NoNode);
    let service = one.registry().service("orders").await.expect("read should succeed");
    assert_eq!(service.entry("a").expect("the instance is registered").instance.mode, Mode::Serving);
    newer.drain(Duration::from_secs(30)).await.expect("the owner may drain");
}

#[tokio::test]
async fn registering_needs_no_permission_on_existing_ancestors() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let read_only = || vec![AclEntry { permissions: Permissions::READ, ..AclEntry::open().remove(0) }];
    client.ensure_path("/quorate/registry").await.expect("create should succeed");
    client.set_acl("/", read_only()).await.expect("set_acl should succeed");
    register(&client, &fake, "a").await;
    // Make the registry root read-only too. A registration in a new namespace must then be rejected.
    client.set_acl("/quorate/registry", read_only()).await.expect("set_acl should succeed");
    let registry = client.registry();
    let rejected = registry.register_persistent("elsewhere/orders", instance(&fake, "a")).await;
    assert_eq!(rejected.expect_err("a new namespace cannot be created").kind(), ErrorKind::NoAuth);
    register(&client, &fake, "b").await;
}

#[tokio::test]
async fn a_follower_never_shows_a_partial_transaction() {
    const ROUNDS: u32 = 300;
    let fake = Fake::start().await;
    let (client, other) = (fake.client().await, fake.client().await);
    let ids: Vec<String> = (0..20).map(|number| format!("i{number:02}")).collect();
    for id in &ids {
        register(&other, &fake, id).await;
    }
    let name: ServiceName = "orders".parse().expect("the service name is valid");
    let mut follower = client.registry().follow("orders").await.expect("follow should succeed");
    let writer = async {
        for weight in 2..=ROUNDS {
            let mut transaction = other.transaction();
            // The last transaction has more events than the follower's queue holds.
            let repeats = if weight == ROUNDS { 900 } else { 1 };
            for id in ids.iter().flat_map(|id| std::iter::repeat_n(id, repeats)) {
                let record = Instance { weight, ..instance(&fake, id) }.encode();
                transaction = transaction.set(&name.instance_path(id), record);
            }
            transaction.await.expect("commit should succeed");
        }
    };
    let reader = async {
        loop {
            let changed = timeout(TIMEOUT, follower.changed()).await.expect("the follower makes progress");
            let service = changed.expect("the session should be alive");
            let weights: Vec<u32> = service.entries().iter().map(|entry| entry.instance.weight).collect();
            assert!(weights.iter().all(|weight| *weight == weights[0]), "{weights:?}");
            if weights[0] == ROUNDS {
                return;
            }
        }
    };
    tokio::join!(writer, reader);
}

#[tokio::test]
async fn a_follower_survives_a_full_request_queue() {
    let fake = Fake::start().await;
    let other = fake.client().await;
    let client = Client::builder().endpoints([fake.address.clone()]).outstanding_max(4).connect().await;
    let client = client.expect("connect should succeed");
    register(&other, &fake, "a").await;
    let mut follower = client.registry().follow("orders").await.expect("follow should succeed");

    // Drop responses but deliver events, so that the follower's reads find the request queue full.
    fake.member.faults.drop_responses.store(true, Ordering::SeqCst);
    let mut flood = JoinSet::new();
    for _ in 0..16 {
        let client = client.clone();
        flood.spawn(async move {
            loop {
                let _ = client.exists("/").await;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
    }
    tokio::time::sleep(Duration::from_millis(50)).await;
    let blocked = tokio::spawn({
        let (other, instance) = (other.clone(), instance(&fake, "b"));
        async move { other.registry().register_persistent("orders", instance).await }
    });
    tokio::time::sleep(Duration::from_millis(150)).await;
    flood.shutdown().await;
    fake.member.faults.drop_responses.store(false, Ordering::SeqCst);
    fake.member.cut();
    blocked.await.expect("the task should not panic").expect("register should succeed");

    let last = Instance::new("last", "127.0.0.1", 1);
    other.registry().register_persistent("orders", last).await.expect("register should succeed");
    let following = async {
        while follower.current().entry("last").is_none() {
            follower.changed().await.expect("the follower should still be running");
        }
    };
    timeout(TIMEOUT, following).await.expect("the follower should see the last instance");
    let owner = |key: &str| follower.locate(key).expect("the service has instances").instance.id.clone();
    let moved = (0..1000)
        .map(|key| key.to_string())
        .find(|key| owner(key) == "last")
        .expect("the last instance owns a key");
    assert!(follower.may_own("last", &moved) && !follower.may_own("a", &moved));
}
